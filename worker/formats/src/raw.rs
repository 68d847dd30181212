//! `raw`: the payload is the value of the only column. Strings are UTF-8; invalid bytes become U+FFFD and are counted.
//! BOOLEAN and numbers are either binary, with
//! their fixed width in either byte order, or text (`'raw.encoding'`). An empty payload is NULL for types that have no
//! empty value.
//!
//! Digits that are read as a binary number silently give a wrong value (`1234` is 825373492). The decoder warns about
//! the first such payload, unless the table explicitly selects binary numbers.

use super::column::{DecoderColumn, ValueBuffers};
use super::records::{RecordDecoder, RecordParser};
use super::scalar;
use crate::error::{Error, Result};
use crate::field_error::{FieldParseResult, NulledFields, problem};
use crate::literal;
use ef_proto::connector;
use ef_proto::schema::Schema;

/// Number of payload bytes shown in an error or warning.
const SHOWN_BYTES: usize = 40;

/// Parses the `raw` format, in which the whole payload is the value of the only column.
pub(crate) struct RawParser {
    big_endian: bool,
    text: bool,
    /// Whether to warn if a payload that is read as a binary number looks like text digits. False after the first
    /// warning, or if the table explicitly selects binary.
    suspects_text: bool,
}

pub(crate) fn decoder(schema: &Schema, options: &connector::RawOptions) -> Result<RecordDecoder<RawParser>> {
    if schema.len() != 1 {
        return Err(Error::invalid(format!("format 'raw' needs exactly one column, found {}", schema.len())));
    }
    let text = options.text == Some(true);
    let suspects_text = options.text.is_none();
    RecordDecoder::new(RawParser { big_endian: options.big_endian, text, suspects_text }, schema, options.on_error)
}

impl RecordParser for RawParser {
    const LINES: std::result::Result<(), &'static str> = Ok(());

    fn append(
        &mut self,
        payload: &[u8],
        columns: &mut [DecoderColumn],
        _: usize,
        damaged: &mut NulledFields,
    ) -> FieldParseResult<usize> {
        let column = &mut columns[0];
        self.value(column, payload, damaged).map_err(|problem| problem.within(&column.name))?;
        Ok(1)
    }
}

impl RawParser {
    fn value(
        &mut self,
        column: &mut DecoderColumn,
        payload: &[u8],
        damaged: &mut NulledFields,
    ) -> FieldParseResult<()> {
        match &mut column.values {
            ValueBuffers::String(text) => {
                match std::str::from_utf8(payload) {
                    Ok(_) => text.push(payload),
                    Err(error) => {
                        text.push(String::from_utf8_lossy(payload).as_bytes());
                        damaged.fields += 1;
                        damaged.first.get_or_insert_with(|| {
                            problem(format!("{error}; it was replaced by U+FFFD. A BYTES column keeps the bytes"))
                                .within(&column.name)
                        });
                    }
                }

                column.valid();
                Ok(())
            }
            ValueBuffers::Bytes(bytes) => {
                bytes.push(payload);
                column.valid();
                Ok(())
            }
            _ if payload.is_empty() && column.nullable => {
                column.nulls(1);
                Ok(())
            }
            _ if self.text => text(column, payload),
            _ => {
                self.binary(column, payload)?;
                if self.suspects_text {
                    let warning = misread(column, payload);
                    // Binary numbers of one or two bytes often look like digits by coincidence, so for those only the
                    // first payload is checked.
                    self.suspects_text = warning.is_none() && payload.len() > 2;
                    warning.into_iter().for_each(|warning| tracing::warn!("{warning}"));
                }
                Ok(())
            }
        }
    }

    fn binary(&self, column: &mut DecoderColumn, payload: &[u8]) -> FieldParseResult<()> {
        macro_rules! number {
            ($values:expr, $ty:ty) => {{
                let Ok(bytes) = payload.try_into() else {
                    let width = size_of::<$ty>();
                    let bytes = if width == 1 { "byte" } else { "bytes" };
                    return Err(problem(format!("expected {width} {bytes}, found {}{}", payload.len(), hint(payload))));
                };
                $values.push(if self.big_endian { <$ty>::from_be_bytes(bytes) } else { <$ty>::from_le_bytes(bytes) });
            }};
        }

        match &mut column.values {
            ValueBuffers::Boolean(bits) => match payload {
                [byte] => bits.push(*byte != 0),
                _ => return Err(problem(format!("expected 1 byte, found {}{}", payload.len(), hint(payload)))),
            },
            ValueBuffers::Int8(values) => number!(values, i8),
            ValueBuffers::Int16(values) => number!(values, i16),
            ValueBuffers::Int32(values) => number!(values, i32),
            ValueBuffers::Int64(values) => number!(values, i64),
            ValueBuffers::Float32(values) => number!(values, f32),
            ValueBuffers::Float64(values) => number!(values, f64),
            _ => return Err(problem(format!("format 'raw' cannot hold {}", column.ty))),
        }

        column.valid();
        Ok(())
    }
}

/// Reads a value written as text. Surrounding white space is ignored, and so is the zero byte that ends a string in C.
fn text(column: &mut DecoderColumn, payload: &[u8]) -> FieldParseResult<()> {
    let text = payload.strip_suffix(b"\0").unwrap_or(payload).trim_ascii();
    if let ValueBuffers::Boolean(bits) = &mut column.values {
        let is = |word: &str| text.eq_ignore_ascii_case(word.as_bytes());
        let yes = is("true") || is("on") || is("1");
        if !yes && !is("false") && !is("off") && !is("0") {
            return Err(problem(format!("expected ON, OFF, true, false, 1 or 0, found {}", shown(payload))));
        }
        bits.push(yes);
        column.valid();
        return Ok(());
    }

    if scalar::append(column, text) {
        return Ok(());
    }

    let binary = if is_plain(text) { "" } else { "; 'raw.encoding' = 'binary' reads binary numbers" };
    Err(problem(format!("expected {} as text, found {}{binary}", literal::expected(&column.ty), shown(payload))))
}

fn is_plain(text: &[u8]) -> bool {
    std::str::from_utf8(text).is_ok_and(|text| !text.contains(char::is_control))
}

/// Formats the payload for an error or warning: as text, or as hexadecimal digits.
fn shown(payload: &[u8]) -> String {
    let front = &payload[..payload.len().min(SHOWN_BYTES)];
    let more = if front.len() < payload.len() { "…" } else { "" };
    match std::str::from_utf8(front) {
        Ok(text) if is_plain(front) => format!("`{text}{more}`"),
        _ => {
            let digits: String = front.iter().map(|byte| format!("{byte:02x}")).collect();
            format!("{} bytes 0x{digits}{more}", payload.len())
        }
    }
}

/// A hint for the user if the payload is text where a binary number is expected.
fn hint(payload: &[u8]) -> &'static str {
    if looks_written_out(payload) { "; 'raw.encoding' = 'text' reads numbers that are written as text" } else { "" }
}

fn looks_written_out(payload: &[u8]) -> bool {
    let number = |byte: &u8| byte.is_ascii_digit() || matches!(byte, b'+' | b'-' | b'.');
    payload.first().is_some_and(number)
        && payload.iter().any(u8::is_ascii_digit)
        && literal::float::<f64>(payload).is_some()
}

/// Returns a warning if the last value came from digits that were read as a binary number.
fn misread(column: &DecoderColumn, payload: &[u8]) -> Option<String> {
    let read = match &column.values {
        _ if !looks_written_out(payload) => return None,
        ValueBuffers::Boolean(_) => "true".to_string(),
        ValueBuffers::Int8(values) => values.last()?.to_string(),
        ValueBuffers::Int16(values) => values.last()?.to_string(),
        ValueBuffers::Int32(values) => values.last()?.to_string(),
        ValueBuffers::Int64(values) => values.last()?.to_string(),
        ValueBuffers::Float32(values) => values.last()?.to_string(),
        ValueBuffers::Float64(values) => values.last()?.to_string(),
        _ => return None,
    };

    Some(format!(
        "column \"{}\": the payload {} looks like text and is read as the binary value {read}, because \
         format 'raw' is binary here; 'raw.encoding' = 'text' reads it as it is written, 'raw.encoding' = \
         'binary' turns this warning off",
        column.name,
        shown(payload)
    ))
}

#[cfg(test)]
mod tests;
