//! Decodes delimited text into columns.
//!
//! A file's dialect (`layout`) is detected once from its head; then its rows are split (`record`), and their values are
//! parsed like the contents of JSON strings. A record whose number of fields differs from the header or the schema is
//! an error; with [`OnError::Null`], missing and unreadable fields are NULL and extra fields are skipped. Unusual input
//! is examined only when a value or a row cannot be read directly: other notations (`cell`), and `lines` that are not
//! rows, including the `headers` of further tables in the same file. Runs of ordinary records are read a column at
//! a time (`bulk`).

mod bulk;
pub(crate) mod cell;
mod evidence;
mod headers;
pub(crate) mod layout;
pub(crate) mod lines;
mod message;
mod names;
mod near_header;
pub(crate) mod number;
pub(crate) mod record;
mod units;

use crate::file_layout::CsvLayout;

use super::column::{DecoderColumn, ValueBuffers, take_batch};
use super::decode::{
    DecodeError, DecodeProgress, DecodeStartPosition, DecodeStopReason, DetectedFileFormat, FileHead,
    NulledFieldErrors, RowDecoder, line_ends,
};
use super::notation::ValueNotation;
use super::scalar;
use crate::error::{Error, Result};
use crate::frame::{BATCH_BYTES, BATCH_ROWS};
use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use bulk::CsvRunBuffers;
use cell::{CsvCellResult, other_cell, parts};
use ef_proto::connector::{CsvOptions, DecimalMark, OnError};
use ef_proto::features::CLUSTER;
use ef_proto::schema::{DataType, Field, Schema};
use layout::{ABSENT, CsvLayoutDetector, is_number, is_text};
use lines::{CsvRecordContext, CsvRecordKind, SkippedLineKind};
use record::{CsvRecord, CsvSplitResult, CsvSyntax};
use std::collections::VecDeque;
use std::sync::Arc;

/// Decodes CSV files and messages into batches of rows.
pub struct CsvDecoder {
    options: CsvOptions,
    fields: Vec<Field>,
    schema: SchemaRef,
    columns: Vec<DecoderColumn>,
    rows: usize,
    bytes: usize,
    marks: CsvSyntax,
    /// The CSV dialect and column mapping: detected for the current file, or given by the table's options.
    layout: CsvLayout,
    /// Whether the CSV layout comes from a header in the middle of the file rather than from its start.
    is_later: bool,
    /// Whether the CSV layout has changed since the caller last fetched it.
    is_new: bool,
    /// Whether all records since the caller last checked had the number of fields that the CSV layout expects.
    agrees: bool,
    /// Whether all columns are strings, so that a CSV header line could be mistaken for a row.
    reads_headers: bool,
    /// Number of the table's columns that are not strings.
    typed: usize,
    /// Whether the last record has no value in any non-string column.
    is_blank: bool,
    /// The bytes with which a column name in a CSV header can begin, as a lookup table.
    initials: Box<[bool; 256]>,
    form: Option<Arc<DetectedFileFormat>>,
    /// Whether the next record is the first of its file.
    first: bool,
    /// Whether blank lines or comments precede the next record.
    apart: bool,
    /// Whether rows may be appended to the file at any time.
    grows: bool,
    /// Whether the input is a message, whose rows must all be in one batch.
    is_whole: bool,
    /// The bad rows of the last message that has a header.
    skipped: VecDeque<DecodeError>,
    record: CsvRecord,
    runs: CsvRunBuffers,
    /// Log messages about skipped lines, one for each kind of line.
    notes: Vec<String>,
    noted: Vec<SkippedLineKind>,
}

impl CsvDecoder {
    pub fn new(schema: &Schema, options: &CsvOptions) -> Result<CsvDecoder> {
        for field in &schema.fields {
            if matches!(field.ty, DataType::Map(..)) {
                return Err(Error::invalid(format!(
                    "column \"{}\": format 'csv' cannot hold {}, use format 'json' or a STRING column",
                    field.name, field.ty
                )));
            }
        }

        Ok(CsvDecoder {
            options: options.clone(),
            fields: schema.fields.clone(),
            schema: schema.to_arrow(),
            columns: DecoderColumn::spelled(&schema.fields, ValueNotation::new("csv", options.spelling))?,
            rows: 0,
            bytes: 0,
            marks: CsvSyntax::new(options),
            layout: CsvLayout::of_options(options, schema.len()),
            is_later: false,
            is_new: false,
            agrees: true,
            reads_headers: false,
            typed: schema.fields.iter().filter(|field| !is_text(&field.ty)).count(),
            is_blank: false,
            initials: Box::new([false; 256]),
            form: None,
            first: false,
            apart: false,
            grows: false,
            is_whole: false,
            skipped: VecDeque::new(),
            record: CsvRecord::default(),
            runs: CsvRunBuffers::default(),
            notes: Vec::new(),
            noted: Vec::new(),
        })
    }

    #[cfg(test)]
    pub(super) fn splitter(&mut self) -> &mut super::bulk::LineBlockSplitter {
        &mut self.runs.splitter
    }

    /// Adds the record as the next row. Returns the number of fields that are NULL because they could not be read, and
    /// the first such error. If it returns `Err`, the caller must truncate the columns.
    fn append(&mut self) -> std::result::Result<Option<(u64, CsvFieldError)>, CsvFieldError> {
        let lenient = self.options.on_error == OnError::Null;
        let mut nulled: Option<(u64, CsvFieldError)> = None;
        let mut null = |problem: CsvFieldError| match &mut nulled {
            Some((fields, _)) => *fields += 1,
            None => nulled = Some((1, problem)),
        };
        let found = self.record.fields.len();

        if found != self.layout.fields
            && let Some(problem) = wrong_number(&self.record, &self.layout)
        {
            if !lenient {
                return Err(problem);
            }
            (0..found.abs_diff(self.layout.fields)).for_each(|_| null(problem.clone()));
        }

        let mut certain = None;
        let mut nulls = 0;
        let CsvLayout { places, decimal, mixed, padded, .. } = &self.layout;
        let comma = *decimal == Some(DecimalMark::Comma);
        let null_literal = self.marks.null_literal.as_deref();
        let is_plain = !comma && !padded && null_literal.is_none();

        for (index, column) in self.columns.iter_mut().enumerate() {
            let place = places.as_ref().map_or(index, |places| places[index]);
            // Fast path: most fields are in the standard notation of their type.
            if is_plain && place < found {
                let (text, piece) = self.record.field(place);
                if !text.is_empty() && !piece.null && scalar::append(column, text) {
                    continue;
                }
            }

            if place >= found {
                if place == ABSENT {
                    let problem = headers::absent(&column.name, &self.layout);
                    let none = places.iter().flatten().all(|place| *place == ABSENT);
                    if !lenient || !column.nullable || none {
                        return Err(problem);
                    }
                    null(problem);
                } else if !column.nullable {
                    return Err((Some(column.name.clone()), "the field is missing, and the column is NOT NULL".into()));
                }
                column.nulls(1);
                continue;
            }

            let (mut text, piece) = self.record.field(place);
            let is_text = matches!(column.values, ValueBuffers::String(_));
            if *padded && is_text && !piece.quoted {
                text = text.strip_prefix(b" ").unwrap_or(text);
            }

            let is_nested = matches!(column.values, ValueBuffers::Array { .. } | ValueBuffers::Row { .. });
            // Quotes keep a string from being read as NULL. Quotes and spaces around other values are ignored.
            let is_null = piece.null
                || null_literal.is_some_and(|null| {
                    if is_text { *padded && !piece.quoted && text == null } else { text.trim_ascii() == null }
                });

            let cell = if is_nested && !is_null {
                if parts(column, text, self.options.items.unwrap_or(b';')) {
                    CsvCellResult::Read
                } else {
                    CsvCellResult::Bad(None)
                }
            } else if is_null || (text.is_empty() && !piece.quoted && !is_text) {
                CsvCellResult::Null
            } else if (!comma || !is_number(&column.ty)) && scalar::append(column, text) {
                CsvCellResult::Read
            } else {
                if decimal.is_none() && !mixed && certain.is_none() && is_number(&column.ty) {
                    certain = number::evidence(text);
                }
                other_cell(column, text, *decimal, &self.options)
            };

            match cell {
                CsvCellResult::Read => {}
                CsvCellResult::Null => {
                    if !column.nullable {
                        return Err((
                            Some(column.name.clone()),
                            "the value is null, and the column is NOT NULL".into(),
                        ));
                    }
                    column.nulls(1);
                    nulls += 1;
                }
                CsvCellResult::Bad(hint) => {
                    let shown: String =
                        String::from_utf8_lossy(&text[..text.len().min(200)]).chars().take(40).collect();
                    let expected = if is_text { "UTF-8".into() } else { column.spelling.expected(&column.ty, text) };
                    let hint = hint.map_or(String::new(), |hint| format!("; {hint}"));
                    let problem = (Some(column.name.clone()), format!("expected {expected}, found {shown:?}{hint}"));
                    if !lenient || !column.nullable {
                        return Err(problem);
                    }
                    column.nulls(1);
                    null(problem);
                }
            }
        }

        if let (Some(mark), Some(form)) = (certain, &self.form) {
            // This number revealed the decimal separator. Remember it for the whole file or, below a header in the
            // middle of the file, only for that header's rows.
            self.layout.decimal = Some(if self.is_later { mark } else { *form.decimal.get_or_init(|| mark) });
            self.is_new |= self.is_later;
        }

        self.is_blank = self.typed > 0 && nulls >= self.typed;
        Ok(nulled)
    }

    /// Adds a hint about 'csv.header' to an error in the first line of a file, if that line looks like a header.
    #[cold]
    fn explain_first(&self, reason: String) -> String {
        if CLUSTER && let Some(cause) = self.form.as_ref().and_then(|form| form.near_header.clone()) {
            return cause;
        }

        let typed = self.fields.iter().zip(self.record.texts()).filter(|(field, _)| !is_text(&field.ty));
        let typed: Vec<&[u8]> = typed.map(|(_, text)| text).collect();
        let word = |text: &&[u8]| !text.is_empty() && !text.iter().any(u8::is_ascii_digit);
        let words = !typed.is_empty() && typed.iter().all(word);
        if self.options.reading.find_header && self.layout.header.is_empty() && words {
            format!("{reason}; if this line is a header, set 'csv.header' to 'true'")
        } else {
            reason
        }
    }

    /// Appends the record as a row, and rolls it back on an error.
    fn row(&mut self) -> std::result::Result<Option<(u64, CsvFieldError)>, CsvFieldError> {
        let rows = self.rows;
        let result = self.append();
        match &result {
            Ok(_) => self.rows += 1,
            Err(_) => self.cut_back(rows),
        }
        result
    }

    fn cut_back(&mut self, rows: usize) {
        self.rows = rows;
        self.columns.iter_mut().for_each(|column| column.truncate(rows));
    }
}

/// Why a CSV field could not be read: the column's name, if any, and the reason.
type CsvFieldError = (Option<String>, String);

/// Returns an error if the record has the wrong number of fields. Extra empty fields at its end are allowed.
#[cold]
fn wrong_number(record: &CsvRecord, layout: &CsvLayout) -> Option<CsvFieldError> {
    let found = record.fields.len();
    let wanted = layout.fields;
    if found >= layout.least && record.filled() <= wanted {
        return None;
    }
    let columns = if wanted == 1 { "column" } else { "columns" };
    Some((None, format!("expected {wanted} {columns}, found {found}")))
}

impl RowDecoder for CsvDecoder {
    fn examine(&self, head: FileHead<'_>) -> std::result::Result<Option<DetectedFileFormat>, Box<DecodeError>> {
        let detector = CsvLayoutDetector { options: &self.options, fields: &self.fields };
        let Some(mut examined) = detector.run(head)? else { return Ok(None) };
        let preamble = examined.preamble;

        let lacks_header = CLUSTER && self.options.reading.find_header && examined.layout.header.is_empty();
        let near_header = if lacks_header { detector.find_near_header(head, preamble) } else { None };
        // Columns of strings accept the header as a row, so no error would report it.
        examined.notes.extend(near_header.clone().filter(|_| self.typed == 0));

        Ok(Some(DetectedFileFormat {
            preamble: preamble as u64,
            preamble_lines: line_ends(&head.bytes[..preamble]),
            csv: Some(examined.layout),
            near_header,
            notes: examined.notes,
            ..DetectedFileFormat::default()
        }))
    }

    fn begin(&mut self, form: &Arc<DetectedFileFormat>, at: DecodeStartPosition) {
        let is_head = at.offset <= form.preamble;
        if let Some(layout) = at.layout.or(form.csv.as_ref()) {
            self.layout.clone_from(layout);
        }
        (self.is_later, self.is_new) = (at.layout.is_some(), false);
        if !self.is_later {
            self.layout.decimal = self.layout.decimal.or_else(|| form.decimal.get().copied());
            self.layout.heading = if is_head { self.layout.heading } else { 0 };
        }
        self.follow_layout();
        self.form = Some(form.clone());
        (self.first, self.apart, self.grows) = (is_head, true, at.grows);
    }

    fn decode(&mut self, input: &[u8], last: bool) -> DecodeProgress {
        let mut at = 0;
        let mut nulled = NulledFieldErrors::default();
        let first = std::mem::take(&mut self.first);

        // A batch must not end at a CSV title or header line, which can only be recognised together with the lines after it.
        let mut heading_to = usize::MAX;
        // The offset of the last record that follows blank lines or comments.
        let mut apart = if std::mem::take(&mut self.apart) { 0 } else { usize::MAX };

        // CSV files with quoting or escapes are never split among subtasks, so only for them does the end of the input
        // mean the end of the file.
        let file_ends = last && (self.marks.quote.is_some() || self.marks.escape.is_some());
        let stop = loop {
            if at == input.len() {
                break DecodeStopReason::Input;
            }

            let is_full = self.rows >= BATCH_ROWS || self.bytes + at >= BATCH_BYTES;
            if is_full && at != heading_to && !self.is_whole {
                break DecodeStopReason::Full;
            }

            let rest = &input[at..];
            if !is_full && self.runs.splitter.is_due() {
                at += self.decode_run(rest, self.bytes + at);
                continue;
            }

            // Empty lines and comments are not records.
            let blank = if rest[0] <= b' ' || rest[0] == self.marks.delimiter {
                self.empty_line(rest, last)
            } else if rest[0] == b'#' && self.options.comments {
                match memchr::memchr(b'\n', rest) {
                    Some(end) => Some(end + 1),
                    None if last => Some(rest.len()),
                    None => break DecodeStopReason::Input,
                }
            } else {
                None
            };

            if let Some(length) = blank {
                at += length;
                apart = at;
                continue;
            }

            let rows = self.rows;
            let (length, result) = match self.record.split(&self.marks, rest, last) {
                CsvSplitResult::Part => break DecodeStopReason::Input,
                CsvSplitResult::Broken(length, reason) => (length, Err((None, reason.to_string()))),
                CsvSplitResult::Record(length) => (length, self.row()),
            };
            let clean = matches!(result, Ok(None));
            let is_plain = self.layout.heading == 0 && !self.is_blank;
            if clean && is_plain && !(self.reads_headers && self.may_name(&self.record)) {
                at += length;
                continue;
            }

            let record = &rest[..length];
            let start = at;
            let behind = CsvRecordContext { input: &rest[length..], last, file_ends, apart: start == apart };
            match self.look(record, behind, clean) {
                CsvRecordKind::Row => at += length,
                CsvRecordKind::Other => {
                    self.cut_back(rows);
                    at += length;
                    heading_to = at;
                    continue;
                }
                CsvRecordKind::Open => {
                    self.cut_back(rows);
                    break DecodeStopReason::Input;
                }
            }

            self.agrees &= self.record.fields.len() == self.layout.fields;
            let explain = |reason| if first && start == 0 { self.explain_first(reason) } else { reason };
            let line = || line_ends(&input[..start]);
            match result {
                Ok(None) => {}
                Ok(Some((fields, (column, reason)))) => {
                    nulled.fields += fields;
                    if nulled.first.is_none() {
                        nulled.first = Some(DecodeError::new(start, line(), column, explain(reason), record));
                    }
                }
                Err((column, reason)) => {
                    break DecodeStopReason::Bad(DecodeError::new(start, line(), column, explain(reason), record));
                }
            }
        };

        (self.first, self.apart) = (first && at == 0, apart == at);
        self.bytes += at;
        DecodeProgress { consumed: at, lines: line_ends(&input[..at]), stop, nulled }
    }

    fn agrees(&mut self) -> bool {
        std::mem::replace(&mut self.agrees, true)
    }

    fn changed_layout(&mut self) -> Option<CsvLayout> {
        std::mem::take(&mut self.is_new).then(|| self.layout.clone())
    }

    /// Decodes a message: one record with or without a line end, or several if there is a header.
    fn decode_record(
        &mut self,
        payload: &[u8],
        nulled: &mut NulledFieldErrors,
    ) -> std::result::Result<usize, Box<DecodeError>> {
        let rows = self.rows;
        let mut result = self.message(payload);
        if !matches!(result, Ok(None)) {
            let partly = self.rows;
            self.cut_back(rows);
            if let Some(below) = self.message_with_header(payload, nulled) {
                return below;
            }
            if self.options.reading.find_delimiter && self.message_otherwise(payload) {
                result = Ok(None);
            } else if partly > rows {
                result = self.message(payload);
            }
        }

        match result {
            Ok(row) => {
                if let Some((fields, (column, reason))) = row {
                    nulled.add(NulledFieldErrors {
                        fields,
                        first: Some(DecodeError::new(0, 0, column, reason, payload)),
                    });
                }
                self.bytes += payload.len();
                Ok(1)
            }
            Err((column, reason)) => Err(Box::new(DecodeError::new(0, 0, column, reason, payload))),
        }
    }

    fn notes(&mut self) -> Vec<String> {
        std::mem::take(&mut self.notes)
    }

    fn count_bytes(&self) -> usize {
        super::limits::count_bytes(&self.columns)
    }

    fn take_skipped(&mut self) -> Option<DecodeError> {
        self.skipped.pop_front()
    }

    fn rows(&self) -> usize {
        self.rows
    }

    fn take(&mut self) -> Result<RecordBatch> {
        self.bytes = 0;
        take_batch(&mut self.columns, &self.schema, std::mem::take(&mut self.rows))
    }

    fn on_error(&self) -> OnError {
        self.options.on_error
    }
}

#[cfg(test)]
mod tests;
