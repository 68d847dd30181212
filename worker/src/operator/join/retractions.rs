//! Cancels the retractions in a sequence of stored rows against their insertions, in two passes and bounded memory.
//!
//! A retraction cancels the oldest equal row before it, and never a later one.

use super::segments::EncodedJoinRow;
use foldhash::fast::RandomState;
use hashbrown::HashMap;

const ENTRY_OVERHEAD_BYTES: usize = 64;

/// The first retractions of a sequence of rows: as many as fit in memory, and at least one.
pub struct RetractionSet {
    counts_by_row: HashMap<Box<[u8]>, RetractionCounts, RandomState>,
    free_bytes: usize,
    /// Whether the set has all retractions of the sequence.
    pub is_complete: bool,
}

/// The retractions of one row that the second pass has not reached yet.
#[derive(Default)]
struct RetractionCounts {
    without_insertion: u64,
    with_insertion: u64,
}

impl RetractionSet {
    pub fn new(bytes_max: usize) -> RetractionSet {
        RetractionSet { counts_by_row: HashMap::default(), free_bytes: bytes_max.max(1), is_complete: true }
    }

    /// The first pass, to be called with all rows in order.
    pub fn collect_retractions(&mut self, rows: &[EncodedJoinRow<'_>]) {
        for row in rows.iter().filter(|row| row.is_retraction()) {
            if self.free_bytes == 0 {
                self.is_complete = false;
                return;
            }

            let counts = self.counts_by_row.entry(row.columns().into()).or_default();
            if counts.without_insertion == 0 {
                self.free_bytes = self.free_bytes.saturating_sub(row.columns().len() + ENTRY_OVERHEAD_BYTES);
            }
            counts.without_insertion += 1;
        }
    }

    /// The second pass: removes the collected retractions and their insertions. Returns how many had no insertion.
    pub fn remove_cancelled_rows(&mut self, rows: &mut Vec<EncodedJoinRow<'_>>) -> u64 {
        let mut unmatched_count = 0;
        rows.retain(|row| {
            let Some(counts) = self.counts_by_row.get_mut(row.columns()) else { return true };
            if row.is_retraction() && counts.with_insertion > 0 {
                counts.with_insertion -= 1;
                return false;
            }
            if counts.without_insertion == 0 {
                return true;
            }

            counts.without_insertion -= 1;
            if row.is_retraction() {
                unmatched_count += 1;
            } else {
                counts.with_insertion += 1;
            }
            false
        });
        unmatched_count
    }
}

/// Cancels the retractions of a whole list. Returns how many had no insertion.
pub fn cancel_retractions(rows: &mut Vec<EncodedJoinRow<'_>>, bytes_max: usize) -> u64 {
    if !rows.iter().any(|row| row.is_retraction()) {
        return 0;
    }

    let mut retractions = RetractionSet::new(bytes_max);
    retractions.collect_retractions(rows);
    retractions.remove_cancelled_rows(rows)
}
