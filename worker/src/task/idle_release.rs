//! Lets an operator that buffers rows by event time release them while its input is idle. No clock and no I/O.
//!
//! Without input no watermark arrives, so event time is extrapolated from the last watermark by the processing clock.
//! Windows downstream fire by that time, so the operator must release its rows by it too.
//!
//! If its output is merged with another input, the operator reports being idle only after it has released its rows.
//! Otherwise the other input would advance the watermark past them and make them late. The same holds for the windows
//! of an edge site, whose results are merged with those of other sites. Meanwhile, each window that fires advances the
//! watermark, so that the other sites need not wait for the last one.

use crate::task::NO_WATERMARK;
use crate::time::IdleEventTime;

/// A row that is further ahead of the watermark comes from a wrong clock, and is not waited for.
const AHEAD_MS_MAX: i64 = 86_400_000;

/// Decides when an idle operator releases rows, and when it reports that it is idle.
#[derive(Clone, Copy)]
pub struct IdleRelease {
    idle_time: IdleEventTime,
    /// Whether the operator's output is merged downstream with another input, or with other sites.
    meets_other_input: bool,
    /// The processing time of the last input. None if the input is active, or its idleness was already reported.
    unreported_since_ms: Option<i64>,
    /// The event time up to which windows have fired while the input was idle.
    closed_until_ms: i64,
}

impl IdleRelease {
    pub fn new(idle_time: IdleEventTime, meets_other_input: bool) -> IdleRelease {
        IdleRelease { idle_time, meets_other_input, unreported_since_ms: None, closed_until_ms: NO_WATERMARK }
    }

    pub(super) fn begin_idle_period(&mut self, since_ms: i64) {
        self.idle_time.begin_idle_period(Some(since_ms));
        self.unreported_since_ms = Some(since_ms);
    }

    pub(super) fn end_idle_period(&mut self) {
        self.idle_time.end_idle_period();
        self.unreported_since_ms = None;
    }

    /// The event time before which rows are released.
    pub(super) fn extrapolate_event_time(&self, watermark: i64, now_ms: i64) -> Option<i64> {
        self.idle_time.extrapolate_event_time(watermark, now_ms)
    }

    /// Records that windows are closed up to this time. Returns whether that advances the watermark downstream.
    pub(super) fn record_closed_windows(&mut self, watermark: i64, until_ms: i64) -> bool {
        let advances = self.meets_other_input
            && self.unreported_since_ms.is_some()
            && until_ms > self.effective_watermark(watermark);
        if advances {
            self.closed_until_ms = until_ms;
        }
        advances
    }

    /// The input's watermark, or the time up to which windows have fired if that is later.
    pub(super) fn effective_watermark(&self, watermark: i64) -> i64 {
        watermark.max(self.closed_until_ms)
    }

    /// Returns how long the input has been idle, if that is to be reported downstream now: once per idle period.
    pub(super) fn take_idle_duration_to_report(
        &mut self,
        watermark: i64,
        oldest_buffered_ms: Option<i64>,
        now_ms: i64,
    ) -> Option<u64> {
        let effective_watermark = self.effective_watermark(watermark);
        // Without a watermark there is nothing to extrapolate from, so waiting would release no row.
        let must_release_rows_first = self.meets_other_input
            && watermark > NO_WATERMARK
            && oldest_buffered_ms.is_some_and(|time| time.saturating_sub(effective_watermark) < AHEAD_MS_MAX);
        if must_release_rows_first {
            return None;
        }

        // Downstream operators extrapolate from the effective watermark. If the input has been idle for 60 s and fired
        // windows have advanced the watermark by 45 s, only 15 s remain to report.
        let silent_ms = now_ms.saturating_sub(self.unreported_since_ms.take()?);
        let included_ms = effective_watermark.saturating_sub(watermark);
        Some(silent_ms.saturating_sub(included_ms).max(0) as u64)
    }
}
