//! `'connector' = 'filesystem'` with `'format' = 'parquet'`: files in a directory or an object store (`store`), in Hive-style
//! partition folders (`partition`).
//!
//! The `source` gets its rows from a `scan` thread, which converts the columns of each file to the table's types
//! (`conform`). The `sink` stages its files, and publishes them when their checkpoint has completed (`staging`).

#[cfg(feature = "parquet")]
mod checksums;
#[cfg(feature = "parquet")]
mod columns;
#[cfg(feature = "parquet")]
mod conform;
#[cfg(feature = "parquet")]
mod epoch_markers;
#[cfg(feature = "parquet")]
mod file;
#[cfg(feature = "parquet")]
mod monitor;
#[cfg_attr(not(feature = "parquet"), allow(dead_code, reason = "without the feature, options are only checked"))]
pub(super) mod options;
#[cfg(feature = "parquet")]
mod partition;
#[cfg(feature = "parquet")]
mod prune;
#[cfg(feature = "parquet")]
mod row_group;
#[cfg(feature = "parquet")]
mod scan;
#[cfg(feature = "parquet")]
mod sink;
#[cfg(feature = "parquet")]
mod source;
#[cfg(feature = "parquet")]
mod spool;
#[cfg(feature = "parquet")]
mod staging;
#[cfg(feature = "parquet")]
mod store;
#[cfg(feature = "parquet")]
mod table_log;
#[cfg(feature = "parquet")]
mod writer;

#[cfg(feature = "parquet")]
pub use columns::read_parquet_columns;

use crate::connector::{
    Connector, ConnectorInfo, PlannedSink, PlannedSource, SinkProperties, SourceProperties, TableDeclaration, TableUse,
};
use ef_proto::connector::{OptionError, SinkChangelogMode, SinkGuarantee, TableOptions};
use ef_store::StoreLocation;
use options::ParquetTableOptions;

pub const INFO: ConnectorInfo = ConnectorInfo {
    options: options::OPTIONS,
    ..ConnectorInfo::new("parquet", &[TableUse::Read, TableUse::Written], "Apache Parquet files.")
};

/// The source and the sink of Parquet files.
pub struct ParquetConnector;

#[cfg(not(feature = "parquet"))]
pub fn read_parquet_columns(
    _: TableOptions,
    _: &crate::SubtaskContext,
    _: usize,
) -> crate::error::Result<Vec<ef_proto::schema::Field>> {
    Err(crate::error::Error::not_built("format 'parquet'"))
}

fn parse(table: &TableDeclaration<'_>, given: &mut TableOptions) -> Result<ParquetTableOptions, OptionError> {
    let options = ParquetTableOptions::parse(given, table.columns)?;
    match StoreLocation::parse(&options.path) {
        Ok(StoreLocation::Directory(_) | StoreLocation::Remote(_)) => Ok(options),
        // The path is not repeated, because it may contain credentials.
        _ => Err(given.error(
            "path",
            "option 'path': expected a local path, or s3://, gs://, az://, abfs:// or hdfs:// with a bucket and without credentials".into(),
        )),
    }
}

impl Connector for ParquetConnector {
    fn info(&self) -> &ConnectorInfo {
        &INFO
    }

    fn plan_source(
        &self,
        table: &TableDeclaration<'_>,
        given: &mut TableOptions,
    ) -> Result<PlannedSource, OptionError> {
        let options = parse(table, given)?;
        let text = format!("filesystem '{}' parquet", options.path);
        let bounded = options.monitor_interval_ms.is_none();
        Ok(PlannedSource::Described(SourceProperties {
            text,
            identity: options.path,
            bounded,
            ..SourceProperties::default()
        }))
    }

    fn plan_sink(&self, table: &TableDeclaration<'_>, given: &mut TableOptions) -> Result<PlannedSink, OptionError> {
        let options = parse(table, given)?;
        Ok(PlannedSink::Described(SinkProperties {
            text: format!("filesystem '{}' parquet", options.path),
            identity: options.path,
            changelog: SinkChangelogMode::Refused,
            guarantee: SinkGuarantee::ExactlyOnce,
            format: None,
        }))
    }

    fn rejects_rows(&self, _: Option<&str>) -> bool {
        true
    }

    #[cfg(feature = "parquet")]
    fn open_source(
        &self,
        arguments: crate::connector::SourceArguments<'_>,
    ) -> crate::error::Result<Box<dyn crate::Source>> {
        let crate::connector::SourceArguments { mut opening, source, restored, .. } = arguments;
        let options = parse(&opening.table, &mut opening.options)?;
        Ok(Box::new(source::ParquetSource::open(options, source, opening.table.columns, opening.place, restored)?))
    }

    #[cfg(feature = "parquet")]
    fn open_sink(&self, arguments: crate::connector::SinkArguments<'_>) -> crate::error::Result<Box<dyn crate::Sink>> {
        let crate::connector::SinkArguments { mut opening, schema, restore, .. } = arguments;
        let options = parse(&opening.table, &mut opening.options)?;
        Ok(Box::new(sink::ParquetSink::open(options, schema, opening.place, &restore)?))
    }
}
