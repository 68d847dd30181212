//! Finds the records of a message that has several, without decoding them.

use crate::charset;
use crate::json::measure_value;
use ef_proto::connector::{TableFormat, TelemetryFormat};
use ef_proto::features::Feature;
use std::ops::Range;

/// How the records of a message are delimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordLayout {
    Lines,
    /// Lines of InfluxDB's line protocol, whose strings may contain line breaks.
    Points,
    /// JSON values, each on a new line.
    JsonLines,
    /// The objects of a JSON array.
    JsonItems,
}

impl RecordLayout {
    /// None if a message is one record, or its records depend on each other.
    pub fn find_for_format(format: &TableFormat) -> Option<RecordLayout> {
        match format {
            TableFormat::Json(json) if !json.senml && json.items.is_empty() => Some(RecordLayout::JsonLines),
            TableFormat::Telemetry(options) if options.format == TelemetryFormat::Influx => Some(RecordLayout::Points),
            TableFormat::Telemetry(options) if options.format == TelemetryFormat::AccessLog => {
                Some(RecordLayout::Lines)
            }
            _ => None,
        }
    }

    /// Returns the layout of this message, and the range of its records. None if a part of it could be mistaken for a record,
    /// such as an object inside a damaged JSON document.
    pub fn locate_records(self, message: &[u8]) -> Option<(RecordLayout, Range<usize>)> {
        let text = message.strip_prefix(b"\xef\xbb\xbf").unwrap_or(message).trim_ascii_start();
        let start = message.len() - text.len();
        let text = text.trim_ascii_end();
        let end = start + text.len();
        if text.is_empty() || !charset::is_plain(text) {
            return None;
        }
        if self != RecordLayout::JsonLines {
            return Some((self, start..end));
        }

        if let [b'[', items @ .., b']'] = text
            && measure_value(text) == Some(text.len())
        {
            return items.trim_ascii_start().starts_with(b"{").then_some((RecordLayout::JsonItems, start + 1..end - 1));
        }

        let is_object =
            |line: &[u8]| line.starts_with(b"{") && measure_value(line) == Some(line.trim_ascii_end().len());
        let mut lines = text.split(|byte| *byte == b'\n');
        let has_lines = lines.next().is_some_and(is_object)
            || lines.next_back().is_some_and(is_object) && lines.next_back().is_some_and(is_object);
        has_lines.then_some((self, start..end))
    }

    /// Returns the first record, and the input after it.
    pub fn split_record(self, input: &[u8]) -> (&[u8], &[u8]) {
        let input = input.trim_ascii_start();
        let length = match self {
            RecordLayout::Points if Feature::Telemetry.is_built() => measure_point(input),
            RecordLayout::Lines | RecordLayout::Points => find_line_end(input, 0),
            RecordLayout::JsonLines => find_line_end(input, measure_value(input).unwrap_or(0)),
            RecordLayout::JsonItems => measure_value(input).unwrap_or(input.len()),
        };

        let (record, rest) = input.split_at(length);
        match rest.trim_ascii_start() {
            [b',', rest @ ..] if self == RecordLayout::JsonItems => (record, rest),
            rest => (record, rest),
        }
    }
}

fn find_line_end(input: &[u8], from: usize) -> usize {
    memchr::memchr(b'\n', &input[from..]).map_or(input.len(), |length| from + length)
}

/// A string that is not closed properly ends with its line, so that it does not swallow the next points.
fn measure_point(input: &[u8]) -> usize {
    let mut at = 0;
    let mut is_in_fields = false;
    while at < input.len() && input[0] != b'#' {
        at += match &input[at..] {
            [b'\n', ..] => break,
            [b'\\', b' ' | b'=', ..] => 2,
            [b'=', b'"', string @ ..] if is_in_fields => 2 + measure_string(string).unwrap_or(0),
            rest => {
                is_in_fields |= rest[0] == b' ';
                1
            }
        };
    }
    find_line_end(input, at)
}

/// The length of a string after its opening quote, with its closing quote.
fn measure_string(string: &[u8]) -> Option<usize> {
    let mut at = 0;
    while *string.get(at)? != b'"' {
        at += if string[at] == b'\\' { 2 } else { 1 };
    }
    string.get(at + 1).is_none_or(|next| b", \r\n".contains(next)).then_some(at + 1)
}
