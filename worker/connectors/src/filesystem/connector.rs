//! Plans and opens `filesystem` tables. Parquet and image files have sources and sinks of their own.

use super::FilesystemSource;
use super::images::ImageFilesConnector;
use super::options::{FilesystemOptions, METADATA, OPTIONS, PATH};
use super::parquet::ParquetConnector;
use super::sink::FileSink;
use crate::connector::{
    Connector, ConnectorInfo, PlannedSink, PlannedSource, Replacement, SinkArguments, SourceArguments,
    TableDeclaration, TableTraits, TableUse, compare_sinks, compare_sources,
};
use crate::error::Error;
use crate::guarantee::Guarantee;
use crate::{Sink, Source};
use ef_formats::options as format_options;
use ef_proto::connector::{
    ConnectorSpec, ERROR_TABLE, IMAGE_FORMAT, OptionError, SinkConnector, SinkGuarantee, SourceConnector, TableOptions,
};
use ef_proto::features::CLUSTER;
use std::mem::discriminant;

const FORMAT_CHANGED: &str = "'format' was changed between text files, Parquet and images";

const INFO: ConnectorInfo = ConnectorInfo {
    options: OPTIONS,
    metadata: METADATA,
    guarantees: &[
        &Guarantee::source(
            SinkGuarantee::ExactlyOnce,
            "files are only appended to or rotated, and stay until they are read",
        ),
        &Guarantee::sink(SinkGuarantee::ExactlyOnce, ""),
    ],
    ..ConnectorInfo::new(
        "filesystem",
        &[TableUse::Read, TableUse::Written],
        "Files in a directory of the worker's machine; Parquet files also in an object store.",
    )
};

/// The source and the sink of files.
pub struct FilesystemConnector;

impl Connector for FilesystemConnector {
    fn info(&self) -> &ConnectorInfo {
        &INFO
    }

    fn plan_source(
        &self,
        table: &TableDeclaration<'_>,
        options: &mut TableOptions,
    ) -> Result<PlannedSource, OptionError> {
        if let Some(connector) = find_by_format(options.peek("format")) {
            return connector.plan_source(table, options);
        }

        let files = FilesystemOptions::parse(options)?;
        let mut format = format_options::source(options, table.columns)?;
        format_options::check_lines(&format, options, table.columns)?;
        if ERROR_TABLE.peek(options).is_some() {
            format.skip_errors();
        }
        Ok(PlannedSource::Typed(SourceConnector::Filesystem(files.source), Some(format)))
    }

    fn plan_sink(&self, table: &TableDeclaration<'_>, options: &mut TableOptions) -> Result<PlannedSink, OptionError> {
        if let Some(connector) = find_by_format(options.peek("format")) {
            return connector.plan_sink(table, options);
        }

        let files = FilesystemOptions::parse(options)?;
        let format = format_options::sink(options, table.columns, table.changelog)?;
        format_options::check_lines(&format, options, table.columns)?;
        Ok(PlannedSink::Typed(SinkConnector::Filesystem(files.sink), Some(format)))
    }

    fn rejects_rows(&self, format: Option<&str>) -> bool {
        find_by_format(format).is_some_and(|connector| connector.rejects_rows(format))
    }

    fn describe_source(&self, source: &SourceConnector, _: Option<&str>) -> TableTraits {
        let features =
            if let SourceConnector::Described(files) = source { list_features(&files.connector) } else { &[] };
        TableTraits { features, ..INFO.derive_source_traits() }
    }

    fn describe_sink(&self, sink: &SinkConnector) -> TableTraits {
        let features = if let SinkConnector::Described(files) = sink { list_features(&files.connector) } else { &[] };
        TableTraits { features, ..INFO.derive_sink_traits(sink) }
    }

    fn replace_source(&self, old: &SourceConnector, new: &SourceConnector) -> Replacement {
        if old.name() == new.name() && discriminant(old) != discriminant(new) {
            return Err(FORMAT_CHANGED.into());
        }
        let (SourceConnector::Filesystem(old), SourceConnector::Filesystem(new)) = (old, new) else {
            return compare_sources(old, new);
        };

        if old.monitor_interval_ms.is_some() != new.monitor_interval_ms.is_some() {
            return Err("'source.monitor-interval' was added or removed".into());
        }
        if new.monitor_interval_ms.is_none() && old.path != new.path {
            return Err(format!(
                "'path' was `{}` and is `{}`, but the list of files was fixed when the job started",
                old.path, new.path
            ));
        }
        Ok(Vec::new())
    }

    fn replace_sink(&self, old: &SinkConnector, new: &SinkConnector) -> Replacement {
        if old.name() == new.name() && discriminant(old) != discriminant(new) {
            return Err(FORMAT_CHANGED.into());
        }
        compare_sinks(old, new)
    }

    fn open_source(&self, arguments: SourceArguments<'_>) -> crate::error::Result<Box<dyn Source>> {
        if let Some(format) = arguments.opening.options.peek("format") {
            return require_format(format)?.open_source(arguments);
        }

        let SourceArguments { opening, source, restored, clock } = arguments;
        let SourceConnector::Filesystem(options) = &source.connector else { return Err(opening.report_bad_plan()) };

        Ok(Box::new(FilesystemSource::new(source, options, opening.place, restored, clock)?))
    }

    fn open_sink(&self, arguments: SinkArguments<'_>) -> crate::error::Result<Box<dyn Sink>> {
        if let Some(format) = arguments.opening.options.peek("format") {
            return require_format(format)?.open_sink(arguments);
        }

        let SinkArguments { opening, sink, schema, restore, bugs, .. } = arguments;
        let SinkConnector::Filesystem(options) = &sink.connector else { return Err(opening.report_bad_plan()) };

        let format = sink.format.as_ref().ok_or_else(|| opening.report_bad_plan())?;
        Ok(Box::new(FileSink::open(
            options,
            format,
            schema,
            sink.changelog,
            opening.place,
            restore.blobs,
            restore.permit.as_ref(),
            bugs.commit_early,
        )?))
    }
}

/// None for formats with one row per line.
fn find_by_format(format: Option<&str>) -> Option<&'static dyn Connector> {
    match format? {
        IMAGE_FORMAT if CLUSTER || cfg!(feature = "vision") => Some(&ImageFilesConnector),
        "parquet" if CLUSTER || cfg!(feature = "parquet") => Some(&ParquetConnector),
        _ => None,
    }
}

fn require_format(format: &str) -> crate::error::Result<&'static dyn Connector> {
    find_by_format(Some(format)).ok_or_else(|| Error::not_built(&format!("format '{format}'")))
}

fn list_features(files: &ConnectorSpec) -> &'static [&'static str] {
    let is_remote = files.options.get(PATH.name).is_some_and(|path| path.contains("://") && !path.starts_with("file:"));
    match files.format() {
        Some(IMAGE_FORMAT) => &["vision"],
        _ if is_remote => &["parquet", "remote-stores"],
        _ => &["parquet"],
    }
}
