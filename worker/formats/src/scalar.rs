//! Converts text to typed values: CSV fields, and JSON strings in columns of another type.
//!
//! Conversions are exact: a number that the column cannot hold is an error. Times are read in the column's notation.

use super::column::{DecoderColumn, ValueBuffers};
use crate::literal::{base64, boolean, decimal, float, integer};
use crate::time::civil;

/// Appends the value of `text`. False: the text has no value of this type, and the column is unchanged.
pub(crate) fn append(column: &mut DecoderColumn, text: &[u8]) -> bool {
    match &mut column.values {
        ValueBuffers::String(v) => {
            if !text.is_ascii() && std::str::from_utf8(text).is_err() {
                return false;
            }
            v.push(text);
        }
        ValueBuffers::Bytes(v) => {
            if !base64(text, &mut v.bytes) {
                v.rewind();
                return false;
            }
            v.end();
        }
        _ => return append_scalar(column, text.trim_ascii()),
    }

    column.valid();
    true
}

fn append_scalar(column: &mut DecoderColumn, text: &[u8]) -> bool {
    fn keep<T>(into: &mut Vec<T>, value: Option<T>) -> bool {
        value.map(|value| into.push(value)).is_some()
    }

    let integer = || integer(text);
    let spelling = &column.spelling;
    let kept = match &mut column.values {
        ValueBuffers::Boolean(v) => boolean(text).map(|value| v.push(value)).is_some(),
        ValueBuffers::Int8(v) => keep(v, integer().and_then(|n| n.try_into().ok())),
        ValueBuffers::Int16(v) => keep(v, integer().and_then(|n| n.try_into().ok())),
        ValueBuffers::Int32(v) => keep(v, integer().and_then(|n| n.try_into().ok())),
        ValueBuffers::Int64(v) => keep(v, integer()),
        ValueBuffers::Float32(v) => keep(v, float::<f32>(text)),
        ValueBuffers::Float64(v) => keep(v, float::<f64>(text)),
        ValueBuffers::Decimal { values, precision, scale } => keep(values, decimal(text, *precision, *scale)),
        ValueBuffers::Date(v) => keep(v, civil::parse_date(text).or_else(|| spelling.date(text).ok())),
        ValueBuffers::Time(v) => keep(v, civil::parse_time(text).or_else(|| spelling.time(text).ok())),
        ValueBuffers::Timestamp { values, unit } => {
            keep(values, civil::parse_timestamp(text, *unit).or_else(|| spelling.timestamp(text, *unit).ok()))
        }
        _ => false,
    };

    if kept {
        column.valid();
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_exact_or_refused() {
        for (text, value) in [
            ("0", Some(0)),
            ("-9223372036854775808", Some(i64::MIN)),
            ("9223372036854775807", Some(i64::MAX)),
            ("9223372036854775808", None),
            ("1.0", Some(1)),
            ("12e2", Some(1200)),
            ("1200e-2", Some(12)),
            ("1.5", None),
            ("1e-1", None),
            ("1e99999999999999999999", None),
            ("0e99999999999999999999", Some(0)),
            ("+7", Some(7)),
            ("", None),
            ("-", None),
            (".", None),
            ("1e", None),
            ("0x1", None),
        ] {
            assert_eq!(integer(text.as_bytes()), value, "{text}");
        }
    }

    #[test]
    fn decimals_round_half_up_and_refuse_overflow() {
        for (text, value) in [
            ("1.005", Some(101)),
            ("-1.005", Some(-101)),
            ("1.0049999999999999999999", Some(100)),
            ("999.99", Some(99999)),
            ("999.995", None),
            ("1e2", Some(10000)),
            ("1e3", None),
            ("1e-30", Some(0)),
            ("0.00000000000000000000000000000000000000000000001", Some(0)),
        ] {
            assert_eq!(decimal(text.as_bytes(), 5, 2), value, "{text}");
        }
    }

    #[test]
    fn base64_needs_whole_groups() {
        let decode = |text: &str| {
            let mut out = Vec::new();
            base64(text.as_bytes(), &mut out).then_some(out)
        };
        assert_eq!(decode("aGVsbG8=").as_deref(), Some(&b"hello"[..]));
        assert_eq!(decode("aGVsbG8").as_deref(), Some(&b"hello"[..]));
        assert_eq!(decode(""), Some(vec![]));
        assert_eq!(decode("a"), None);
        assert_eq!(decode("a-b_"), None);
    }
}
