//! A parsed JSON or UBJSON document. Nearly all of a model file is lists of numbers, many of which inference does not need.
//! Such a list stays a slice of the file until it is read.

use std::borrow::Cow;

/// The most numbers in one list.
pub const NUMBERS_MAX: usize = 1 << 21;

/// The most values in a document, where a list of numbers counts as one. An XGBoost tree has about 20.
const VALUES_MAX: usize = 1 << 21;

const DEPTH_MAX: usize = 32;

/// A value in a JSON or UBJSON document. `true` and `false` are the numbers 1 and 0.
pub enum DocumentValue<'a> {
    Null,
    Number(f64),
    Text(Cow<'a, str>),
    List(Vec<DocumentValue<'a>>),
    Object(Vec<(Cow<'a, str>, DocumentValue<'a>)>),
    /// The text between the brackets of a JSON list that contains no string, list or object.
    JsonNumbers(&'a [u8]),
    /// A UBJSON list of numbers with `width` bytes each.
    BinaryNumbers {
        bytes: &'a [u8],
        width: usize,
        decode: fn(&[u8]) -> f64,
    },
}

impl<'a> DocumentValue<'a> {
    /// A field of an object. None if the field is absent, or if this is not an object.
    pub fn get(&self, name: &str) -> Option<&DocumentValue<'a>> {
        let DocumentValue::Object(fields) = self else { return None };
        fields.iter().find(|(key, _)| key == name).map(|(_, value)| value)
    }

    pub fn field(&self, name: &str) -> Result<&DocumentValue<'a>, String> {
        self.get(name).ok_or_else(|| format!("`{name}` is missing"))
    }

    pub fn as_text(&self) -> Option<&str> {
        if let DocumentValue::Text(text) = self { Some(text) } else { None }
    }

    /// The items of a list of strings, lists or objects.
    pub fn as_list(&self) -> Option<&[DocumentValue<'a>]> {
        match self {
            DocumentValue::List(items) => Some(items),
            DocumentValue::JsonNumbers(text) if text.trim_ascii().is_empty() => Some(&[]),
            _ => None,
        }
    }

    /// The items of a list of strings.
    pub fn as_texts(&self) -> Option<Vec<String>> {
        self.as_list()?.iter().map(|item| item.as_text().map(String::from)).collect()
    }

    /// A number, or a string that contains one: XGBoost saves its parameters as strings.
    pub fn as_number(&self) -> Option<f64> {
        if let DocumentValue::Number(number) = self { Some(*number) } else { self.as_text()?.parse().ok() }
    }

    /// The items of a list of at most [`NUMBERS_MAX`] numbers.
    pub fn as_numbers(&self) -> Option<Vec<f64>> {
        match self {
            DocumentValue::BinaryNumbers { bytes, width, decode } => {
                limited(bytes.chunks_exact(*width).map(|item| Some(decode(item))))
            }
            DocumentValue::JsonNumbers(text) if !text.trim_ascii().is_empty() => {
                limited(text.split(|byte| *byte == b',').map(json_number))
            }
            other => limited(other.as_list()?.iter().map(DocumentValue::as_number)),
        }
    }

    pub fn text(&self, name: &str) -> Result<&str, String> {
        self.field(name)?.as_text().ok_or_else(|| format!("`{name}` is not a string"))
    }

    pub fn list(&self, name: &str) -> Result<&[DocumentValue<'a>], String> {
        self.field(name)?.as_list().ok_or_else(|| format!("`{name}` is not a list of objects"))
    }

    pub fn numbers(&self, name: &str) -> Result<Vec<f64>, String> {
        self.field(name)?.as_numbers().ok_or_else(|| not_numbers(name))
    }

    /// A field that holds a non-negative integer. None if the field is absent.
    pub fn count(&self, name: &str) -> Result<Option<usize>, String> {
        let count = |value: &DocumentValue| value.as_number().and_then(index);
        self.get(name)
            .map(|value| count(value).ok_or_else(|| format!("`{name}` is not a non-negative integer")))
            .transpose()
    }
}

/// Collects a list of numbers. None if an item is None, or if there are more than [`NUMBERS_MAX`].
pub fn limited(mut items: impl Iterator<Item = Option<f64>>) -> Option<Vec<f64>> {
    let numbers = items.by_ref().take(NUMBERS_MAX).collect::<Option<Vec<f64>>>()?;
    items.next().is_none().then_some(numbers)
}

pub fn not_numbers(name: &str) -> String {
    format!("`{name}` is not a list of at most {NUMBERS_MAX} numbers")
}

/// Parses a number or boolean. Like Python and XGBoost, it accepts `NaN` and `Infinity`.
pub fn json_number(text: &[u8]) -> Option<f64> {
    match text.trim_ascii() {
        b"true" => Some(1.0),
        b"false" => Some(0.0),
        text => str::from_utf8(text).ok()?.parse().ok(),
    }
}

/// Converts a number from a file to an index or count. None unless it is an integer from 0 to 2³¹ − 1.
pub fn index(number: f64) -> Option<usize> {
    (number.fract() == 0.0 && (0.0..=f64::from(i32::MAX)).contains(&number)).then_some(number as usize)
}

/// Formats a string from a file for a message: shortened, and with control characters escaped.
pub fn quoted(text: &str) -> String {
    let mut chars = text.chars();
    let start: String = chars.by_ref().take(80).collect();
    format!("`{}{}`", start.escape_debug(), if chars.next().is_some() { "…" } else { "" })
}

/// Bounds the memory and stack that parsing one document takes.
#[derive(Default)]
pub struct DocumentLimits {
    values: usize,
}

impl DocumentLimits {
    /// Counts a value that is inside `depth` lists and objects.
    pub fn count_value(&mut self, depth: usize) -> Result<(), String> {
        self.values += 1;
        if depth > DEPTH_MAX {
            return Err(format!("its values are nested more than {DEPTH_MAX} levels deep"));
        }
        if self.values > VALUES_MAX { Err(format!("it has more than {VALUES_MAX} values")) } else { Ok(()) }
    }
}
