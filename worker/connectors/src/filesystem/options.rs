//! `'connector' = 'filesystem'`: options for reading and writing files.

use super::parquet::options as parquet;
use ef_formats::options as format_options;
use ef_proto::connector::{
    FileCompression, FilesystemSinkOptions, FilesystemSourceOptions, OptionError, OptionSpec, TableOptions, units,
    word_in_any_case,
};

pub const PATH: OptionSpec = OptionSpec::new(
    "path",
    "a file, a directory or a glob",
    "File, directory or glob that is read, or directory that is written.",
)
.required();
const FORMAT: OptionSpec = format_options::FORMAT;
const COMPRESSION: OptionSpec = OptionSpec::new(
    "compression",
    "'auto', 'none', 'gzip' or 'zstd'",
    "Compression of the files; with auto, a source detects it from the file extension and a sink does not \
     compress.",
)
.or("auto");
pub const MONITOR_INTERVAL: OptionSpec = OptionSpec::new(
    "source.monitor-interval",
    "a duration of at least 1 ms like '500 ms', '5 s'",
    "How often to look for new files and rows; if unset, the table ends after the existing files.",
);
const SIZE: &str = "a size of at least 1 kb like '64 kb', '128 mb', '1 gb'";
const SPLIT_SIZE: OptionSpec = OptionSpec::new(
    "source.split-size",
    SIZE,
    "Uncompressed files above this size are read in splits by several subtasks, if each line is a row. Not so monitored \
     files, changelogs, UTF-16, or CSV with quoting or escapes.",
)
.or("16 mb");
const ON_TRUNCATED: OptionSpec = OptionSpec::new(
    "source.on-truncated-archive",
    "'fail' or 'keep-rows'",
    "Whether a truncated compressed file fails the job or yields its complete rows; if unset, only a bounded source \
     fails.",
);
pub(super) const ROLLING_SIZE: OptionSpec = OptionSpec::new(
    "sink.rolling-policy.file-size",
    SIZE,
    "The sink starts a new file after the batch of rows with which the current one reaches this size.",
)
.or("128 mb");
pub(super) const ROLLING_INTERVAL: OptionSpec = OptionSpec::new(
    "sink.rolling-policy.rollover-interval",
    OptionSpec::DURATION,
    "The sink starts a new file when the current one has been open this long, and at each checkpoint.",
)
.or("30 min");
pub(super) const ALLOW_REWIND: OptionSpec = OptionSpec::new(
    "sink.allow-output-rewind",
    OptionSpec::FLAG,
    "Whether a job restored from an old checkpoint may write rows a second time that are already in the directory.",
)
.or("false");
pub const FILE_NAME: OptionSpec = OptionSpec::new(
    "file.name",
    "a relative path like '{camera}/{track}.jpg' that ends in .jpg, .png or .ppm",
    "Name of the file that a sink of images writes for a row, with column names in braces.",
);
pub const MAX_AGE: OptionSpec = OptionSpec::new(
    "sink.max-age",
    OptionSpec::DURATION,
    "A sink of images deletes the images that are older than this.",
);
pub const MAX_SIZE: OptionSpec = OptionSpec::new(
    "sink.max-size",
    OptionSpec::SIZE,
    "A sink of images deletes the oldest images when their total size exceeds this.",
);

pub const RETENTION_SCOPE: OptionSpec = OptionSpec::new(
    "sink.retention-scope",
    "'table' or 'directory'",
    "Whether sink.max-age and sink.max-size delete only this table's images, or also those of other applications in \
     the directory.",
)
.or("table");

/// All options of the connector.
pub const OPTIONS: &[&OptionSpec] = &[
    &PATH,
    &FORMAT,
    &COMPRESSION,
    &MONITOR_INTERVAL,
    &SPLIT_SIZE,
    &ON_TRUNCATED,
    &ROLLING_SIZE,
    &ROLLING_INTERVAL,
    &ALLOW_REWIND,
    &FILE_NAME,
    &MAX_AGE,
    &MAX_SIZE,
    &RETENTION_SCOPE,
    &parquet::DEFAULT_PARTITION,
    &parquet::ENDPOINT,
    &parquet::REGION,
    &parquet::ALLOW_HTTP,
    &parquet::ACCOUNT,
    &parquet::ACCESS_KEY,
    &parquet::SECRET_KEY,
];
pub const METADATA: &[&str] = &["file.path", "file.name", "file.size", "file.modification-time"];

/// The source and the sink options of one `filesystem` table, which one statement may read and another may write.
pub(super) struct FilesystemOptions {
    pub source: FilesystemSourceOptions,
    pub sink: FilesystemSinkOptions,
}

impl FilesystemOptions {
    pub fn parse(options: &mut TableOptions) -> Result<FilesystemOptions, OptionError> {
        let path = PATH.text(options)?;
        let local = path.strip_prefix("file://").unwrap_or(&path).to_owned();
        if local.is_empty() || local.contains("://") {
            return Err(PATH
                .accepting("a local file, directory or glob (object stores need 'format' = 'parquet')")
                .unaccepted(options, &path));
        }

        let monitor_interval_ms =
            MONITOR_INTERVAL.read(options, |text| units::parse_duration_ms(text).filter(|ms| *ms > 0))?;
        let compression = COMPRESSION.get(options, |text| {
            Some(match text.to_ascii_lowercase().as_str() {
                "auto" => FileCompression::Auto,
                "none" => FileCompression::None,
                "gzip" => FileCompression::Gzip,
                "zstd" => FileCompression::Zstd,
                _ => return None,
            })
        })?;

        let size = |text: &str| units::parse_memory_bytes(text).filter(|bytes| *bytes >= 1 << 10);
        let keep_truncated = ON_TRUNCATED.read(options, word_in_any_case([("fail", false), ("keep-rows", true)]))?;
        let split_bytes = SPLIT_SIZE.get(options, size)?;
        let rolling_bytes = ROLLING_SIZE.get(options, size)?;
        let rolling_interval_ms = ROLLING_INTERVAL.duration_ms(options)?;
        let allows_rewind = ALLOW_REWIND.flag(options)?;

        Ok(FilesystemOptions {
            source: FilesystemSourceOptions {
                path: local.clone(),
                monitor_interval_ms,
                compression,
                split_bytes,
                keep_truncated,
            },
            sink: FilesystemSinkOptions { path: local, rolling_bytes, rolling_interval_ms, compression, allows_rewind },
        })
    }
}
