//! `canal-json`: decodes MySQL's change events, `{"data":[…],"old":[…],"type":"UPDATE"}`, into changelog rows.
//!
//! An event has all rows of one statement. For an update, `old` has the previous values of only the changed columns.
//! Events of DDL statements produce no rows. The last column is `_op`.

use super::super::column::{DecoderColumn, ValueBuffers};
use super::super::notation::ValueNotation;
use super::super::records::{RecordDecoder, RecordParser};
use super::cursor::JsonCursor;
use super::value;
use crate::error::{Error, Result};
use crate::field_error::{FieldParseResult, NulledFields, problem};
use crate::key_index::JsonKeyIndex;
use crate::limits::{RecordExpansion, check_expansion, sum_widths};
use crate::unmatched::report_unmatched;
use ef_proto::connector::{CanalJsonOptions, OnError};
use ef_proto::rpc::InputWarning;
use ef_proto::schema::{OP_COLUMN, RowKind, Schema};

type NameFilter = Box<dyn Fn(&[u8]) -> bool + Send>;

pub(crate) struct CanalParser {
    keys: JsonKeyIndex,
    includes_database: NameFilter,
    includes_table: NameFilter,
    is_lenient: bool,
    scratch: Vec<u8>,
}

pub(crate) fn create_decoder(schema: &Schema, options: &CanalJsonOptions) -> Result<RecordDecoder<CanalParser>> {
    let names = schema.fields.iter().map(|field| field.name.as_str());
    let parser = CanalParser {
        keys: JsonKeyIndex::new(names.filter(|name| *name != OP_COLUMN)),
        includes_database: compile_filter("database", options.database_pattern.clone())?,
        includes_table: compile_filter("table", options.table_pattern.clone())?,
        is_lenient: options.json.on_error == OnError::Null,
        scratch: Vec::new(),
    };

    let notation = ValueNotation::new("canal-json", options.json.spelling);
    Ok(RecordDecoder::new(parser, schema, options.json.on_error)?.spelled(notation))
}

fn compile_filter(field: &str, pattern: Option<String>) -> Result<NameFilter> {
    let Some(pattern) = pattern else { return Ok(Box::new(|_| true)) };
    if pattern.chars().all(|character| character.is_alphanumeric() || "_-|".contains(character)) {
        return Ok(Box::new(move |name| pattern.split('|').any(|choice| choice.as_bytes() == name)));
    }

    #[cfg(feature = "regex")]
    let reason = match regex::bytes::Regex::new(&format!("^(?:{pattern})$")) {
        Ok(regex) => return Ok(Box::new(move |name| regex.is_match(name))),
        Err(error) => error,
    };
    #[cfg(not(feature = "regex"))]
    let reason = "a build without Kafka accepts only names, separated by |";

    Err(Error::invalid(format!("option 'canal-json.{field}.include': found '{pattern}': {reason}")))
}

/// The fields of an event. Rows are given as their JSON.
#[derive(Default)]
struct CanalEvent<'a> {
    data: Option<Vec<&'a [u8]>>,
    old: Vec<&'a [u8]>,
    statement: Vec<u8>,
    database: Vec<u8>,
    table: Vec<u8>,
    is_ddl: bool,
}

fn parse_event(input: &[u8]) -> FieldParseResult<CanalEvent<'_>> {
    let mut cursor = JsonCursor::new(input);
    if cursor.peek() != b'{' {
        return Err(cursor.unexpected("a JSON object"));
    }
    cursor.open(1)?;

    let mut event = CanalEvent::default();
    let mut is_first = true;
    let mut name = Vec::new();
    while cursor.more(b'}', &mut is_first)? {
        cursor.key(&mut name)?;
        match (name.as_slice(), cursor.peek()) {
            (b"data", b'[') => event.data = Some(list_rows(input, &mut cursor).map_err(|error| error.within("data"))?),
            (b"old", b'[') => event.old = list_rows(input, &mut cursor).map_err(|error| error.within("old"))?,
            (b"type", b'"') => cursor.escaped_string(&mut event.statement)?,
            (b"database", b'"') => cursor.escaped_string(&mut event.database)?,
            (b"table", b'"') => cursor.escaped_string(&mut event.table)?,
            (other, first_byte) => {
                event.is_ddl |= other == b"isDdl" && first_byte == b't';
                cursor.skip(2)?;
            }
        }
    }

    if cursor.at < input.len() { Err(cursor.unexpected("one JSON object")) } else { Ok(event) }
}

fn list_rows<'a>(input: &'a [u8], cursor: &mut JsonCursor) -> FieldParseResult<Vec<&'a [u8]>> {
    cursor.open(2)?;

    let mut rows = Vec::new();
    let mut is_first = true;
    while cursor.more(b']', &mut is_first)? {
        if cursor.peek() != b'{' {
            return Err(cursor.unexpected("an object"));
        }
        let start = cursor.at;
        cursor.skip(3)?;
        rows.push(&input[start..cursor.at]);
        check_expansion(2 * size_of_val(rows.as_slice()))?;
    }
    Ok(rows)
}

/// Joins two JSON objects. Where a key is in both, the decoder takes the value of `changed`.
fn merge_objects(base: &[u8], changed: &[u8]) -> Vec<u8> {
    let [base, changed] = [base, changed].map(|object| object[1..object.len() - 1].trim_ascii());
    let separator: &[u8] = if base.is_empty() || changed.is_empty() { b"" } else { b"," };
    [b"{", base, separator, changed, b"}"].concat()
}

impl RecordParser for CanalParser {
    const LINES: std::result::Result<(), &'static str> = Ok(());

    fn append(
        &mut self,
        payload: &[u8],
        columns: &mut [DecoderColumn],
        rows: usize,
        nulled: &mut NulledFields,
    ) -> FieldParseResult<usize> {
        // The cursor reads one line. Valid JSON has line ends only where spaces may be.
        let line: Vec<u8> = payload.trim_ascii().iter().map(|byte| if *byte == b'\n' { b' ' } else { *byte }).collect();
        if line.is_empty() {
            return Ok(0);
        }

        let event = parse_event(&line)?;
        if !(self.includes_database)(&event.database) || !(self.includes_table)(&event.table) {
            return Ok(0);
        }

        let kind = match event.statement.as_slice() {
            b"INSERT" => RowKind::Insert,
            b"UPDATE" => RowKind::UpdateAfter,
            b"DELETE" => RowKind::Delete,
            b"TRUNCATE" | b"ERASE" => {
                return Err(problem(
                    "the table was truncated or dropped, and the event does not have the deleted rows",
                ));
            }
            other if event.is_ddl || other == b"CREATE" => return Ok(0),
            other => {
                let found: String = String::from_utf8_lossy(other).chars().take(20).collect();
                return Err(problem(format!("found '{found}', expected 'INSERT', 'UPDATE' or 'DELETE'")).within("type"));
            }
        };
        let data = event.data.ok_or_else(|| problem("expected an array of rows").within("data"))?;
        if kind == RowKind::UpdateAfter && event.old.len() != data.len() {
            return Err(
                problem(format!("found {} rows, expected {} as in `data`", event.old.len(), data.len())).within("old")
            );
        }

        RecordExpansion::default().add(sum_widths(columns).saturating_mul(data.len() + event.old.len()), line.len())?;

        let mut added = 0;
        for (index, row) in data.into_iter().enumerate() {
            if kind == RowKind::UpdateAfter {
                self.append_row(
                    &merge_objects(row, event.old[index]),
                    RowKind::UpdateBefore,
                    columns,
                    rows + added,
                    nulled,
                )?;
                added += 1;
            }
            self.append_row(row, kind, columns, rows + added, nulled)?;
            added += 1;
        }
        Ok(added)
    }

    fn list_warnings(&self, columns: &[DecoderColumn]) -> Vec<InputWarning> {
        report_unmatched(columns, &self.keys)
    }
}

impl CanalParser {
    fn append_row(
        &mut self,
        object: &[u8],
        kind: RowKind,
        columns: &mut [DecoderColumn],
        position: usize,
        nulled: &mut NulledFields,
    ) -> FieldParseResult<()> {
        let Some((row_kinds, columns)) = columns.split_last_mut() else { return Err(problem("no columns")) };
        let mut cursor = JsonCursor { lenient: self.is_lenient, ..JsonCursor::new(object) };
        value::object(columns, &mut self.keys, position, &mut cursor, &mut self.scratch, 3)?;
        nulled.fields += cursor.nulled;
        nulled.first = nulled.first.take().or(cursor.first_nulled);

        let ValueBuffers::Int8(values) = &mut row_kinds.values else {
            return Err(problem("the row kind column `_op` is not a TINYINT"));
        };
        values.push(kind as i8);
        row_kinds.valid();
        Ok(())
    }
}
