//! Events of EdgeX Foundry, one row per reading.
//!
//! A message is an envelope whose `payload` is a request whose `event` has the `readings`; the outer layers are optional.
//! The envelope is JSON or CBOR, and so is a payload in Base64. One binary reading makes the whole event CBOR.

use super::cbor;
use super::cell::{Cell, CellWriter, positions};
use crate::error::Result;
use crate::format::column::DecoderColumn;
use crate::format::records::{FieldParseResult, NulledFields, RecordParser, problem};
use crate::format::scalar;
use ef_proto::connector::telemetry::EDGEX_COLUMNS;
use ef_proto::schema::{DataType, Schema};
use serde_json::{Map, Value};

/// Envelope, Base64, request, event.
const LAYERS_MAX: usize = 4;

/// Parses EdgeX messages, or files with one JSON message per line.
pub struct EdgexParser {
    /// For each column, its position in [`EDGEX_COLUMNS`].
    positions: Vec<usize>,
    writer: CellWriter,
}

fn document(bytes: &[u8]) -> FieldParseResult<Value> {
    let mut converted = Vec::new();
    // JSON never begins with a byte of CBOR's maps.
    let is_cbor = matches!(bytes, [0xa0..=0xbf, ..]);
    if is_cbor {
        cbor::to_json(bytes, &mut converted)?;
    }
    serde_json::from_slice(if is_cbor { &converted } else { bytes })
        .map_err(|error| problem(format!("expected an EdgeX message in JSON or CBOR: {error}")))
}

fn base64(text: &str, field: &str) -> FieldParseResult<Vec<u8>> {
    let mut bytes = Vec::new();
    if scalar::base64(text.as_bytes(), &mut bytes) { Ok(bytes) } else { Err(problem("expected Base64").within(field)) }
}

/// Unwraps the event of a message. EdgeX 2 capitalizes the envelope's fields.
fn event(message: &[u8]) -> FieldParseResult<Value> {
    let mut layer = document(message)?;
    for _ in 0..LAYERS_MAX {
        if layer["readings"].is_array() {
            return Ok(layer);
        }
        layer = match layer {
            Value::String(payload) => document(&base64(&payload, "payload")?)?,
            Value::Object(mut fields) => {
                ["payload", "Payload", "event"].into_iter().find_map(|key| fields.remove(key)).unwrap_or_default()
            }
            _ => break,
        };
    }
    Err(problem(
        "expected an EdgeX event with `readings`; subscribe only to the topics of events, such as 'edgex/events/#'",
    ))
}

/// The value of a reading, which EdgeX sends as a string whatever its `valueType` is.
fn typed<'a>(text: &'a str, value_type: &str) -> Option<Cell<'a>> {
    Some(match value_type {
        "Bool" => Cell::Boolean(text.to_ascii_lowercase().parse().ok()?),
        "Float32" | "Float64" => Cell::Double(text.parse().ok()?),
        _ if value_type.ends_with("Array") => Cell::Json(text.as_bytes()),
        _ if value_type.starts_with("Int") => Cell::Integer(text.parse().ok()?),
        _ if value_type.starts_with("Uint") => Cell::Unsigned(text.parse().ok()?),
        _ => Cell::Text(text.as_bytes()),
    })
}

impl EdgexParser {
    pub fn new(schema: &Schema, writer: CellWriter) -> Result<EdgexParser> {
        Ok(EdgexParser { positions: positions(schema, &EDGEX_COLUMNS)?, writer })
    }

    fn put(
        &self,
        column: &mut DecoderColumn,
        name: &str,
        [event, reading]: [&Value; 2],
        nulled: &mut NulledFields,
    ) -> FieldParseResult<()> {
        let tags;
        let value = match name {
            "eventId" => &event["id"],
            "tags" => {
                let all = [event, reading].into_iter().filter_map(|of| of["tags"].as_object()).flatten();
                tags = Value::Object(all.map(|(key, value)| (key.clone(), value.clone())).collect::<Map<_, _>>());
                &tags
            }
            "deviceName" | "profileName" | "sourceName" | "origin" if reading[name].is_null() => &event[name],
            _ => &reading[name],
        };
        let json = if value.is_string() { String::new() } else { value.to_string() };
        let text = value.as_str().unwrap_or(&json);
        let cell = match (name, value) {
            (_, Value::Null) => Cell::Null,
            // JavaScript tools pass it on as a string or a float.
            ("origin", _) => {
                let float = || text.parse::<f64>().ok().filter(|it| it.abs() < i64::MAX as f64).map(|it| it as i64);
                text.trim().parse().ok().or_else(float).map_or(Cell::Text(text.as_bytes()), Cell::Nanos)
            }
            ("value", _) if column.ty != DataType::String => {
                match typed(text, reading["valueType"].as_str().unwrap_or_default()) {
                    Some(cell) if !cell.is_for(&column.ty) => Cell::Null,
                    cell => cell.unwrap_or(Cell::Text(text.as_bytes())),
                }
            }
            (_, Value::Object(_) | Value::Array(_)) => Cell::Json(text.as_bytes()),
            _ => Cell::Text(text.as_bytes()),
        };
        self.writer.put(column, cell, nulled)
    }
}

impl RecordParser for EdgexParser {
    const LINES: std::result::Result<(), &'static str> = Ok(());

    fn append(
        &mut self,
        payload: &[u8],
        columns: &mut [DecoderColumn],
        _: usize,
        nulled: &mut NulledFields,
    ) -> FieldParseResult<usize> {
        if payload.trim_ascii().is_empty() {
            return Ok(0);
        }
        let event = event(payload)?;
        let readings = event["readings"].as_array().map_or(&[][..], Vec::as_slice);
        // Each row repeats the event's names and tags.
        let repeated =
            ["id", "deviceName", "profileName", "sourceName", "origin", "tags"].map(|key| event[key].to_string().len());
        super::cell::check_expansion(repeated.iter().sum::<usize>().saturating_mul(readings.len()))?;
        for (index, reading) in readings.iter().enumerate() {
            if !reading.is_object() {
                return Err(problem("expected a reading").at_index(index).within("readings"));
            }
            for (column, at) in columns.iter_mut().zip(&self.positions) {
                self.put(column, EDGEX_COLUMNS[*at], [&event, reading], nulled)?;
            }
        }
        Ok(readings.len())
    }
}
