//! Options of `'connector' = 'filesystem'` with `'format' = 'parquet'`, whose files may also be in an object store.

use crate::filesystem::options::{ALLOW_REWIND, MONITOR_INTERVAL, PATH, ROLLING_INTERVAL, ROLLING_SIZE};
use ef_formats::options::FORMAT;
use ef_proto::connector::{OptionError, OptionSpec, PARTITION_KEYS, TableOptions, units, word_in_any_case};
use ef_proto::schema::{DataType, Schema, TimestampUnit};
use ef_proto::secret::SecretTemplate;

const CODEC: OptionSpec = OptionSpec::new(
    "compression",
    "'SNAPPY', 'ZSTD', 'GZIP', 'LZ4_RAW' or 'UNCOMPRESSED'",
    "Compression of written files.",
)
.or("SNAPPY");
const BLOCK_SIZE: OptionSpec = OptionSpec::new(
    "block.size",
    OptionSpec::SIZE,
    "Memory for the row groups of all files that a subtask is writing, and so the maximum size of a row group.",
)
.or("64 mb");
const PAGE_SIZE: OptionSpec =
    OptionSpec::new("page.size", OptionSpec::SIZE, "Target size of a written page.").or("1 mb");
const DICTIONARY: OptionSpec =
    OptionSpec::new("enable.dictionary", OptionSpec::FLAG, "Whether written columns use dictionary encoding.")
        .or("true");
const TIME_UNIT: OptionSpec = OptionSpec::new(
    "timestamp.time.unit",
    "'millis', 'micros' or 'nanos'",
    "Unit of written timestamps; if unset, that of the column's precision.",
);
const INT64: OptionSpec =
    OptionSpec::new("write.int64.timestamp", "'true'", "Timestamps are written as INT64; INT96 is only read.")
        .or("true");
const UTC: OptionSpec = OptionSpec::new(
    "utc-timezone",
    OptionSpec::FLAG,
    "With false, Flink's default, an instant read as a TIMESTAMP or DATE is converted to the worker's time zone; \
     unset means true.",
);
const IGNORE_LOG: OptionSpec = OptionSpec::new(
    "ignore-table-log",
    OptionSpec::FLAG,
    "Reads all files of a Delta, Iceberg or Hudi table, also those that its log has removed.",
)
.or("false");

/// All options of the format, without the format's prefix.
pub const OPTIONS: &[&OptionSpec] =
    &[&CODEC, &BLOCK_SIZE, &PAGE_SIZE, &DICTIONARY, &TIME_UNIT, &INT64, &UTC, &IGNORE_LOG];
pub const DEFAULT_PARTITION: OptionSpec = OptionSpec::new(
    "partition.default-name",
    "a name of letters, digits and _",
    "Parquet: stands for NULL and the empty string in a partition folder.",
)
.or("__DEFAULT_PARTITION__");
pub const ENDPOINT: OptionSpec = OptionSpec::new(
    "store.endpoint",
    "a URL",
    "Parquet: address of an object store other than the cloud provider's own; requires store.secret-key.",
);
pub const REGION: OptionSpec = OptionSpec::new("store.region", OptionSpec::TEXT, "Parquet: region of the S3 bucket.");
pub const ALLOW_HTTP: OptionSpec =
    OptionSpec::new("store.allow-http", OptionSpec::FLAG, "Parquet: allows an http:// endpoint on another machine.")
        .or("false");
pub const ACCOUNT: OptionSpec =
    OptionSpec::new("store.account", OptionSpec::TEXT, "Parquet: the Azure storage account.");
pub const ACCESS_KEY: OptionSpec =
    OptionSpec::new("store.access-key", OptionSpec::TEXT, "Parquet: the S3 access key id.");
pub const SECRET_KEY: OptionSpec = OptionSpec::new(
    "store.secret-key",
    OptionSpec::SECRET,
    "Parquet: the S3 secret key, Azure account key or Google service account. Required with store.access-key or \
     store.endpoint; otherwise the worker's environment is the default.",
);

/// The compression of the pages of a Parquet file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParquetCodec {
    Uncompressed,
    Snappy,
    Gzip,
    Zstd,
    Lz4Raw,
}

/// The address and credentials of the object store of a table.
#[derive(Clone, Debug)]
pub struct ObjectStoreAccess {
    pub endpoint: Option<String>,
    pub region: Option<String>,
    pub allow_http: bool,
    pub account: Option<String>,
    pub access_key: Option<SecretTemplate>,
    pub secret_key: Option<SecretTemplate>,
}

/// The source and sink options of a table of Parquet files.
#[derive(Clone, Debug)]
pub struct ParquetTableOptions {
    pub path: String,
    pub store: ObjectStoreAccess,
    pub monitor_interval_ms: Option<u64>,
    pub rolling_bytes: u64,
    pub rolling_interval_ms: u64,
    pub allows_rewind: bool,
    /// The columns of PARTITIONED BY, by position in the table.
    pub partition_keys: Vec<usize>,
    pub default_partition: String,
    pub codec: ParquetCodec,
    pub row_group_bytes: u64,
    pub page_bytes: u64,
    pub has_dictionary: bool,
    pub time_unit: Option<TimestampUnit>,
    pub is_utc: bool,
    pub ignores_table_log: bool,
}

impl ParquetTableOptions {
    pub fn parse(options: &mut TableOptions, columns: &Schema) -> Result<ParquetTableOptions, OptionError> {
        let own = |option: OptionSpec| option.of_format("parquet");
        FORMAT.text(options)?;
        own(INT64).get(options, |text| units::parse_boolean(text).filter(|is_int64| *is_int64))?;
        if let Some(field) = columns.fields.iter().find(|field| has_interval(&field.ty)) {
            let what = format!("option 'format': 'parquet' cannot hold column `{}` of type {}", field.name, field.ty);
            return Err(FORMAT.error(options, what));
        }

        let size = |text: &str| units::parse_memory_bytes(text).filter(|bytes| *bytes >= 1 << 10);
        let is_name = |text: &str| !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        use ParquetCodec::*;
        let codecs =
            [("SNAPPY", Snappy), ("ZSTD", Zstd), ("GZIP", Gzip), ("LZ4_RAW", Lz4Raw), ("UNCOMPRESSED", Uncompressed)];
        let time_units =
            [("millis", TimestampUnit::Milli), ("micros", TimestampUnit::Micro), ("nanos", TimestampUnit::Nano)];

        Ok(ParquetTableOptions {
            path: PATH.get(options, |path| {
                Some(path.strip_prefix("file://").unwrap_or(path).to_owned()).filter(|it| !it.is_empty())
            })?,
            store: ObjectStoreAccess::parse(options)?,
            monitor_interval_ms: MONITOR_INTERVAL
                .read(options, |text| units::parse_duration_ms(text).filter(|ms| *ms > 0))?,
            rolling_bytes: ROLLING_SIZE.get(options, size)?,
            rolling_interval_ms: ROLLING_INTERVAL.duration_ms(options)?,
            allows_rewind: ALLOW_REWIND.flag(options)?,
            partition_keys: partition_keys(options, columns)?,
            default_partition: DEFAULT_PARTITION.get(options, |text| is_name(text).then(|| text.to_owned()))?,
            codec: own(CODEC).get(options, word_in_any_case(codecs))?,
            row_group_bytes: own(BLOCK_SIZE).get(options, size)?,
            page_bytes: own(PAGE_SIZE).get(options, size)?,
            is_utc: own(UTC).read(options, units::parse_boolean)?.unwrap_or(true),
            ignores_table_log: own(IGNORE_LOG).flag(options)?,
            has_dictionary: own(DICTIONARY).flag(options)?,
            time_unit: own(TIME_UNIT).read(options, word_in_any_case(time_units))?,
        })
    }
}

impl ObjectStoreAccess {
    fn parse(options: &mut TableOptions) -> Result<ObjectStoreAccess, OptionError> {
        let access = ObjectStoreAccess {
            endpoint: ENDPOINT.take(options),
            region: REGION.take(options),
            allow_http: ALLOW_HTTP.flag(options)?,
            account: ACCOUNT.take(options),
            access_key: ACCESS_KEY.template(options)?,
            secret_key: SECRET_KEY.secret(options)?,
        };

        if access.endpoint.is_some() && access.secret_key.is_none() {
            let what = "option 'store.endpoint' needs 'store.secret-key': a worker sends its own credentials only to the \
                        endpoint in its environment";
            return Err(ENDPOINT.error(options, what));
        }
        Ok(access)
    }
}

fn has_interval(ty: &DataType) -> bool {
    match ty {
        DataType::Row(fields) => fields.iter().any(|field| has_interval(&field.ty)),
        DataType::Array(item) => has_interval(item),
        DataType::Map(key, value) => has_interval(key) || has_interval(value),
        ty => *ty == DataType::Interval,
    }
}

fn partition_keys(options: &mut TableOptions, columns: &Schema) -> Result<Vec<usize>, OptionError> {
    let mut keys = Vec::new();
    while let Some(key) = Some(format!("{PARTITION_KEYS}{}", keys.len())).filter(|key| options.peek(key).is_some()) {
        let name = options.take(&key).unwrap_or_default();
        let is_scalar = |at: &usize| !columns.fields[*at].ty.is_nested() && columns.fields[*at].ty != DataType::Bytes;
        let column = columns.index_of(&name).filter(is_scalar).filter(|at| !keys.contains(at));
        keys.extend(column);
        if column.is_none() || keys.len() == columns.len() {
            let what = format!(
                "PARTITIONED BY `{name}` is not possible; accepted: physical columns of strings, numbers or times, each \
                 once, that leave at least one column for the files"
            );
            return Err(PATH.error(options, what));
        }
    }
    Ok(keys)
}
