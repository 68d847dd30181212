//! Parses numbers, booleans and Base64 from text.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use ef_proto::schema::DataType;

/// Describes the values that a column accepts, for errors such as `expected a timestamp, found …`.
pub fn expected(ty: &DataType) -> &'static str {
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

pub(crate) fn boolean(text: &[u8]) -> Option<bool> {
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
pub fn decimal(text: &[u8], precision: u8, scale: i8) -> Option<i128> {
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
