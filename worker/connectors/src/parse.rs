//! Parses a table's options into the connector settings that a plan carries.

use crate::CONNECTORS;
use crate::connector::{
    Connector, ConnectorInfo, LookupProperties, SinkProperties, SourceProperties, TableDeclaration, TableUse,
};
use crate::delivery::options::TIME_ZONE;
use crate::error::{self, Error};
use crate::filesystem::ImageFilesConnector;
use crate::http_source::HttpSourceConnector;
use crate::parquet::ParquetConnector;
use crate::typed::TYPED;
use ef_proto::connector::lookup::LookupConnector;
use ef_proto::connector::{
    ConnectorSpec, DeferredOptions, IMAGE_FORMAT, LookupSpec, OptionError, SinkConnector, SinkSpec, SourceConnector,
    SourceSpec, TableFormat, TableOptions,
};
use ef_proto::features::CLUSTER;

/// The user-facing descriptions of all connectors.
pub fn all() -> impl Iterator<Item = &'static ConnectorInfo> {
    TYPED.iter().chain(CONNECTORS.iter().map(|connector| connector.about()))
}

/// The keys of a connector's METADATA columns; None for an unknown connector.
pub fn metadata_keys(name: &str) -> Option<&'static [&'static str]> {
    all().find(|about| about.name == name).map(|about| about.metadata)
}

/// Names of the connectors whose tables can be used in this way.
pub fn names(wanted: TableUse) -> impl Iterator<Item = &'static str> {
    all().filter(move |about| about.uses.contains(&wanted)).map(|about| about.name)
}

/// Whether the sink of this connector reports [`RejectedRows`](crate::RejectedRows), and so can have an `'error.table'`.
pub fn rejects_rows(name: &str) -> bool {
    matches!(name, "http" | "redis" | "kafka" | "upsert-kafka" | "mqtt")
        || connector(name, None).is_ok_and(|connector| connector.rejects_rows())
}

/// The option by which the sink of this connector takes the session's time zone. None: it needs no time zone.
pub fn time_zone_option(name: &str) -> Option<&'static str> {
    let options = all().find(|about| about.name == name)?.options;
    options.iter().map(|option| option.name).find(|name| *name == TIME_ZONE.name)
}

/// The connector and format of a table that is read.
pub fn parse_source(
    given: &DeferredOptions,
    options: &mut TableOptions,
) -> Result<(SourceConnector, Option<TableFormat>), OptionError> {
    let Some(connector) = find(options, TableUse::Read)? else { return given.parse_source(options) };
    let before = options.clone();
    let SourceProperties { text, identity, bounded, changelog, format } = connector.reads(&table(given), options)?;
    let connector = described(given, connector, options.taken_since(&before), identity, text);
    Ok((SourceConnector::Described(SourceSpec { connector, bounded, changelog }), format))
}

/// The connector and format of a table that is written.
pub fn parse_sink(
    given: &DeferredOptions,
    options: &mut TableOptions,
) -> Result<(SinkConnector, Option<TableFormat>), OptionError> {
    let Some(connector) = find(options, TableUse::Written)? else { return given.parse_sink(options) };
    let before = options.clone();
    let SinkProperties { text, identity, changelog, guarantee, format } = connector.writes(&table(given), options)?;
    let connector = described(given, connector, options.taken_since(&before), identity, text);
    Ok((SinkConnector::Described(SinkSpec { connector, changelog, guarantee }), format))
}

/// The connector and format of a table that is looked up.
pub fn parse_lookup(
    given: &DeferredOptions,
    options: &mut TableOptions,
) -> Result<(LookupConnector, Option<TableFormat>), OptionError> {
    let Some(connector) = find(options, TableUse::LookedUp)? else { return given.parse_lookup(options) };
    let before = options.clone();
    let LookupProperties { text, keys, format } = connector.looks_up(&table(given), options)?;
    let connector = described(given, connector, options.taken_since(&before), String::new(), text);
    Ok((LookupConnector::Described(LookupSpec { connector, keys }), format))
}

/// The part of a connector with typed options that parses its own: Parquet files, image files, and the HTTP source.
fn extension(name: &str, format: Option<&str>) -> Option<&'static dyn Connector> {
    match name {
        "filesystem" if format == Some(IMAGE_FORMAT) => {
            (CLUSTER || cfg!(feature = "vision")).then_some(&ImageFilesConnector)
        }
        "filesystem" if CLUSTER || cfg!(feature = "parquet") => Some(&ParquetConnector),
        "http" if CLUSTER || cfg!(feature = "http") => Some(&HttpSourceConnector),
        _ => None,
    }
}

/// The connector of this name that parses its own options.
pub(crate) fn connector(name: &str, format: Option<&str>) -> error::Result<&'static dyn Connector> {
    let found = CONNECTORS.iter().find(|connector| connector.about().name == name);
    found.copied().or_else(|| extension(name, format)).ok_or_else(|| match CONNECTORS {
        [] => Error::not_built(&format!("connector '{name}'")),
        _ => Error::invalid(format!("this version of EdgeFlow has no connector '{name}'")),
    })
}

/// Finds the table's connector in `CONNECTORS`. None: it is a built-in connector whose options have their own type in the plan.
fn find(options: &mut TableOptions, wanted: TableUse) -> Result<Option<&'static dyn Connector>, OptionError> {
    let names: Vec<String> =
        all().filter(|about| about.uses.contains(&wanted)).map(|about| format!("'{}'", about.name)).collect();
    let (last, others) = names.split_last().expect("some connector does");
    let way = match wanted {
        TableUse::Read => "read",
        TableUse::Written => "written",
        TableUse::LookedUp => "looked up",
    };
    let expected = format!("{} or {last} (for a table that is {way})", others.join(", "));
    let Some(found) = options.peek("connector").map(str::to_owned) else {
        return options.require("connector", &expected).map(|_| None);
    };
    let Some(about) = all().find(|about| about.name == found && about.uses.contains(&wanted)) else {
        return Err(options.unaccepted("connector", &found, &expected));
    };
    let connector = connector(about.name, options.peek("format")).ok().filter(|_| match about.name {
        "filesystem" => matches!(options.peek("format"), Some("parquet" | IMAGE_FORMAT)),
        "http" => wanted == TableUse::Read,
        _ => true,
    });
    if connector.is_some() {
        options.take("connector");
    }
    Ok(connector)
}

fn table(given: &DeferredOptions) -> TableDeclaration<'_> {
    let DeferredOptions { table, physical, primary_key, changelog, .. } = given;
    TableDeclaration { name: table, columns: physical, primary_key, changelog: *changelog }
}

fn described(
    given: &DeferredOptions,
    connector: &dyn Connector,
    options: std::collections::BTreeMap<String, String>,
    identity: String,
    text: String,
) -> ConnectorSpec {
    let (columns, primary_key) = (given.physical.clone(), given.primary_key.clone());
    ConnectorSpec { name: connector.about().name.into(), options, columns, primary_key, identity, text }
}
