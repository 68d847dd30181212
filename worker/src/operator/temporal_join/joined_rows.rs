//! Collects the output rows of a temporal join. They share one buffer, and rows that join the same version share its
//! copy, so a row costs no allocation and a version is decoded once.

use std::ops::Range;

/// An output row: a left row, and the version of the right row at its time, if any.
struct JoinedRow {
    time_ms: i64,
    left_row: Range<usize>,
    version: Option<u32>,
}

/// The encoded rows of one output batch.
#[derive(Default)]
pub(super) struct JoinedRows {
    rows: Vec<JoinedRow>,
    versions: Vec<Range<usize>>,
    /// The buffer that the ranges refer to.
    bytes: Vec<u8>,
}

impl JoinedRows {
    /// Adds a version of a right row, and returns its index.
    #[inline]
    pub(super) fn add_version(&mut self, right_row: &[u8]) -> u32 {
        let range = self.append_bytes(right_row);
        self.versions.push(range);
        self.versions.len() as u32 - 1
    }

    #[inline]
    pub(super) fn add_row(&mut self, time_ms: i64, left_row: &[u8], version: Option<u32>) {
        let left_row = self.append_bytes(left_row);
        self.rows.push(JoinedRow { time_ms, left_row, version });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(super) fn sort_by_time(&mut self) {
        self.rows.sort_by_key(|row| row.time_ms);
    }

    pub(super) fn iter_left_rows(&self) -> impl Iterator<Item = &[u8]> {
        self.rows.iter().map(|row| &self.bytes[row.left_row.clone()])
    }

    pub(super) fn iter_versions(&self) -> impl Iterator<Item = &[u8]> {
        self.versions.iter().map(|range| &self.bytes[range.clone()])
    }

    /// For each left row, the index of its version.
    pub(super) fn iter_version_indexes(&self) -> impl Iterator<Item = Option<u32>> {
        self.rows.iter().map(|row| row.version)
    }

    #[inline]
    fn append_bytes(&mut self, bytes: &[u8]) -> Range<usize> {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        start..self.bytes.len()
    }
}
