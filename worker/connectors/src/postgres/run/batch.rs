//! Batches of rows that are written together. For a table with a key, only the last row of each key is written.

use crate::delivery::DeliveryPayload;
use crate::error::{Error, ErrorContext, Result};
use bytes::Bytes;
use ef_proto::schema::{Field, OP_COLUMN};
use foldhash::HashSet;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::ops::Range;

/// Buffers a sink's rows, encoded as lines for PostgreSQL's COPY.
pub struct CopyBuffer {
    /// The table has a primary key.
    keyed: bool,
    lines: Vec<u8>,
    rows: Vec<Line>,
}

/// The location of one row's line in the buffer for PostgreSQL's COPY.
struct Line {
    /// The line's bytes, without its line break.
    line: Range<usize>,
    key_end: usize,
    deleted: bool,
}

/// A group of rows encoded as lines for PostgreSQL's COPY. For a table with a key, each line ends with a flag for
/// whether the row is deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopyChunk {
    pub text: Bytes,
    pub rows: u64,
    pub deletes: bool,
    /// The COPY lines are compressed.
    pub packed: bool,
}

/// The meaning of the lines of a [`CopyChunk`]. A checkpoint stores it with them, because the job that restores the
/// checkpoint may declare other columns.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyLayout {
    /// The columns in the order of each line's values.
    pub fields: Vec<Field>,
    /// The number of leading fields that form the key.
    pub keys: usize,
    /// The table that has the commit marks of the rows, in the schema of the target table.
    pub marks_table: String,
}

/// The uncompressed lines of a [`CopyChunk`], by their index.
pub struct CopyLines {
    text: Bytes,
    /// The offset of each line, and that of the end.
    starts: Vec<usize>,
}

/// A marker that is written to PostgreSQL in the same transaction as the rows of a checkpoint, to prove that they were
/// written: the sink instance's unique name, and the epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PostgresCommitMark {
    pub writer: String,
    pub epoch: u64,
}

/// The rows of one PostgreSQL transaction. With a commit marker they are written exactly once; without one they may be
/// written again after a failure.
#[derive(Debug, Default)]
pub struct PostgresWriteBatch {
    pub chunks: Vec<CopyChunk>,
    pub mark: Option<PostgresCommitMark>,
    /// The layout of restored rows. None: that of the sink's own rows.
    pub layout: Option<CopyLayout>,
}

impl PostgresWriteBatch {
    /// A batch without a commit mark.
    pub fn unmarked(chunk: CopyChunk) -> PostgresWriteBatch {
        PostgresWriteBatch { chunks: vec![chunk], mark: None, layout: None }
    }
}

impl DeliveryPayload for PostgresWriteBatch {
    fn bytes(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.text.len()).sum()
    }

    fn rows(&self) -> u64 {
        self.chunks.iter().map(|chunk| chunk.rows).sum()
    }
}

impl CopyBuffer {
    pub fn new(keyed: bool) -> CopyBuffer {
        CopyBuffer { keyed, lines: Vec::new(), rows: Vec::new() }
    }

    /// Adds a row. `write` appends its line and returns where its key ends.
    pub fn add(&mut self, deleted: bool, write: impl FnOnce(&mut Vec<u8>) -> usize) {
        let start = self.lines.len();
        let key_end = write(&mut self.lines);
        self.rows.push(Line { line: start..self.lines.len(), key_end, deleted });
    }

    /// Removes the last row, and returns its line. `is_update`: a deletion of the same key just before it is the first half
    /// of the update, and is removed too.
    pub fn pop(&mut self, is_update: bool) -> Vec<u8> {
        let Some(row) = self.rows.pop() else { return Vec::new() };
        let line = self.lines.split_off(row.line.start);
        let key = &line[..row.key_end - row.line.start];
        let is_first_half =
            |last: &mut Line| is_update && last.deleted && self.lines[last.line.start..last.key_end] == *key;
        if let Some(deletion) = self.rows.pop_if(is_first_half) {
            self.lines.truncate(deletion.line.start);
        }
        line
    }

    pub fn rows(&self) -> usize {
        self.rows.len()
    }

    pub fn bytes(&self) -> usize {
        self.lines.len()
    }

    /// Whether the last row is a deletion, which may be the first half of an update.
    pub fn ends_with_deletion(&self) -> bool {
        self.rows.last().is_some_and(|row| row.deleted)
    }

    /// Takes all buffered rows.
    pub fn take(&mut self) -> CopyChunk {
        let lines = std::mem::take(&mut self.lines);
        let rows = std::mem::take(&mut self.rows);
        let mut kept: Vec<&Line> = rows.iter().collect();
        if self.keyed {
            let mut seen: HashSet<&[u8]> = HashSet::default();
            kept = rows.iter().rev().filter(|row| seen.insert(&lines[row.line.start..row.key_end])).collect();
            kept.reverse();
        }

        let mut text = Vec::with_capacity(lines.len() + 3 * kept.len());
        for row in &kept {
            text.extend_from_slice(&lines[row.line.clone()]);
            if self.keyed {
                text.extend_from_slice(if row.deleted { b"\tt" } else { b"\tf" });
            }
            text.push(b'\n');
        }

        let deletes = kept.iter().any(|row| row.deleted);
        CopyChunk { text: text.into(), rows: kept.len() as u64, deletes, packed: false }
    }
}

impl CopyChunk {
    pub fn pack(self) -> Result<CopyChunk> {
        let text = zstd::stream::encode_all(&self.text[..], 1).internal(|| "rows cannot be compressed".into())?;
        Ok(CopyChunk { text: text.into(), packed: true, ..self })
    }

    /// The uncompressed lines.
    pub fn unpack(&self) -> Result<Bytes> {
        if !self.packed {
            return Ok(self.text.clone());
        }
        let unpacked = zstd::stream::decode_all(&self.text[..]);
        unpacked.map(Bytes::from).map_err(|_| Error::corrupt("rows of a checkpoint cannot be decompressed".to_owned()))
    }

    pub fn lines(&self) -> Result<CopyLines> {
        let text = self.unpack()?;
        let starts = std::iter::once(0).chain(memchr::memchr_iter(b'\n', &text).map(|end| end + 1)).collect();
        Ok(CopyLines { text, starts })
    }
}

impl CopyLines {
    pub fn count(&self) -> usize {
        self.starts.len() - 1
    }

    pub fn slice(&self, lines: Range<usize>) -> Bytes {
        self.text.slice(self.starts[lines.start]..self.starts[lines.end])
    }
}

impl CopyLayout {
    /// Shows a line to users: as a JSON object of the strings that were sent for its columns.
    pub fn describe(&self, line: &[u8]) -> Vec<u8> {
        let line = String::from_utf8_lossy(line);
        let mut values = line.trim_end_matches('\n').split('\t');
        let member = |(field, text): (&Field, &str)| format!("{}:{}", Value::from(field.name.as_str()), unescape(text));
        let mut members: Vec<String> = self.fields.iter().zip(&mut values).map(member).collect();
        if values.next() == Some("t") {
            members.truncate(self.keys);
            members.push(format!("\"{OP_COLUMN}\":\"-D\""));
        }
        format!("{{{}}}", members.join(",")).into_bytes()
    }
}

fn unescape(text: &str) -> Value {
    if text == "\\N" {
        return Value::Null;
    }
    let piece = |piece: &str| piece.replace("\\t", "\t").replace("\\n", "\n").replace("\\r", "\r");
    text.split("\\\\").map(piece).collect::<Vec<_>>().join("\\").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_row_of_a_key_is_written() {
        let lines = [("1\ta", false), ("2\tb", false), ("1\t\\N", true), ("3\tc", false), ("2\td", false)];
        for (keyed, expected) in [(false, "1\ta\n2\tb\n1\t\\N\n3\tc\n2\td\n"), (true, "1\t\\N\tt\n3\tc\tf\n2\td\tf\n")]
        {
            let mut pending = CopyBuffer::new(keyed);
            for (line, deleted) in lines {
                pending.add(deleted, |out| {
                    out.extend_from_slice(line.as_bytes());
                    out.len() - line.len() + 1
                });
            }
            assert_eq!(pending.rows(), 5);
            let chunk = pending.take();
            assert_eq!((pending.rows(), pending.bytes(), chunk.deletes), (0, 0, true));
            assert_eq!(String::from_utf8_lossy(&chunk.text), expected);
            let packed = chunk.clone().pack().expect("it compresses");
            assert_eq!(packed.unpack().expect("whole"), chunk.text);
        }
    }

    #[test]
    fn refused_lines_are_shown_with_their_column_names() {
        let field = |name| Field::new(name, ef_proto::schema::DataType::String, true);
        let layout = CopyLayout { fields: vec![field("k"), field("v")], keys: 1, marks_table: String::new() };
        let text = Bytes::from_static(b"a\\\\n\\n\0\t\\N\tf\nb\t\\N\tt\n");
        let lines = CopyChunk { text, ..CopyChunk::default() }.lines().expect("not compressed");
        let shown = |at| String::from_utf8(layout.describe(&lines.slice(at..at + 1))).expect("JSON");
        assert_eq!(lines.count(), 2);
        assert_eq!([shown(0), shown(1)], [r#"{"k":"a\\n\n\u0000","v":null}"#, r#"{"k":"b","_op":"-D"}"#]);
    }
}
