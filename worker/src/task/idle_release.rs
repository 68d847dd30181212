//! What an operator that sorts by time does with its buffered rows while its input is idle. No clock and no I/O.
//!
//! Windows downstream fire by the clock then, so the operator releases its rows by the same clock. If its output meets
//! another input, it reports being idle only after that, because the other input would advance event time past the rows.

use crate::time::IdleEventTime;

/// A row that is further ahead of the watermark comes from a wrong clock, and is not waited for.
const AHEAD_MS_MAX: i64 = 86_400_000;

/// Decides when an idle operator releases rows, and when it reports that it is idle.
#[derive(Clone, Copy)]
pub struct IdleRelease {
    time: IdleEventTime,
    meets_other_input: bool,
    /// Since when the input is silent, until that is reported downstream.
    unreported_since_ms: Option<i64>,
}

impl IdleRelease {
    pub fn new(time: IdleEventTime, meets_other_input: bool) -> IdleRelease {
        IdleRelease { time, meets_other_input, unreported_since_ms: None }
    }

    pub(super) fn begin_pause(&mut self, since_ms: i64) {
        self.time.begin(Some(since_ms));
        self.unreported_since_ms = Some(since_ms);
    }

    pub(super) fn end_pause(&mut self) {
        self.time.end();
        self.unreported_since_ms = None;
    }

    /// The event time before which rows are released.
    pub(super) fn reached(&self, watermark: i64, now_ms: i64) -> Option<i64> {
        self.time.reached(watermark, now_ms)
    }

    /// Returns the duration of the silence once, when it is to be reported.
    pub(super) fn take_report(&mut self, watermark: i64, oldest_buffered_ms: Option<i64>, now_ms: i64) -> Option<u64> {
        let waits = self.meets_other_input
            && oldest_buffered_ms.is_some_and(|time| time.saturating_sub(watermark) < AHEAD_MS_MAX);
        self.unreported_since_ms.take_if(|_| !waits).map(|since_ms| now_ms.saturating_sub(since_ms).max(0) as u64)
    }
}
