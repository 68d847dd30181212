//! `'connector' = 'filesystem'` with `'format' = 'parquet'`: files in a directory or an object store (`store`), in Hive-style
//! partition folders (`partition`).
//!
//! The `source` gets its rows from a `scan` thread, which converts the columns of each file to the table's types
//! (`conform`). The `sink` stages its files, and publishes them when their checkpoint has completed (`staging`).

#[cfg(feature = "parquet")]
mod conform;
#[cfg(feature = "parquet")]
mod file;
#[cfg(feature = "parquet")]
mod partition;
#[cfg(feature = "parquet")]
mod scan;
#[cfg(feature = "parquet")]
mod sink;
#[cfg(feature = "parquet")]
mod source;
#[cfg(feature = "parquet")]
mod staging;
#[cfg(feature = "parquet")]
mod store;

use crate::connector::{Connector, ConnectorInfo, SinkProperties, SourceProperties, TableDeclaration};
use ef_proto::connector::{OptionError, ParquetTableOptions, SinkChangelogMode, SinkGuarantee, TableOptions};
use ef_store::StoreLocation;

/// The source and the sink of Parquet files.
pub struct ParquetConnector;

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
    fn about(&self) -> &'static ConnectorInfo {
        &crate::typed::FILESYSTEM
    }

    fn reads(&self, table: &TableDeclaration<'_>, given: &mut TableOptions) -> Result<SourceProperties, OptionError> {
        let options = parse(table, given)?;
        let (text, bounded) = (format!("filesystem '{}' parquet", options.path), options.monitor_interval_ms.is_none());
        Ok(SourceProperties { text, identity: options.path, bounded, ..SourceProperties::default() })
    }

    fn writes(&self, table: &TableDeclaration<'_>, given: &mut TableOptions) -> Result<SinkProperties, OptionError> {
        let options = parse(table, given)?;
        Ok(SinkProperties {
            text: format!("filesystem '{}' parquet", options.path),
            identity: options.path,
            changelog: SinkChangelogMode::Refused,
            guarantee: SinkGuarantee::ExactlyOnce,
            format: None,
        })
    }

    #[cfg(feature = "parquet")]
    fn open_source(
        &self,
        mut opening: crate::connector::OpenContext<'_>,
        source: &ef_proto::plan::Source,
        restored: &[Vec<u8>],
        _: crate::ProcessingClock,
    ) -> crate::error::Result<Box<dyn crate::Source>> {
        let options = parse(&opening.table, &mut opening.options)?;
        Ok(Box::new(source::ParquetSource::open(options, source, opening.table.columns, opening.place, restored)?))
    }

    #[cfg(feature = "parquet")]
    fn open_sink(
        &self,
        mut opening: crate::connector::OpenContext<'_>,
        _: &ef_proto::plan::Sink,
        schema: &ef_proto::schema::Schema,
        restore: crate::SinkRestore<'_>,
    ) -> crate::error::Result<Box<dyn crate::Sink>> {
        let options = parse(&opening.table, &mut opening.options)?;
        Ok(Box::new(sink::ParquetSink::open(options, schema, opening.place, &restore)?))
    }

    fn not_built(&self, opening: &crate::connector::OpenContext<'_>) -> crate::error::Error {
        crate::error::Error::not_built(&format!("table \"{}\": format 'parquet'", opening.table.name))
    }
}
