//! PRINTF, with the formats of Java's Formatter. If Java would reject a format or value, the result is NULL, as in
//! Flink. Dates, decimals and nested values are formatted as by CAST.

use crate::expr::cast::text::{WriteValueFn, writer};
use crate::expr::value::{ColumnOrConstant, I64Reader, Kernel, build_texts, write_some};
use arrow_array::cast::AsArray;
use arrow_array::types::{Float32Type, Float64Type};
use arrow_array::{Array, ArrayRef};
use ef_proto::schema::DataType;

/// Maximum width or precision in a PRINTF format, because a string is limited to 16 MiB.
const LENGTH_MAX: usize = 16 << 20;

/// The value of one argument of the SQL function PRINTF in one row.
enum Arg {
    Null,
    Flag(bool),
    /// An integer, with its width in bits.
    Whole(i64, u32),
    Real(f64, String),
    /// A decimal as a string, with all its digits.
    Exact(String),
    Other(String),
}

/// A format specifier of PRINTF: `%[index$][flags][width][.precision]conversion`.
#[derive(Default)]
struct Spec {
    index: Option<usize>,
    flags: Vec<u8>,
    width: Option<usize>,
    precision: Option<usize>,
    conversion: u8,
}

pub(super) fn kernel(types: &[DataType]) -> Result<Kernel, String> {
    let types = types[1..].to_vec();
    let writers: Vec<Option<WriteValueFn>> = types.iter().map(writer).collect();
    Ok(Box::new(move |args, rows| {
        let formats = args[0].texts();
        let columns: Vec<ArrayRef> = args[1..].iter().map(|arg| arg.to_array(rows)).collect();
        build_texts(rows, |row, out| {
            let Some(format) = formats.get(row) else { return Ok(false) };
            let values = columns.iter().zip(&types).zip(&writers);
            let values: Vec<Arg> = values.map(|((column, ty), write)| value(column, ty, *write, row)).collect();
            Ok(write_some(formatted(format, &values)?, out))
        })
    }))
}

fn value(column: &ArrayRef, ty: &DataType, write: Option<WriteValueFn>, row: usize) -> Arg {
    let Some(write) = write.filter(|_| column.is_valid(row)) else { return Arg::Null };
    let mut text = Vec::new();
    write(column, row, ty, &mut text);
    let text = String::from_utf8_lossy(&text).into_owned();
    let whole = |bits| {
        I64Reader::of(&ColumnOrConstant::Array(column.clone()), ty)
            .and_then(|all| all.get(row))
            .map(|v| Arg::Whole(v, bits))
    };

    match ty {
        DataType::Boolean => Arg::Flag(column.as_boolean().value(row)),
        DataType::Int8 => whole(8).unwrap_or(Arg::Null),
        DataType::Int16 => whole(16).unwrap_or(Arg::Null),
        DataType::Int32 => whole(32).unwrap_or(Arg::Null),
        DataType::Int64 => whole(64).unwrap_or(Arg::Null),
        DataType::Float32 => Arg::Real(column.as_primitive::<Float32Type>().value(row).into(), text),
        DataType::Float64 => Arg::Real(column.as_primitive::<Float64Type>().value(row), text),
        DataType::Decimal { .. } => Arg::Exact(text),
        DataType::Timestamp(_) | DataType::TimestampLtz(_) => Arg::Other(local(&text)),
        _ => Arg::Other(text),
    }
}

/// Formats a timestamp like Java's LocalDateTime, `2024-01-02T03:04:05.100`: zero seconds are omitted, and a fraction
/// has three, six or nine digits.
fn local(text: &str) -> String {
    let text = text.replacen(' ', "T", 1);
    let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));
    let digits = fraction.trim_end_matches('0').len().next_multiple_of(3);
    match digits {
        0 => whole.strip_suffix(":00").unwrap_or(whole).to_string(),
        digits => format!("{whole}.{}", &fraction[..digits]),
    }
}

/// Applies the format. Returns `None` if Java would reject it.
fn formatted(format: &str, args: &[Arg]) -> Result<Option<String>, String> {
    let mut out = String::new();
    let mut rest = format;
    // The indexes of PRINTF's next sequential argument, and of the last one used, which the format flag `<` repeats.
    let mut next = 0;
    let mut last = None;

    while let Some((before, after)) = rest.split_once('%') {
        out.push_str(before);
        let Some((spec, after)) = Spec::read(after) else { return Ok(None) };
        rest = after;
        if spec.width.max(spec.precision).is_some_and(|length| length > LENGTH_MAX) {
            return Err(format!("PRINTF('{format}') is longer than the 16 MiB that a string may have"));
        }

        let written = if matches!(spec.conversion, b'n' | b'%') {
            spec.sign()
        } else {
            let at = match (spec.index, spec.has(b'<')) {
                (_, true) => last,
                (Some(index), _) => index.checked_sub(1),
                (None, _) => {
                    next += 1;
                    Some(next - 1)
                }
            };
            last = at;
            at.and_then(|at| args.get(at)).and_then(|arg| spec.write(arg))
        };

        let Some(written) = written else { return Ok(None) };
        out.push_str(&written);
    }

    out.push_str(rest);
    Ok(Some(out))
}

/// Parses a leading number and returns the remaining input.
fn number(text: &str) -> Option<(usize, &str)> {
    let end = text.bytes().take_while(u8::is_ascii_digit).count();
    Some((text[..end].parse().ok()?, &text[end..]))
}

impl Spec {
    fn read(text: &str) -> Option<(Spec, &str)> {
        let mut spec = Spec::default();
        let mut rest = text;
        if let Some((index, after)) = number(rest)
            && let Some(after) = after.strip_prefix('$')
        {
            (spec.index, rest) = (Some(index), after);
        }

        while let Some(flag) = rest.bytes().next().filter(|byte| b"-#+ 0,(<".contains(byte)) {
            if spec.has(flag) {
                return None;
            }
            spec.flags.push(flag);
            rest = &rest[1..];
        }

        if let Some((width, after)) = number(rest) {
            (spec.width, rest) = (Some(width), after);
        }
        if let Some(after) = rest.strip_prefix('.') {
            let (precision, after) = number(after)?;
            (spec.precision, rest) = (Some(precision), after);
        }

        spec.conversion = rest.bytes().next().filter(u8::is_ascii)?;
        let is_complete = spec.width.is_some() || !(spec.has(b'-') || spec.has(b'0'));
        let is_clear = !(spec.has(b'-') && spec.has(b'0') || spec.has(b'+') && spec.has(b' '));
        (is_complete && is_clear).then_some((spec, &rest[1..]))
    }

    fn has(&self, flag: u8) -> bool {
        self.flags.contains(&flag)
    }

    /// Whether the format specifier has only these flags, ignoring `<`, which reuses the previous argument.
    fn only(&self, flags: &[u8]) -> bool {
        self.flags.iter().all(|flag| *flag == b'<' || flags.contains(flag))
    }

    /// Formats `%%` and `%n`.
    fn sign(&self) -> Option<String> {
        if self.conversion == b'n' {
            return (self.flags.is_empty() && self.width.is_none() && self.precision.is_none()).then(|| "\n".into());
        }
        (self.only(b"-") && self.precision.is_none()).then(|| self.padded("%".into()))
    }

    fn write(&self, arg: &Arg) -> Option<String> {
        let lower = self.conversion.to_ascii_lowercase();
        let has_upper = b"bscxeg".contains(&lower);
        if self.conversion != lower && !has_upper {
            return None;
        }

        let accepted: &[u8] = match lower {
            b'b' | b's' | b'c' => b"-",
            b'd' => b"-+ 0,(",
            b'x' | b'o' => b"-#0",
            b'e' => b"-#+ 0(",
            b'f' => b"-#+ 0,(",
            b'g' => b"-+ 0,(",
            _ => return None,
        };

        if !self.only(accepted) || self.precision.is_some() && b"cdxo".contains(&lower) {
            return None;
        }

        let text = match (lower, arg) {
            (b'b', Arg::Null) => self.cut("false"),
            (_, Arg::Null) => self.cut("null"),
            (b'b', Arg::Flag(value)) => self.cut(&value.to_string()),
            (b'b', _) => self.cut("true"),
            (b's', Arg::Flag(value)) => self.cut(&value.to_string()),
            (b's', Arg::Whole(value, _)) => self.cut(&value.to_string()),
            (b's', Arg::Real(_, text) | Arg::Exact(text) | Arg::Other(text)) => self.cut(text),
            (b'c', Arg::Whole(code, 8..=32)) => char::from_u32(u32::try_from(*code).ok()?)?.to_string(),
            (b'd', Arg::Whole(value, _)) => self.signed(*value < 0, self.grouped(&value.unsigned_abs().to_string())),
            (b'x' | b'o', Arg::Whole(value, bits)) => {
                let value = *value as u64 & (u64::MAX >> (64 - bits));
                let (prefix, digits) =
                    if lower == b'x' { ("0x", format!("{value:x}")) } else { ("0", format!("{value:o}")) };
                let prefix = if self.has(b'#') { prefix } else { "" };
                format!("{prefix}{}", self.zeros(digits, prefix.len()))
            }
            (b'e' | b'f' | b'g', Arg::Real(value, _)) => self.real(*value, lower),
            (b'e' | b'f' | b'g', Arg::Exact(text)) => self.number(text.starts_with('-'), &Digits::of_text(text), lower),
            _ => return None,
        };

        let text = if self.conversion == lower { text } else { text.to_uppercase() };
        Some(self.padded(text))
    }

    fn cut(&self, text: &str) -> String {
        text.chars().take(self.precision.unwrap_or(usize::MAX)).collect()
    }

    fn padded(&self, text: String) -> String {
        let padding = " ".repeat(self.width.unwrap_or(0).saturating_sub(text.chars().count()));
        if self.has(b'-') { text + &padding } else { padding + &text }
    }

    /// Pads with leading zeros to the width, leaving space for `more` other characters.
    fn zeros(&self, digits: String, more: usize) -> String {
        let width = if self.has(b'0') { self.width.unwrap_or(0).saturating_sub(more) } else { 0 };
        "0".repeat(width.saturating_sub(digits.len())) + &digits
    }

    /// Inserts thousands separators into the integer part.
    fn grouped(&self, number: &str) -> String {
        if !self.has(b',') {
            return number.to_string();
        }
        let whole = number.find('.').unwrap_or(number.len());
        let comma = |at: usize| if at > 0 && at < whole && (whole - at).is_multiple_of(3) { "," } else { "" };
        number.char_indices().flat_map(|(at, c)| comma(at).chars().chain([c])).collect()
    }

    fn signed(&self, is_negative: bool, digits: String) -> String {
        let (before, after) = match is_negative {
            true if self.has(b'(') => ("(", ")"),
            true => ("-", ""),
            false if self.has(b'+') => ("+", ""),
            false if self.has(b' ') => (" ", ""),
            false => ("", ""),
        };
        format!("{before}{}{after}", self.zeros(digits, before.len() + after.len()))
    }

    fn real(&self, value: f64, conversion: u8) -> String {
        if value.is_nan() {
            return "NaN".into();
        }
        let is_negative = value.is_sign_negative();
        if value.is_infinite() {
            let plain =
                Spec { flags: self.flags.iter().copied().filter(|flag| *flag != b'0').collect(), ..Spec::default() };
            return plain.signed(is_negative, "Infinity".into());
        }
        self.number(is_negative, &Digits::of(value.abs()), conversion)
    }

    fn number(&self, is_negative: bool, digits: &Digits, conversion: u8) -> String {
        let precision = self.precision.unwrap_or(6);
        let point = if self.has(b'#') { "." } else { "" };
        let text = match conversion {
            b'f' => digits.plain(precision, point),
            b'e' => digits.scientific(precision, point),
            _ => {
                let precision = precision.max(1);
                match digits.rounded(precision as i64).exponent {
                    exponent @ -4.. if exponent < precision as i64 => {
                        digits.plain((precision as i64 - 1 - exponent) as usize, point)
                    }
                    _ => digits.scientific(precision - 1, point),
                }
            }
        };
        self.signed(is_negative, self.grouped(&text))
    }
}

/// The shortest decimal digits that represent a number. `digits[0]` has the weight 10^exponent.
struct Digits {
    digits: Vec<u8>,
    exponent: i64,
}

impl Digits {
    fn of(value: f64) -> Digits {
        let text = format!("{value:e}");
        let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
        let digits = mantissa.bytes().filter(u8::is_ascii_digit).map(|digit| digit - b'0').collect();
        Digits { digits, exponent: exponent.parse().unwrap_or(0) }
    }

    /// Parses a decimal string such as `-123.45`.
    fn of_text(text: &str) -> Digits {
        let text = text.trim_start_matches('-');
        let whole = text.find('.').unwrap_or(text.len());
        let digits: Vec<u8> = text.bytes().filter(u8::is_ascii_digit).map(|digit| digit - b'0').collect();
        let zeros = digits.iter().take_while(|digit| **digit == 0).count();
        match digits.get(zeros..).filter(|digits| !digits.is_empty()) {
            Some(digits) => Digits { digits: digits.to_vec(), exponent: whole as i64 - 1 - zeros as i64 },
            None => Digits { digits: vec![0], exponent: 0 },
        }
    }

    /// Rounds half up to `keep` significant digits.
    fn rounded(&self, keep: i64) -> Digits {
        let mut digits = self.digits.clone();
        if keep >= digits.len() as i64 {
            return Digits { digits, exponent: self.exponent };
        }

        let goes_up = keep >= 0 && digits[keep as usize] >= 5;
        digits.truncate(keep.max(0) as usize);
        if goes_up {
            while digits.last() == Some(&9) {
                digits.pop();
            }
            match digits.last_mut() {
                Some(digit) => *digit += 1,
                None => return Digits { digits: vec![1], exponent: self.exponent + 1 },
            }
        }
        Digits { digits, exponent: self.exponent }
    }

    /// The digit at 10^place.
    fn at(&self, place: i64) -> char {
        let digit = usize::try_from(self.exponent - place).ok().and_then(|at| self.digits.get(at));
        char::from(b'0' + digit.copied().unwrap_or(0))
    }

    fn plain(&self, fraction: usize, point: &str) -> String {
        let rounded = self.rounded(self.exponent + 1 + fraction as i64);
        let whole: String = (0..=rounded.exponent.max(0)).rev().map(|place| rounded.at(place)).collect();
        let point = if fraction > 0 { "." } else { point };
        let fraction = (1..=fraction as i64).map(|place| rounded.at(-place));
        whole + point + &fraction.collect::<String>()
    }

    fn scientific(&self, fraction: usize, point: &str) -> String {
        let rounded = self.rounded(fraction as i64 + 1);
        let first = rounded.at(rounded.exponent);
        let point = if fraction > 0 { "." } else { point };
        let rest: String = (1..=fraction as i64).map(|place| rounded.at(rounded.exponent - place)).collect();
        let sign = if rounded.exponent < 0 { '-' } else { '+' };
        format!("{first}{point}{rest}e{sign}{:02}", rounded.exponent.abs())
    }
}
