//! Decodes JSON objects into columns of a known schema: one per line in files, one per message from brokers.
//!
//! The parser is strict. It expects keys in the order last seen (one 16-byte comparison per key), reads digits eight at
//! a time, and leaves rare cases (escapes, exponents, numbers in strings, unknown keys) to cold functions. Like Flink
//! it accepts numbers and booleans as strings, any value as the text of a STRING column, the last of several equal
//! keys, and missing fields as NULL. With [`OnError::Null`], a value that its column cannot hold makes the innermost
//! nullable field NULL. Integers may be written `1.0` or `1e3`. The module `notation` handles times.
//!
//! An array at the root of a line or message gives one row per item; a line may hold several objects, and a message
//! several lines. `bulk` reads runs of flat objects a column at a time. `document` reads files that are not
//! line-delimited; `rows` finds nested rows, and `records` detects where they are in a file that is one object.

mod bulk;
pub(crate) mod canal;
mod connect;
pub(crate) mod cursor;
pub(crate) mod debezium;
mod document;
mod keys;
mod records;
mod rows;
mod senml;
#[cfg(test)]
mod tests;
mod value;

use super::limits;
use super::limits::BatchMeter;
use super::unmatched::report_unmatched;
use crate::file_layout::JsonFileLayout;
use crate::key_index::JsonKeyIndex;
use cursor::JsonCursor;
use ef_proto::rpc::InputWarning;

use super::column::{DecoderColumn, take_batch};
use super::decode::{self, DecodeError, DecodeProgress, DecodeStopReason, FileHead, NulledFieldErrors, RowDecoder};
use super::notation::ValueNotation;
use crate::error::Result;
use crate::field_error::FieldParseResult;
use crate::frame::BATCH_ROWS;
use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use bulk::JsonRunDecoder;
use ef_proto::connector::{JsonOptions, NonFinitePolicy, OnError};
use ef_proto::schema::Schema;
use records::DetectedRowsPath;
use rows::{JsonRowBuilder, JsonRowsLocation};
use std::sync::Arc;

/// Decodes JSON files and messages into batches of rows.
pub struct JsonDecoder {
    schema: SchemaRef,
    table: JsonRowBuilder,
    rows: JsonRowsLocation,
    runs: JsonRunDecoder,
    /// Number of input bytes that were decoded into the batch that is being built.
    bytes: usize,
    meter: BatchMeter,
    on_error: OnError,
    non_finite: Option<NonFinitePolicy>,
    has_nan_option: bool,
    /// How the rows of the current file are arranged.
    form: JsonFileLayout,
    /// Whether the key path of the rows within the JSON file was detected from its start, rather than set by the table's options.
    is_found: bool,
}

impl JsonDecoder {
    pub fn new(schema: &Schema, options: &JsonOptions) -> Result<JsonDecoder> {
        JsonDecoder::of_format("json", schema, options)
    }

    /// `format` is the prefix of the options that error messages name.
    pub(super) fn of_format(format: &'static str, schema: &Schema, options: &JsonOptions) -> Result<JsonDecoder> {
        let mut columns = DecoderColumn::spelled(&schema.fields, ValueNotation::new(format, options.spelling))?;
        if options.needs_all {
            columns.iter_mut().for_each(DecoderColumn::need);
        }

        let table = JsonRowBuilder {
            row_width: limits::sum_widths(&columns),
            columns,
            keys: JsonKeyIndex::new(schema.fields.iter().map(|f| f.name.as_str())),
            items: options.items.iter().map(|name| schema.index_of(name)).collect(),
            rows: 0,
            scratch: Vec::new(),
        };

        Ok(JsonDecoder {
            schema: schema.to_arrow(),
            table,
            rows: JsonRowsLocation::new(options),
            runs: JsonRunDecoder::default(),
            bytes: 0,
            meter: BatchMeter::default(),
            on_error: options.on_error,
            non_finite: options.non_finite,
            has_nan_option: format == "json",
            form: JsonFileLayout::Lines,
            is_found: false,
        })
    }

    #[cfg(test)]
    pub(super) fn splitter(&mut self) -> &mut super::bulk::LineBlockSplitter {
        &mut self.runs.splitter
    }

    fn cursor<'a>(&self, input: &'a [u8]) -> JsonCursor<'a> {
        JsonCursor {
            lenient: self.on_error == OnError::Null,
            non_finite: self.non_finite,
            has_nan_option: self.has_nan_option,
            ..JsonCursor::new(input)
        }
    }

    /// Reads a line with one object or none.
    #[inline]
    fn line(&mut self, cursor: &mut JsonCursor) -> FieldParseResult<()> {
        cursor.space();
        if cursor.peek() == b'{' && matches!(self.rows, JsonRowsLocation::Root) {
            self.table.object(cursor, 1)?;
            cursor.space();
        }
        match cursor.peek() {
            b'\n' => {
                cursor.at += 1;
                Ok(())
            }
            _ => self.rest_of_line(cursor),
        }
    }

    /// Reads the remaining JSON values of a line, with or without commas between them.
    #[inline(never)]
    fn rest_of_line(&mut self, cursor: &mut JsonCursor) -> FieldParseResult<()> {
        loop {
            cursor.space();
            match cursor.peek() {
                b'\n' => {
                    cursor.at += 1;
                    return Ok(());
                }
                b',' => cursor.at += 1,
                _ => self.rows.append(&mut self.table, cursor)?,
            }
        }
    }

    #[inline]
    fn message(&mut self, cursor: &mut JsonCursor) -> FieldParseResult<()> {
        cursor.space();
        if cursor.peek() == b'{' && matches!(self.rows, JsonRowsLocation::Root) {
            self.table.object(cursor, 1)?;
            let end = cursor.at;
            cursor.space();
            if cursor.at == cursor.input.len() { Ok(()) } else { self.rest_of_message(cursor, end) }
        } else {
            self.rows.append(&mut self.table, cursor)?;
            let end = cursor.at;
            self.rest_of_message(cursor, end)
        }
    }

    /// Reads the remaining JSON values of a message, each of which must start on a new line. `end`: the end of the
    /// previous value.
    #[inline(never)]
    fn rest_of_message(&mut self, cursor: &mut JsonCursor, mut end: usize) -> FieldParseResult<()> {
        loop {
            cursor.space();
            if cursor.at == cursor.input.len() {
                return Ok(());
            }
            if memchr::memchr(b'\n', &cursor.input[end..cursor.at]).is_none() {
                return Err(cursor.unexpected("nothing after the JSON object"));
            }
            self.rows.append(&mut self.table, cursor)?;
            end = cursor.at;
        }
    }
}

/// Appends one JSON value to a column. After an error the caller must truncate the column.
pub(super) fn append_value(column: &mut DecoderColumn, json: &[u8]) -> FieldParseResult<()> {
    let mut cursor = JsonCursor {
        multiline: true,
        whole: "value",
        non_finite: Some(NonFinitePolicy::Keep),
        ..JsonCursor::new(json)
    };
    cursor.space();
    value::value(column, &mut cursor, &mut Vec::new(), 1)?;
    cursor.space();
    if cursor.at == json.len() { Ok(()) } else { Err(cursor.unexpected("nothing after the JSON value")) }
}

/// The length of the well-formed JSON value at the start of `input`.
pub(super) fn measure_value(input: &[u8]) -> Option<usize> {
    let mut cursor = JsonCursor {
        multiline: true,
        lenient: true,
        non_finite: Some(NonFinitePolicy::Keep),
        ..JsonCursor::new(input)
    };
    cursor.skip(1).ok().map(|()| cursor.at)
}

impl RowDecoder for JsonDecoder {
    fn examine(&self, head: FileHead<'_>) -> std::result::Result<Option<decode::DetectedFileFormat>, Box<DecodeError>> {
        let Some(json) = self.form_of(&head) else { return Ok(None) };
        let mut form = decode::DetectedFileFormat { json, ..decode::DetectedFileFormat::default() };
        let is_root = matches!(self.rows, JsonRowsLocation::Root) && self.table.items.is_empty() || self.is_found;
        match if is_root { records::place(head.bytes, head.whole, &self.table.keys) } else { DetectedRowsPath::Root } {
            DetectedRowsPath::Root => {}
            DetectedRowsPath::Behind(keys) => {
                form.notes.push(format!(
                    "rows are taken from {}[*], the array that was detected in the file",
                    records::shown(&keys)
                ));
                form.records = keys;
            }
            DetectedRowsPath::Perhaps(places) => form.notes.push(format!(
                "the file is one object without any column of the table; set 'json.records' to where the \
                 rows are, perhaps {}",
                places.iter().map(|keys| format!("'{}'", records::shown(keys))).collect::<Vec<_>>().join(" or ")
            )),
        }
        Ok(Some(form))
    }

    fn begin(&mut self, form: &Arc<decode::DetectedFileFormat>, _at: decode::DecodeStartPosition) {
        self.form = form.json;
        if self.is_found || !form.records.is_empty() {
            self.is_found = !form.records.is_empty();
            self.rows =
                if self.is_found { JsonRowsLocation::Behind(form.records.clone()) } else { JsonRowsLocation::Root };
        }
    }

    fn decode(&mut self, input: &[u8], last: bool) -> DecodeProgress {
        if self.form != JsonFileLayout::Lines {
            return self.decode_document(input, last);
        }

        let end = if last { input.len() } else { memchr::memrchr(b'\n', input).map_or(0, |at| at + 1) };
        let mut cursor = self.cursor(&input[..end]);
        let mut lines = 0;
        let mut nulled = NulledFieldErrors::default();

        let stop = loop {
            let start = cursor.at;
            if start >= end {
                break DecodeStopReason::Input;
            }
            if self.table.rows >= BATCH_ROWS || self.meter.is_full(self.bytes + start, &self.table.columns) {
                break DecodeStopReason::Full;
            }

            if self.runs.splitter.is_due() && matches!(self.rows, JsonRowsLocation::Root) {
                let (run, length) = self.runs.decode(&mut self.table, &input[start..end], self.bytes + start);
                (lines, cursor.at) = (lines + run as u64, start + length);
                continue;
            }

            let rows = self.table.rows;
            cursor.nulled = 0;
            cursor.expansion = Default::default();
            if let Err(problem) = self.line(&mut cursor) {
                self.table.cut(rows);
                let after = memchr::memchr(b'\n', &input[start..end]).map_or(end, |at| start + at + 1);
                cursor.at = after;
                let error = problem.of_row(start, lines, &input[start..after]);
                lines += 1;
                break DecodeStopReason::Bad(error);
            }

            if cursor.nulled > 0 {
                nulled.fields += cursor.nulled;
                if let Some(problem) = cursor.first_nulled.take().filter(|_| nulled.first.is_none()) {
                    nulled.first = Some(problem.of_row(start, lines, &input[start..cursor.at.min(end)]));
                }
            }
            lines += 1;
        };

        // At a last line without a line end the cursor is one byte after the input.
        let consumed = cursor.at.min(end);
        if consumed > 0 && consumed == end && input[end - 1] != b'\n' && lines > 0 {
            lines -= 1;
        }

        self.bytes += consumed;
        DecodeProgress { consumed, lines, stop, nulled }
    }

    /// Decodes a message: a JSON value over any number of lines, and any further values that start on a new line.
    #[inline]
    fn decode_record(
        &mut self,
        payload: &[u8],
        nulled: &mut NulledFieldErrors,
    ) -> std::result::Result<usize, Box<DecodeError>> {
        let rows = self.table.rows;
        let mut cursor = JsonCursor { multiline: true, whole: "message", ..self.cursor(payload) };
        if let Err(problem) = self.message(&mut cursor) {
            self.table.cut(rows);
            return Err(Box::new(problem.of_row(0, 0, payload)));
        }

        self.bytes += payload.len();
        if cursor.nulled > 0 {
            let first =
                cursor.first_nulled.filter(|_| nulled.first.is_none()).map(|problem| problem.of_row(0, 0, payload));
            nulled.add(NulledFieldErrors { fields: cursor.nulled, first });
        }
        Ok(self.table.rows - rows)
    }

    fn count_bytes(&self) -> usize {
        limits::count_bytes(&self.table.columns)
    }

    fn list_warnings(&self) -> Vec<InputWarning> {
        report_unmatched(&self.table.columns, &self.table.keys)
    }

    fn rows(&self) -> usize {
        self.table.rows
    }

    fn take(&mut self) -> Result<RecordBatch> {
        self.bytes = 0;
        self.meter = BatchMeter::default();
        take_batch(&mut self.table.columns, &self.schema, std::mem::take(&mut self.table.rows))
    }

    fn on_error(&self) -> OnError {
        self.on_error
    }
}
