//! `'connector' = 'filesystem'` with `'format' = 'image'`: one file is one row.

#[cfg(feature = "vision")]
mod ledger;
mod name;
#[cfg(feature = "vision")]
mod retention;
#[cfg(feature = "vision")]
mod sink;
#[cfg(feature = "vision")]
mod source;

use super::options::{ALLOW_REWIND, FILE_NAME, MAX_AGE, MAX_SIZE, MONITOR_INTERVAL, PATH, RETENTION_SCOPE};
use crate::connector::{
    Connector, ConnectorInfo, PlannedSink, PlannedSource, SinkProperties, SourceProperties, TableDeclaration, TableUse,
};
use ef_formats::options::lists as option_lists;
use ef_formats::options::telemetry::{bad_images, image_source};
use ef_proto::connector::{
    IMAGE_FORMAT, OptionError, SinkChangelogMode, SinkGuarantee, TableOptions, parse_duration_ms, parse_memory_bytes,
};
use ef_proto::schema::{DataType, Schema};
use name::FileNameTemplate;

pub const INFO: ConnectorInfo = ConnectorInfo {
    options: option_lists::IMAGE,
    ..ConnectorInfo::new(
        IMAGE_FORMAT,
        &[TableUse::Read, TableUse::Written],
        "A file or message is one JPEG, PNG, BMP, TIFF or PPM image.",
    )
};

/// The source and the sink of image files.
pub struct ImageFilesConnector;

/// The options of a table of image files, which one statement may read and another may write.
#[cfg_attr(not(feature = "vision"), expect(dead_code, reason = "without the feature they are only checked"))]
struct ImageFilesOptions {
    path: String,
    monitor_interval_ms: Option<u64>,
    fails_on_error: bool,
    file_name: Option<FileNameTemplate>,
    max_age_ms: Option<u64>,
    max_bytes: Option<u64>,
    deletes_foreign_files: bool,
    allows_rewind: bool,
}

impl ImageFilesOptions {
    fn parse(options: &mut TableOptions, columns: &Schema) -> Result<ImageFilesOptions, OptionError> {
        options.take("format");
        let given = PATH.text(options)?;
        let path = given.strip_prefix("file://").unwrap_or(&given).to_owned();
        if path.is_empty() || path.contains("://") {
            return Err(PATH
                .error(options, "option 'path': images are read from and written to a local file, directory or glob"));
        }

        let file_name = FILE_NAME.take(options).map(|text| FileNameTemplate::parse(&text, columns)).transpose();
        let positive = |parse: fn(&str) -> Option<u64>| move |text: &str| parse(text).filter(|number| *number > 0);
        Ok(ImageFilesOptions {
            path,
            monitor_interval_ms: MONITOR_INTERVAL.read(options, positive(parse_duration_ms))?,
            fails_on_error: bad_images(options)? == ef_proto::connector::OnError::Fail,
            file_name: file_name.map_err(|what| {
                FILE_NAME.error(options, format!("option 'file.name': {what}; accepted: {}", FILE_NAME.accepts))
            })?,
            max_age_ms: MAX_AGE.read(options, positive(parse_duration_ms))?,
            deletes_foreign_files: RETENTION_SCOPE.choice(options, [("table", false), ("directory", true)])?,
            max_bytes: MAX_SIZE.read(options, positive(parse_memory_bytes))?,
            allows_rewind: ALLOW_REWIND.flag(options)?,
        })
    }
}

impl Connector for ImageFilesConnector {
    fn info(&self) -> &ConnectorInfo {
        &INFO
    }

    fn plan_source(
        &self,
        table: &TableDeclaration<'_>,
        given: &mut TableOptions,
    ) -> Result<PlannedSource, OptionError> {
        let options = ImageFilesOptions::parse(given, table.columns)?;
        image_source(given, table.columns)?;
        let text = format!("filesystem '{}' image", options.path);
        let bounded = options.monitor_interval_ms.is_none();
        Ok(PlannedSource::Described(SourceProperties {
            text,
            identity: format!("images in {}", options.path),
            bounded,
            ..SourceProperties::default()
        }))
    }

    fn plan_sink(&self, table: &TableDeclaration<'_>, given: &mut TableOptions) -> Result<PlannedSink, OptionError> {
        let options = ImageFilesOptions::parse(given, table.columns)?;
        if table.columns.fields.iter().filter(|column| column.ty == DataType::Bytes).count() != 1 {
            return Err(given
                .error("format", "a sink of images needs exactly one BYTES column; others serve 'file.name'".into()));
        }

        options.file_name.as_ref().ok_or_else(|| FILE_NAME.missing(given))?;
        Ok(PlannedSink::Described(SinkProperties {
            text: format!("filesystem '{}' image", options.path),
            identity: format!("images in {}", options.path),
            changelog: SinkChangelogMode::Refused,
            guarantee: SinkGuarantee::ExactlyOnce,
            format: None,
        }))
    }

    fn rejects_rows(&self, _: Option<&str>) -> bool {
        true
    }

    #[cfg(feature = "vision")]
    fn open_source(
        &self,
        arguments: crate::connector::SourceArguments<'_>,
    ) -> crate::error::Result<Box<dyn crate::Source>> {
        let crate::connector::SourceArguments { mut opening, source, restored, clock } = arguments;
        let options = ImageFilesOptions::parse(&mut opening.options, opening.table.columns)?;
        Ok(Box::new(source::ImageFilesSource::open(options, source, opening.place, restored, clock)?))
    }

    #[cfg(feature = "vision")]
    fn open_sink(&self, arguments: crate::connector::SinkArguments<'_>) -> crate::error::Result<Box<dyn crate::Sink>> {
        let crate::connector::SinkArguments { mut opening, schema, restore, .. } = arguments;
        let options = ImageFilesOptions::parse(&mut opening.options, schema)?;
        Ok(Box::new(sink::ImageFilesSink::open(options, schema, opening.place, &restore)?))
    }
}
