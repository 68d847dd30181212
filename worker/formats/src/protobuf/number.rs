//! Appends protobuf's numbers, booleans and enums to columns. An integer that does not fit its column is an error, never wrapped.

use super::wire;
use crate::column::{DecoderColumn, ValueBuffers};
use crate::field_error::{FieldParseResult, problem};
use crate::protobuf_schema::{ProtobufEnum, ProtobufType};

/// Appends a value of this kind, given as its bits on the wire.
#[inline]
pub(super) fn write_number(kind: &ProtobufType, column: &mut DecoderColumn, number: u64) -> FieldParseResult<()> {
    let whole = match kind {
        ProtobufType::Double => match &mut column.values {
            ValueBuffers::Float64(values) => {
                values.push(f64::from_bits(number));
                column.valid();
                return Ok(());
            }
            _ => return Err(problem("a double")),
        },
        ProtobufType::Float => {
            let float = f32::from_bits(number as u32);
            match &mut column.values {
                ValueBuffers::Float32(values) => values.push(float),
                ValueBuffers::Float64(values) => values.push(f64::from(float)),
                _ => return Err(problem("a float")),
            }
            column.valid();
            return Ok(());
        }
        ProtobufType::Bool => {
            let ValueBuffers::Boolean(bits) = &mut column.values else { return Err(problem("a bool")) };
            bits.push(number != 0);
            column.valid();
            return Ok(());
        }
        ProtobufType::Enum(ProtobufEnum { by_number: names, .. }) => match &mut column.values {
            ValueBuffers::String(text) => {
                let number = number as i32;
                match names.binary_search_by_key(&number, |(number, _)| *number) {
                    Ok(at) => text.bytes.extend_from_slice(names[at].1.as_bytes()),
                    // An unknown enum value, from a newer schema, is read as its number.
                    Err(_) => text.bytes.extend_from_slice(itoa::Buffer::new().format(number).as_bytes()),
                }
                text.end();
                column.valid();
                return Ok(());
            }
            _ => i64::from(number as i32),
        },
        ProtobufType::Uint64 | ProtobufType::Fixed64 => match i64::try_from(number) {
            Ok(whole) => whole,
            Err(_) => return write_decimal(kind, column, number.into()),
        },
        ProtobufType::Int64 | ProtobufType::Sfixed64 => number as i64,
        ProtobufType::Int32 | ProtobufType::Sfixed32 => i64::from(number as i32),
        ProtobufType::Uint32 | ProtobufType::Fixed32 => i64::from(number as u32),
        ProtobufType::Sint32 => i64::from(wire::unzigzag(u64::from(number as u32)) as i32),
        ProtobufType::Sint64 => wire::unzigzag(number),
        ProtobufType::String
        | ProtobufType::Bytes
        | ProtobufType::Message(_)
        | ProtobufType::Timestamp
        | ProtobufType::Wrapper(_) => {
            return Err(problem("a number"));
        }
    };

    let fits = match &mut column.values {
        ValueBuffers::Int64(values) => {
            values.push(whole);
            true
        }
        ValueBuffers::Int32(values) => i32::try_from(whole).map(|value| values.push(value)).is_ok(),
        ValueBuffers::Int16(values) => i16::try_from(whole).map(|value| values.push(value)).is_ok(),
        ValueBuffers::Int8(values) => i8::try_from(whole).map(|value| values.push(value)).is_ok(),
        _ => false,
    };

    if !fits {
        return write_decimal(kind, column, whole.into());
    }

    column.valid();
    Ok(())
}

/// Appends an integer to a DECIMAL column. For any other column, the integer is too large, and the error names a type that fits.
#[inline(never)]
fn write_decimal(kind: &ProtobufType, column: &mut DecoderColumn, whole: i128) -> FieldParseResult<()> {
    if let ValueBuffers::Decimal { values, precision, .. } = &mut column.values
        && whole.unsigned_abs() < 10u128.pow((*precision).into())
    {
        values.push(whole);
        column.valid();
        return Ok(());
    }

    let fitting = match kind {
        ProtobufType::Uint64 | ProtobufType::Fixed64 => "DECIMAL(20, 0)",
        ProtobufType::Int32 | ProtobufType::Sint32 | ProtobufType::Sfixed32 | ProtobufType::Enum(_) => "INT",
        _ => "BIGINT",
    };
    Err(problem(format!("{whole} does not fit {}; {fitting} holds every value of this field", column.ty)))
}
