//! Casts to and from strings. Numbers are formatted as in Java, and timestamps as `yyyy-MM-dd HH:mm:ss.SSS` with the
//! digits of their unit. Parsing accepts the formats of `time::civil`, and numbers in the usual notations.

use super::misfit;
use super::time::whole_second;
use crate::expr::decimal;
use crate::expr::value::{Kernel, build, build_texts, from_longs, i32s, i64s, write_joined};
use crate::time::civil::{self, FractionDigits, MILLIS_PER_DAY};
use arrow_array::builder::BinaryBuilder;
use arrow_array::cast::AsArray;
use arrow_array::types::*;
use arrow_array::{Array, ArrayRef, ArrowPrimitiveType};
use arrow_buffer::IntervalMonthDayNano;
use ef_proto::schema::{DataType, TimestampUnit};
use std::sync::Arc;

/// A function that formats one non-NULL value of a column as text, and appends it to a buffer.
pub(crate) type WriteValueFn = fn(&ArrayRef, usize, &DataType, &mut Vec<u8>);

/// Formats a double as Java does: plain from 0.001 to 10 million, otherwise like `1.0E10`, always with a fraction.
pub fn write_float(out: &mut Vec<u8>, value: f64, single: bool) {
    if !single && super::float_text::write_plain_double(out, value) {
        return;
    }
    if value.is_nan() {
        return out.extend_from_slice(b"NaN");
    }
    if value.is_infinite() {
        return out.extend_from_slice(if value > 0.0 { b"Infinity" } else { b"-Infinity" });
    }
    if value.is_sign_negative() {
        out.push(b'-');
    }

    let magnitude = value.abs();
    let mut buffer = ryu::Buffer::new();
    let text = if single { buffer.format_finite(magnitude as f32) } else { buffer.format_finite(magnitude) };
    if magnitude == 0.0 || (1e-3..1e7).contains(&magnitude) {
        return out.extend_from_slice(text.as_bytes());
    }

    // Split ryu's `digits[.digits][e-exponent]` into significant digits and the position of the decimal point.
    let (mantissa, exponent) = text.split_once('e').unwrap_or((text, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = format!("{whole}{fraction}");
    let leading = digits.len() - digits.trim_start_matches('0').len();
    let point = whole.len() as i32 + exponent - leading as i32;
    let digits = digits.trim_start_matches('0').trim_end_matches('0').as_bytes();
    out.extend_from_slice(&[digits[0], b'.']);
    out.extend_from_slice(if digits.len() > 1 { &digits[1..] } else { b"0" });
    out.push(b'E');
    out.extend_from_slice(itoa::Buffer::new().format(point - 1).as_bytes());
}

fn put(out: &mut Vec<u8>, value: impl itoa::Integer) {
    out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
}

/// Returns the function that formats values of `ty`.
pub(crate) fn writer(ty: &DataType) -> Option<WriteValueFn> {
    use DataType as T;
    Some(match ty {
        T::Boolean => |a, row, _, out| {
            out.extend_from_slice(if a.as_boolean().value(row) { b"TRUE" } else { b"FALSE" });
        },
        T::Int8 => |a, row, _, out| put(out, a.as_primitive::<Int8Type>().value(row)),
        T::Int16 => |a, row, _, out| put(out, a.as_primitive::<Int16Type>().value(row)),
        T::Int32 => |a, row, _, out| put(out, a.as_primitive::<Int32Type>().value(row)),
        T::Int64 => |a, row, _, out| put(out, a.as_primitive::<Int64Type>().value(row)),
        T::Float32 => |a, row, _, out| write_float(out, a.as_primitive::<Float32Type>().value(row) as f64, true),
        T::Float64 => |a, row, _, out| write_float(out, a.as_primitive::<Float64Type>().value(row), false),
        T::Decimal { .. } => |a, row, ty, out| {
            if let DataType::Decimal { scale, .. } = ty {
                decimal::write(out, a.as_primitive::<Decimal128Type>().value(row), *scale);
            }
        },
        T::String => |a, row, _, out| out.extend_from_slice(a.as_string::<i32>().value(row).as_bytes()),
        T::Bytes => |a, row, _, out| {
            out.extend_from_slice(String::from_utf8_lossy(a.as_binary::<i32>().value(row)).as_bytes());
        },
        T::Date => |a, row, ty, out| civil::write_date(out, i32s(a, ty)[row] as i64),
        T::Time => |a, row, ty, out| civil::write_time(out, i32s(a, ty)[row], FractionDigits::Short),
        T::Timestamp(_) | T::TimestampLtz(_) => |a, row, ty, out| {
            if let DataType::Timestamp(unit) | DataType::TimestampLtz(unit) = ty {
                civil::write_timestamp(out, i64s(a, ty)[row], *unit, b' ', FractionDigits::Full);
            }
        },
        T::Interval => |a, row, _, out| write_interval(out, a.as_primitive::<IntervalMonthDayNanoType>().value(row)),
        T::Row(fields) if fields.iter().all(|f| writer(&f.ty).is_some()) => |a, row, ty, out| {
            let DataType::Row(fields) = ty else { return };
            out.push(b'(');
            let columns = fields.iter().zip(a.as_struct().columns());
            write_joined(out, ", ", columns, |(field, column), out| nested(column, row, &field.ty, out));
            out.push(b')');
        },
        T::Array(item) if writer(item).is_some() => |a, row, ty, out| {
            let DataType::Array(item) = ty else { return };
            let items = a.as_list::<i32>().value(row);
            out.push(b'[');
            write_joined(out, ", ", 0..items.len(), |i, out| nested(&items, i, item, out));
            out.push(b']');
        },
        T::Map(key, value) if writer(key).is_some() && writer(value).is_some() => |a, row, ty, out| {
            let DataType::Map(key, value) = ty else { return };
            let entries = a.as_map().value(row);
            out.push(b'{');
            write_joined(out, ", ", 0..entries.len(), |i, out| {
                nested(entries.column(0), i, key, out);
                out.push(b'=');
                nested(entries.column(1), i, value, out);
            });
            out.push(b'}');
        },
        _ => return None,
    })
}

/// Formats an interval: `+1-02` for a year and two months, `-0 00:01:30.000` for a day-time interval.
fn write_interval(out: &mut Vec<u8>, interval: IntervalMonthDayNano) {
    let months = i64::from(interval.months);
    let millis = i64::from(interval.days) * MILLIS_PER_DAY + interval.nanoseconds / 1_000_000;
    let text = if months != 0 {
        let sign = if months < 0 { '-' } else { '+' };
        let months = months.abs();
        format!("{sign}{}-{:02}", months / 12, months % 12)
    } else {
        let sign = if millis < 0 { '-' } else { '+' };
        let millis = millis.abs();
        let days = millis / MILLIS_PER_DAY;
        let hours = millis / 3_600_000 % 24;
        let minutes = millis / 60_000 % 60;
        format!("{sign}{days} {hours:02}:{minutes:02}:{:02}.{:03}", millis / 1000 % 60, millis % 1000)
    };
    out.extend_from_slice(text.as_bytes());
}

fn nested(array: &ArrayRef, row: usize, ty: &DataType, out: &mut Vec<u8>) {
    match writer(ty) {
        Some(write) if array.is_valid(row) => write(array, row, ty, out),
        _ => out.extend_from_slice(b"NULL"),
    }
}

pub(super) fn to_text(from: &DataType) -> Option<Kernel> {
    let write = writer(from)?;
    let from = from.clone();
    Some(Box::new(move |args, rows| {
        let array = args[0].array();
        build_texts(rows, |row, out| {
            if array.is_null(row) {
                return Ok(false);
            }
            write(array, row, &from, out);
            Ok(true)
        })
    }))
}

pub(crate) fn parse_boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "t" | "yes" | "y" | "1" => Some(true),
        "false" | "f" | "no" | "n" | "0" => Some(false),
        _ => None,
    }
}

/// Parses an integer, truncating a fraction as Flink does.
fn parse_integer<T: std::str::FromStr>(text: &str) -> Option<T> {
    match text.split_once('.') {
        Some((whole, fraction)) if fraction.bytes().all(|b| b.is_ascii_digit()) => match whole {
            "" | "-" | "+" if !fraction.is_empty() => "0".parse().ok(),
            whole => whole.parse().ok(),
        },
        _ => text.parse().ok(),
    }
}

fn parse_float<T: fast_float2::FastFloat>(text: &str) -> Option<T> {
    // Java accepts a type suffix after a float's digits, as in `1.5f` or `1.5d`.
    let text = match text.strip_suffix(['d', 'D', 'f', 'F']) {
        Some(number) if number.ends_with(|c: char| c.is_ascii_digit() || c == '.') => number,
        _ => text,
    };
    let plain = text.strip_prefix(['+', '-']).unwrap_or(text);
    match plain {
        "NaN" | "Infinity" => fast_float2::parse(text).ok(),
        _ if plain.starts_with(|c: char| c.is_ascii_digit() || c == '.') => fast_float2::parse(text).ok(),
        _ => None,
    }
}

/// Parses `2026-03-14`, or `2026-3` and `2026` as the first day of the month or year. Anything after a space is
/// ignored; after a `T` there must be a valid time.
pub(crate) fn parse_date(text: &str) -> Option<i32> {
    let text = text.trim();
    let date = match text.split_once(' ') {
        Some((date, _)) => date,
        None => match text.split_once(['T', 't']) {
            Some((date, _)) => {
                civil::parse_timestamp(text.as_bytes(), TimestampUnit::Milli)?;
                date
            }
            None => text,
        },
    };

    if let Some(days) = civil::parse_date(date.as_bytes()) {
        return Some(days);
    }

    let mut parts = date.split('-').map(|part| match part.len() {
        1..=4 if part.bytes().all(|b| b.is_ascii_digit()) => part.parse::<u32>().ok(),
        _ => None,
    });
    let year = parts.next()??;
    let month = parts.next().unwrap_or(Some(1))?;
    let day = parts.next().unwrap_or(Some(1))?;
    if parts.next().is_some() {
        return None;
    }
    i32::try_from(civil::checked_date(year.into(), month, day)?).ok()
}

pub(super) fn parse(to: &DataType, safe: bool) -> Option<Kernel> {
    use DataType as T;
    let to = to.clone();
    type Long = Box<dyn Fn(&str) -> Option<i64> + Send + Sync>;
    let long: Long = match &to {
        T::Int8 => Box::new(|t| parse_integer::<i8>(t).map(i64::from)),
        T::Int16 => Box::new(|t| parse_integer::<i16>(t).map(i64::from)),
        T::Int32 => Box::new(|t| parse_integer::<i32>(t).map(i64::from)),
        T::Int64 => Box::new(parse_integer::<i64>),
        T::Date => Box::new(|t| parse_date(t).map(i64::from)),
        T::Time => Box::new(|t| civil::parse_time(t.as_bytes()).map(|t| whole_second(t.into()))),
        T::Timestamp(unit) | T::TimestampLtz(unit) => {
            let unit = *unit;
            Box::new(move |t| civil::parse_timestamp(t.as_bytes(), unit))
        }
        T::Float64 => return Some(numbers::<Float64Type>(to, safe, parse_float)),
        T::Float32 => return Some(numbers::<Float32Type>(to, safe, parse_float)),
        T::Decimal { precision, scale } => {
            let precision = *precision;
            let scale = *scale;
            return Some(numbers::<Decimal128Type>(to, safe, move |t| decimal::parse(t.as_bytes(), precision, scale)));
        }
        T::Boolean => {
            return Some(Box::new(move |args, rows| {
                let texts = args[0].texts();
                let mut out = arrow_array::BooleanArray::builder(rows);
                for row in 0..rows {
                    out.append_option(match texts.get(row) {
                        None => None,
                        Some(text) => misfit(parse_boolean(text.trim()), safe, || format!("'{text}'"), &to)?,
                    });
                }
                Ok(Arc::new(out.finish()))
            }));
        }
        T::Bytes => {
            return Some(Box::new(move |args, rows| {
                let texts = args[0].texts();
                let mut out = BinaryBuilder::new();
                (0..rows).for_each(|row| out.append_option(texts.get(row).map(str::as_bytes)));
                Ok(Arc::new(out.finish()))
            }));
        }
        _ => return None,
    };

    Some(Box::new(move |args, rows| {
        let texts = args[0].texts();
        from_longs(rows, &to, |row| {
            let Some(text) = texts.get(row) else { return Ok(None) };
            misfit(long(text.trim()), safe, || format!("'{text}'"), &to)
        })
    }))
}

/// The kernel that casts strings to numbers of type `to`.
fn numbers<N: ArrowPrimitiveType>(
    to: DataType,
    safe: bool,
    parse: impl Fn(&str) -> Option<N::Native> + Send + Sync + 'static,
) -> Kernel {
    Box::new(move |args, rows| {
        let texts = args[0].texts();
        build::<N>(rows, &to, |row| {
            let Some(text) = texts.get(row) else { return Ok(None) };
            misfit(parse(text.trim()), safe, || format!("'{text}'"), &to)
        })
    })
}
