//! Parses a table's `'format'` and the options of that format into the types that a plan stores.

mod canal;
mod charset;
mod common;
mod csv;
mod json;
pub mod lists;
mod records;
pub mod telemetry;
mod time_parsing;

pub use common::{FORMAT, IGNORE_ERRORS, on_error};

use csv::csv;
use ef_proto::connector::TextCharset;
use ef_proto::connector::{DEBEZIUM_AVRO, DebeziumAvroOptions};
use ef_proto::connector::{OptionError, TableOptions};
use ef_proto::connector::{OptionSpec, TableFormat, TelemetryFormat};
use ef_proto::features::Feature;
use ef_proto::schema::{DataType, Schema};
use json::{check_items, find_read_only_option, json};

const WRITTEN: OptionSpec = FORMAT.accepting(
    "'json', 'csv', 'changelog-json', 'raw', 'debezium-json', 'canal-json', 'protobuf', 'avro', 'avro-confluent', \
     'debezium-avro-confluent' or 'parquet'",
);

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

    if let Some(key) = json.and_then(find_read_only_option) {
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

/// Checks that the format can store rows as the lines of a file.
pub fn check_lines(format: &TableFormat, options: &TableOptions, schema: &Schema) -> Result<(), OptionError> {
    let what = match format {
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
            format.name()
        ),
    };
    Err(FORMAT.error(options, what))
}
