//! `protobuf`: decodes a message directly into columns, using the fields of the plan's descriptor.
//!
//! One pass through the bytes records where the last value of every field is (items of ARRAYs are appended
//! immediately); a second pass through the columns appends those values. So repeated, reordered and missing fields cost
//! nothing extra. Fields without a column are skipped, including groups; a field with the wrong wire type is an error.
//! No length prefix causes an allocation before that many bytes have been seen.

use super::column::{DecoderColumn, ValueBuffers, pay_nulls};
use super::limits::{check_expansion, check_items};
use super::records::{RecordDecoder, RecordParser, last_of_each};
use crate::error::{Error, Result};
use crate::field_error::{FieldParseResult, NulledFields, problem};
use crate::protobuf_schema::{
    self, FieldTarget, MessageField, ProtobufDefault, ProtobufEnum, ProtobufFieldShape, ProtobufMessage, ProtobufType,
};
use crate::time::civil;
use ef_proto::connector::{OnError, ProtobufOptions as Options};
use ef_proto::schema::{Schema, TimestampUnit};
use number::write_number;
use wire::ProtobufWireReader;

mod number;
#[cfg(test)]
mod tests;
pub(super) mod wire;

/// Parses each protobuf message into one row.
pub(crate) struct ProtobufParser {
    layout: ProtobufMessage,
    scratch: Scratch,
}

pub(crate) fn decoder(schema: &Schema, options: &Options) -> Result<RecordDecoder<ProtobufParser>> {
    let layout = compile(schema, options)?;
    let scratch = Scratch { read_defaults: options.read_defaults, ..Scratch::default() };
    // If one field of a message is bad, no other field is reliable, so the whole message is skipped instead of setting
    // the field to NULL.
    let on_error = if options.on_error == OnError::Null { OnError::Skip } else { options.on_error };
    RecordDecoder::new(ProtobufParser { layout, scratch }, schema, on_error)
}

pub(super) fn compile(schema: &Schema, options: &Options) -> Result<ProtobufMessage> {
    protobuf_schema::compile(&options.descriptor, &options.message, schema)
        .map_err(|what| Error::invalid(format!("protobuf message '{}': {what}", options.message)))
}

/// The value of a field's last occurrence in the protobuf message being decoded.
#[derive(Clone, Copy, Debug, Default)]
enum LastFieldValue {
    #[default]
    Nothing,
    Number(u64),
    /// A length-delimited value: its start and end in the message's bytes.
    Span(usize, usize),
    /// A nested message that occurred several times and was concatenated: its index in the list of merged messages.
    Merged(usize),
}

/// An entry of a protobuf map: the number of its map field, and the start and end of the entry's bytes.
type Entry = (usize, usize, usize);

/// The settings and reusable buffers for decoding protobuf messages.
#[derive(Default)]
struct Scratch {
    /// Whether a field that is not set is read as its default instead of NULL.
    read_defaults: bool,
    slots: Vec<LastFieldValue>,
    entries: Vec<Entry>,
    merged: Vec<Vec<u8>>,
}

impl RecordParser for ProtobufParser {
    const LINES: std::result::Result<(), &'static str> =
        Err("format 'protobuf' is for messages, not for lines of files");

    fn append(
        &mut self,
        payload: &[u8],
        columns: &mut [DecoderColumn],
        rows: usize,
        _: &mut NulledFields,
    ) -> FieldParseResult<usize> {
        let ProtobufParser { layout, scratch } = self;
        scratch.slots.clear();
        scratch.entries.clear();
        scratch.merged.clear();
        message(layout, columns, rows, payload, scratch)?;
        Ok(1)
    }
}

/// Decodes `input` into row `row` of the columns, which have `row` values each.
fn message(
    layout: &ProtobufMessage,
    columns: &mut [DecoderColumn],
    row: usize,
    input: &[u8],
    scratch: &mut Scratch,
) -> FieldParseResult<()> {
    let base = scratch.slots.len();
    let entries = scratch.entries.len();
    scratch.slots.resize(base + layout.fields.len(), LastFieldValue::Nothing);
    let mut wire = ProtobufWireReader::new(input);
    let mut expected = 0;

    while !wire.is_empty() {
        let (number, wire_type) = wire.tag()?;
        match layout.find(number, &mut expected) {
            FieldTarget::Field(index) => {
                let field = &layout.fields[index];
                let found = read(layout, index, wire_type, &mut wire, &mut columns[index], base, scratch);
                found.map_err(|problem| problem.within(&field.name))?;
            }
            FieldTarget::Rival(oneof) => {
                clear(layout, oneof, base, scratch);
                wire.skip(number, wire_type)?;
            }
            FieldTarget::Unknown => wire.skip(number, wire_type)?,
        }
    }

    if scratch.entries.len() > entries {
        // Group the protobuf map entries by their map field, keeping their order.
        scratch.entries[entries..].sort_by_key(|(field, ..)| *field);
    }

    let mut next = entries;
    for (index, (field, column)) in layout.fields.iter().zip(columns.iter_mut()).enumerate() {
        let slot = scratch.slots[base + index];
        debug_assert!(matches!(field.shape, ProtobufFieldShape::Repeated { .. }) || column.len == row);
        let first = next;
        while scratch.entries.get(next).is_some_and(|(of, ..)| *of == index) {
            next += 1;
        }
        write_field(field, column, slot, input, first..next, scratch).map_err(|problem| problem.within(&field.name))?;
    }

    scratch.slots.truncate(base);
    scratch.entries.truncate(entries);
    Ok(())
}

/// Clears the fields of a protobuf `oneof` when another of its fields is set.
fn clear(layout: &ProtobufMessage, oneof: u32, base: usize, scratch: &mut Scratch) {
    for (index, field) in layout.fields.iter().enumerate() {
        if field.oneof == Some(oneof) {
            scratch.slots[base + index] = LastFieldValue::Nothing;
        }
    }
}

/// Reads one occurrence of a field in a protobuf message.
#[inline]
fn read(
    layout: &ProtobufMessage,
    index: usize,
    wire_type: u8,
    wire: &mut ProtobufWireReader,
    column: &mut DecoderColumn,
    base: usize,
    scratch: &mut Scratch,
) -> FieldParseResult<()> {
    let field = &layout.fields[index];
    match &field.shape {
        ProtobufFieldShape::Single { kind, .. } => {
            let slot = one(kind, wire_type, wire)?;
            let before = scratch.slots[base + index];
            if let Some(oneof) = field.oneof {
                clear(layout, oneof, base, scratch);
            }
            scratch.slots[base + index] = merge(kind, before, slot, wire.input, scratch)?;
        }
        ProtobufFieldShape::Repeated { kind, .. } => {
            let ValueBuffers::Array { offsets, items } = &mut column.values else {
                return Err(problem("not an ARRAY"));
            };

            let from = offsets[offsets.len() - 1] as usize;
            let width = wire::type_of(kind);
            // A repeated numeric field may be packed into one length-delimited value.
            if wire_type == wire::SPAN && width != wire::SPAN {
                let (start, end) = wire.span()?;
                let mut packed = ProtobufWireReader::within(wire.input, start, end);
                while !packed.is_empty() {
                    let index = items.len - from;
                    let value = packed.number(width)?;
                    write_number(kind, items, value).map_err(|problem| problem.at_index(index))?;
                }
                return Ok(());
            }

            check_items(items)?;
            let slot = one(kind, wire_type, wire)?;
            let index = items.len - from;
            write(kind, items, slot, wire.input, scratch).map_err(|problem| problem.at_index(index))?;
        }
        ProtobufFieldShape::Map { .. } => {
            if wire_type != wire::SPAN {
                return Err(wire::other_type(wire_type, wire::SPAN));
            }
            let (start, end) = wire.span()?;
            scratch.entries.push((index, start, end));
        }
    }
    Ok(())
}

/// Combines two occurrences of a protobuf field: nested messages are concatenated, and any other value replaces the earlier one.
#[inline(always)]
fn merge(
    kind: &ProtobufType,
    before: LastFieldValue,
    slot: LastFieldValue,
    input: &[u8],
    scratch: &mut Scratch,
) -> FieldParseResult<LastFieldValue> {
    Ok(match (kind, before, slot) {
        (
            ProtobufType::Message(_) | ProtobufType::Timestamp | ProtobufType::Wrapper(_),
            LastFieldValue::Span(from, to),
            LastFieldValue::Span(start, end),
        ) => {
            // Validate each occurrence of the nested message before concatenating them: otherwise the second could
            // complete a truncated first one.
            ProtobufWireReader::within(input, from, to).whole()?;
            ProtobufWireReader::within(input, start, end).whole()?;
            scratch.merged.push([&input[from..to], &input[start..end]].concat());
            LastFieldValue::Merged(scratch.merged.len() - 1)
        }
        (_, LastFieldValue::Merged(at), LastFieldValue::Span(start, end)) => {
            // Validate only the new occurrence of the nested message: those concatenated earlier are already validated.
            ProtobufWireReader::within(input, start, end).whole()?;
            scratch.merged[at].extend_from_slice(&input[start..end]);
            LastFieldValue::Merged(at)
        }
        _ => slot,
    })
}

/// Reads the next protobuf value of the type `kind`.
#[inline]
fn one(kind: &ProtobufType, wire_type: u8, wire: &mut ProtobufWireReader) -> FieldParseResult<LastFieldValue> {
    let expected = wire::type_of(kind);
    if wire_type != expected {
        return Err(wire::other_type(wire_type, expected));
    }
    Ok(if expected == wire::SPAN {
        let (start, end) = wire.span()?;
        LastFieldValue::Span(start, end)
    } else {
        LastFieldValue::Number(wire.number(expected)?)
    })
}

/// Appends a field's value in the current row to its column.
#[inline]
fn write_field(
    field: &MessageField,
    column: &mut DecoderColumn,
    slot: LastFieldValue,
    input: &[u8],
    entries: std::ops::Range<usize>,
    scratch: &mut Scratch,
) -> FieldParseResult<()> {
    let read_defaults = scratch.read_defaults;
    match &field.shape {
        ProtobufFieldShape::Single { kind, presence, default } => match slot {
            LastFieldValue::Nothing if *presence && !read_defaults => missing(column),
            LastFieldValue::Nothing => write_default(kind, column, default, scratch),
            slot => write(kind, column, slot, input, scratch),
        },
        ProtobufFieldShape::Repeated { .. } => {
            let ValueBuffers::Array { offsets, items } = &mut column.values else {
                return Err(problem("not an ARRAY"));
            };
            let none = items.len == offsets[offsets.len() - 1] as usize;
            if none && !read_defaults && column.nullable {
                column.nulls(1);
                return Ok(());
            }
            offsets.push(items.len as i32);
            column.valid();
            Ok(())
        }
        ProtobufFieldShape::Map { key, value } => {
            if entries.is_empty() && !read_defaults && column.nullable {
                column.nulls(1);
                return Ok(());
            }
            let ValueBuffers::Map { offsets, keys, values } = &mut column.values else {
                return Err(problem("not a MAP"));
            };
            check_expansion(entries.len().saturating_mul(values.width))?;
            map((key, value), keys, values, input, entries, scratch)?;
            offsets.push(keys.len as i32);
            column.valid();
            Ok(())
        }
    }
}

fn missing(column: &mut DecoderColumn) -> FieldParseResult<()> {
    if !column.nullable {
        return Err(problem("the field is missing, and the column is NOT NULL"));
    }
    column.nulls(1);
    Ok(())
}

/// Appends the entries of a MAP. The last of several equal keys wins.
fn map(
    (key, value): (&ProtobufType, &ProtobufType),
    keys: &mut DecoderColumn,
    values: &mut DecoderColumn,
    input: &[u8],
    entries: std::ops::Range<usize>,
    scratch: &mut Scratch,
) -> FieldParseResult<()> {
    let mut found: Vec<(LastFieldValue, LastFieldValue)> = Vec::with_capacity(entries.len());
    for at in entries {
        let (_, start, end) = scratch.entries[at];
        let mut wire = ProtobufWireReader::within(input, start, end);
        let mut pair = (LastFieldValue::Nothing, LastFieldValue::Nothing);
        while !wire.is_empty() {
            match wire.tag()? {
                (1, wire_type) => pair.0 = one(key, wire_type, &mut wire).map_err(|problem| problem.within("key"))?,
                (2, wire_type) => {
                    let slot = one(value, wire_type, &mut wire).map_err(|problem| problem.within("value"))?;
                    pair.1 = merge(value, pair.1, slot, input, scratch)?;
                }
                (number, wire_type) => wire.skip(number, wire_type)?,
            }
        }
        found.push(pair);
    }

    let same = |(slot, _): &(LastFieldValue, LastFieldValue)| -> (u64, &[u8]) {
        match *slot {
            LastFieldValue::Number(number) => (normal(key, number), &[]),
            LastFieldValue::Span(start, end) => (0, &input[start..end]),
            LastFieldValue::Nothing | LastFieldValue::Merged(_) => (0, &[]),
        }
    };

    for (key_slot, value_slot) in last_of_each(&found, same) {
        match key_slot {
            LastFieldValue::Nothing => write_default(key, keys, &ProtobufDefault::Zero, scratch),
            slot => write(key, keys, slot, input, scratch),
        }
        .map_err(|problem| problem.within("key"))?;
        match value_slot {
            LastFieldValue::Nothing => write_default(value, values, &zero(value), scratch),
            slot => write(value, values, slot, input, scratch),
        }
        .map_err(|problem| problem.within("value"))?;
    }
    Ok(())
}

/// Appends a protobuf field's value to its column.
#[inline]
fn write(
    kind: &ProtobufType,
    column: &mut DecoderColumn,
    slot: LastFieldValue,
    input: &[u8],
    scratch: &mut Scratch,
) -> FieldParseResult<()> {
    match slot {
        LastFieldValue::Nothing => Err(problem("no value")),
        LastFieldValue::Number(number) => write_number(kind, column, number),
        LastFieldValue::Span(start, end) => write_span(kind, column, &input[start..end], scratch),
        LastFieldValue::Merged(at) => {
            let merged = std::mem::take(&mut scratch.merged[at]);
            let written = write_span(kind, column, &merged, scratch);
            scratch.merged[at] = merged;
            written
        }
    }
}

#[inline]
fn write_span(
    kind: &ProtobufType,
    column: &mut DecoderColumn,
    bytes: &[u8],
    scratch: &mut Scratch,
) -> FieldParseResult<()> {
    match (kind, &mut column.values) {
        (ProtobufType::String, ValueBuffers::String(text)) => {
            std::str::from_utf8(bytes).map_err(|e| problem(format!("expected UTF-8: {e}")))?;
            text.push(bytes);
        }
        (ProtobufType::Bytes, ValueBuffers::Bytes(var)) => var.push(bytes),
        (ProtobufType::Message(layout), ValueBuffers::Row { fields, owed, .. }) => {
            pay_nulls(fields, owed);
            message(layout, fields, column.len, bytes, scratch)?;
        }
        (ProtobufType::Timestamp, ValueBuffers::Timestamp { values, unit }) => values.push(timestamp(bytes, *unit)?),
        (ProtobufType::Wrapper(kind), _) => return write_wrapped(kind, column, bytes, scratch),
        _ => return Err(problem(format!("the protobuf value cannot be read into a column of type {}", column.ty))),
    }

    column.valid();
    Ok(())
}

/// Appends the value of a wrapper message, whose field 1 has this kind.
#[inline(never)]
fn write_wrapped(
    kind: &ProtobufType,
    column: &mut DecoderColumn,
    bytes: &[u8],
    scratch: &mut Scratch,
) -> FieldParseResult<()> {
    let mut wire = ProtobufWireReader::new(bytes);
    let mut slot = LastFieldValue::Nothing;
    while !wire.is_empty() {
        match wire.tag()? {
            (1, wire_type) => slot = one(kind, wire_type, &mut wire)?,
            (number, wire_type) => wire.skip(number, wire_type)?,
        }
    }
    match slot {
        LastFieldValue::Nothing => write_default(kind, column, &ProtobufDefault::Zero, scratch),
        slot => write(kind, column, slot, bytes, scratch),
    }
}

/// Appends the default of a missing field.
fn write_default(
    kind: &ProtobufType,
    column: &mut DecoderColumn,
    default: &ProtobufDefault,
    scratch: &mut Scratch,
) -> FieldParseResult<()> {
    match default {
        ProtobufDefault::Bytes(bytes) => write_span(kind, column, bytes, scratch),
        ProtobufDefault::Zero if wire::type_of(kind) == wire::SPAN => write_span(kind, column, &[], scratch),
        ProtobufDefault::Zero => write_number(kind, column, 0),
        default => write_number(kind, column, bits(kind, default)),
    }
}

/// Normalizes a map key's wire value, so that equal keys have the same number.
const fn normal(kind: &ProtobufType, number: u64) -> u64 {
    match kind {
        ProtobufType::Bool => (number != 0) as u64,
        ProtobufType::Int32 | ProtobufType::Uint32 | ProtobufType::Sint32 => number as u32 as u64,
        _ => number,
    }
}

/// The default for a protobuf map entry that has no value; for an enum, its first constant.
fn zero(kind: &ProtobufType) -> ProtobufDefault {
    match kind {
        ProtobufType::Enum(ProtobufEnum { by_number: names, .. }) if !names.iter().any(|(number, _)| *number == 0) => {
            ProtobufDefault::Int(names.first().map_or(0, |(number, _)| i64::from(*number)))
        }
        _ => ProtobufDefault::Zero,
    }
}

/// A protobuf field's default value, as the number that would encode it on the wire.
fn bits(kind: &ProtobufType, default: &ProtobufDefault) -> u64 {
    match (kind, default) {
        (ProtobufType::Float, ProtobufDefault::Float(value)) => u64::from((*value as f32).to_bits()),
        (_, ProtobufDefault::Float(value)) => value.to_bits(),
        (ProtobufType::Sint32 | ProtobufType::Sint64, ProtobufDefault::Int(value)) => wire::zigzag(*value),
        (_, ProtobufDefault::Int(value)) => *value as u64,
        (_, ProtobufDefault::Uint(value)) => *value,
        (_, ProtobufDefault::Zero | ProtobufDefault::Bytes(_)) => 0,
    }
}

/// Reads a `google.protobuf.Timestamp`.
fn timestamp(bytes: &[u8], unit: TimestampUnit) -> FieldParseResult<i64> {
    let mut seconds = 0i64;
    let mut nanos = 0i32;
    let mut wire = ProtobufWireReader::new(bytes);
    while !wire.is_empty() {
        match wire.tag()? {
            (1, wire::VARINT) => seconds = wire.number(wire::VARINT)? as i64,
            (2, wire::VARINT) => nanos = wire.number(wire::VARINT)? as i32,
            (number @ (1 | 2), wire_type) => {
                let name = if number == 1 { "seconds" } else { "nanos" };
                return Err(wire::other_type(wire_type, wire::VARINT).within(name));
            }
            (number, wire_type) => wire.skip(number, wire_type)?,
        }
    }

    let shown = || problem(format!("{seconds} s and {nanos} ns are not a valid timestamp"));
    let nanos = u32::try_from(nanos).ok().filter(|nanos| *nanos < 1_000_000_000).ok_or_else(shown)?;
    civil::ticks_from_seconds(seconds, nanos, unit).ok_or_else(shown)
}
