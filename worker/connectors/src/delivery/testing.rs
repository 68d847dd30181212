//! Shared test code for the sinks of web services.

use crate::connector::{Connector, OpenContext, SinkArguments, TableDeclaration};
use crate::error::Result;
use crate::{Sink, SinkRestore, SubtaskContext};
use ef_proto::connector::{OptionError, SinkConnector, TableOptions};
use ef_proto::plan;
use ef_proto::schema::{DataType, Field, Schema};

pub fn options(pairs: &[(&str, &str)]) -> TableOptions {
    TableOptions::new("t", pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect())
}

pub fn schema(columns: &[(&str, DataType)]) -> Schema {
    Schema::new(columns.iter().map(|(name, ty)| Field::new(*name, ty.clone(), true)).collect())
}

/// Parses all options as the planner does, and returns the error message, if any.
pub fn refusal(connector: &dyn Connector, table: &TableDeclaration<'_>, pairs: &[(&str, &str)]) -> Option<String> {
    let mut options = options(pairs);
    let checked = connector.plan_sink(table, &mut options).and_then(|_| options.finish());
    checked.err().map(|OptionError { message, .. }| message)
}

pub fn open(
    connector: &dyn Connector,
    table: TableDeclaration<'_>,
    pairs: &[(&str, &str)],
    place: &SubtaskContext,
) -> Result<Box<dyn Sink>> {
    let spec = plan::Sink {
        table: "t".into(),
        connector: SinkConnector::Blackhole,
        format: None,
        changelog: table.changelog,
        keys: vec![],
    };
    let opening = OpenContext { table, options: options(pairs), place };
    connector.open_sink(SinkArguments {
        opening,
        sink: &spec,
        schema: table.columns,
        restore: SinkRestore::default(),
        trial_timeout: None,
        bugs: &Default::default(),
    })
}
