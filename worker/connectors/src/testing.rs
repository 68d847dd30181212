//! Helpers for the tests of connectors.

mod shared;

pub use shared::{ReservedPort, count_seeds};

use ef_proto::connector::lookup::LookupConnector;
use ef_proto::connector::{DeferredOptions, OptionError, SinkConnector, SourceConnector, TableFormat, TableOptions};
use ef_proto::schema::Schema;

type Parsed<C> = Result<(C, Option<TableFormat>), OptionError>;

fn declare_table(options: &TableOptions, columns: &Schema, key: &[String]) -> DeferredOptions {
    DeferredOptions::new(options.table(), &Default::default(), columns, key)
}

pub fn parse_source(options: &mut TableOptions, columns: &Schema) -> Parsed<SourceConnector> {
    parse_keyed_source(options, columns, &[])
}

pub fn parse_keyed_source(options: &mut TableOptions, columns: &Schema, key: &[String]) -> Parsed<SourceConnector> {
    crate::parse_source(&declare_table(options, columns, key), options)
}

pub fn parse_sink(
    options: &mut TableOptions,
    columns: &Schema,
    key: &[String],
    changelog: bool,
) -> Parsed<SinkConnector> {
    crate::parse_sink(&DeferredOptions { changelog, ..declare_table(options, columns, key) }, options)
}

pub fn parse_lookup(options: &mut TableOptions, columns: &Schema) -> Parsed<LookupConnector> {
    crate::parse_lookup(&declare_table(options, columns, &[]), options)
}
