//! Finds a table's connector in the list, and calls it: to `parse` the table's options, or to `open` it.

#[cfg(test)]
mod deferred_tests;
#[cfg(test)]
mod lookup_tests;
pub(crate) mod open;
#[cfg(test)]
mod option_tests;
pub(crate) mod parse;
#[cfg(test)]
mod parse_tests;

use crate::CONNECTORS;
use crate::connector::{Connector, ConnectorInfo, TableTraits, TableUse};
use crate::delivery::options::TIME_ZONE;
use crate::error::{Error, Result};
use ef_proto::features::CLUSTER;
use ef_proto::plan::OperatorKind;

/// The connector that has this name in a table's options or in a plan.
pub fn find_connector(name: &str) -> Result<&'static dyn Connector> {
    let found = CONNECTORS.iter().flatten().find(|connector| connector.info().name == name);
    found.copied().ok_or_else(|| {
        if CLUSTER {
            Error::invalid(format!("this version of EdgeFlow has no connector '{name}'"))
        } else {
            Error::not_built(&format!("connector '{name}'"))
        }
    })
}

/// The connector that decides whether a table can be replaced. A standalone binary may lack a connector that its predecessor
/// had; then the default rules apply.
pub fn find_rules(name: &str) -> &'static dyn Connector {
    find_connector(name).unwrap_or(&crate::blackhole::BlackholeConnector)
}

/// The descriptions of the connectors that users can name.
pub fn all() -> impl Iterator<Item = &'static ConnectorInfo> {
    CONNECTORS.iter().flatten().map(|connector| connector.info()).filter(|info| !info.uses.is_empty())
}

/// Names of the connectors whose tables can be used in this way.
pub fn names(wanted: TableUse) -> impl Iterator<Item = &'static str> {
    all().filter(move |info| info.uses.contains(&wanted)).map(|info| info.name)
}

/// The option by which the sink of this connector takes the session's time zone. None: it needs no time zone.
pub fn time_zone_option(name: &str) -> Option<&'static str> {
    let options = find_connector(name).ok()?.info().options;
    options.iter().map(|option| option.name).find(|name| *name == TIME_ZONE.name)
}

/// The traits of a source or sink. None for other operators, and for a connector that this build lacks.
pub fn describe_table(kind: &OperatorKind) -> Option<TableTraits> {
    match kind {
        OperatorKind::Source(source) => {
            let format = source.format.as_ref().map(|format| format.name());
            Some(find_connector(source.connector.name()).ok()?.describe_source(&source.connector, format))
        }
        OperatorKind::Sink(sink) => Some(find_connector(sink.connector.name()).ok()?.describe_sink(&sink.connector)),
        _ => None,
    }
}
