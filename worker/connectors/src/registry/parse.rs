//! Parses a table's options into the connector settings that a plan carries.

use super::{find_connector, names};
use crate::connector::{
    Connector, LookupProperties, PlannedLookup, PlannedSink, PlannedSource, SinkProperties, SourceProperties,
    TableDeclaration, TableUse,
};
use ef_proto::connector::lookup::LookupConnector;
use ef_proto::connector::{
    ConnectorSpec, DeferredOptions, LookupSpec, OptionError, SinkConnector, SinkSpec, SourceConnector, SourceSpec,
    TableFormat, TableOptions,
};
use ef_proto::features::CLUSTER;
use std::collections::BTreeMap;

type Parsed<C> = Result<(C, Option<TableFormat>), OptionError>;

/// The connector and format of a table that is read.
pub fn parse_source(given: &DeferredOptions, options: &mut TableOptions) -> Parsed<SourceConnector> {
    let connector = take_connector(options, TableUse::Read)?;
    let before = options.clone();

    Ok(match connector.plan_source(&declare_table(given), options)? {
        PlannedSource::Typed(source, format) => (source, format),
        PlannedSource::Described(SourceProperties { text, identity, bounded, changelog, format }) => {
            let connector = build_spec(given, connector, options.taken_since(&before), identity, text);
            (SourceConnector::Described(SourceSpec { connector, bounded, changelog }), format)
        }
    })
}

/// The connector and format of a table that is written.
pub fn parse_sink(given: &DeferredOptions, options: &mut TableOptions) -> Parsed<SinkConnector> {
    let connector = take_connector(options, TableUse::Written)?;
    let before = options.clone();

    Ok(match connector.plan_sink(&declare_table(given), options)? {
        PlannedSink::Typed(sink, format) => (sink, format),
        PlannedSink::Described(SinkProperties { text, identity, changelog, guarantee, format }) => {
            let connector = build_spec(given, connector, options.taken_since(&before), identity, text);
            (SinkConnector::Described(SinkSpec { connector, changelog, guarantee }), format)
        }
    })
}

/// The connector and format of a table that is looked up.
pub fn parse_lookup(given: &DeferredOptions, options: &mut TableOptions) -> Parsed<LookupConnector> {
    let connector = take_connector(options, TableUse::LookedUp)?;
    let before = options.clone();

    Ok(match connector.plan_lookup(&declare_table(given), options)? {
        PlannedLookup::Typed(lookup, format) => (lookup, format),
        PlannedLookup::Described(LookupProperties { text, keys, format }) => {
            let connector = build_spec(given, connector, options.taken_since(&before), String::new(), text);
            (LookupConnector::Described(LookupSpec { connector, keys }), format)
        }
    })
}

/// Consumes the option `'connector'`.
fn take_connector(options: &mut TableOptions, wanted: TableUse) -> Result<&'static dyn Connector, OptionError> {
    let mut accepted: Vec<String> = names(wanted).map(|name| format!("'{name}'")).collect();
    let last = accepted.pop().unwrap_or_default();
    let participle = match wanted {
        TableUse::Read => "read",
        TableUse::Written => "written",
        TableUse::LookedUp => "looked up",
    };
    let expected = format!("{} or {last} (for a table that is {participle})", accepted.join(", "));

    let name = options.require("connector", &expected)?;
    match find_connector(&name) {
        Ok(connector) if connector.info().uses.contains(&wanted) => Ok(connector),
        Err(error) if !CLUSTER => Err(options.error("connector", error.message)),
        _ => Err(options.unaccepted("connector", &name, &expected)),
    }
}

fn declare_table(given: &DeferredOptions) -> TableDeclaration<'_> {
    let DeferredOptions { table, physical, primary_key, changelog, .. } = given;
    TableDeclaration { name: table, columns: physical, primary_key, changelog: *changelog }
}

fn build_spec(
    given: &DeferredOptions,
    connector: &dyn Connector,
    options: BTreeMap<String, String>,
    identity: String,
    text: String,
) -> ConnectorSpec {
    ConnectorSpec {
        name: connector.info().name.into(),
        options,
        columns: given.physical.clone(),
        primary_key: given.primary_key.clone(),
        identity,
        text,
    }
}
