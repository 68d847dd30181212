//! Converts the values of one column whose positions in the input are known.
//!
//! Each type has a loop for the notation that CSV and JSON share: numbers such as `-12.5`, and strings without escapes.

use super::ValueSpan;
use crate::format::column::{DecoderColumn, ValueBuffers, VarLengthBuilder};
use crate::format::json::{HIGH, JsonCursor, ONES, ShortJsonNumber, eight_digits, special_bytes};
use crate::time::civil;

/// Whether strings and times are in double quotes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Quoting {
    Always,
    Optional,
}

/// Appends values to the column, and returns how many of the first ones it accepted. A value in any other notation is
/// passed to `other`, which appends it or returns false. After that the caller must truncate the column.
pub(crate) fn append_values(
    column: &mut DecoderColumn,
    input: &[u8],
    spans: &[ValueSpan],
    quoting: Quoting,
    other: &mut dyn FnMut(&mut DecoderColumn, usize) -> bool,
) -> usize {
    let mut at = 0;
    while at < spans.len() {
        let plain = append_plain(&mut column.values, input, &spans[at..], quoting);
        column.valid_many(plain);
        at += plain;
        if at == spans.len() || !other(column, at) {
            break;
        }
        at += 1;
    }
    at
}

/// Whether this is a JSON number or string in the plain notation.
#[inline]
pub(crate) fn is_plain_scalar(input: &[u8], span: ValueSpan) -> bool {
    match unquoted(input, span, Quoting::Always) {
        Some((start, end)) => is_plain_string(input, start, end),
        None => number(input, span).is_some(),
    }
}

fn append_plain(values: &mut ValueBuffers, input: &[u8], spans: &[ValueSpan], quoting: Quoting) -> usize {
    match values {
        ValueBuffers::Float64(values) => extend(values, spans, |span| number(input, span)?.to_f64()),
        ValueBuffers::Float32(values) => extend(values, spans, |span| number(input, span)?.to_f32()),
        ValueBuffers::Int64(values) => extend(values, spans, |span| number(input, span)?.to_i64()),
        ValueBuffers::Int32(values) => extend(values, spans, |span| number(input, span)?.to_i64()?.try_into().ok()),
        ValueBuffers::Decimal { values, precision, scale } => {
            extend(values, spans, |span| number(input, span)?.to_decimal(*precision, *scale))
        }
        ValueBuffers::Timestamp { values, unit } => extend(values, spans, |span| {
            let (start, end) = unquoted(input, span, quoting)?;
            civil::parse_timestamp(&input[start..end], *unit)
        }),
        ValueBuffers::String(strings) => extend_strings(strings, input, spans, quoting),
        _ => 0,
    }
}

/// Appends values until `parse` refuses one, and returns their number.
#[inline(always)]
fn extend<T>(values: &mut Vec<T>, spans: &[ValueSpan], parse: impl Fn(ValueSpan) -> Option<T>) -> usize {
    values.reserve(spans.len());
    let mut count = 0;
    for (slot, span) in values.spare_capacity_mut().iter_mut().zip(spans) {
        let Some(value) = parse(*span) else { break };
        slot.write(value);
        count += 1;
    }
    // SAFETY: the loop has initialized `count` values after the old ones, within the capacity.
    unsafe { values.set_len(values.len() + count) };
    count
}

fn extend_strings(strings: &mut VarLengthBuilder, input: &[u8], spans: &[ValueSpan], quoting: Quoting) -> usize {
    let VarLengthBuilder { offsets, bytes } = strings;
    for (count, span) in spans.iter().enumerate() {
        let plain = unquoted(input, *span, quoting).filter(|(start, end)| is_plain_string(input, *start, *end));
        let Some((start, end)) = plain else { return count };
        match input[start..].first_chunk::<16>() {
            // A copy of fixed size needs neither a call nor a branch on the length.
            Some(sixteen) if end - start <= 16 => {
                let length = bytes.len() + end - start;
                bytes.extend_from_slice(sixteen);
                bytes.truncate(length);
            }
            _ => bytes.extend_from_slice(&input[start..end]),
        }
        offsets.push(bytes.len() as i32);
    }
    spans.len()
}

/// The span without the quotes around it. None if it needs quotes and has none.
#[inline(always)]
fn unquoted(input: &[u8], (start, end): ValueSpan, quoting: Quoting) -> Option<(usize, usize)> {
    let (start, end) = (start as usize, end as usize);
    match input[start..end] {
        [b'"', .., b'"'] => Some((start + 1, end - 1)),
        _ => (quoting == Quoting::Optional).then_some((start, end)),
    }
}

/// Whether these bytes are UTF-8 without quotes, backslashes and control characters.
#[inline(always)]
fn is_plain_string(input: &[u8], start: usize, end: usize) -> bool {
    let text = &input[start..end];
    let (special, high) = match input[start..].first_chunk::<16>() {
        Some(sixteen) if text.len() < 16 => {
            let (both, mask) = (u128::from_le_bytes(*sixteen), (1u128 << (8 * text.len())) - 1);
            let special = u128::from(special_bytes(both as u64)) | u128::from(special_bytes((both >> 64) as u64)) << 64;
            (special & mask != 0, both & mask & u128::from_le_bytes([0x80; 16]) != 0)
        }
        // Without an early exit, the compiler can use SIMD instructions.
        _ => {
            let is_special = |byte: &u8| (*byte < 0x20) | (*byte == b'"') | (*byte == b'\\');
            (text.iter().fold(false, |any, byte| any | is_special(byte)), !text.is_ascii())
        }
    };
    !special && (!high || std::str::from_utf8(text).is_ok())
}

/// Parses a number by JSON's grammar, without an exponent. Up to eight characters take no branch on their digits.
#[inline(always)]
fn number(input: &[u8], (start, end): ValueSpan) -> Option<ShortJsonNumber> {
    let negative = input[start as usize] == b'-';
    let first = start as usize + usize::from(negative);
    let length = (end as usize).wrapping_sub(first);
    let (1..=8, Some(word)) = (length, input.get(first..).and_then(<[u8]>::first_chunk)) else {
        let mut cursor = JsonCursor { at: start as usize, ..JsonCursor::new(input) };
        return cursor.short().filter(|_| cursor.at == end as usize);
    };
    // The last character goes to the highest byte, so that the unused bytes are leading zeros.
    let digits = (u64::from_le_bytes(*word) ^ (ONES * u64::from(b'0'))) << (64 - 8 * length);
    // The lowest bit of each byte that is no digit. Only a point may be such.
    let point = ((digits.wrapping_add(ONES * 0x76) | digits) & HIGH) >> 7;
    let (has_point, before_point) = (usize::from(point != 0), point.saturating_sub(1));
    let decimals = (point.leading_zeros() as usize / 8) % 8;
    let whole = length - decimals - has_point;
    let is_valid = (point & before_point == 0)
        & (digits & (point * 0xff) == point * u64::from(b'.' ^ b'0'))
        & (decimals >= has_point)
        & ((whole == 1) | (whole > 1) & (word[0] != b'0'));
    let digits = (digits & before_point) << 8 | digits & !(before_point | (point * 0xff));
    is_valid.then(|| ShortJsonNumber { negative, mantissa: eight_digits(digits), decimals })
}
