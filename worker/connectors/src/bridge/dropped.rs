//! Counts the unsent rows that a site has deleted from its full log to free space (`'offline.on-full' =
//! 'drop-oldest'`). The count is stored beside the log, together with the numbers of the deleted records that were not
//! rows, such as a lone watermark. With those, the parent site arrives at the same count.

use super::identity::{read_json_file, write_durably};
use super::rows;
use crate::error::Result;
use crate::journal::{JournalReader, parse_chunk};
use ef_proto::wire::generated::bridge::Span;
use serde::{Deserialize, Serialize};
use std::path::Path;

const FILE: &str = "dropped.json";

/// Maximum number of remembered ranges of deleted non-row records (such as watermarks). Older ranges beyond it count as
/// rows.
const SPANS_MAX: usize = 4096;

/// The count of rows that a site has deleted from its full on-disk log before it could send them to the parent site.
/// Stored beside the log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DroppedRecords {
    /// Number of rows that were deleted unsent since the log was created.
    pub rows: u64,
    /// Ranges of deleted records that were not rows, such as watermarks: the first record, and the one after the last.
    silent: Vec<(u64, u64)>,
    /// Log records below this number are already counted as deleted unsent, even if a crash kept their file from being
    /// deleted.
    #[serde(default)]
    upto: u64,
}

impl DroppedRecords {
    /// Reads the stored count of dropped rows. `end`: the record from which the restored job rewrites the log.
    pub fn read(directory: &Path, end: u64) -> Result<DroppedRecords> {
        let mut dropped: DroppedRecords = read_json_file(directory, FILE)?.unwrap_or_default();
        dropped.silent.retain(|(_, span_end)| *span_end <= end);
        dropped.upto = dropped.upto.min(end);
        Ok(dropped)
    }

    /// Stores the count of dropped rows, and returns when the file is durable.
    pub fn write(&self, directory: &Path) -> Result<()> {
        write_durably(directory, FILE, self)
    }

    /// Counts the unsent rows among log records `start..end`, which are about to be deleted. The parent site already
    /// has the records before `acknowledged_end`.
    pub fn count_dropped_range(&mut self, log: &mut JournalReader, start: u64, end: u64, acknowledged_end: u64) {
        // The parent has read past these ranges, so it no longer needs them.
        self.silent.retain(|(_, span_end)| *span_end > acknowledged_end);
        let already_counted_end = std::mem::replace(&mut self.upto, end);
        let mut next = start.max(already_counted_end);

        while next < end {
            let chunk = log.read_chunk(next).ok();
            let Some((chunk_start, record_count, payload)) = chunk.as_deref().and_then(parse_chunk) else {
                // The deleted log records cannot be read to distinguish rows from watermarks, so count all of them as
                // rows.
                self.rows += end - next;
                return;
            };

            let chunk_end = chunk_start + u64::from(record_count);
            if rows::is_rowless_chunk(record_count, payload) {
                self.add_rowless_span(chunk_start, chunk_end);
            } else {
                self.rows += chunk_end - next;
            }
            next = chunk_end;
        }

        self.silent.drain(..self.silent.len().saturating_sub(SPANS_MAX));
    }

    fn add_rowless_span(&mut self, start: u64, end: u64) {
        match self.silent.last_mut() {
            Some((_, previous_end)) if *previous_end == start => *previous_end = end,
            _ => self.silent.push((start, end)),
        }
    }

    pub fn rowless_spans(&self) -> Vec<Span> {
        self.silent.iter().map(|(from, to)| Span { from: *from, to: *to }).collect()
    }
}
