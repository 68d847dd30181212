//! The functions that write JSON: JSON_OBJECT, JSON_ARRAY, JSON_STRING, JSON, and the last step of JSON_ARRAYAGG and
//! JSON_OBJECTAGG.
//!
//! Values are formatted as in Flink: numbers as Java's BigDecimal writes them, times in ISO 8601, bytes in base 64, and
//! fields in the order of their names.

use super::document::{self, write_number, write_text};
use crate::expr::cast::text::{WriteValueFn, write_float, writer};
use crate::expr::functions::LiteralArguments;
use crate::expr::value::{CellReader, ColumnOrConstant, Kernel, build_texts, map_texts, write_joined};
use arrow_array::cast::AsArray;
use arrow_array::types::{Float32Type, Float64Type};
use arrow_array::{Array, ArrayRef, ListArray, StringArray};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ef_proto::compact::CompactSort;
use ef_proto::function::Builtin;
use ef_proto::schema::DataType;

pub(super) fn kernel(function: Builtin, types: &[DataType], literals: &LiteralArguments) -> Result<Kernel, String> {
    match function {
        Builtin::JsonObject => object(types, literals),
        Builtin::JsonArray => array(types, literals),
        Builtin::JsonString => {
            let form = JsonValueWriter::of(&types[0])?;
            Ok(Box::new(move |args, rows| {
                let column = args[0].to_array(rows);
                let mut scratch = Vec::new();
                build_texts(rows, |row, out| {
                    if is_null(&column, row) {
                        return Ok(false);
                    }
                    form.write(&column, row, &mut scratch, out);
                    Ok(true)
                })
            }))
        }
        Builtin::Json => Ok(map_texts(|text, out| {
            if text.trim().is_empty() {
                return Ok(false);
            }
            let value = document::read(text).ok_or_else(|| format!("{} is not JSON", super::excerpt(text)))?;
            document::write_sorted(value, out);
            Ok(true)
        })),
        Builtin::JsonArrayAgg => Ok(Box::new(|args, rows| {
            let column = args[0].to_array(rows);
            build_texts(rows, |row, out| {
                out.push(b'[');
                let items = items(column.as_list(), row).map(|item| item.unwrap_or("null"));
                write_joined(out, ",", items, |item, out| out.extend_from_slice(item.as_bytes()));
                out.push(b']');
                Ok(true)
            })
        })),
        Builtin::JsonObjectAgg => Ok(Box::new(|args, rows| {
            let column = args[0].to_array(rows);
            build_texts(rows, |row, out| merged(items(column.as_list(), row).flatten(), out).map(|()| true))
        })),
        other => Err(format!("{} is not a function that builds JSON", other.name())),
    }
}

/// Whether the row is NULL. A column of type NULL needs its own check, because it has no null buffer.
fn is_null(column: &ArrayRef, row: usize) -> bool {
    column.is_null(row) || *column.data_type() == arrow_schema::DataType::Null
}

/// The strings in one row of a list column; empty if that row is NULL.
fn items(lists: &ListArray, row: usize) -> impl Iterator<Item = Option<&str>> {
    let offsets = lists.value_offsets();
    let texts = lists.values().as_string_opt::<i32>();
    let places = if lists.is_valid(row) { offsets[row] as usize..offsets[row + 1] as usize } else { 0..0 };
    places.map(move |at| texts.filter(|texts| texts.is_valid(at)).map(|texts| texts.value(at)))
}

/// Merges single-field objects into one object.
fn merged<'a>(objects: impl Iterator<Item = &'a str>, out: &mut Vec<u8>) -> Result<(), String> {
    let mut fields = Vec::new();
    for object in objects {
        let field = &object[1..object.len() - 1];
        let mut is_escaped = false;
        let end = field.bytes().skip(1).position(|byte| {
            let is_end = byte == b'"' && !is_escaped;
            is_escaped = byte == b'\\' && !is_escaped;
            is_end
        });
        let key = &field[..end.ok_or("an entry of a JSON object has no key")? + 2];
        let key: String = serde_json::from_str(key).map_err(|error| error.to_string())?;
        fields.push((key, field));
    }

    fields.sort_by(|(a, _), (b, _)| document::compare(a, b));
    if let Some(twice) = fields.windows(2).find(|pair| pair[0].0 == pair[1].0) {
        return Err(format!("JSON_OBJECTAGG has key '{}' twice; expected unique keys", twice[0].0));
    }

    out.push(b'{');
    write_joined(out, ",", fields, |(_, field), out| out.extend_from_slice(field.as_bytes()));
    out.push(b'}');
    Ok(())
}

/// A value argument of JSON_OBJECT or JSON_ARRAY.
enum JsonArgument {
    /// A string that already contains JSON, which is embedded without quoting.
    Json,
    Value(JsonValueWriter),
}

/// Parses the options of JSON_OBJECT or JSON_ARRAY. Returns whether NULL values are omitted (ABSENT ON NULL), and how
/// to write each value argument.
fn parts(
    types: &[DataType],
    literals: &LiteralArguments,
    places: impl Iterator<Item = usize>,
) -> Result<(bool, Vec<JsonArgument>), String> {
    let mode = literals.text(0).ok_or("expected NULL or ABSENT as the first argument of a JSON constructor")?;
    let (mode, signs) = mode.split_once(' ').unwrap_or((mode, ""));
    let part = |(n, place): (usize, usize)| {
        let is_json = signs.as_bytes().get(n) == Some(&b'+') || literals.is_json_text(place);
        if is_json { Ok(JsonArgument::Json) } else { JsonValueWriter::of(&types[place]).map(JsonArgument::Value) }
    };
    Ok((mode == "ABSENT", places.enumerate().map(part).collect::<Result<_, String>>()?))
}

/// Writes one row's value of a JSON constructor's argument. Returns false if it is NULL and is omitted.
fn put(
    part: &JsonArgument,
    column: &ArrayRef,
    row: usize,
    absent: bool,
    scratch: &mut Vec<u8>,
    out: &mut Vec<u8>,
) -> bool {
    match part {
        _ if is_null(column, row) => {
            if !absent {
                out.extend_from_slice(b"null");
            }
            return !absent;
        }
        JsonArgument::Json => out.extend_from_slice(column.as_string::<i32>().value(row).as_bytes()),
        JsonArgument::Value(form) => form.write_valid(column, row, scratch, out),
    }
    true
}

fn array(types: &[DataType], literals: &LiteralArguments) -> Result<Kernel, String> {
    let (absent, parts) = parts(types, literals, 1..types.len())?;
    Ok(Box::new(move |args, rows| {
        let columns: Vec<ArrayRef> = args[1..].iter().map(|arg| arg.to_array(rows)).collect();
        let mut scratch = Vec::new();
        build_texts(rows, |row, out| {
            out.push(b'[');
            for (part, column) in parts.iter().zip(&columns) {
                if put(part, column, row, absent, &mut scratch, out) {
                    out.push(b',');
                }
            }
            close(out, b']');
            Ok(true)
        })
    }))
}

/// Closes a JSON array or object, removing the comma after its last item.
fn close(out: &mut Vec<u8>, bracket: u8) {
    if out.last() == Some(&b',') {
        out.pop();
    }
    out.push(bracket);
}

fn object(types: &[DataType], literals: &LiteralArguments) -> Result<Kernel, String> {
    let (absent, parts) = parts(types, literals, (2..types.len()).step_by(2))?;
    // If all keys of the JSON object are distinct literals, sort them once instead of for each row.
    let keys: Option<Vec<&str>> = (0..parts.len()).map(|field| literals.text(2 * field + 1)).collect();
    let sorted = keys.and_then(|keys| {
        let mut order: Vec<usize> = (0..keys.len()).collect();
        order.compact_sort_by(|a, b| document::compare(keys[*a], keys[*b]));
        let is_once = order.windows(2).all(|pair| keys[pair[0]] != keys[pair[1]]);
        is_once.then(|| order.into_iter().map(|field| (field, quoted(keys[field]))).collect::<Vec<_>>())
    });

    Ok(Box::new(move |args, rows| {
        let columns: Vec<ArrayRef> = args[1..].iter().skip(1).step_by(2).map(|arg| arg.to_array(rows)).collect();
        let keys: Vec<CellReader<&StringArray>> = args[1..].iter().step_by(2).map(ColumnOrConstant::texts).collect();
        let mut scratch = Vec::new();
        build_texts(rows, |row, out| {
            out.push(b'{');
            let mut field = |place: usize, key: &[u8], out: &mut Vec<u8>| {
                let before = out.len();
                out.extend_from_slice(key);
                if put(&parts[place], &columns[place], row, absent, &mut scratch, out) {
                    out.push(b',');
                } else {
                    out.truncate(before);
                }
            };

            if let Some(sorted) = &sorted {
                sorted.iter().for_each(|(place, key)| field(*place, key, out));
            } else {
                // For duplicate keys, the last one with a value wins.
                let mut fields = Vec::with_capacity(keys.len());
                for (place, key) in keys.iter().enumerate() {
                    let key = key.get(row).ok_or("a key of JSON_OBJECT is NULL")?;
                    if !(absent && is_null(&columns[place], row)) {
                        fields.push((key, place));
                    }
                }
                fields.sort_by(|(a, first), (b, second)| document::compare(a, b).then(second.cmp(first)));
                fields.dedup_by_key(|(key, _)| *key);
                fields.into_iter().for_each(|(key, place)| field(place, &quoted(key), out));
            }

            close(out, b'}');
            Ok(true)
        })
    }))
}

/// Formats a key as `"key":`.
fn quoted(key: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(key.len() + 3);
    write_text(key, &mut out);
    out.push(b':');
    out
}

/// A writer that formats the values of one SQL type as JSON.
enum JsonValueWriter {
    Null,
    /// A BOOLEAN value.
    Flag,
    /// Writes values of an integer type as JSON numbers.
    Whole(DataType, WriteValueFn),
    Float32,
    Float64,
    Decimal(DataType, WriteValueFn),
    Text,
    Bytes,
    /// Writes dates and times of day as JSON strings.
    Day(DataType, WriteValueFn),
    Timestamp {
        ty: DataType,
        write: WriteValueFn,
        is_instant: bool,
    },
    /// For each field: its quoted key with the colon, its position, and its writer.
    Row(Vec<(Vec<u8>, usize, JsonValueWriter)>),
    Array(Box<JsonValueWriter>),
    Map(Box<JsonValueWriter>),
}

impl JsonValueWriter {
    fn of(ty: &DataType) -> Result<JsonValueWriter, String> {
        let no_text = || format!("values of type {ty} cannot be written as JSON");
        let printed = || writer(ty).ok_or_else(no_text);
        Ok(match ty {
            DataType::Null => JsonValueWriter::Null,
            DataType::Boolean => JsonValueWriter::Flag,
            DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::Int64 => {
                JsonValueWriter::Whole(ty.clone(), printed()?)
            }
            DataType::Float32 => JsonValueWriter::Float32,
            DataType::Float64 => JsonValueWriter::Float64,
            DataType::Decimal { .. } => JsonValueWriter::Decimal(ty.clone(), printed()?),
            DataType::String => JsonValueWriter::Text,
            DataType::Bytes => JsonValueWriter::Bytes,
            DataType::Date | DataType::Time => JsonValueWriter::Day(ty.clone(), printed()?),
            DataType::Timestamp(_) | DataType::TimestampLtz(_) => {
                let is_instant = matches!(ty, DataType::TimestampLtz(_));
                JsonValueWriter::Timestamp { ty: ty.clone(), write: printed()?, is_instant }
            }
            DataType::Interval => return Err(no_text()),
            DataType::Row(fields) => {
                let mut order: Vec<usize> = (0..fields.len()).collect();
                order.compact_sort_by(|a, b| document::compare(&fields[*a].name, &fields[*b].name));
                let field = |at: usize| Ok((quoted(&fields[at].name), at, JsonValueWriter::of(&fields[at].ty)?));
                JsonValueWriter::Row(order.into_iter().map(field).collect::<Result<_, String>>()?)
            }
            DataType::Array(item) => JsonValueWriter::Array(Box::new(JsonValueWriter::of(item)?)),
            DataType::Map(key, value) if **key == DataType::String => {
                JsonValueWriter::Map(Box::new(JsonValueWriter::of(value)?))
            }
            DataType::Map(..) => return Err(no_text()),
        })
    }

    /// Writes a row's value. `scratch` is a reusable buffer.
    fn write(&self, column: &ArrayRef, row: usize, scratch: &mut Vec<u8>, out: &mut Vec<u8>) {
        if is_null(column, row) {
            return out.extend_from_slice(b"null");
        }
        self.write_valid(column, row, scratch, out);
    }

    fn write_valid(&self, column: &ArrayRef, row: usize, scratch: &mut Vec<u8>, out: &mut Vec<u8>) {
        scratch.clear();
        match self {
            JsonValueWriter::Null => out.extend_from_slice(b"null"),
            JsonValueWriter::Flag => {
                out.extend_from_slice(if column.as_boolean().value(row) { b"true" } else { b"false" })
            }
            JsonValueWriter::Whole(ty, write) => write(column, row, ty, out),
            JsonValueWriter::Float32 => float(column.as_primitive::<Float32Type>().value(row).into(), scratch, out),
            JsonValueWriter::Float64 => float(column.as_primitive::<Float64Type>().value(row), scratch, out),
            JsonValueWriter::Decimal(ty, write) => {
                write(column, row, ty, scratch);
                write_number(&String::from_utf8_lossy(scratch), out);
            }
            JsonValueWriter::Text => write_text(column.as_string::<i32>().value(row), out),
            JsonValueWriter::Bytes => {
                out.push(b'"');
                out.extend_from_slice(BASE64_STANDARD.encode(column.as_binary::<i32>().value(row)).as_bytes());
                out.push(b'"');
            }
            JsonValueWriter::Day(ty, write) => {
                out.push(b'"');
                write(column, row, ty, out);
                out.push(b'"');
            }
            JsonValueWriter::Timestamp { ty, write, is_instant } => {
                write(column, row, ty, scratch);
                let text = String::from_utf8_lossy(scratch).replacen(' ', "T", 1);
                let text = if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { &text };
                out.push(b'"');
                out.extend_from_slice(text.as_bytes());
                out.extend_from_slice(if *is_instant { b"Z\"" } else { b"\"" });
            }
            JsonValueWriter::Row(fields) => {
                out.push(b'{');
                for (key, at, form) in fields {
                    out.extend_from_slice(key);
                    form.write(column.as_struct().column(*at), row, scratch, out);
                    out.push(b',');
                }
                close(out, b'}');
            }
            JsonValueWriter::Array(item) => {
                let items = column.as_list::<i32>().value(row);
                out.push(b'[');
                for at in 0..items.len() {
                    item.write(&items, at, scratch, out);
                    out.push(b',');
                }
                close(out, b']');
            }
            JsonValueWriter::Map(value) => {
                let entries = column.as_map().value(row);
                let keys = entries.column(0).as_string::<i32>();
                let mut order: Vec<usize> = (0..keys.len()).collect();
                order.sort_by(|a, b| document::compare(keys.value(*a), keys.value(*b)));
                out.push(b'{');
                for at in order {
                    out.extend_from_slice(&quoted(keys.value(at)));
                    value.write(entries.column(1), at, scratch, out);
                    out.push(b',');
                }
                close(out, b'}');
            }
        }
    }
}

/// Writes a float. NaN and the infinities are written as strings.
fn float(value: f64, scratch: &mut Vec<u8>, out: &mut Vec<u8>) {
    if crate::expr::write_plain_double(out, value) {
        return;
    }
    write_float(scratch, value, false);
    let text = String::from_utf8_lossy(scratch);
    if value.is_finite() { write_number(&text, out) } else { write_text(&text, out) }
}
