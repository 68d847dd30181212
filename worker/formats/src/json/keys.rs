//! Reads the keys of a JSON object, and finds their columns.

use super::cursor::JsonCursor;
use crate::field_error::FieldParseResult;
use crate::key_index::JsonKeyIndex;

impl JsonKeyIndex {
    /// Reads the key at the cursor, its colon and the space after it. Returns the column's index; None if the key has
    /// no column.
    #[inline(always)]
    pub fn next(&mut self, cursor: &mut JsonCursor, position: usize) -> FieldParseResult<Option<usize>> {
        if let Some((length, column)) = self.match_expected_key(cursor.input, cursor.at, position) {
            cursor.at += length;
            cursor.space();
            return Ok(column);
        }
        self.look_up(cursor, position)
    }

    #[cold]
    #[inline(never)]
    fn look_up(&mut self, cursor: &mut JsonCursor, position: usize) -> FieldParseResult<Option<usize>> {
        if cursor.peek() != b'"' {
            return Err(cursor.unexpected("a key in double quotes"));
        }
        let mut scratch = std::mem::take(&mut self.scratch);
        let index = self.learn_key(cursor.string(&mut scratch)?);
        self.scratch = scratch;
        cursor.colon()?;

        Ok(index.and_then(|index| self.expect_key(index, position)))
    }
}
