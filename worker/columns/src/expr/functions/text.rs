//! String functions that Flink has, and that DataFusion lacks or defines differently. Positions count characters.

use crate::expr::value::{ColumnOrConstant, Kernel, build, build_texts, longs, write_joined, write_some};
use arrow_array::BooleanArray;
use arrow_array::cast::AsArray;
use arrow_array::types::Int32Type;
use ef_proto::features::CLUSTER;
use ef_proto::function::Builtin;
use ef_proto::schema::DataType;
use std::sync::Arc;

/// `a || b || …`: NULL if any operand is NULL.
pub(crate) fn concat_kernel() -> Kernel {
    Box::new(|args, rows| {
        let texts: Vec<_> = args.iter().map(ColumnOrConstant::texts).collect();
        build_texts(rows, |row, out| {
            for text in &texts {
                let Some(text) = text.get(row) else { return Ok(false) };
                out.extend_from_slice(text.as_bytes());
            }
            Ok(true)
        })
    })
}

pub(super) fn kernel(function: Builtin, types: &[DataType]) -> Result<Kernel, String> {
    let types = types.to_vec();
    Ok(match function {
        Builtin::Concat => concat_kernel(),
        Builtin::ConcatWs => Box::new(|args, rows| {
            let texts: Vec<_> = args.iter().map(ColumnOrConstant::texts).collect();
            build_texts(rows, |row, out| {
                let Some(separator) = texts[0].get(row) else { return Ok(false) };
                let parts = texts[1..].iter().filter_map(|t| t.get(row));
                write_joined(out, separator, parts, |text, out| out.extend_from_slice(text.as_bytes()));
                Ok(true)
            })
        }),
        Builtin::CharLength => Box::new(|args, rows| {
            let texts = args[0].texts();
            let is_ascii = CLUSTER && args[0].array().as_string_opt::<i32>().is_some_and(|strings| strings.is_ascii());
            let count_chars = |text: &str| if is_ascii { text.len() } else { text.chars().count() };
            build::<Int32Type>(rows, &DataType::Int32, |row| Ok(texts.get(row).map(|text| count_chars(text) as i32)))
        }),
        Builtin::HashCode => Box::new(|args, rows| {
            let texts = args[0].texts();
            build::<Int32Type>(rows, &DataType::Int32, |row| Ok(texts.get(row).map(hash_code)))
        }),
        Builtin::SplitIndex => Box::new(move |args, rows| {
            let texts = args[0].texts();
            let indexes = longs(&args[2], &types[2])?;
            let coded = types[1] != DataType::String;
            let delimiters = (!coded).then(|| args[1].texts());
            let codes = if coded { Some(longs(&args[1], &types[1])?) } else { None };
            let mut buffer = String::new();

            build_texts(rows, |row, out| {
                let delimiter = match (&delimiters, &codes) {
                    (Some(delimiters), _) => delimiters.get(row),
                    // An integer delimiter is a character code from 1 to 255.
                    (_, Some(codes)) => {
                        let code = codes.get(row).and_then(|code| u8::try_from(code).ok()).filter(|code| *code > 0);
                        buffer.clear();
                        buffer.extend(code.map(char::from));
                        code.is_some().then_some(buffer.as_str())
                    }
                    _ => None,
                };

                let (Some(text), Some(delimiter), Some(index)) = (texts.get(row), delimiter, indexes.get(row)) else {
                    return Ok(false);
                };

                let Ok(index) = usize::try_from(index) else { return Ok(false) };
                // Preparing a substring search costs more than scanning a short string.
                if CLUSTER
                    && let [delimiter] = delimiter.as_bytes()
                    && !text.is_empty()
                {
                    return Ok(write_some(text.as_bytes().split(|byte| byte == delimiter).nth(index), out));
                }

                let part = match delimiter {
                    _ if text.is_empty() => None,
                    "" => text.split(char::is_whitespace).nth(index),
                    delimiter => text.split(delimiter).nth(index),
                };
                Ok(write_some(part, out))
            })
        }),
        Builtin::Substring => Box::new(move |args, rows| {
            let texts = args[0].texts();
            let starts = longs(&args[1], &types[1])?;
            let lengths = args.get(2).map(|v| longs(v, &types[2])).transpose()?;
            build_texts(rows, |row, out| {
                let (Some(text), Some(start)) = (texts.get(row), starts.get(row)) else { return Ok(false) };
                let length = match &lengths {
                    None => i64::MAX,
                    Some(lengths) => match lengths.get(row) {
                        Some(length) if length >= 0 => length,
                        _ => return Ok(false),
                    },
                };
                out.extend_from_slice(substring(text, start, length).as_bytes());
                Ok(true)
            })
        }),
        Builtin::IsAlpha => test(|text| !text.is_empty() && text.chars().all(char::is_alphabetic)),
        Builtin::IsDigit => test(|text| !text.is_empty() && text.chars().all(char::is_numeric)),
        Builtin::IsDecimal => test(is_decimal),
        other => return Err(format!("{} is not a string function", other.name())),
    })
}

/// Java's Math.abs(String.hashCode()): over UTF-16 units.
fn hash_code(text: &str) -> i32 {
    text.encode_utf16().fold(0i32, |hash, unit| hash.wrapping_mul(31).wrapping_add(unit as i32)).wrapping_abs()
}

/// Vectorizes a string predicate. A NULL string gives FALSE.
fn test(passes: fn(&str) -> bool) -> Kernel {
    Box::new(move |args, rows| {
        let texts = args[0].texts();
        let passed: BooleanArray = (0..rows).map(|row| Some(texts.get(row).is_some_and(passes))).collect();
        Ok(Arc::new(passed))
    })
}

/// Whether Java parses the string as a number. An exponent, surrounding spaces and a type suffix are allowed.
fn is_decimal(text: &str) -> bool {
    let text = text.trim();
    let digits = text.trim_start_matches(['+', '-']);
    if text.len() - digits.len() > 1 {
        return false;
    }
    if matches!(digits, "NaN" | "Infinity") {
        return true;
    }
    let digits = digits.strip_suffix(['d', 'D', 'f', 'F']).unwrap_or(digits);
    let begun = digits.trim_start_matches('.').starts_with(|c: char| c.is_ascii_digit());
    begun && digits.parse::<f64>().is_ok()
}

/// SUBSTRING. `start` is 1-based, and 0 means 1. A negative start counts from the end, and gives an empty string if it
/// is before the beginning.
fn substring(text: &str, start: i64, length: i64) -> &str {
    let skip = match start {
        0 => 0,
        start if start > 0 => start - 1,
        start => {
            let skip = text.chars().count() as i64 + start;
            if skip < 0 {
                return "";
            }
            skip
        }
    };

    let byte_of = |text: &str, chars: i64| {
        usize::try_from(chars).ok().and_then(|n| text.char_indices().nth(n)).map_or(text.len(), |(at, _)| at)
    };
    let rest = &text[byte_of(text, skip)..];
    &rest[..byte_of(rest, length)]
}
