//! Decodes JSON files whose rows are not lines: one array over many lines, or pretty-printed objects.
//!
//! No state is kept between two calls, so that reading can resume from any checkpointed position: any number of commas,
//! white space and brackets of the root may follow a row. Only the end of the file shows whether an array was closed,
//! so the bytes after its last row are left for the last call.

use super::super::decode::{DecodeError, DecodeProgress, DecodeStopReason, FileHead, NulledFieldErrors, line_ends};
use super::JsonDecoder;
use super::cursor::JsonCursor;
use super::rows::JsonRowsLocation;
use crate::file_layout::JsonFileLayout;
use crate::frame::BATCH_ROWS;

/// Whether a JSON file with this beginning is a multi-line document rather than one value per line, because its first
/// value continues after the first line. None: more bytes are needed. `whole`: the file has no more bytes; `last`: no
/// more bytes will be offered.
pub(super) fn is_document(head: &[u8], whole: bool, last: bool) -> Option<bool> {
    let mut cursor = JsonCursor { lenient: true, multiline: true, ..JsonCursor::new(head) };
    cursor.space();
    let start = cursor.at;
    let first = cursor.peek();
    if !matches!(first, b'{' | b'[') {
        return Some(false);
    }

    let line = memchr::memchr(b'\n', &head[start..]).map(|length| start + length);
    let valid = cursor.skip(1).is_ok();
    Some(match line {
        // The file's first JSON value has no line end so far. If it is complete, the file has one value per line; a
        // value longer than the examined bytes is more likely an array of rows.
        None if valid || whole => false,
        None if last => first == b'[',
        None => return None,
        Some(line) if valid => cursor.at > line,
        // The file is an array whose closing bracket is missing.
        Some(_) if whole && first == b'[' && cursor.at >= head.len() => true,
        // The JSON syntax error is in the last line examined, which may just be cut off by the sample's end.
        Some(line) if cursor.at > line && memchr::memchr(b'\n', &head[cursor.at..]).is_none() && !whole => {
            if !last {
                return None;
            }
            true
        }
        // After a JSON syntax error, treat the file as a multi-line document only if its first line has nothing but
        // opening brackets.
        Some(line) => head[start..line].iter().all(|byte| b"[{ \t\r".contains(byte)),
    })
}

/// The end of the value that begins at `start`, found by its brackets alone. None: the value is incomplete.
fn end_of(input: &[u8], start: usize) -> Option<usize> {
    let mut open = Vec::new();
    let mut in_string = false;
    let mut at = start;
    while at < input.len() {
        match input[at] {
            b'\\' if in_string => at += 1,
            // A string cannot continue after a line end: its closing quote is missing.
            b'"' | b'\n' if in_string => in_string = false,
            _ if in_string => {}
            b'"' => in_string = true,
            bracket @ (b'{' | b'[') => open.push(bracket + 2),
            bracket @ (b'}' | b']') => {
                if open.pop() != Some(bracket) {
                    return None;
                }
                if open.is_empty() {
                    return Some(at + 1);
                }
            }
            _ => {}
        }
        at += 1;
    }
    None
}

/// For a table whose rows are JSON arrays: whether the bytes after a `[` are a row's values, rather than a list of rows.
fn begins_row(rest: &[u8]) -> bool {
    !matches!(rest.trim_ascii_start().first(), Some(b'[' | b']'))
}

impl JsonDecoder {
    pub(super) fn form_of(&self, head: &FileHead<'_>) -> Option<JsonFileLayout> {
        let first = head.bytes.trim_ascii_start().first();
        Some(match is_document(head.bytes, head.whole, head.last)? {
            false => JsonFileLayout::Lines,
            // An array of SenML sensor records is read as one value, because its base fields apply to all its records.
            true if first == Some(&b'[') && !matches!(self.rows, JsonRowsLocation::Senml) => JsonFileLayout::Items,
            true => JsonFileLayout::Values,
        })
    }

    /// Implements `RowDecoder::decode` for JSON files whose values span several lines.
    pub(super) fn decode_document(&mut self, input: &[u8], last: bool) -> DecodeProgress {
        let mut cursor = JsonCursor { multiline: true, whole: "file", ..self.cursor(input) };
        let mut nulled = NulledFieldErrors::default();
        // The end of the last complete row.
        let mut done = 0;
        let in_array = self.form == JsonFileLayout::Items;
        let mut closed = !in_array;

        let stop = loop {
            cursor.at = done;
            loop {
                cursor.space();
                match cursor.peek() {
                    _ if cursor.at >= input.len() => break,
                    b',' => {}
                    b'[' if in_array && !self.table.items.is_empty() && begins_row(&input[cursor.at + 1..]) => break,
                    b'[' if in_array => closed = false,
                    b']' if in_array => closed = true,
                    _ => break,
                }
                cursor.at += 1;
            }

            let start = cursor.at;
            if start == input.len() {
                if !last {
                    break DecodeStopReason::Input;
                }
                let rest = std::mem::replace(&mut done, start);
                if closed || input.is_empty() {
                    break DecodeStopReason::Input;
                }
                let reason = "the file's top-level JSON array is not closed: the file may be cut off".to_owned();
                break DecodeStopReason::Bad(DecodeError::new(start, line_ends(input), None, reason, &input[rest..]));
            }

            if self.table.rows >= BATCH_ROWS || self.meter.is_full(self.bytes + done, &self.table.columns) {
                break DecodeStopReason::Full;
            }

            let rows = self.table.rows;
            cursor.nulled = 0;
            cursor.expansion = Default::default();
            let is_value = matches!(cursor.peek(), b'{' | b'[');
            let read = if is_value {
                self.rows.append(&mut self.table, &mut cursor)
            } else {
                Err(cursor.unexpected("a JSON object"))
            };

            // Leave the last row undecoded until the input is complete, so that a missing closing bracket can then be reported.
            if read.is_ok() && !last && cursor.at == input.len() {
                self.table.cut(rows);
                break DecodeStopReason::Input;
            }

            let Err(problem) = read else {
                done = cursor.at;
                if cursor.nulled > 0 {
                    nulled.fields += cursor.nulled;
                    if let Some(problem) = cursor.first_nulled.take().filter(|_| nulled.first.is_none()) {
                        nulled.first = Some(problem.of_row(start, line_ends(&input[..start]), &input[start..done]));
                    }
                }
                continue;
            };

            self.table.cut(rows);
            let end = if is_value { end_of(input, start) } else { None };
            if end.is_none() && is_value && !last {
                // The value is incomplete.
                break DecodeStopReason::Input;
            }

            let rest_of_line =
                || memchr::memchr(b'\n', &input[start..]).map_or(input.len(), |length| start + length + 1);
            done = end.unwrap_or_else(rest_of_line);
            break DecodeStopReason::Bad(problem.of_row(start, line_ends(&input[..start]), &input[start..done]));
        };

        self.bytes += done;
        DecodeProgress { consumed: done, lines: line_ends(&input[..done]), stop, nulled }
    }
}

#[cfg(test)]
mod tests;
