//! Recognises the rows that a site sends again after it was restored from an old copy of its disk, or got a new one. No
//! I/O and no clock.
//!
//! Record numbers do not help, because such a site rewrites its log. Event time does: all rows before the site's
//! watermark have arrived. The few rows that arrived ahead of it are remembered by their hashes. If there are too many,
//! the oldest are covered by time as well, so that a row may be dropped in error, but is not counted twice.

use serde::{Deserialize, Serialize};

/// Times that are further than this ahead of the clock, or of the watermark, come from a wrong clock and cover no other
/// rows.
pub const AHEAD_MS: i64 = 86_400_000;

/// A set of rows that have arrived from a site.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct ArrivedRows {
    /// The set has all rows up to this time.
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
    repeated: ArrivedRows,
}

impl ReplayFilter {
    /// Records that the site was restored to an older state. Returns the time up to which its rows had arrived, if
    /// known.
    pub fn expect_replay(&mut self) -> Option<i64> {
        self.repeated = self.arrived.clone();
        self.arrived.until_ms
    }

    pub fn is_replaying(&self) -> bool {
        self.repeated != ArrivedRows::default()
    }

    /// Whether this row had arrived before the site was restored. Equal rows are repeats only as often as they had
    /// arrived.
    pub fn is_repeat(&mut self, time_ms: i64, hash: u32) -> bool {
        if Some(time_ms) <= self.repeated.until_ms {
            return true;
        }

        let Ok(index) = self.repeated.ahead.binary_search(&(time_ms, hash)) else { return false };
        self.repeated.ahead.remove(index);
        true
    }

    /// Records that the site's watermark has passed this time. Returns the time after which rows must be remembered.
    pub fn advance_watermark(&mut self, passed_ms: Option<i64>) -> Option<i64> {
        self.repeated.until_ms.take_if(|until_ms| Some(*until_ms) < passed_ms);
        self.repeated.forget_hashes_until(passed_ms);

        self.arrived.until_ms = self.arrived.until_ms.max(passed_ms);
        self.arrived.forget_hashes_until(self.arrived.until_ms);
        self.arrived.until_ms
    }

    /// Remembers new rows that are ahead of the watermark, at most `capacity` in all. Older ones are covered by time if
    /// that is at most `reach_ms`, and else forgotten.
    pub fn remember_rows(&mut self, rows: impl Iterator<Item = (i64, u32)>, capacity: usize, reach_ms: Option<i64>) {
        let ArrivedRows { until_ms, ahead } = &mut self.arrived;
        ahead.extend(rows);
        ahead.sort_unstable();

        let evicted = ahead.drain(..ahead.len().saturating_sub(capacity)).map(|(time_ms, _)| Some(time_ms));
        *until_ms = evicted.filter(|time_ms| *time_ms <= reach_ms).fold(*until_ms, Option::max);
        ahead.shrink_to(2 * capacity);
        self.arrived.forget_hashes_until(self.arrived.until_ms);
    }
}
