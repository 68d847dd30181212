//! Judges by event time whether a row had arrived before its site was restored from an old copy of its disk, or got a new
//! one. No I/O and no clock.
//!
//! Example: the watermark has passed 10:00, and one row of 10:02 has arrived. After a restore, one row of 10:02 with the
//! same hash is a repeat, and a row of 10:03 is new. A row of 9:59 may be either.
//!
//! Record numbers do not help, because such a site rewrites its log. Only the few rows that arrived ahead of the site's
//! watermark are remembered, by their hashes.

use serde::{Deserialize, Serialize};

/// A watermark that is further than this ahead of the clock comes from a wrong clock, and closes no window.
pub const AHEAD_MS: i64 = 86_400_000;

/// Whether a row of a restored site has arrived before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowVerdict {
    New,
    Repeat,
    Undecided,
}

/// What is known about the rows that have arrived from a site. None compares below every time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct ArrivedRows {
    /// The site's watermark has passed this time.
    until_ms: Option<i64>,
    /// The time and the hash of later rows, sorted.
    ahead: Vec<(i64, u32)>,
    /// The newest of the later rows whose hash was not kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    forgotten_ms: Option<i64>,
    /// No row is older. None: the first rows arrived before this was recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    oldest_ms: Option<i64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_null_times: bool,
}

impl ArrivedRows {
    /// No row is newer.
    fn newest_ms(&self) -> Option<i64> {
        self.ahead.last().map(|(time_ms, _)| *time_ms).max(self.until_ms).max(self.forgotten_ms)
    }

    fn forget_hashes_until(&mut self, until_ms: Option<i64>) {
        self.forget_oldest_hashes(self.ahead.partition_point(|(time_ms, _)| Some(*time_ms) <= until_ms));
    }

    fn forget_oldest_hashes(&mut self, count: usize) {
        let newest_ms = self.ahead.drain(..count).next_back().map(|(time_ms, _)| time_ms);
        self.forgotten_ms = self.forgotten_ms.max(newest_ms).filter(|time_ms| Some(*time_ms) > self.until_ms);
    }
}

/// The rows that have arrived from one site, and those that it may repeat. Part of the source's checkpoints.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ReplayFilter {
    arrived: ArrivedRows,
    /// A copy of `arrived` from the moment of the restore. Its hashes are used up as the site catches up.
    repeated: ArrivedRows,
    /// All rows after this time have arrived with source positions, which are still known. None: the last ones have not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    positioned_after_ms: Option<i64>,
}

impl ReplayFilter {
    /// The filter of a site from which no row has arrived yet.
    pub fn for_new_site() -> ReplayFilter {
        let arrived = ArrivedRows { oldest_ms: Some(i64::MAX), ..ArrivedRows::default() };
        ReplayFilter { arrived, ..ReplayFilter::default() }
    }

    /// Records that the site was restored to an older state. Returns the time that its watermark had passed, if known.
    pub fn expect_replay(&mut self) -> Option<i64> {
        self.repeated = self.arrived.clone();
        self.arrived.until_ms
    }

    /// Records that the next rows have source positions. Returns the time after which those can prove that a row is new.
    pub fn begin_positions(&mut self) -> i64 {
        *self.positioned_after_ms.get_or_insert(self.arrived.newest_ms().unwrap_or(i64::MIN))
    }

    /// Records that the positions of some rows that have arrived are unknown.
    pub fn end_positions(&mut self) {
        self.positioned_after_ms = None;
    }

    /// The time after which no row had arrived when the site was restored.
    pub fn newest_repeat_ms(&self) -> Option<i64> {
        self.repeated.newest_ms()
    }

    /// A matching hash is used up, so equal rows are repeats only as often as they had arrived. `is_window`: the row is
    /// the result of a window. A site closes each window once, so a second result is a repeat whatever its values.
    pub fn judge_row(&mut self, time_ms: Option<i64>, hash: u32, is_window: bool) -> RowVerdict {
        let ArrivedRows { until_ms, ahead, forgotten_ms, oldest_ms, has_null_times } = &mut self.repeated;
        let Some(time_ms) = time_ms else {
            return if *has_null_times { RowVerdict::Undecided } else { RowVerdict::New };
        };

        if Some(time_ms) < *oldest_ms {
            return RowVerdict::New;
        }
        if Some(time_ms) <= *until_ms {
            return if is_window { RowVerdict::Repeat } else { RowVerdict::Undecided };
        }
        if let Ok(index) = ahead.binary_search(&(time_ms, hash)) {
            ahead.remove(index);
            return RowVerdict::Repeat;
        }

        // A row can come again with other values, such as a processing time or a larger partial aggregate.
        let may_have_changed = ahead.binary_search_by_key(&time_ms, |(time_ms, _)| *time_ms).is_ok();
        if may_have_changed || Some(time_ms) <= *forgotten_ms { RowVerdict::Undecided } else { RowVerdict::New }
    }

    /// Records that rows have arrived, none of them older than `oldest_ms`.
    pub fn record_times(&mut self, oldest_ms: i64, has_null_times: bool) {
        self.arrived.oldest_ms = self.arrived.oldest_ms.min(Some(oldest_ms));
        self.arrived.has_null_times |= has_null_times;
    }

    /// Records that the site's watermark has passed this time. Returns the time after which rows must be remembered.
    pub fn advance_watermark(&mut self, passed_ms: Option<i64>) -> Option<i64> {
        self.repeated.forget_hashes_until(passed_ms);

        self.arrived.until_ms = self.arrived.until_ms.max(passed_ms);
        self.arrived.forget_hashes_until(self.arrived.until_ms);
        self.arrived.until_ms
    }

    /// Remembers the time and hash of new rows that are ahead of the watermark. Beyond `capacity`, the oldest are
    /// forgotten.
    pub fn remember_rows(&mut self, rows: impl Iterator<Item = (i64, u32)>, capacity: usize) {
        let arrived = &mut self.arrived;
        arrived.ahead.extend(rows);
        arrived.ahead.sort_unstable();

        arrived.forget_oldest_hashes(arrived.ahead.len().saturating_sub(capacity));
        arrived.ahead.shrink_to(2 * capacity);
    }
}
