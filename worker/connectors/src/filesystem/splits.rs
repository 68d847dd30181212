//! Splits files into chunks and assigns them to subtasks. This is deterministic: the same list gives the same
//! assignment everywhere.
//!
//! A chunk owns the lines that start in it. Chunks are numbered across all files and assigned round-robin, so that all
//! subtasks read the same region of a file at the same time and their watermarks stay close.

use super::listing::{FileCodec, ListedFile};
use crate::format::CsvLayout;
use serde::{Deserialize, Serialize};

/// The `end` of a chunk that extends to the end of its file.
pub(super) const OPEN_END: u64 = u64::MAX;

/// A range of one file, in bytes after decompression, and how far it has been read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileChunk {
    pub start: u64,
    pub end: u64,
    /// Offset of the next row; None until the chunk's first line has been found.
    pub at: Option<u64>,
    /// Number of lines already read in this byte range of the file.
    pub lines: u64,
    /// The minimum event time of this byte range's rows in milliseconds, if the file was scanned in advance. Ranges are
    /// then read oldest first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub least: Option<i64>,
    /// The CSV layout at the read position, if a header in the middle of the file has replaced the first one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layout: Option<Box<CsvLayout>>,
}

impl FileChunk {
    pub fn new(start: u64, end: u64) -> FileChunk {
        FileChunk { start, end, at: None, lines: 0, least: None, layout: None }
    }
}

/// Cuts a file into chunks. `splittable`: every line end is the end of a row.
pub(super) fn cut(file: &ListedFile, split_bytes: u64, splittable: bool) -> Vec<FileChunk> {
    if !file.regular || file.codec != FileCodec::Plain {
        return vec![FileChunk::new(0, OPEN_END)];
    }
    // No chunk may be shorter than a byte order mark, or the line after the mark would belong to no chunk.
    let step = if splittable { split_bytes.max(4) } else { file.size.max(1) };
    (0..file.size.div_ceil(step)).map(|n| FileChunk::new(n * step, ((n + 1) * step).min(file.size))).collect()
}

/// Assigns the files' chunks (byte ranges) round-robin, and returns those of subtask `index`, grouped by file and in order.
pub(super) fn deal(files: Vec<Vec<FileChunk>>, index: u32, parallelism: u32) -> Vec<Vec<FileChunk>> {
    let mut number = 0u64;
    let mut mine = |_: &FileChunk| {
        number += 1;
        (number - 1) % parallelism as u64 == index as u64
    };
    files.into_iter().map(|chunks| chunks.into_iter().filter(&mut mine).collect()).collect()
}

/// The subtask that reads a file of a monitored path. It is chosen by the checksum of the first row, so that all copies
/// of a file go to the same subtask.
pub(super) fn owner(first_row: u32, parallelism: u32) -> u32 {
    first_row % parallelism
}
