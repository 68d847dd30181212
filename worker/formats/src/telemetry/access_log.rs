//! The access log of a web server, described by an nginx `log_format`. Apache's logs have the same standard layouts.

use super::cell::{Cell, CellWriter, positions};
use crate::column::DecoderColumn;
use crate::error::{Error, Result};
use crate::field_error::{FieldParseResult, NulledFields, problem};
use crate::options::telemetry::{log_format_columns, log_format_pieces};
use crate::records::RecordParser;
use chrono::DateTime;
use ef_proto::schema::{DataType, Schema};

/// Parses the lines of an access log. Whatever follows the pattern in a line is ignored, because servers append fields.
pub struct AccessLogParser {
    leading: String,
    /// Each variable, with the literal that follows it.
    variables: Vec<(String, String)>,
    /// For each column, its position in [`log_format_columns`].
    positions: Vec<usize>,
    writer: CellWriter,
}

/// The start of the first `literal` that is not escaped by a backslash.
fn find(text: &[u8], literal: &[u8]) -> Option<usize> {
    let mut at = 0;
    while !text.get(at..)?.starts_with(literal) {
        at += if text.get(at) == Some(&b'\\') && literal[0] == b'"' { 2 } else { 1 };
    }
    Some(at)
}

/// Resolves `\xHH`, `\"` and `\\`. The value stays as it was logged if the result is not printable UTF-8.
fn unescaped(value: &[u8]) -> String {
    let mut rest = value;
    let mut plain = Vec::with_capacity(value.len());
    while let [first, after @ ..] = rest {
        let hex = |digits: &[u8]| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
        let (byte, length) = match after {
            [escaped @ (b'"' | b'\\'), ..] if *first == b'\\' => (*escaped, 2),
            [b'x', high, low, ..] if *first == b'\\' => hex(&[*high, *low]).map_or((*first, 1), |byte| (byte, 4)),
            _ => (*first, 1),
        };
        plain.push(byte);
        rest = &rest[length..];
    }

    let printable = String::from_utf8(plain).ok().filter(|text| !text.contains(char::is_control));
    printable.unwrap_or_else(|| String::from_utf8_lossy(value).into_owned())
}

impl AccessLogParser {
    pub fn new(schema: &Schema, pattern: &str, writer: CellWriter) -> Result<AccessLogParser> {
        let (leading, variables) =
            log_format_pieces(pattern).ok_or_else(|| Error::invalid(format!("'{pattern}' is not a log_format")))?;
        let variables = variables.into_iter().map(|(name, literal)| (name.into(), literal.into())).collect();
        Ok(AccessLogParser {
            leading: leading.into(),
            variables,
            positions: positions(schema, &log_format_columns(pattern))?,
            writer,
        })
    }

    /// The values of a line, in the order of [`log_format_columns`].
    fn split<'a>(&self, line: &'a [u8]) -> FieldParseResult<Vec<&'a [u8]>> {
        let mismatch = |what: String| problem(format!("the line does not match 'access-log.pattern': expected {what}"));
        let mut rest = line
            .strip_prefix(self.leading.as_bytes())
            .ok_or_else(|| mismatch(format!("{:?} at its start", self.leading)))?;
        let mut values = Vec::with_capacity(self.variables.len() + 3);

        for (name, literal) in &self.variables {
            let end = if literal.is_empty() {
                memchr::memchr(b' ', rest).unwrap_or(rest.len())
            } else {
                find(rest, literal.as_bytes()).ok_or_else(|| mismatch(format!("{literal:?} after ${name}")))?
            };
            values.push(&rest[..end]);
            rest = &rest[end + literal.len()..];
        }

        if let Some(at) = self.variables.iter().position(|(name, _)| name == "request") {
            let request = values[at];
            let is_space = |byte: &u8| *byte == b' ';
            let spaces = request.iter().position(is_space).zip(request.iter().rposition(is_space));
            // A request that is not HTTP, such as a TLS handshake at a plain port, has no parts.
            values.extend(
                match spaces.filter(|(first, last)| first < last && request[*last..].starts_with(b" HTTP/")) {
                    Some((first, last)) => [&request[..first], &request[first + 1..last], &request[last + 1..]],
                    None => [&b"-"[..]; 3],
                },
            );
        }
        Ok(values)
    }
}

impl RecordParser for AccessLogParser {
    const LINES: std::result::Result<(), &'static str> = Ok(());

    fn append(
        &mut self,
        payload: &[u8],
        columns: &mut [DecoderColumn],
        _: usize,
        nulled: &mut NulledFields,
    ) -> FieldParseResult<usize> {
        let mut rows = 0;
        for line in payload.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).filter(|line| !line.is_empty()) {
            let values = self.split(line)?;
            for (column, at) in columns.iter_mut().zip(&self.positions) {
                let text = unescaped(values[*at]);
                let time =
                    column.ty.is_timestamp().then(|| DateTime::parse_from_str(&text, "%d/%b/%Y:%H:%M:%S %z").ok());

                // The variable `msec` has seconds with a fraction.
                let seconds = || {
                    text.parse::<f64>().ok().filter(|_| column.ty.is_timestamp()).map(|it| (it * 1e3).round() as i64)
                };
                let cell = match time.flatten().map(|time| time.timestamp_millis()).or_else(seconds) {
                    Some(millis) => Cell::Millis(millis),
                    None if text == "-" || text.is_empty() && column.ty != DataType::String => Cell::Null,
                    None => Cell::Text(text.as_bytes()),
                };
                self.writer.put(column, cell, nulled)?;
            }
            rows += 1;
        }
        Ok(rows)
    }
}
