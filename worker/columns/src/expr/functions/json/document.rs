//! Lazy JSON parsing along a path: a value stays a slice of the input until its contents are needed. So numbers keep
//! their original digits.

use crate::expr::value::write_joined;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;
use std::cmp::Ordering;
use std::fmt;

/// Maximum nesting depth. A deeper document counts as invalid JSON, as one with a thousand levels does in Flink.
const LEVELS_MAX: usize = 128;

/// Parses a document. Returns `None` if it is not valid JSON.
pub fn read(text: &str) -> Option<&RawValue> {
    if is_flat(text) { serde_json::from_str(text).ok() } else { None }
}

/// Parses a document and finds its field of this name, in one pass.
pub fn read_field<'a>(text: &'a str, name: &str) -> Option<&'a RawValue> {
    let mut document = serde_json::Deserializer::from_str(text);
    let found = document.deserialize_map(Field(name)).ok()??;
    (document.end().is_ok() && is_flat(text)).then_some(found)
}

fn is_flat(text: &str) -> bool {
    let brackets = || text.bytes().filter(|byte| matches!(byte, b'[' | b'{')).count();
    text.len() <= 2 * LEVELS_MAX || brackets() <= LEVELS_MAX || levels(text) <= LEVELS_MAX
}

fn levels(text: &str) -> usize {
    let mut level = 0usize;
    let mut deepest = 0;
    let mut in_string = false;
    let mut is_escaped = false;

    for byte in text.bytes() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' if in_string => is_escaped = true,
            b'"' => in_string = !in_string,
            b'[' | b'{' if !in_string => {
                level += 1;
                deepest = deepest.max(level);
            }
            b']' | b'}' if !in_string => level = level.saturating_sub(1),
            _ => {}
        }
    }
    deepest
}

/// The type of a JSON value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JsonValueKind {
    Object,
    List,
    Text,
    Number,
    /// A JSON boolean.
    Flag,
    Null,
}

pub fn kind(value: &RawValue) -> JsonValueKind {
    kind_of(value.get())
}

/// The type of the valid JSON value with this text.
pub fn kind_of(value: &str) -> JsonValueKind {
    match value.as_bytes().first() {
        Some(b'{') => JsonValueKind::Object,
        Some(b'[') => JsonValueKind::List,
        Some(b'"') => JsonValueKind::Text,
        Some(b't' | b'f') => JsonValueKind::Flag,
        Some(b'n') => JsonValueKind::Null,
        _ => JsonValueKind::Number,
    }
}

/// The items of an array; empty for any other value.
pub fn items(list: &RawValue) -> Vec<&RawValue> {
    serde_json::from_str(list.get()).unwrap_or_default()
}

/// The fields of an object in order; empty for any other value. A duplicate name keeps its first position and its last value.
pub fn fields(object: &RawValue) -> Vec<(String, &RawValue)> {
    let mut fields = pairs(object);
    let mut at = 1;
    while at < fields.len() {
        match fields[..at].iter().position(|(name, _)| *name == fields[at].0) {
            Some(first) => fields[first].1 = fields.remove(at).1,
            None => at += 1,
        }
    }
    fields
}

/// The fields of an object as written, including duplicates; empty for any other value.
pub fn pairs(object: &RawValue) -> Vec<(String, &RawValue)> {
    serde_json::Deserializer::from_str(object.get()).deserialize_map(Fields).unwrap_or_default()
}

/// The field of this name.
pub fn field<'a>(object: &'a RawValue, name: &str) -> Option<&'a RawValue> {
    serde_json::Deserializer::from_str(object.get()).deserialize_map(Field(name)).ok().flatten()
}

/// The unescaped contents of a JSON string. `None` for any other value.
pub fn text(value: &RawValue) -> Option<String> {
    serde_json::from_str(value.get()).ok()
}

/// A serde visitor that collects a JSON object's fields without parsing their values.
struct Fields;

impl<'de> Visitor<'de> for Fields {
    type Value = Vec<(String, &'de RawValue)>;

    fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut fields = Vec::new();
        while let Some(field) = map.next_entry()? {
            fields.push(field);
        }
        Ok(fields)
    }
}

/// A serde visitor that finds the field with this name in a JSON object, without parsing its value.
struct Field<'k>(&'k str);

impl<'de> Visitor<'de> for Field<'_> {
    type Value = Option<&'de RawValue>;

    fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        while let Some(is_it) = map.next_key_seed(KeyEquals(self.0))? {
            if is_it {
                found = Some(map.next_value()?);
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(found)
    }
}

/// A serde visitor that compares a JSON object's key with a given name, without allocating.
struct KeyEquals<'k>(&'k str);

impl<'de> DeserializeSeed<'de> for KeyEquals<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<bool, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl Visitor<'_> for KeyEquals<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<bool, E> {
        Ok(name == self.0)
    }
}

/// Writes a scalar as text: a string without quotes, a number as Java's BigDecimal writes it.
pub fn write_single(value: &str, out: &mut Vec<u8>) {
    match kind_of(value) {
        JsonValueKind::Text if value.bytes().all(|byte| byte != b'\\') => {
            out.extend_from_slice(&value.as_bytes()[1..value.len() - 1])
        }
        JsonValueKind::Text => {
            out.extend_from_slice(serde_json::from_str::<String>(value).unwrap_or_default().as_bytes())
        }
        JsonValueKind::Number => write_number(value, out),
        _ => out.extend_from_slice(value.as_bytes()),
    }
}

/// Writes a value without whitespace.
pub fn write(value: &RawValue, out: &mut Vec<u8>) {
    put(value, false, out);
}

/// Writes a value without whitespace, with object fields sorted by name.
pub fn write_sorted(value: &RawValue, out: &mut Vec<u8>) {
    put(value, true, out);
}

/// Compares strings as Java does, by UTF-16 code units.
pub fn compare(a: &str, b: &str) -> Ordering {
    a.encode_utf16().cmp(b.encode_utf16())
}

fn put(value: &RawValue, sorted: bool, out: &mut Vec<u8>) {
    match kind(value) {
        JsonValueKind::List => {
            out.push(b'[');
            write_joined(out, ",", items(value), |item, out| put(item, sorted, out));
            out.push(b']');
        }
        JsonValueKind::Object => {
            out.push(b'{');
            let mut fields = fields(value);
            if sorted {
                fields.sort_by(|(a, _), (b, _)| compare(a, b));
            }
            write_joined(out, ",", fields, |(name, value), out| {
                write_text(&name, out);
                out.push(b':');
                put(value, sorted, out);
            });
            out.push(b'}');
        }
        JsonValueKind::Text => write_text(&text(value).unwrap_or_default(), out),
        JsonValueKind::Number => write_number(value.get(), out),
        JsonValueKind::Flag | JsonValueKind::Null => out.extend_from_slice(value.get().as_bytes()),
    }
}

/// Writes a JSON string with minimal escaping, using upper-case hexadecimal digits as Java does.
pub fn write_text(text: &str, out: &mut Vec<u8>) {
    out.push(b'"');
    let plain = text.bytes().take_while(|byte| *byte >= b' ' && !matches!(byte, b'"' | b'\\')).count();
    out.extend_from_slice(&text.as_bytes()[..plain]);
    for byte in text[plain..].bytes() {
        match byte {
            b'"' => out.extend_from_slice(b"\\\""),
            b'\\' => out.extend_from_slice(b"\\\\"),
            8 => out.extend_from_slice(b"\\b"),
            12 => out.extend_from_slice(b"\\f"),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\t' => out.extend_from_slice(b"\\t"),
            byte @ 0..32 => out.extend_from_slice(format!("\\u{byte:04X}").as_bytes()),
            byte => out.push(byte),
        }
    }
    out.push(b'"');
}

/// Writes a number as Java's BigInteger and BigDecimal do: integers unchanged, others with all their digits, and with
/// an exponent where plain notation cannot represent the scale.
pub fn write_number(number: &str, out: &mut Vec<u8>) {
    let (sign, digits) = number.strip_prefix('-').map_or(("", number), |digits| ("-", digits));
    if matches!(digits.as_bytes(), [b'1'..=b'9', rest @ ..] if rest.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'.')))
    {
        return out.extend_from_slice(number.as_bytes());
    }

    let (mantissa, exponent) = digits.split_once(['e', 'E']).unwrap_or((digits, ""));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let is_whole = whole.len() == digits.len();
    let Ok(exponent) =
        exponent.trim_start_matches('+').parse::<i64>().or(if exponent.is_empty() { Ok(0) } else { Err(()) })
    else {
        return out.extend_from_slice(number.as_bytes());
    };

    let all = format!("{whole}{fraction}");
    let all = all.trim_start_matches('0');
    let all = if all.is_empty() { "0" } else { all };
    let is_zero = all.bytes().all(|digit| digit == b'0');
    let scale = fraction.len() as i64 - exponent;
    let magnitude = all.len() as i64 - 1 - scale;
    if !is_zero {
        out.extend_from_slice(sign.as_bytes());
    }

    let text = match () {
        () if is_whole || scale == 0 => all.to_string(),
        () if scale > 0 && magnitude >= -6 => {
            let padded = format!("{all:0>width$}", width = scale as usize + 1);
            let (whole, fraction) = padded.split_at(padded.len() - scale as usize);
            format!("{whole}.{fraction}")
        }
        () => {
            let (first, rest) = all.split_at(1);
            let point = if rest.is_empty() { "" } else { "." };
            format!("{first}{point}{rest}E{magnitude:+}")
        }
    };
    out.extend_from_slice(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_written_as_java_does() {
        for (number, expected) in [
            ("0", "0"),
            ("-0", "0"),
            ("-12", "-12"),
            ("10.00", "10.00"),
            ("0.0", "0.0"),
            ("-0.50", "-0.50"),
            ("1.0e3", "1.0E+3"),
            ("1e3", "1E+3"),
            ("12.5e1", "125"),
            ("1.25E1", "12.5"),
            ("0.000001", "0.000001"),
            ("0.0000001", "1E-7"),
            ("123456789012345678901234567890", "123456789012345678901234567890"),
            ("1e99999999999999999999", "1e99999999999999999999"),
        ] {
            let mut out = Vec::new();
            write_number(number, &mut out);
            assert_eq!(String::from_utf8_lossy(&out), expected, "{number}");
        }
    }

    #[test]
    fn duplicate_name_keeps_first_position_and_last_value() {
        let object = read(r#" {"a" : 1, "b":[ 2 , {}], "a":"\u00e9"} "#).expect("JSON");
        assert_eq!(field(object, "a").map(RawValue::get), Some(r#""\u00e9""#));
        let mut out = Vec::new();
        write(object, &mut out);
        assert_eq!(String::from_utf8_lossy(&out), r#"{"a":"é","b":[2,{}]}"#);
    }

    #[test]
    fn invalid_or_too_deep_json_is_none() {
        let nested = |levels: usize| "[".repeat(levels) + &"]".repeat(levels);
        for text in ["", "{", "[1,]", "NaN", "1 2", "{a:1}", &nested(LEVELS_MAX + 1)] {
            assert!(read(text).is_none(), "{text}");
        }
        for text in ["7", "\"[[\"", &nested(LEVELS_MAX), &format!("[\"{}\"]", "[".repeat(500))] {
            assert!(read(text).is_some(), "{text}");
        }
    }
}
