//! PARSE_JSON, and element access on its result: `v['key']`, `v[1]`.
//!
//! A VARIANT is stored as canonical JSON, so that equal values are equal strings: fields are sorted by name, decimals
//! have no trailing zeros, and numbers with an exponent are doubles.

use super::document::{self, JsonValueKind};
use crate::expr::cast::text::write_float;
use crate::expr::value::{I64Reader, Kernel, build_texts, write_some};
use arrow_array::BooleanArray;
use ef_proto::schema::DataType;
use serde_json::value::RawValue;

/// Maximum precision of a Flink decimal.
const DIGITS_MAX: usize = 38;

/// The kernel of PARSE_JSON. With `lenient`, invalid JSON gives NULL.
pub(super) fn parse(lenient: bool) -> Kernel {
    Box::new(move |args, rows| {
        let texts = args[0].texts();
        let repeated = args.get(1).map(|arg| arg.cells::<BooleanArray>());
        build_texts(rows, |row, out| {
            let Some(text) = texts.get(row) else { return Ok(false) };
            let Some(allows_repeated) = repeated.as_ref().map_or(Some(false), |flags| flags.get(row)) else {
                return Ok(false);
            };

            let written = match document::read(text) {
                Some(value) => write(value, allows_repeated, out),
                None => Err("the text is not JSON".into()),
            };
            match written {
                Ok(()) => Ok(true),
                Err(_) if lenient => Ok(false),
                Err(why) => {
                    Err(format!("PARSE_JSON of {}: {why}; TRY_PARSE_JSON returns NULL instead", super::excerpt(text)))
                }
            }
        })
    })
}

fn write(value: &RawValue, allows_repeated: bool, out: &mut Vec<u8>) -> Result<(), String> {
    match document::kind(value) {
        JsonValueKind::List => {
            out.push(b'[');
            for (at, item) in document::items(value).into_iter().enumerate() {
                out.extend_from_slice(if at == 0 { b"" } else { b"," });
                write(item, allows_repeated, out)?;
            }
            out.push(b']');
        }
        JsonValueKind::Object => {
            let mut fields = document::pairs(value);
            fields.sort_by(|(a, _), (b, _)| document::compare(a, b));
            out.push(b'{');
            let mut is_first = true;

            for (at, (name, value)) in fields.iter().enumerate() {
                // If a JSON object has duplicate field names, the last one wins.
                if fields.get(at + 1).is_some_and(|(next, _)| next == name) {
                    if !allows_repeated {
                        return Err(format!("key '{name}' occurs twice"));
                    }
                    continue;
                }
                out.extend_from_slice(if is_first { b"" } else { b"," });
                is_first = false;
                document::write_text(name, out);
                out.push(b':');
                write(value, allows_repeated, out)?;
            }
            out.push(b'}');
        }
        JsonValueKind::Number => number(value.get(), out),
        _ => document::write(value, out),
    }
    Ok(())
}

fn number(text: &str, out: &mut Vec<u8>) {
    let digits = text.bytes().filter(u8::is_ascii_digit).count();
    if text.contains(['e', 'E']) || digits > DIGITS_MAX {
        return match text.parse::<f64>() {
            Ok(value) if value.is_finite() => write_float(out, value, false),
            _ => out.extend_from_slice(text.as_bytes()),
        };
    }
    let text = if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text };
    out.extend_from_slice(if text == "-0" { "0" } else { text }.as_bytes());
}

/// Returns a field by name, or an item by its 1-based position; NULL if there is none.
pub(crate) fn element(key: &DataType) -> Kernel {
    let key = key.clone();
    Box::new(move |args, rows| {
        let texts = args[0].texts();
        let names = if key == DataType::String { Some(args[1].texts()) } else { None };
        let places = I64Reader::of(&args[1], &key);
        build_texts(rows, |row, out| {
            let Some(text) = texts.get(row) else { return Ok(false) };
            let value = document::read(text).ok_or_else(|| format!("{} is not JSON", super::excerpt(text)))?;
            let kind = document::kind(value);
            let found = match (&names, &places) {
                (Some(names), _) if kind == JsonValueKind::Object => {
                    names.get(row).and_then(|name| document::field(value, name))
                }
                (None, Some(places)) if kind == JsonValueKind::List => {
                    let place = places.get(row).and_then(|place| usize::try_from(place).ok()?.checked_sub(1));
                    place.and_then(|place| document::items(value).get(place).copied())
                }
                _ => {
                    let wanted =
                        if names.is_some() { "an object for access by key" } else { "an array for access by position" };
                    return Err(format!("expected {wanted}, found {}", super::excerpt(text)));
                }
            };
            Ok(write_some(found.map(RawValue::get), out))
        })
    })
}
