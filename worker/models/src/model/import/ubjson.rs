//! Parses Universal Binary JSON (draft 12), XGBoost's default format. Each value begins with a one-byte type marker, and
//! numbers are big-endian. A container may declare one type for all its items (`$`) and their count (`#`).

use super::document::{DocumentLimits, DocumentValue, index};
use std::borrow::Cow;

pub fn parse(bytes: &[u8]) -> Result<DocumentValue<'_>, String> {
    let mut parser = Parser { rest: bytes, length: bytes.len(), limits: DocumentLimits::default() };
    let value = parser.value(None, 0)?;
    if parser.rest.is_empty() { Ok(value) } else { Err(parser.expected("the end of the file")) }
}

/// The width of the number type `marker`, and a function that decodes that many bytes.
fn number_type(marker: u8) -> Option<(usize, fn(&[u8]) -> f64)> {
    fn array<const N: usize>(bytes: &[u8]) -> [u8; N] {
        bytes.try_into().expect("the caller passes as many bytes as the type is wide")
    }

    Some(match marker {
        b'i' => (1, |bytes| i8::from_be_bytes(array(bytes)).into()),
        b'U' => (1, |bytes| bytes[0].into()),
        b'I' => (2, |bytes| i16::from_be_bytes(array(bytes)).into()),
        b'l' => (4, |bytes| i32::from_be_bytes(array(bytes)).into()),
        b'L' => (8, |bytes| i64::from_be_bytes(array(bytes)) as f64),
        b'd' => (4, |bytes| f32::from_be_bytes(array(bytes)).into()),
        b'D' => (8, |bytes| f64::from_be_bytes(array(bytes))),
        _ => return None,
    })
}

struct Parser<'a> {
    rest: &'a [u8],
    length: usize,
    limits: DocumentLimits,
}

impl<'a> Parser<'a> {
    /// Parses a value. `marker` is its type if its container has declared one.
    fn value(&mut self, marker: Option<u8>, depth: usize) -> Result<DocumentValue<'a>, String> {
        self.limits.count_value(depth)?;
        Ok(match marker.map_or_else(|| self.byte(), Ok)? {
            b'Z' => DocumentValue::Null,
            b'T' => DocumentValue::Number(1.0),
            b'F' => DocumentValue::Number(0.0),
            b'S' => DocumentValue::Text(self.text()?),
            b'[' => {
                let (marker, count) = self.container_header()?;
                if let (Some((width, decode)), Some(count)) = (marker.and_then(number_type), count) {
                    return Ok(DocumentValue::BinaryNumbers {
                        bytes: self.take(count.saturating_mul(width))?,
                        width,
                        decode,
                    });
                }
                DocumentValue::List(self.items(count, b']', |parser| parser.value(marker, depth + 1))?)
            }
            b'{' => {
                let (marker, count) = self.container_header()?;
                let field = |parser: &mut Parser<'a>| Ok((parser.text()?, parser.value(marker, depth + 1)?));
                DocumentValue::Object(self.items(count, b'}', field)?)
            }
            marker => DocumentValue::Number(self.number(marker)?),
        })
    }

    /// Parses the optional type and count of a container's items.
    fn container_header(&mut self) -> Result<(Option<u8>, Option<usize>), String> {
        let marker = self.skip(b'$').then(|| self.byte()).transpose()?;
        Ok((marker, self.skip(b'#').then(|| self.count()).transpose()?))
    }

    /// Parses `count` items, or without a count the items up to the marker `close`.
    fn items<T>(
        &mut self,
        count: Option<usize>,
        close: u8,
        item: impl Fn(&mut Self) -> Result<T, String>,
    ) -> Result<Vec<T>, String> {
        let mut items = Vec::new();
        while count.map_or_else(|| !self.skip(close), |count| items.len() < count) {
            items.push(item(self)?);
        }
        items.shrink_to_fit();
        Ok(items)
    }

    fn text(&mut self) -> Result<Cow<'a, str>, String> {
        let length = self.count()?;
        str::from_utf8(self.take(length)?).map(Cow::Borrowed).map_err(|_| self.expected("a string in UTF-8"))
    }

    fn count(&mut self) -> Result<usize, String> {
        let marker = self.byte()?;
        index(self.number(marker)?).ok_or_else(|| self.expected("a length"))
    }

    fn number(&mut self, marker: u8) -> Result<f64, String> {
        let (width, decode) = number_type(marker).ok_or_else(|| self.expected("a type marker"))?;
        self.take(width).map(decode)
    }

    fn skip(&mut self, marker: u8) -> bool {
        self.rest.strip_prefix(&[marker]).map(|rest| self.rest = rest).is_some()
    }

    fn byte(&mut self) -> Result<u8, String> {
        self.take(1).map(|bytes| bytes[0])
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], String> {
        self.rest.split_off(..length).ok_or_else(|| "it is cut short".into())
    }

    fn expected(&self, what: &str) -> String {
        format!("{what} is expected near byte {}", self.length - self.rest.len())
    }
}
