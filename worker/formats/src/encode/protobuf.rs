//! `protobuf`: encodes a row as a message. A NULL field is omitted. Arrays and maps cannot hold NULL, so there it
//! becomes the type's default, or the value of `'protobuf.write-null-string-literal'`.

use super::view::{TypedColumnView, TypedValuesView};
use crate::error::{Error, Result};
use crate::field_error::{FieldParseError, problem};
use crate::protobuf::{compile, wire};
use crate::protobuf_schema::{MessageField, ProtobufFieldShape, ProtobufMessage, ProtobufType};
use crate::time::civil;
use arrow_array::RecordBatch;
use ef_proto::connector::ProtobufOptions;
use ef_proto::schema::{Schema, TimestampUnit};

/// Encodes each row as one protobuf message.
pub(super) struct ProtobufEncoder {
    message: ProtobufMessage,
    schema: Schema,
    null_string: String,
}

impl ProtobufEncoder {
    pub fn new(options: &ProtobufOptions, schema: &Schema) -> Result<ProtobufEncoder> {
        let message = compile(schema, options)?;
        Ok(ProtobufEncoder { message, schema: schema.clone(), null_string: options.null_string.clone() })
    }
}

impl super::RowEncoder for ProtobufEncoder {
    fn write(&mut self, batch: &RecordBatch, out: &mut Vec<u8>, end: &mut dyn FnMut(&mut Vec<u8>)) -> Result<()> {
        let views = TypedColumnView::all(batch.columns(), &self.schema.fields)?;
        let writer = Writer { null_string: &self.null_string };
        for row in 0..batch.num_rows() {
            writer.message(&self.message, &views, row, out).map_err(|problem| {
                Error::invalid(format!("protobuf: column \"{}\": {}", problem.field, problem.reason))
            })?;
            end(out);
        }
        Ok(())
    }

    fn encode(&mut self, _: &RecordBatch, _: &mut Vec<u8>) -> Result<()> {
        Err(Error::invalid("format 'protobuf' is for messages, not for lines of files"))
    }
}

/// The result of writing a protobuf value; the error names the field and the reason.
type Written = std::result::Result<(), Box<FieldParseError>>;

/// Writes column values in protobuf's wire format.
struct Writer<'a> {
    null_string: &'a str,
}

impl Writer<'_> {
    fn message(&self, message: &ProtobufMessage, views: &[TypedColumnView], row: usize, out: &mut Vec<u8>) -> Written {
        for (field, view) in message.fields.iter().zip(views) {
            if view.is_null(row) {
                continue;
            }
            self.field(field, view, row, out).map_err(|problem| problem.within(&field.name))?;
        }
        Ok(())
    }

    fn field(&self, field: &MessageField, view: &TypedColumnView, row: usize, out: &mut Vec<u8>) -> Written {
        match &field.shape {
            ProtobufFieldShape::Single { kind, presence, .. } => {
                let start = out.len();
                tag(field.number, kind, out);
                let value = out.len();
                self.value(kind, view, row, out)?;
                // In a protobuf field without presence tracking, zero or an empty string is the default, and is omitted.
                if !presence && out[value..].iter().all(|byte| *byte == 0) {
                    out.truncate(start);
                }
            }
            ProtobufFieldShape::Repeated { kind, packed } => {
                let TypedValuesView::Array(offsets, items) = &view.values else { return Err(mismatch()) };
                let range = offsets[row] as usize..offsets[row + 1] as usize;
                if *packed {
                    if range.is_empty() {
                        return Ok(());
                    }
                    write_tag(field.number, wire::SPAN, out);
                    return spanned(out, |out| {
                        range.into_iter().try_for_each(|item| self.item(kind, items, item, out))
                    });
                }

                for item in range {
                    tag(field.number, kind, out);
                    self.item(kind, items, item, out)?;
                }
            }
            ProtobufFieldShape::Map { key, value } => {
                let TypedValuesView::Map(offsets, keys, values) = &view.values else { return Err(mismatch()) };
                for entry in offsets[row] as usize..offsets[row + 1] as usize {
                    write_tag(field.number, wire::SPAN, out);
                    spanned(out, |out| {
                        tag(1, key, out);
                        self.item(key, keys, entry, out)?;
                        tag(2, value, out);
                        self.item(value, values, entry, out)
                    })?;
                }
            }
        }
        Ok(())
    }

    /// Writes an item of an array or map, with a default value in place of NULL.
    fn item(&self, kind: &ProtobufType, view: &TypedColumnView, row: usize, out: &mut Vec<u8>) -> Written {
        if !view.is_null(row) {
            return self.value(kind, view, row, out);
        }

        match kind {
            ProtobufType::Double | ProtobufType::Fixed64 | ProtobufType::Sfixed64 => out.extend_from_slice(&[0; 8]),
            ProtobufType::Float | ProtobufType::Fixed32 | ProtobufType::Sfixed32 => out.extend_from_slice(&[0; 4]),
            ProtobufType::String => write_span(out, self.null_string.as_bytes()),
            ProtobufType::Enum(values) => {
                let first = values.declared.first().map_or(0, |(number, _)| *number);
                wire::write_varint(out, i64::from(first) as u64);
            }
            _ => out.push(0),
        }
        Ok(())
    }

    fn value(&self, kind: &ProtobufType, view: &TypedColumnView, row: usize, out: &mut Vec<u8>) -> Written {
        match (kind, &view.values) {
            (ProtobufType::Bool, TypedValuesView::Boolean(v)) => out.push(v.value(row) as u8),
            (ProtobufType::Double, TypedValuesView::Float64(v)) => out.extend_from_slice(&v[row].to_le_bytes()),
            (ProtobufType::Float, TypedValuesView::Float32(v)) => out.extend_from_slice(&v[row].to_le_bytes()),
            (ProtobufType::Float, TypedValuesView::Float64(v)) => out.extend_from_slice(&(v[row] as f32).to_le_bytes()),
            (ProtobufType::String, TypedValuesView::String(v)) => write_span(out, v.value(row).as_bytes()),
            (ProtobufType::Bytes, TypedValuesView::Bytes(v)) => write_span(out, v.value(row)),
            (ProtobufType::Enum(values), TypedValuesView::String(v)) => {
                wire::write_varint(out, i64::from(number_of(&values.declared, v.value(row))?) as u64);
            }
            (ProtobufType::Message(message), TypedValuesView::Row(views)) => {
                return spanned(out, |out| self.message(message, views, row, out));
            }
            (ProtobufType::Timestamp, TypedValuesView::Timestamp(v, unit, _)) => {
                return spanned(out, |out| {
                    timestamp(v[row], *unit, out);
                    Ok(())
                });
            }
            (ProtobufType::Wrapper(kind), _) => {
                return spanned(out, |out| {
                    tag(1, kind, out);
                    self.value(kind, view, row, out)
                });
            }
            (kind, values) => return integer(kind, whole(values, row).ok_or_else(mismatch)?, out),
        }
        Ok(())
    }
}

fn mismatch() -> Box<FieldParseError> {
    problem("the encoder received a column of an unexpected type")
}

fn whole(values: &TypedValuesView, row: usize) -> Option<i128> {
    Some(match values {
        TypedValuesView::Int8(v) => v[row].into(),
        TypedValuesView::Int16(v) => v[row].into(),
        TypedValuesView::Int32(v) => v[row].into(),
        TypedValuesView::Int64(v) => v[row].into(),
        TypedValuesView::Decimal(v, 0) => v[row],
        _ => return None,
    })
}

fn integer(kind: &ProtobufType, value: i128, out: &mut Vec<u8>) -> Written {
    let refused = |name: &str| problem(format!("{value} does not fit {name}"));
    let small = |name| i32::try_from(value).map_err(|_| refused(name));
    let large = |name| i64::try_from(value).map_err(|_| refused(name));
    let unsigned = |name| u32::try_from(value).map_err(|_| refused(name));
    let positive = |name| u64::try_from(value).map_err(|_| refused(name));

    match kind {
        ProtobufType::Int32 => wire::write_varint(out, i64::from(small("int32")?) as u64),
        ProtobufType::Int64 => wire::write_varint(out, large("int64")? as u64),
        ProtobufType::Uint32 => wire::write_varint(out, unsigned("uint32")?.into()),
        ProtobufType::Uint64 => wire::write_varint(out, positive("uint64")?),
        ProtobufType::Sint32 => wire::write_varint(out, wire::zigzag(small("sint32")?.into())),
        ProtobufType::Sint64 => wire::write_varint(out, wire::zigzag(large("sint64")?)),
        ProtobufType::Fixed32 => out.extend_from_slice(&unsigned("fixed32")?.to_le_bytes()),
        ProtobufType::Fixed64 => out.extend_from_slice(&positive("fixed64")?.to_le_bytes()),
        ProtobufType::Sfixed32 => out.extend_from_slice(&small("sfixed32")?.to_le_bytes()),
        ProtobufType::Sfixed64 => out.extend_from_slice(&large("sfixed64")?.to_le_bytes()),
        ProtobufType::Enum(_) => wire::write_varint(out, i64::from(small("an enum")?) as u64),
        _ => return Err(mismatch()),
    }
    Ok(())
}

/// The number of an enum value, given by name or as digits.
fn number_of(values: &[(i32, String)], text: &str) -> std::result::Result<i32, Box<FieldParseError>> {
    let named = values.iter().find(|(_, name)| name == text).map(|(number, _)| *number);
    named.or_else(|| text.parse().ok()).ok_or_else(|| {
        let names: Vec<&str> = values.iter().map(|(_, name)| name.as_str()).take(20).collect();
        let shown: String = text.chars().take(40).collect();
        problem(format!("found '{shown}', expected {}", names.join(", ")))
    })
}

fn timestamp(ticks: i64, unit: TimestampUnit, out: &mut Vec<u8>) {
    let (seconds, nanos) = civil::split_ticks(ticks, unit);
    for (number, value) in [(1, seconds as u64), (2, u64::from(nanos))] {
        if value != 0 {
            write_tag(number, wire::VARINT, out);
            wire::write_varint(out, value);
        }
    }
}

fn tag(number: u32, kind: &ProtobufType, out: &mut Vec<u8>) {
    write_tag(number, wire::type_of(kind), out);
}

fn write_tag(number: u32, wire_type: u8, out: &mut Vec<u8>) {
    wire::write_varint(out, u64::from(number) << 3 | u64::from(wire_type));
}

#[inline]
fn write_span(out: &mut Vec<u8>, bytes: &[u8]) {
    wire::write_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Writes the output of `write`, prefixed with its length, which usually needs one byte.
fn spanned(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>) -> Written) -> Written {
    let at = out.len();
    out.push(0);
    write(out)?;
    let length = out.len() - at - 1;
    if length < 0x80 {
        out[at] = length as u8;
        return Ok(());
    }
    let mut prefix = Vec::with_capacity(10);
    wire::write_varint(&mut prefix, length as u64);
    out.splice(at..at + 1, prefix);
    Ok(())
}
