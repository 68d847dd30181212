//! Fills the METADATA columns of `debezium-json` from a change event's `ts_ms` and `source` fields.

use crate::column::{DecoderColumn, ValueBuffers};
use crate::field_error::{FieldParseResult, problem};
use crate::json::cursor::JsonCursor;
use crate::literal;
use crate::scalar;
use ef_proto::connector::DebeziumMetadata;

/// The JSON of an event's fields, already validated. A field that is null or missing is empty.
pub(super) struct EventMetadata<'a> {
    pub ts_ms: &'a [u8],
    pub source: &'a [u8],
}

impl EventMetadata<'_> {
    /// Appends the value once for each of the event's rows.
    pub fn append_values(
        &self,
        metadata: &DebeziumMetadata,
        column: &mut DecoderColumn,
        rows: usize,
        scratch: &mut Vec<u8>,
    ) -> FieldParseResult<()> {
        let json = if metadata.is_in_source { find_field(self.source, metadata.field, scratch)? } else { self.ts_ms };
        let text = match json.first() {
            None | Some(b'n') if column.nullable => {
                column.nulls(rows);
                return Ok(());
            }
            None | Some(b'n') => {
                return Err(problem(format!("the event has no '{}', and the column is NOT NULL", metadata.key)));
            }
            Some(b'"') => JsonCursor::new(json).string(scratch)?,
            Some(_) => json,
        };

        for _ in 0..rows {
            if !append_text(column, text) {
                return Err(JsonCursor::new(json).unexpected("milliseconds since 1970"));
            }
        }
        Ok(())
    }
}

/// Returns the JSON of a field of `object`, which is empty if there is no such field.
fn find_field<'a>(object: &'a [u8], name: &str, key: &mut Vec<u8>) -> FieldParseResult<&'a [u8]> {
    if object.is_empty() {
        return Ok(object);
    }
    let mut cursor = JsonCursor::new(object);
    if cursor.peek() != b'{' {
        return Err(cursor.unexpected("an object in `source`"));
    }

    cursor.open(1)?;
    let mut is_first = true;
    while cursor.more(b'}', &mut is_first)? {
        cursor.key(key)?;
        let start = cursor.at;
        cursor.skip(2)?;
        if key.as_slice() == name.as_bytes() {
            return Ok(&object[start..cursor.at]);
        }
    }
    Ok(&[])
}

/// Appends one value, or returns false. Timestamps are always milliseconds, regardless of the table's `epoch-unit`.
fn append_text(column: &mut DecoderColumn, text: &[u8]) -> bool {
    let ValueBuffers::Timestamp { values, unit } = &mut column.values else { return scalar::append(column, text) };
    let Some(ticks) = literal::integer(text).and_then(|millis| millis.checked_mul(unit.per_milli())) else {
        return false;
    };

    values.push(ticks);
    column.valid();
    true
}
