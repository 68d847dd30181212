//! Recognises the rows that a site sends again after it was restored from an old copy of its disk, or got a new one. No
//! I/O and no clock.
//!
//! Example: the watermark has passed 10:00, and one row of 10:02 has arrived. After a restore, all rows up to 10:00 are
//! dropped, and so is one row of 10:02 with the same hash.
//!
//! Record numbers do not help, because such a site rewrites its log. Event time does: all rows before the site's
//! watermark have arrived. The few rows that arrived ahead of it are remembered by their hashes. If there are too many,
//! the oldest are covered by time as well, so that a row may be dropped in error, but is not counted twice.

use serde::{Deserialize, Serialize};

/// A time that is further than this ahead of the clock, or of the watermark, comes from a wrong clock. It is no
/// evidence that earlier rows have arrived.
pub const AHEAD_MS: i64 = 86_400_000;

/// A set of rows that have arrived from a site.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct ArrivedRows {
    /// The set has all rows up to this time, inclusive. None, which compares below every time: no time is covered.
    until_ms: Option<i64>,
    /// The time and the hash of each later row, sorted.
    ahead: Vec<(i64, u32)>,
}

impl ArrivedRows {
    /// Removes the hashes of rows up to this time.
    fn forget_hashes_until(&mut self, until_ms: Option<i64>) {
        let covered = self.ahead.partition_point(|(time_ms, _)| Some(*time_ms) <= until_ms);
        self.ahead.drain(..covered);
    }
}

/// The rows that have arrived from one site, and those that it is expected to repeat. Part of the source's checkpoints.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ReplayFilter {
    arrived: ArrivedRows,
    /// A copy of `arrived` from the moment of the restore. It shrinks to nothing as the site catches up.
    repeated: ArrivedRows,
    /// All rows after this time have arrived with source positions, which are still known. None: the last ones have not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    positioned_after_ms: Option<i64>,
}

impl ReplayFilter {
    /// Records that the site was restored to an older state. Returns the time up to which its rows had arrived, if
    /// known.
    pub fn expect_replay(&mut self) -> Option<i64> {
        self.repeated = self.arrived.clone();
        self.arrived.until_ms
    }

    /// Records that the next rows have source positions. Returns the time after which those can prove that a row is new.
    pub fn begin_positions(&mut self) -> i64 {
        let newest_ms = self.arrived.ahead.last().map(|(time_ms, _)| *time_ms).max(self.arrived.until_ms);
        *self.positioned_after_ms.get_or_insert(newest_ms.unwrap_or(i64::MIN))
    }

    /// Records that the positions of some rows that have arrived are unknown.
    pub fn end_positions(&mut self) {
        self.positioned_after_ms = None;
    }

    pub fn is_replaying(&self) -> bool {
        self.repeated != ArrivedRows::default()
    }

    /// Whether this row had arrived before the site was restored. A matching hash is used up, so equal rows are repeats
    /// only as often as they had arrived.
    pub fn check_and_consume_repeat(&mut self, time_ms: i64, hash: u32) -> bool {
        if Some(time_ms) <= self.repeated.until_ms {
            return true;
        }

        let Ok(index) = self.repeated.ahead.binary_search(&(time_ms, hash)) else { return false };
        self.repeated.ahead.remove(index);
        true
    }

    /// Records that the site's watermark has passed this time. Returns the time after which rows must be remembered.
    pub fn advance_watermark(&mut self, passed_ms: Option<i64>) -> Option<i64> {
        // The site has finished repeating the rows that its watermark has passed.
        if self.repeated.until_ms < passed_ms {
            self.repeated.until_ms = None;
        }
        self.repeated.forget_hashes_until(passed_ms);

        self.arrived.until_ms = self.arrived.until_ms.max(passed_ms);
        self.arrived.forget_hashes_until(self.arrived.until_ms);
        self.arrived.until_ms
    }

    /// Remembers the time and hash of new rows that are ahead of the watermark. Beyond `capacity`, the oldest are
    /// evicted, and all rows up to their time count as arrived. An evicted row after `max_plausible_ms` is only
    /// forgotten.
    pub fn remember_rows(
        &mut self,
        rows: impl Iterator<Item = (i64, u32)>,
        capacity: usize,
        max_plausible_ms: Option<i64>,
    ) {
        let ArrivedRows { until_ms, ahead } = &mut self.arrived;
        ahead.extend(rows);
        ahead.sort_unstable();

        let excess = ahead.len().saturating_sub(capacity);
        for (evicted_ms, _hash) in ahead.drain(..excess) {
            if max_plausible_ms.is_some_and(|max_ms| evicted_ms <= max_ms) {
                *until_ms = Some(evicted_ms).max(*until_ms);
            }
        }
        ahead.shrink_to(2 * capacity);
        self.arrived.forget_hashes_until(self.arrived.until_ms);
    }
}
