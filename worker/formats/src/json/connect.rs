//! Applies a schema of Kafka Connect to the JSON beside it: the unit of times, and decimals that are written as the
//! base64 of an integer.

use super::super::column::{DecoderColumn, ValueBuffers};
use super::super::notation::{ConnectLogicalType, ValueNotation};
use super::super::scalar;
use super::cursor::JsonCursor;
use crate::field_error::FieldParseResult;
use crate::literal;
use serde_json::Value;

/// Maximum size in bytes of a decimal's unscaled integer; more than any database supports.
const BYTES_MAX: usize = 1024;

/// Configures how a column and its nested fields are read, from its Kafka Connect schema. `plain`: the notation for
/// columns whose schema has no logical type.
pub(super) fn learn(column: &mut DecoderColumn, schema: &Value, plain: ValueNotation) {
    let scale = schema["parameters"]["scale"].as_str().and_then(|scale| scale.parse().ok());
    column.spelling = plain.of_connect(schema["name"].as_str().unwrap_or_default(), scale);
    match &mut column.values {
        ValueBuffers::Row { fields, .. } => {
            fields.iter_mut().for_each(|field| learn(field, field_of(schema, &field.name), plain));
        }
        ValueBuffers::Array { items, .. } => learn(items, &schema["items"], plain),
        ValueBuffers::Map { keys, values, .. } => {
            learn(keys, &schema["keys"], plain);
            learn(values, &schema["values"], plain);
        }
        _ => {}
    }
}

/// The Kafka Connect schema of the field `name`; JSON null if there is none.
pub(super) fn field_of<'a>(schema: &'a Value, name: &str) -> &'a Value {
    let fields = schema["fields"].as_array().map(Vec::as_slice).unwrap_or_default();
    fields.iter().find(|field| field["field"] == name).unwrap_or(&Value::Null)
}

/// The digits of a decimal, from the base64 of its integer in two's complement with the highest byte first.
#[cold]
pub(super) fn decimal(text: &[u8], scale: i16) -> Option<String> {
    let mut bytes = Vec::new();
    if !literal::base64(text, &mut bytes) || !(1..=BYTES_MAX).contains(&bytes.len()) {
        return None;
    }

    let negative = bytes[0] >= 0x80;
    if negative {
        let mut carry = true;
        for byte in bytes.iter_mut().rev() {
            (*byte, carry) = (!*byte).overflowing_add(carry.into());
        }
    }

    // Convert the integer to decimal digits, nine at a time, the least significant first.
    let mut digits: Vec<u8> = Vec::new();
    while bytes.iter().any(|byte| *byte != 0) {
        let mut rest = 0u64;
        for byte in &mut bytes {
            let number = rest << 8 | u64::from(*byte);
            (*byte, rest) = ((number / 1_000_000_000) as u8, number % 1_000_000_000);
        }
        for _ in 0..9 {
            digits.push(b'0' + (rest % 10) as u8);
            rest /= 10;
        }
    }

    while digits.last() == Some(&b'0') {
        digits.pop();
    }

    let is_zero = digits.is_empty();
    let decimals = usize::try_from(scale).unwrap_or(0);
    digits.resize(digits.len().max(decimals + 1), b'0');
    if decimals > 0 {
        digits.insert(decimals, b'.');
    }
    if negative {
        digits.push(b'-');
    }

    digits.reverse();
    if scale < 0 && !is_zero {
        digits.resize(digits.len() + usize::from(scale.unsigned_abs()), b'0');
    }
    String::from_utf8(digits).ok()
}

/// Reads a Debezium decimal that carries its own scale, such as `{"scale":3,"value":"z8c="}`. False: the value has another form.
#[cold]
pub(super) fn variable_decimal(
    column: &mut DecoderColumn,
    cursor: &mut JsonCursor,
    depth: u32,
) -> FieldParseResult<bool> {
    cursor.open(depth + 1)?;
    let mut first = true;
    let mut name = Vec::new();
    let mut text = Vec::new();
    let mut scale = None;
    let mut value = None;

    while cursor.more(b'}', &mut first)? {
        cursor.key(&mut name)?;
        match (name.as_slice(), cursor.peek()) {
            (b"scale", b'-' | b'0'..=b'9') => {
                scale = literal::integer(cursor.number()?).and_then(|scale| i16::try_from(scale).ok());
            }
            (b"value", b'"') => {
                text.clear();
                cursor.escaped_string(&mut text)?;
                value = Some(());
            }
            _ => cursor.skip(depth + 2)?,
        }
    }

    let decimal = scale.zip(value).and_then(|(scale, ())| decimal(&text, scale));
    Ok(decimal.is_some_and(|decimal| scalar::append(column, decimal.as_bytes())))
}

/// The decimal scale, if this column's values arrive as base64-encoded decimals; otherwise None.
#[inline(always)]
pub(super) fn scale_of(column: &DecoderColumn) -> Option<i16> {
    match column.spelling.logical {
        ConnectLogicalType::Decimal(scale) if !matches!(column.values, ValueBuffers::Bytes(_)) => Some(scale),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::prelude::{BASE64_STANDARD, Engine as _};
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn decimals_have_the_digits_of_their_bytes() {
        let of = |bytes: &[u8], scale| decimal(BASE64_STANDARD.encode(bytes).as_bytes(), scale);
        for (bytes, scale, expected) in [
            (&[0x02, 0x00][..], 2, "5.12"),
            (&[0xcf, 0xc7], 3, "-12.345"),
            (&[0xff], 2, "-0.01"),
            (&[0x80], 0, "-128"),
            (&[0x00], 0, "0"),
            (&[0x00], 2, "0.00"),
            (&[0x00], -2, "0"),
            (&[0x07], -2, "700"),
            (&[0x00, 0x00, 0x05], 0, "5"),
            (&[0x01, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0], 1, "34028236692093846346337460743176821145.6"),
        ] {
            assert_eq!(of(bytes, scale).as_deref(), Some(expected), "{bytes:x?}, {scale}");
        }
        assert_eq!((of(&[], 2), decimal(b"12.5", 2), of(&[1; BYTES_MAX + 1], 0)), (None, None, None));
        let mut rng = SmallRng::seed_from_u64(7);
        for _ in 0..2_000 {
            let number: i128 = rng.random::<i128>() >> rng.random_range(0..127);
            assert_eq!(of(&number.to_be_bytes(), 0), Some(number.to_string()));
        }
    }
}
