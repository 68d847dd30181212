//! Parses JSON as XGBoost and Python write it. `serde_json` rejects their `NaN` and `Infinity`, and its `Value` takes up to
//! 16 times the memory of a list of numbers.

use super::document::{DocumentLimits, DocumentValue, json_number};
use std::borrow::Cow;

pub fn parse(text: &[u8]) -> Result<DocumentValue<'_>, String> {
    let mut parser = Parser { rest: text, length: text.len(), limits: DocumentLimits::default() };
    let value = parser.value(0)?;
    if parser.rest.trim_ascii().is_empty() { Ok(value) } else { Err(parser.expected("the end of the file")) }
}

struct Parser<'a> {
    rest: &'a [u8],
    length: usize,
    limits: DocumentLimits,
}

impl<'a> Parser<'a> {
    fn value(&mut self, depth: usize) -> Result<DocumentValue<'a>, String> {
        self.limits.count_value(depth)?;
        if self.skip(b'{') {
            let field = |parser: &mut Parser<'a>| {
                let key = parser.text()?;
                if parser.skip(b':') { Ok((key, parser.value(depth + 1)?)) } else { Err(parser.expected("`:`")) }
            };
            return self.items(b'}', field).map(DocumentValue::Object);
        }

        if self.skip(b'[') {
            let end = self.position(|byte| matches!(byte, b']' | b'[' | b'{' | b'"'));
            if let (numbers, [b']', rest @ ..]) = self.rest.split_at(end) {
                self.rest = rest;
                return Ok(DocumentValue::JsonNumbers(numbers));
            }
            return self.items(b']', |parser| parser.value(depth + 1)).map(DocumentValue::List);
        }

        if self.rest.starts_with(b"\"") {
            return self.text().map(DocumentValue::Text);
        }

        let (word, rest) = self.rest.split_at(self.position(|byte| matches!(byte, b',' | b']' | b'}')));
        let value = match word.trim_ascii() {
            b"null" => DocumentValue::Null,
            word => DocumentValue::Number(json_number(word).ok_or_else(|| self.expected("a value"))?),
        };
        self.rest = rest;
        Ok(value)
    }

    /// Parses comma-separated items up to the bracket `close`.
    fn items<T>(&mut self, close: u8, item: impl Fn(&mut Self) -> Result<T, String>) -> Result<Vec<T>, String> {
        let mut items = Vec::new();
        while !self.skip(close) {
            if !items.is_empty() && !self.skip(b',') {
                return Err(self.expected(&format!("`,` or `{}`", char::from(close))));
            }
            items.push(item(self)?);
        }
        items.shrink_to_fit();
        Ok(items)
    }

    fn text(&mut self) -> Result<Cow<'a, str>, String> {
        self.rest = self.rest.trim_ascii_start();
        let mut is_escaped = false;
        let is_end = |byte: &u8| {
            let is_end = *byte == b'"' && !is_escaped;
            is_escaped = *byte == b'\\' && !is_escaped;
            is_end
        };
        let length = self.rest.strip_prefix(b"\"").and_then(|inside| inside.iter().position(is_end));
        let (literal, rest) = self.rest.split_at(length.ok_or_else(|| self.expected("a string"))? + 2);
        let text = if literal.contains(&b'\\') {
            serde_json::from_slice(literal).ok().map(Cow::Owned)
        } else {
            str::from_utf8(&literal[1..literal.len() - 1]).ok().map(Cow::Borrowed)
        };
        let text = text.ok_or_else(|| self.expected("a string in UTF-8"))?;
        self.rest = rest;
        Ok(text)
    }

    /// Skips whitespace, and then `byte` if it is next.
    fn skip(&mut self, byte: u8) -> bool {
        self.rest = self.rest.trim_ascii_start();
        self.rest.strip_prefix(&[byte]).map(|rest| self.rest = rest).is_some()
    }

    /// The number of bytes before the first one that `is_end`, or before the end of the file.
    fn position(&self, is_end: impl Fn(u8) -> bool) -> usize {
        self.rest.iter().position(|byte| is_end(*byte)).unwrap_or(self.rest.len())
    }

    fn expected(&self, what: &str) -> String {
        if self.rest.is_empty() {
            "it is cut short".into()
        } else {
            format!("{what} is expected at byte {}", self.length - self.rest.len())
        }
    }
}
