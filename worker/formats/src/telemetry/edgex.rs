//! Events of EdgeX Foundry, one row per reading.
//!
//! A message is an envelope whose `payload` is a request whose `event` has the `readings`; the outer layers are optional.
//! The envelope is JSON or CBOR, and so is a payload in Base64. One binary reading makes the whole event CBOR.

use super::cbor;
use super::cell::{Cell, CellWriter, positions};
use crate::column::DecoderColumn;
use crate::error::Result;
use crate::field_error::{FieldParseResult, NulledFields, problem};
use crate::json::measure_value;
use crate::limits::{check_expansion, sum_widths};
use crate::literal;
use crate::options::telemetry::EDGEX_COLUMNS;
use crate::records::RecordParser;
use ef_proto::schema::{DataType, Schema};
use serde_json::{Map, Value};
use std::borrow::Cow;

/// Envelope, Base64, request, event.
const LAYERS_MAX: usize = 4;
/// A document of this size cannot take too much memory.
const SMALL_BYTES: usize = 64 << 10;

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
    let json = if is_cbor { &converted } else { bytes };
    if json.len() > SMALL_BYTES {
        check_expansion(estimate_tree_bytes(json))?;
    }

    serde_json::from_slice(json).map_err(|error| problem(format!("expected an EdgeX message in JSON or CBOR: {error}")))
}

/// The memory that a JSON document takes as a [`Value`], apart from its strings.
fn estimate_tree_bytes(json: &[u8]) -> usize {
    let mut total = 0usize;
    let mut is_in_string = false;
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_in_string = !is_in_string,
            b'{' | b'[' if !is_in_string => total = total.saturating_add(640),
            b',' if !is_in_string => total = total.saturating_add(96),
            _ => {}
        }
    }
    total
}

/// The JSON of an array reading. None if its items are of another kind than the column's.
fn convert_array<'a>(text: &'a str, item_type: &str, column: &DataType) -> Option<Cow<'a, str>> {
    let DataType::Array(item) = column else { return None };
    let fits = match item_type {
        _ if **item == DataType::String => true,
        "Bool" => **item == DataType::Boolean,
        "Float32" | "Float64" => Cell::Double(0.0).is_for(item),
        "Object" => item.is_nested(),
        "String" => false,
        _ => item.is_numeric(),
    };

    // Up to version 4.0.1, EdgeX does not quote strings: `[idle, run]`.
    if item_type == "String"
        && let Some(items) = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'))
        && !items.is_empty()
        && !(items.trim_start().starts_with('"') && measure_value(text.as_bytes()) == Some(text.len()))
    {
        return fits.then(|| format!("[{}]", Value::from(items).to_string().replace(", ", "\",\"")).into());
    }
    fits.then_some(text.into())
}

fn base64(text: &str, field: &str) -> FieldParseResult<Vec<u8>> {
    let mut bytes = Vec::new();
    if literal::base64(text.as_bytes(), &mut bytes) { Ok(bytes) } else { Err(problem("expected Base64").within(field)) }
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
            // An optimized event with one reading omits the name if it equals that of the source.
            "resourceName" if reading[name].as_str().is_none_or(str::is_empty) && event["readings"][1].is_null() => {
                &event["sourceName"]
            }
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
                let value_type = reading["valueType"].as_str().unwrap_or_default();
                if let Some(item_type) = value_type.strip_suffix("Array") {
                    let json = convert_array(text, item_type, &column.ty);
                    return self.writer.put(
                        column,
                        json.as_ref().map_or(Cell::Null, |json| Cell::Json(json.as_bytes())),
                        nulled,
                    );
                }

                match typed(text, value_type) {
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
        check_expansion((repeated.iter().sum::<usize>() + sum_widths(columns)).saturating_mul(readings.len()))?;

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
