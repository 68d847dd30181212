//! `debezium-json`: decodes a database's change events, `{"before":…,"after":…,"op":"u"}`, into changelog rows.
//!
//! Operations `c` (insert) and `r` (snapshot) become +I, `u` becomes -U and +U, `d` becomes -D; an empty message (a
//! tombstone) produces no row. The last column is `_op`. Other fields (`source`, `ts_ms`, …) are validated as JSON and
//! skipped, unless METADATA columns read them. The rows are read as in `json`, except for times and decimals, whose
//! encoding comes from the schema beside the message's payload, or from an option.

mod metadata;

use super::super::column::{DecoderColumn, ValueBuffers};
use super::super::notation::ValueNotation;
use super::super::records::{RecordDecoder, RecordParser};
use super::cursor::JsonCursor;
use super::{connect, value};
use crate::error::{Error, Result};
use crate::field_error::{FieldParseResult, NulledFields, problem};
use crate::key_index::JsonKeyIndex;
use crate::unmatched::report_unmatched;
use ef_proto::connector::{DebeziumJsonOptions, DebeziumMetadata, OnError};
use ef_proto::rpc::InputWarning;
use ef_proto::schema::{OP_COLUMN, RowKind, Schema};
use metadata::EventMetadata;
use serde_json::Value;
use std::ops::Range;

/// Parses `debezium-json` change events into changelog rows.
pub(crate) struct DebeziumParser {
    keys: JsonKeyIndex,
    /// The METADATA columns, which are the last ones before `_op`.
    metadata: Vec<DebeziumMetadata>,
    schema_include: bool,
    /// See [`DebeziumJsonOptions::is_keyed`].
    is_keyed: bool,
    spelling: ValueNotation,
    /// The JSON of the last message's schema, which has been applied to the columns.
    schema: Vec<u8>,
    lenient: bool,
    scratch: Vec<u8>,
    /// Buffer in which a payload of several lines is joined into one line.
    line: Vec<u8>,
}

/// Creates the Debezium decoder. `schema` must end with the columns of `metadata` and the row kind, `_op`.
pub(crate) fn decoder(
    schema: &Schema,
    options: &DebeziumJsonOptions,
    metadata: &[DebeziumMetadata],
) -> Result<RecordDecoder<DebeziumParser>> {
    let Some((op, columns)) = schema.fields.split_last().filter(|(op, _)| op.name == OP_COLUMN) else {
        return Err(Error::invalid(format!(
            "format 'debezium-json' produces the column `{OP_COLUMN}`, and the plan has no column for it"
        )));
    };
    debug_assert!(!op.nullable);

    let columns = &columns[..columns.len() - metadata.len()];
    let debezium = DebeziumParser {
        metadata: metadata.to_vec(),
        keys: JsonKeyIndex::new(columns.iter().map(|field| field.name.as_str())),
        schema_include: options.schema_include,
        is_keyed: options.is_keyed,
        spelling: ValueNotation::debezium(options.json.spelling),
        schema: Vec::new(),
        lenient: options.json.on_error == OnError::Null,
        scratch: Vec::new(),
        line: Vec::new(),
    };
    let spelling = debezium.spelling;
    Ok(RecordDecoder::new(debezium, schema, options.json.on_error)?.spelled(spelling))
}

/// The byte ranges of the fields of a Debezium change event; an empty range means `null`, or that the field is missing.
#[derive(Default)]
struct DebeziumEnvelope {
    before: Range<usize>,
    after: Range<usize>,
    op: Option<Range<usize>>,
    payload: Option<Range<usize>>,
    schema: Range<usize>,
    source: Range<usize>,
    ts_ms: Range<usize>,
}

fn change(input: &[u8], at: usize) -> FieldParseResult<(DebeziumEnvelope, usize)> {
    let mut cursor = JsonCursor { at, ..JsonCursor::new(input) };
    let mut change = DebeziumEnvelope::default();
    if cursor.peek() != b'{' {
        return Err(cursor.unexpected("a JSON object"));
    }

    cursor.open(1)?;
    let mut first = true;
    let mut name = Vec::new();
    while cursor.more(b'}', &mut first)? {
        cursor.key(&mut name)?;
        let from = cursor.at;
        let null = cursor.peek() == b'n';
        match name.as_slice() {
            b"before" | b"after" if !matches!(cursor.peek(), b'{' | b'n') => {
                let row = String::from_utf8_lossy(&name).into_owned();
                return Err(cursor.unexpected("an object or null").within(&row));
            }
            b"op" if !matches!(cursor.peek(), b'"' | b'n') => return Err(cursor.unexpected("a string").within("op")),
            _ => cursor.skip(2)?,
        }

        let value = if null { from..from } else { from..cursor.at };
        match name.as_slice() {
            b"before" => change.before = value,
            b"after" => change.after = value,
            b"op" => change.op = Some(value).filter(|value| !value.is_empty()),
            b"payload" => change.payload = Some(value),
            b"schema" => change.schema = value,
            b"source" => change.source = value,
            b"ts_ms" => change.ts_ms = value,
            _ => {}
        }
    }
    Ok((change, cursor.at))
}

impl RecordParser for DebeziumParser {
    const LINES: std::result::Result<(), &'static str> = Ok(());

    fn append(
        &mut self,
        payload: &[u8],
        columns: &mut [DecoderColumn],
        rows: usize,
        nulled: &mut NulledFields,
    ) -> FieldParseResult<usize> {
        if memchr::memchr(b'\n', payload).is_none() {
            return self.change(payload, columns, rows, nulled);
        }
        // Join a multi-line message into one line. This is safe: valid JSON has line ends only between values, where
        // they count as spaces.
        let mut line = std::mem::take(&mut self.line);
        line.clear();
        line.extend(payload.iter().map(|byte| if *byte == b'\n' { b' ' } else { *byte }));
        let appended = self.change(&line, columns, rows, nulled);
        self.line = line;
        appended
    }

    fn list_warnings(&self, columns: &[DecoderColumn]) -> Vec<InputWarning> {
        report_unmatched(columns, &self.keys)
    }
}

impl DebeziumParser {
    fn change(
        &mut self,
        input: &[u8],
        columns: &mut [DecoderColumn],
        rows: usize,
        nulled: &mut NulledFields,
    ) -> FieldParseResult<usize> {
        let mut start = JsonCursor::new(input);
        start.space();
        if start.at == input.len() {
            return Ok(0);
        }
        let (mut found, end) = change(input, start.at)?;
        let mut behind = JsonCursor { at: end, ..JsonCursor::new(input) };
        behind.space();
        if behind.at != input.len() {
            return Err(behind.unexpected("one JSON object"));
        }
        if self.schema_include {
            match found.payload {
                None => {
                    return Err(problem(
                        "the Debezium message has no `payload`; with 'debezium-json.schema-include' = \
                         'true', a `payload` is expected beside the `schema`",
                    ));
                }
                Some(payload) if payload.is_empty() => return Ok(0),
                Some(payload) => {
                    self.learn(&input[found.schema], columns);
                    found = change(input, payload.start).map_err(|problem| problem.within("payload"))?.0;
                }
            }
        }
        let op = match &found.op {
            Some(op) => &input[op.start + 1..op.end - 1],
            None if found.payload.is_some() => {
                return Err(problem(
                    "the Debezium message has no `op` but a `payload`; set 'debezium-json.schema-include' = \
                     'true' for messages that include their schema",
                ));
            }
            None => return Err(problem("the Debezium message has no `op`, expected 'c', 'r', 'u' or 'd'")),
        };

        let DebeziumEnvelope { before, after, source, ts_ms, .. } = found;
        let appended = match op {
            b"c" | b"r" => {
                self.row(input, ("after", after), RowKind::Insert, columns, rows, nulled)?;
                1
            }
            b"u" if before.is_empty() && self.is_keyed => {
                self.row(input, ("after", after), RowKind::UpdateAfter, columns, rows, nulled)?;
                1
            }
            b"u" => {
                self.row(input, ("before", before), RowKind::UpdateBefore, columns, rows, nulled)?;
                self.row(input, ("after", after), RowKind::UpdateAfter, columns, rows + 1, nulled)?;
                2
            }
            b"d" => {
                self.row(input, ("before", before), RowKind::Delete, columns, rows, nulled)?;
                1
            }
            other => {
                let shown: String = String::from_utf8_lossy(other).chars().take(20).collect();
                return Err(problem(format!("found '{shown}', expected 'c', 'r', 'u' or 'd'")).within("op"));
            }
        };

        let event = EventMetadata { ts_ms: &input[ts_ms], source: &input[source] };
        let first_metadata = columns.len() - 1 - self.metadata.len();
        for (metadata, column) in self.metadata.iter().zip(&mut columns[first_metadata..]) {
            event
                .append_values(metadata, column, appended, &mut self.scratch)
                .map_err(|error| error.within(&column.name))?;
        }
        Ok(appended)
    }

    /// Applies a message's Kafka Connect schema to the columns. It is usually the same as that of the previous message.
    fn learn(&mut self, schema: &[u8], columns: &mut [DecoderColumn]) {
        if self.schema == schema {
            return;
        }
        self.schema = schema.to_vec();
        let schema: Value = serde_json::from_slice(schema).unwrap_or_default();
        let row = connect::field_of(&schema, "after");
        columns
            .iter_mut()
            .for_each(|column| connect::learn(column, connect::field_of(row, &column.name), self.spelling));
    }

    fn row(
        &mut self,
        input: &[u8],
        (name, at): (&str, Range<usize>),
        kind: RowKind,
        columns: &mut [DecoderColumn],
        rows: usize,
        nulled: &mut NulledFields,
    ) -> FieldParseResult<()> {
        if at.is_empty() {
            return Err(problem(describe_missing_row(kind)).within(name));
        }

        let Some((op, columns)) = columns.split_last_mut() else { return Err(problem("no columns")) };
        let mut cursor = JsonCursor { at: at.start, lenient: self.lenient, ..JsonCursor::new(&input[..at.end]) };
        let physical_count = columns.len() - self.metadata.len();
        value::object(&mut columns[..physical_count], &mut self.keys, rows, &mut cursor, &mut self.scratch, 3)
            .map_err(|problem| problem.within(name))?;
        if cursor.nulled > 0 {
            nulled.fields += cursor.nulled;
            if nulled.first.is_none() {
                nulled.first = cursor.first_nulled.map(|problem| problem.within(name));
            }
        }

        let ValueBuffers::Int8(kinds) = &mut op.values else {
            return Err(problem("the row kind column `_op` is not a TINYINT"));
        };

        kinds.push(kind as i8);
        op.valid();
        Ok(())
    }
}

/// Explains that a change event lacks the row of this kind.
pub(crate) fn describe_missing_row(kind: RowKind) -> &'static str {
    match kind {
        RowKind::UpdateBefore => {
            "the Debezium change retracts a row, but the old row (`before`) is null or missing; a \
             PostgreSQL table needs REPLICA IDENTITY FULL, or declare this table's PRIMARY KEY"
        }
        RowKind::Delete => {
            "the Debezium change retracts a row, but the old row (`before`) is null or missing; a \
             PostgreSQL table needs REPLICA IDENTITY FULL"
        }
        _ => "the Debezium change adds a row, but the new row (`after`) is null or missing",
    }
}

#[cfg(test)]
mod tests;
