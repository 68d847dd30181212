//! Helpers for the tests of connectors.

mod shared;

pub use shared::{ReservedPort, count_seeds};

use ef_proto::connector::lookup::LookupConnector;
use ef_proto::connector::{DeferredOptions, OptionError, SinkConnector, SourceConnector, TableFormat, TableOptions};
use ef_proto::schema::Schema;
use std::path::Path;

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

/// Replaces the directory `to` with a copy of the files in `from`, as a backup or a restore does.
pub fn copy_files(from: &Path, to: &Path) {
    if to.exists() {
        std::fs::remove_dir_all(to).expect("writable");
    }
    std::fs::create_dir(to).expect("writable");

    for entry in std::fs::read_dir(from).expect("a directory") {
        let name = entry.expect("readable").file_name();
        std::fs::copy(from.join(&name), to.join(&name)).expect("a file");
    }
}
