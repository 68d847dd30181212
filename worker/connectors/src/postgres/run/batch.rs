//! Batches of rows that are written together. For a table with a key, only the last row of each key is written.

use crate::delivery::DeliveryPayload;
use crate::error::{Error, ErrorContext, Result};
use bytes::Bytes;
use foldhash::HashSet;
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

    pub fn rows(&self) -> usize {
        self.rows.len()
    }

    pub fn bytes(&self) -> usize {
        self.lines.len()
    }

    /// Takes all buffered rows.
    pub fn take(&mut self) -> CopyChunk {
        let (lines, rows) = (std::mem::take(&mut self.lines), std::mem::take(&mut self.rows));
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
}
