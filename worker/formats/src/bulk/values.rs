//! Converts the values of one column whose positions in the input are known.
//!
//! Each type has a loop for the notation that CSV and JSON share: numbers such as `-12.5`, and strings.

use super::ValueSpan;
use super::strings::{Quoting, extend_strings, is_plain_string, unquoted};
use crate::column::{DecoderColumn, ValueBuffers};
use crate::time::civil;
use ef_scan::numbers::{count_numbers, extend, extend_doubles, extend_i32, extend_i64, number};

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

/// Counts the JSON values before the first invalid one. `other` checks a value that is no plain number or string.
pub(crate) fn count_valid(input: &[u8], spans: &[ValueSpan], other: impl Fn(ValueSpan) -> bool) -> usize {
    let mut at = 0;
    while let Some(span) = spans.get(at) {
        let plain = match unquoted(input, *span, Quoting::Always) {
            Some((start, end)) => usize::from(is_plain_string(input, start, end)),
            None => count_numbers(input, &spans[at..]),
        };
        if plain == 0 && !other(*span) {
            break;
        }
        at += plain.max(1);
    }
    at
}

fn append_plain(values: &mut ValueBuffers, input: &[u8], spans: &[ValueSpan], quoting: Quoting) -> usize {
    match values {
        ValueBuffers::Float64(values) => extend_doubles(values, input, spans),
        ValueBuffers::Float32(values) => extend(values, spans, |_| None, |span| number(input, span)?.to_f32()),
        ValueBuffers::Int64(values) => extend_i64(values, input, spans),
        ValueBuffers::Int32(values) => extend_i32(values, input, spans),
        ValueBuffers::Decimal { values, precision, scale } => {
            extend(values, spans, |_| None, |span| number(input, span)?.to_decimal(*precision, *scale))
        }
        ValueBuffers::Timestamp { values, unit } => {
            let parse = |(start, end): (usize, usize)| civil::parse_timestamp(&input[start..end], *unit);
            extend(values, spans, |_| None, |span| parse(unquoted(input, span, quoting)?))
        }
        ValueBuffers::String(strings) => extend_strings(strings, input, spans, quoting),
        _ => 0,
    }
}
