//! The option `'format'`, and the options of text formats such as CSV and JSON. Those of message formats such as Avro
//! are in the module `records`.

use super::canal;
use super::charset::TextCharset;
use super::csv::{self, csv};
use super::json::{check_items, json};
use super::options::{OptionError, TableOptions};
use super::records::{DEBEZIUM_AVRO, DebeziumAvroOptions};
use super::{JsonOptions, OnError, OptionSpec, TableFormat, TelemetryFormat, records, telemetry};
use crate::features::Feature;
use crate::schema::{DataType, Schema};

pub const FORMAT: OptionSpec = OptionSpec::new(
    "format",
    "'json', 'csv', 'raw', 'debezium-json', 'canal-json', 'protobuf', 'avro', 'avro-confluent', \
     'debezium-avro-confluent', 'parquet', 'influx', 'cbor', 'edgex', 'sparkplug', 'access-log' or 'image' \
     (for a table that is read)",
    "Format in which rows are encoded; the options of a format begin with its name, as in csv.header.",
)
.required();
const WRITTEN: OptionSpec = FORMAT.accepting(
    "'json', 'csv', 'changelog-json', 'raw', 'debezium-json', 'canal-json', 'protobuf', 'avro', 'avro-confluent', \
     'debezium-avro-confluent' or 'parquet'",
);
pub const IGNORE_ERRORS: OptionSpec = OptionSpec::new(
    "ignore-parse-errors",
    OptionSpec::FLAG,
    "An unreadable field becomes NULL, and an invalid record is skipped; both are counted.",
)
.or("false");

pub fn source(options: &mut TableOptions, physical: &Schema) -> Result<TableFormat, OptionError> {
    let name = FORMAT.text(options)?;
    match name.as_str() {
        "json" => json(options, "json")
            .and_then(|json| check_items(options, &json, physical).map(|()| TableFormat::Json(json))),
        "csv" => csv(options, physical, csv::TableUsage::Read).map(TableFormat::Csv),
        "raw" => records::raw(options, "raw", physical).map(TableFormat::Raw),
        "debezium-json" => records::debezium(options, "debezium-json").map(TableFormat::DebeziumJson),
        "canal-json" => canal::parse_options(options).map(TableFormat::CanalJson),
        "protobuf" => records::protobuf(options, "protobuf", physical).map(TableFormat::Protobuf),
        "avro" => records::avro(options, "avro", physical).map(TableFormat::Avro),
        "avro-confluent" => {
            records::confluent(options, "avro-confluent", physical, false, None).map(TableFormat::AvroConfluent)
        }
        DEBEZIUM_AVRO => {
            let confluent = records::confluent(options, DEBEZIUM_AVRO, physical, false, None)?;
            Ok(TableFormat::DebeziumAvro(DebeziumAvroOptions { confluent, is_keyed: false }))
        }
        "parquet" => Err(only_for(options, "parquet", "filesystem")),
        "sparkplug" => Err(only_for(options, "sparkplug", "mqtt")),
        other => telemetry_source(options, other, physical),
    }
}

pub fn telemetry_source(options: &mut TableOptions, name: &str, physical: &Schema) -> Result<TableFormat, OptionError> {
    match TelemetryFormat::by_name(name).filter(|_| Feature::Telemetry.is_built()) {
        Some(format) => telemetry::parse(options, format, physical).map(TableFormat::Telemetry),
        None => Err(FORMAT.unaccepted(options, name)),
    }
}

fn only_for(options: &TableOptions, format: &str, connector: &str) -> OptionError {
    FORMAT.error(options, format!("option 'format': '{format}' is only for 'connector' = '{connector}'"))
}

pub fn sink(options: &mut TableOptions, schema: &Schema, changelog: bool) -> Result<TableFormat, OptionError> {
    parse_sink_format(options, schema, changelog, None)
}

/// Parses the format of a sink. `default_subject` applies to the formats that have a schema registry.
pub fn parse_sink_format(
    options: &mut TableOptions,
    schema: &Schema,
    changelog: bool,
    default_subject: Option<String>,
) -> Result<TableFormat, OptionError> {
    let name = WRITTEN.text(options)?;
    let format = match name.as_str() {
        "json" => TableFormat::Json(json(options, "json")?),
        "csv" => TableFormat::Csv(csv(options, schema, csv::TableUsage::Written)?),
        "changelog-json" => TableFormat::ChangelogJson(json(options, "changelog-json")?),
        "raw" => TableFormat::Raw(records::raw(options, "raw", schema)?),
        "debezium-json" => TableFormat::DebeziumJson(records::debezium(options, "debezium-json")?),
        "canal-json" => TableFormat::CanalJson(canal::parse_options(options)?),
        "protobuf" => TableFormat::Protobuf(records::protobuf(options, "protobuf", schema)?),
        "avro" => TableFormat::Avro(records::avro(options, "avro", schema)?),
        "avro-confluent" => {
            TableFormat::AvroConfluent(records::confluent(options, "avro-confluent", schema, true, default_subject)?)
        }
        DEBEZIUM_AVRO => {
            let confluent = records::confluent(options, DEBEZIUM_AVRO, schema, true, default_subject)?;
            TableFormat::DebeziumAvro(DebeziumAvroOptions { confluent, is_keyed: false })
        }
        "parquet" => return Err(only_for(options, "parquet", "filesystem")),
        "image" => {
            return Err(
                FORMAT.error(options, "option 'format': 'image' is written only to files; use 'raw' for messages")
            );
        }
        other => return Err(WRITTEN.unaccepted(options, other)),
    };

    let json = match &format {
        TableFormat::Json(json) | TableFormat::ChangelogJson(json) => Some(json),
        TableFormat::DebeziumJson(debezium) => Some(&debezium.json),
        TableFormat::CanalJson(canal) => Some(&canal.json),
        TableFormat::Raw(raw) if raw.charset != TextCharset::Auto => {
            return Err(options.error("raw.charset", "option 'raw.charset': a sink writes only UTF-8".into()));
        }
        _ => None,
    };

    if let Some(key) = json.and_then(JsonOptions::only_read) {
        let key = format!("{name}.{key}");
        let what = format!("option '{key}' is for tables that are read; a sink writes one UTF-8 object per row");
        return Err(options.error(&key, what));
    }

    if changelog && !format.writes_changelog() {
        let what = format!(
            "option 'format': '{name}' takes only inserted rows and this query updates rows; use \
             'changelog-json' or 'debezium-json'"
        );
        return Err(FORMAT.error(options, what));
    }
    Ok(format)
}

impl TableFormat {
    pub const fn name(&self) -> &'static str {
        match self {
            TableFormat::Json(_) => "json",
            TableFormat::Csv(_) => "csv",
            TableFormat::ChangelogJson(_) => "changelog-json",
            TableFormat::Raw(_) => "raw",
            TableFormat::DebeziumJson(_) => "debezium-json",
            TableFormat::CanalJson(_) => "canal-json",
            TableFormat::Protobuf(_) => "protobuf",
            TableFormat::Avro(_) => "avro",
            TableFormat::AvroConfluent(_) => "avro-confluent",
            TableFormat::DebeziumAvro(_) => DEBEZIUM_AVRO,
            TableFormat::Telemetry(telemetry) => telemetry.format.name(),
        }
    }

    /// Whether a source table in this format is a changelog, whose last physical column is `_op`.
    pub const fn reads_changelog(&self) -> bool {
        matches!(self, TableFormat::DebeziumJson(_) | TableFormat::DebeziumAvro(_) | TableFormat::CanalJson(_))
    }

    /// Whether the format accepts an update without the old row, because changes are applied by PRIMARY KEY.
    pub const fn is_keyed(&self) -> bool {
        match self {
            TableFormat::DebeziumJson(debezium) => debezium.is_keyed,
            TableFormat::DebeziumAvro(debezium) => debezium.is_keyed,
            _ => false,
        }
    }

    /// Sets [`TableFormat::is_keyed`] in Debezium's formats.
    pub fn set_keyed(&mut self, is_keyed: bool) {
        match self {
            TableFormat::DebeziumJson(debezium) => debezium.is_keyed = is_keyed,
            TableFormat::DebeziumAvro(debezium) => debezium.is_keyed = is_keyed,
            _ => {}
        }
    }

    /// Whether changes are applied in the order of their arrival, so that files must be read one after the other.
    pub const fn is_ordered(&self) -> bool {
        match self {
            TableFormat::DebeziumJson(debezium) => debezium.is_keyed,
            other => other.reads_changelog(),
        }
    }

    /// Whether the format writes each row's change kind (insert, update, delete). If so, its input has the row kind
    /// column `_op` even if the query is insert-only.
    pub const fn writes_changelog(&self) -> bool {
        matches!(self, TableFormat::ChangelogJson(_)) || self.reads_changelog()
    }

    /// Whether fields are identified by position, so that none can be omitted, rather than by name.
    pub const fn is_positional(&self) -> bool {
        matches!(self, TableFormat::Csv(_) | TableFormat::Raw(_) | TableFormat::Avro(_))
    }

    /// Makes the format skip a row with a bad field instead of setting the field to NULL. Used if a table for bad rows
    /// (`'error.table'`) receives the whole row.
    pub fn skip_errors(&mut self) {
        *self.on_error_mut() = OnError::Skip;
    }

    pub fn on_error_mut(&mut self) -> &mut OnError {
        match self {
            TableFormat::Json(json) | TableFormat::ChangelogJson(json) => &mut json.on_error,
            TableFormat::Csv(csv) => &mut csv.on_error,
            TableFormat::Raw(raw) => &mut raw.on_error,
            TableFormat::DebeziumJson(debezium) => &mut debezium.json.on_error,
            TableFormat::CanalJson(canal) => &mut canal.json.on_error,
            TableFormat::Protobuf(protobuf) => &mut protobuf.on_error,
            TableFormat::Avro(avro) => &mut avro.on_error,
            TableFormat::AvroConfluent(confluent) => &mut confluent.avro.on_error,
            TableFormat::DebeziumAvro(debezium) => &mut debezium.confluent.avro.on_error,
            TableFormat::Telemetry(telemetry) => &mut telemetry.on_error,
        }
    }

    /// Checks that the format can store rows as the lines of a file.
    pub fn check_lines(&self, options: &TableOptions, schema: &Schema) -> Result<(), OptionError> {
        let what = match self {
            TableFormat::Json(_)
            | TableFormat::Csv(_)
            | TableFormat::ChangelogJson(_)
            | TableFormat::DebeziumJson(_)
            | TableFormat::CanalJson(_) => return Ok(()),
            TableFormat::Raw(_) if matches!(schema.fields[0].ty, DataType::String | DataType::Bytes) => return Ok(()),
            TableFormat::Raw(_) => format!(
                "option 'format': 'raw' in files has one value per line, and column `{}` is {}; it must be \
                 STRING or BYTES",
                schema.fields[0].name, schema.fields[0].ty
            ),
            TableFormat::Telemetry(telemetry) if telemetry.format.has_lines() => return Ok(()),
            TableFormat::Protobuf(_)
            | TableFormat::Avro(_)
            | TableFormat::AvroConfluent(_)
            | TableFormat::DebeziumAvro(_)
            | TableFormat::Telemetry(_) => format!(
                "option 'format': '{}' is for messages, not for lines of files; use 'json', 'csv', 'raw' or \
                 'debezium-json'",
                self.name()
            ),
        };
        Err(FORMAT.error(options, what))
    }
}

pub fn on_error(options: &mut TableOptions, format: &str) -> Result<OnError, OptionError> {
    Ok(if IGNORE_ERRORS.of_format(format).flag(options)? { OnError::Null } else { OnError::Fail })
}
