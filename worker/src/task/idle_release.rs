//! What an operator that sorts by time does with its buffered rows while its input is idle. No clock and no I/O.
//!
//! Windows downstream fire by the clock then, so the operator releases its rows by the same clock. If its output meets
//! another input, it reports being idle only after that, because the other input would advance event time past the
//! rows.
//!
//! A site's windows wait in the same way, because their results meet those of other sites. Meanwhile, each window that
//! fires advances the watermark, so the other sites do not wait for the last one.

use crate::time::IdleEventTime;

/// A row that is further ahead of the watermark comes from a wrong clock, and is not waited for.
const AHEAD_MS_MAX: i64 = 86_400_000;

/// Decides when an idle operator releases rows, and when it reports that it is idle.
#[derive(Clone, Copy)]
pub struct IdleRelease {
    idle_time: IdleEventTime,
    meets_other_input: bool,
    /// Since when the input is silent, until that is reported downstream.
    unreported_since_ms: Option<i64>,
    /// The watermark that windows have reached in pauses.
    closed_until_ms: i64,
}

impl IdleRelease {
    pub fn new(time: IdleEventTime, meets_other_input: bool) -> IdleRelease {
        IdleRelease { idle_time: time, meets_other_input, unreported_since_ms: None, closed_until_ms: i64::MIN }
    }

    pub(super) fn begin_pause(&mut self, since_ms: i64) {
        self.idle_time.begin_idle_period(Some(since_ms));
        self.unreported_since_ms = Some(since_ms);
    }

    pub(super) fn end_pause(&mut self) {
        self.idle_time.end_idle_period();
        self.unreported_since_ms = None;
    }

    /// The event time before which rows are released.
    pub(super) fn extrapolate_event_time(&self, watermark: i64, now_ms: i64) -> Option<i64> {
        self.idle_time.extrapolate_event_time(watermark, now_ms)
    }

    /// Records that windows are closed up to this time. Returns whether that advances the watermark downstream.
    pub(super) fn record_closed_windows(&mut self, watermark: i64, until_ms: i64) -> bool {
        let advances = self.unreported_since_ms.is_some() && until_ms > self.raise_watermark(watermark);
        if advances {
            self.closed_until_ms = until_ms;
        }
        advances
    }

    /// The input's watermark, or the later one of [`IdleRelease::record_closed_windows`].
    pub(super) fn raise_watermark(&self, watermark: i64) -> i64 {
        watermark.max(self.closed_until_ms)
    }

    /// Returns the duration of the silence once, when it is to be reported.
    pub(super) fn take_idle_duration_to_report(
        &mut self,
        watermark: i64,
        oldest_buffered_ms: Option<i64>,
        now_ms: i64,
    ) -> Option<u64> {
        let raised_watermark = self.raise_watermark(watermark);
        let must_release_rows_first = self.meets_other_input
            && watermark > i64::MIN
            && oldest_buffered_ms.is_some_and(|time| time.saturating_sub(raised_watermark) < AHEAD_MS_MAX);
        if must_release_rows_first {
            return None;
        }

        // Clocks downstream start from the raised watermark, which includes a part of the silence.
        let silent_ms = now_ms.saturating_sub(self.unreported_since_ms.take()?);
        let included_ms = raised_watermark.saturating_sub(watermark);
        Some(silent_ms.saturating_sub(included_ms).max(0) as u64)
    }
}
