//! The options that all formats share.

use ef_proto::connector::{OnError, OptionSpec};
use ef_proto::connector::{OptionError, TableOptions};

pub const FORMAT: OptionSpec = OptionSpec::new(
    "format",
    "'json', 'csv', 'raw', 'debezium-json', 'canal-json', 'protobuf', 'avro', 'avro-confluent', \
     'debezium-avro-confluent', 'parquet', 'influx', 'cbor', 'edgex', 'sparkplug', 'access-log' or 'image' \
     (for a table that is read)",
    "Format in which rows are encoded; the options of a format begin with its name, as in csv.header.",
)
.required();
pub const IGNORE_ERRORS: OptionSpec = OptionSpec::new(
    "ignore-parse-errors",
    OptionSpec::FLAG,
    "An unreadable field becomes NULL, and an invalid record is skipped; both are counted.",
)
.or("false");

pub fn on_error(options: &mut TableOptions, format: &str) -> Result<OnError, OptionError> {
    Ok(if IGNORE_ERRORS.of_format(format).flag(options)? { OnError::Null } else { OnError::Fail })
}
