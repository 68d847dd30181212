//! `'format' = …` and the options of text formats. The options of message formats are in `records`.

use super::csv::{self, csv};
use super::json::{check_items, json};
use super::options::{OptionError, Options};
use super::{Format, Json, OnError, Opt, records};
use crate::schema::{DataType, Schema};

pub(super) const FORMAT: Opt = Opt::new(
    "format",
    "'json', 'csv', 'raw', 'debezium-json', 'protobuf', 'avro' or 'avro-confluent' (for a table that is read)",
    "How a row is written; the options of the format begin with its name.",
)
.required();
const WRITTEN: Opt =
    FORMAT.accepting("'json', 'csv', 'changelog-json', 'raw', 'debezium-json', 'protobuf', 'avro' or 'avro-confluent'");
pub(super) const IGNORE_ERRORS: Opt = Opt::new(
    "ignore-parse-errors",
    Opt::FLAG,
    "An unreadable field becomes NULL, and an invalid record is skipped; both are counted.",
)
.or("false");

pub(super) fn source(options: &mut Options, physical: &Schema) -> Result<Format, OptionError> {
    let name = FORMAT.text(options)?;
    match name.as_str() {
        "json" => {
            json(options, "json").and_then(|json| check_items(options, &json, physical).map(|()| Format::Json(json)))
        }
        "csv" => csv(options, physical, csv::Use::Read).map(Format::Csv),
        "raw" => records::raw(options, "raw", physical).map(Format::Raw),
        "debezium-json" => records::debezium(options, "debezium-json").map(Format::DebeziumJson),
        "protobuf" => records::protobuf(options, "protobuf", physical).map(Format::Protobuf),
        "avro" => records::avro(options, "avro", physical).map(Format::Avro),
        "avro-confluent" => records::confluent(options, "avro-confluent", physical, false).map(Format::AvroConfluent),
        other => Err(FORMAT.unaccepted(options, other)),
    }
}

pub(super) fn sink(options: &mut Options, schema: &Schema, changelog: bool) -> Result<Format, OptionError> {
    let name = WRITTEN.text(options)?;
    let format = match name.as_str() {
        "json" => Format::Json(json(options, "json")?),
        "csv" => Format::Csv(csv(options, schema, csv::Use::Written)?),
        "changelog-json" => Format::ChangelogJson(json(options, "changelog-json")?),
        "raw" => Format::Raw(records::raw(options, "raw", schema)?),
        "debezium-json" => Format::DebeziumJson(records::debezium(options, "debezium-json")?),
        "protobuf" => Format::Protobuf(records::protobuf(options, "protobuf", schema)?),
        "avro" => Format::Avro(records::avro(options, "avro", schema)?),
        "avro-confluent" => Format::AvroConfluent(records::confluent(options, "avro-confluent", schema, true)?),
        other => return Err(WRITTEN.unaccepted(options, other)),
    };
    let json = match &format {
        Format::Json(json) | Format::ChangelogJson(json) => Some(json),
        Format::DebeziumJson(debezium) => Some(&debezium.json),
        _ => None,
    };
    if let Some(key) = json.and_then(Json::only_read) {
        let key = format!("{name}.{key}");
        let what = format!("option '{key}' is for tables that are read; a sink writes one UTF-8 object per row");
        return Err(options.error(&key, what));
    }
    if changelog && !format.writes_changelog() {
        let what = format!(
            "option 'format': '{name}' takes only inserted rows and this query updates rows, expected 'changelog-json' \
             or 'debezium-json'"
        );
        return Err(FORMAT.error(options, what));
    }
    Ok(format)
}

impl Format {
    pub const fn name(&self) -> &'static str {
        match self {
            Format::Json(_) => "json",
            Format::Csv(_) => "csv",
            Format::ChangelogJson(_) => "changelog-json",
            Format::Raw(_) => "raw",
            Format::DebeziumJson(_) => "debezium-json",
            Format::Protobuf(_) => "protobuf",
            Format::Avro(_) => "avro",
            Format::AvroConfluent(_) => "avro-confluent",
        }
    }

    /// Whether a source table in this format is a changelog, whose last physical column is `_op`.
    pub const fn reads_changelog(&self) -> bool {
        matches!(self, Format::DebeziumJson(_))
    }

    /// Whether the format writes row kinds. It then also receives them for insert-only rows.
    pub const fn writes_changelog(&self) -> bool {
        matches!(self, Format::ChangelogJson(_) | Format::DebeziumJson(_))
    }

    /// Whether fields are identified by position, so that none can be omitted, rather than by name.
    pub const fn is_positional(&self) -> bool {
        matches!(self, Format::Csv(_) | Format::Raw(_) | Format::Avro(_))
    }

    /// Skips bad rows entirely. Used with an error table, which receives them in full.
    pub fn skip_errors(&mut self) {
        *self.on_error_mut() = OnError::Skip;
    }

    pub(super) fn on_error_mut(&mut self) -> &mut OnError {
        match self {
            Format::Json(json) | Format::ChangelogJson(json) => &mut json.on_error,
            Format::Csv(csv) => &mut csv.on_error,
            Format::Raw(raw) => &mut raw.on_error,
            Format::DebeziumJson(debezium) => &mut debezium.json.on_error,
            Format::Protobuf(protobuf) => &mut protobuf.on_error,
            Format::Avro(avro) => &mut avro.on_error,
            Format::AvroConfluent(confluent) => &mut confluent.avro.on_error,
        }
    }

    /// Checks that the format can store rows as the lines of a file.
    pub(super) fn check_lines(&self, options: &Options, schema: &Schema) -> Result<(), OptionError> {
        let what = match self {
            Format::Json(_) | Format::Csv(_) | Format::ChangelogJson(_) | Format::DebeziumJson(_) => return Ok(()),
            Format::Raw(_) if matches!(schema.fields[0].ty, DataType::String | DataType::Bytes) => return Ok(()),
            Format::Raw(_) => format!(
                "option 'format': 'raw' in files has one value per line, and column `{}` is {}, expected \
                 STRING or BYTES",
                schema.fields[0].name, schema.fields[0].ty
            ),
            Format::Protobuf(_) | Format::Avro(_) | Format::AvroConfluent(_) => format!(
                "option 'format': '{}' is for messages, not for lines of files, expected 'json', 'csv', 'raw' or \
                 'debezium-json'",
                self.name()
            ),
        };
        Err(FORMAT.error(options, what))
    }
}

pub(super) fn on_error(options: &mut Options, format: &str) -> Result<OnError, OptionError> {
    Ok(if IGNORE_ERRORS.of_format(format).flag(options)? { OnError::Null } else { OnError::Fail })
}
