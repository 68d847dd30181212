//! Converts text to typed values: CSV fields, and JSON strings in columns of another type.
//!
//! Conversions are exact: a number that the column cannot hold is an error. Times are read in the column's notation.

use super::column::{DecoderColumn, ValueBuffers};
use crate::time::civil;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use ef_proto::schema::DataType;

/// Describes the values that a column accepts, for errors such as `expected a timestamp, found …`.
pub(crate) fn expected(ty: &DataType) -> &'static str {
    match ty {
        DataType::Null => "null",
        DataType::Boolean => "true or false",
        DataType::Int8 => "an integer from -128 to 127",
        DataType::Int16 => "an integer from -32768 to 32767",
        DataType::Int32 => "an integer from -2147483648 to 2147483647",
        DataType::Int64 => "an integer of at most 64 bits",
        DataType::Float32 | DataType::Float64 => "a number",
        DataType::Decimal { .. } => "a decimal number that fits the column",
        DataType::String => "a string",
        DataType::Bytes => "a base64 string",
        DataType::Date => "a date yyyy-MM-dd",
        DataType::Time => "a time HH:mm:ss",
        DataType::Timestamp(_) | DataType::TimestampLtz(_) => "a timestamp",
        DataType::Interval => "an interval",
        DataType::Row(_) => "an object",
        DataType::Array(_) => "an array",
        DataType::Map(..) => "an object",
    }
}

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

fn boolean(text: &[u8]) -> Option<bool> {
    if text.eq_ignore_ascii_case(b"true") {
        Some(true)
    } else if text.eq_ignore_ascii_case(b"false") {
        Some(false)
    } else {
        None
    }
}

/// A parsed decimal number: its sign, at most 38 significant digits, and its power of ten.
struct Parts {
    negative: bool,
    /// The digits without leading zeros.
    mantissa: u128,
    exponent: i64,
    /// Whether a non-zero digit was dropped after the 38th.
    inexact: bool,
}

fn parts(text: &[u8]) -> Option<Parts> {
    let (negative, rest) = match text.split_first()? {
        (b'-', rest) => (true, rest),
        (b'+', rest) => (false, rest),
        _ => (false, text),
    };
    let mut parts = Parts { negative, mantissa: 0, exponent: 0, inexact: false };
    let mut digits = 0usize;
    let mut at = 0usize;
    let mut point = false;

    while at < rest.len() {
        match rest[at] {
            byte @ b'0'..=b'9' => {
                let digit = (byte - b'0') as u128;
                digits += 1;
                if parts.mantissa < 10u128.pow(37) {
                    parts.mantissa = parts.mantissa * 10 + digit;
                    parts.exponent -= point as i64;
                } else {
                    parts.inexact |= digit != 0;
                    parts.exponent += !point as i64;
                }
            }
            b'.' if !point => point = true,
            b'e' | b'E' => {
                let text = std::str::from_utf8(&rest[at + 1..]).ok()?;
                let power: i64 = text.parse().ok().or_else(|| far_power(text))?;
                parts.exponent = parts.exponent.saturating_add(power);
                return (digits > 0).then_some(parts);
            }
            _ => return None,
        }
        at += 1;
    }
    (digits > 0).then_some(parts)
}

/// Parses an exponent, saturating if it does not fit into 64 bits.
fn far_power(text: &str) -> Option<i64> {
    let digits = text.trim_start_matches(['+', '-']);
    let all = !digits.is_empty() && text.len() - digits.len() <= 1 && digits.bytes().all(|b| b.is_ascii_digit());
    all.then_some(if text.starts_with('-') { i64::MIN / 4 } else { i64::MAX / 4 })
}

/// Parses an integer. `1.0` and `1e3` are accepted, `1.5` is not.
pub(crate) fn integer(text: &[u8]) -> Option<i64> {
    i64::try_from(decimal_parts(parts(text)?, 0, true)?).ok()
}

/// The unscaled value of a DECIMAL(precision, scale), rounded half up as in Flink.
pub(crate) fn decimal(text: &[u8], precision: u8, scale: i8) -> Option<i128> {
    let value = decimal_parts(parts(text)?, scale as i64, false)?;
    (value.unsigned_abs() < 10u128.pow(precision as u32)).then_some(value)
}

fn decimal_parts(parts: Parts, scale: i64, exact: bool) -> Option<i128> {
    let shift = parts.exponent.saturating_add(scale);
    let magnitude = if parts.mantissa == 0 {
        0
    } else if shift >= 0 {
        if parts.inexact {
            return None;
        }
        parts.mantissa.checked_mul(10u128.checked_pow(u32::try_from(shift).ok()?)?)?
    } else {
        let divisor = if shift >= -38 { 10u128.pow(-shift as u32) } else { 0 };
        let (quotient, rest) = match divisor {
            0 => (0, parts.mantissa),
            _ => (parts.mantissa / divisor, parts.mantissa % divisor),
        };
        if exact && (rest != 0 || parts.inexact) {
            return None;
        }
        quotient + (divisor != 0 && rest >= divisor / 2) as u128
    };

    let magnitude = i128::try_from(magnitude).ok()?;
    Some(if parts.negative { -magnitude } else { magnitude })
}

/// A finite number, or the words `NaN`, `Infinity`, `-Infinity`. Numbers outside of the type's range are refused.
pub(crate) fn float<T: fast_float2::FastFloat + Into<f64>>(text: &[u8]) -> Option<T> {
    let value: T = fast_float2::parse(text).ok()?;
    let wide: f64 = value.into();
    (wide.is_finite() || !text.iter().any(u8::is_ascii_digit)).then_some(value)
}

/// Decodes base64 in the standard alphabet with optional padding. If the text is refused, bytes after the old end of `out` must
/// be ignored.
pub(crate) fn base64(text: &[u8], out: &mut Vec<u8>) -> bool {
    let text = text.strip_suffix(b"==").or(text.strip_suffix(b"=")).unwrap_or(text);
    BASE64_STANDARD_NO_PAD.decode_vec(text, out).is_ok()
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
