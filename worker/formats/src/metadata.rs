//! Appends to METADATA columns: values that a connector has beside the payload. The connector has checked the type.

use super::column::ValueBuffers;

pub use super::column::DecoderColumn;

/// Appends a string or bytes value. In a STRING column, bytes that are not UTF-8 become replacement characters.
#[inline]
pub fn text(column: &mut DecoderColumn, value: Option<&[u8]>) {
    let Some(value) = value else { return column.nulls(1) };
    match &mut column.values {
        ValueBuffers::Bytes(var) => var.push(value),
        ValueBuffers::String(var) => {
            match std::str::from_utf8(value) {
                Ok(value) => var.bytes.extend_from_slice(value.as_bytes()),
                Err(_) => var.bytes.extend_from_slice(String::from_utf8_lossy(value).as_bytes()),
            }
            var.end();
        }
        _ => unreachable!("the connector has checked the METADATA column's type"),
    }
    column.valid();
}

#[inline]
pub fn number(column: &mut DecoderColumn, value: Option<i64>) {
    let Some(value) = value else { return column.nulls(1) };
    match &mut column.values {
        ValueBuffers::Boolean(bits) => bits.push(value != 0),
        ValueBuffers::Int8(values) => values.push(value as i8),
        ValueBuffers::Int32(values) => values.push(value as i32),
        ValueBuffers::Int64(values) => values.push(value),
        // Clamp a time that is outside the timestamp type's range.
        ValueBuffers::Timestamp { values, unit } => values.push(value.saturating_mul(unit.per_milli())),
        _ => unreachable!("the connector has checked the METADATA column's type"),
    }
    column.valid();
}

pub fn map<'a>(column: &mut DecoderColumn, entries: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>) {
    let ValueBuffers::Map { offsets, keys, values } = &mut column.values else {
        unreachable!("the connector has checked the METADATA column's type")
    };
    for (key, value) in entries {
        text(keys, Some(key));
        text(values, value);
    }
    offsets.push(keys.len as i32);
    column.valid();
}
