//! Distinguishes a site whose clock is far in the past from one that replays history or sends a backlog. No I/O and no
//! clock.
//!
//! Old times alone prove nothing. But a replay gains on the present or pauses, whereas the times of a wrong clock
//! advance at the pace of real time, and so never catch up.

use ef_proto::clock::{SMALL_STEP_MS, is_ahead};

/// The default of `'watermark.max-behind'`: a year.
const LIMIT_MS: u64 = 365 * 86_400_000;

/// A site's event time must keep the pace of real time for this long, and over this many watermarks.
const STEADY_MS: i64 = 10_000;
const STEADY_WATERMARKS: u32 = 2;

/// Watermarks arrive with a site's checkpoints, so they may be this much off the pace.
const JITTER_MS: i64 = 2_000;

/// How far a site's event time may be in the past: the table option `'watermark.max-behind'`.
#[derive(Clone, Copy, Debug)]
pub struct PastTimeLimit(i64);

impl PastTimeLimit {
    /// `option_ms`: None for the default, and 0 for no limit.
    pub fn new(option_ms: Option<u64>) -> PastTimeLimit {
        match option_ms.unwrap_or(LIMIT_MS) {
            0 => PastTimeLimit(i64::MAX),
            limit_ms => PastTimeLimit(i64::try_from(limit_ms).unwrap_or(i64::MAX)),
        }
    }

    /// Whether `time_ms` is more than the limit before `reference_ms`.
    pub fn is_exceeded(self, time_ms: i64, reference_ms: i64) -> bool {
        reference_ms.saturating_sub(time_ms) > self.0
    }

    /// Whether a site's watermark lags too far behind `lead_ms`, that of the job's fastest input. That input must have
    /// current rows, and is capped at `now_ms`, so that neither a replay nor a fast clock makes another site look slow.
    pub fn is_left_behind(self, watermark: i64, lead_ms: i64, now_ms: i64) -> bool {
        !self.is_exceeded(lead_ms, now_ms) && self.is_exceeded(watermark, lead_ms.min(now_ms))
    }
}

/// Limits a watermark that is a reading of a site's clock, so that a clock that is ahead does not close the parent's
/// windows. Such a watermark is replaced by a time just before the parent's clock. While the site has a backlog, it is
/// dropped instead, because the unread rows may be older than that.
pub fn limit_clock_watermark(watermark: i64, has_backlog: bool, now_ms: i64) -> Option<i64> {
    if !is_ahead(watermark, now_ms) {
        Some(watermark)
    } else if has_backlog {
        None
    } else {
        Some(now_ms - SMALL_STEP_MS)
    }
}

/// Measures whether a site's event time advances at the pace of real time.
#[derive(Clone, Copy, Debug, Default)]
pub struct EventTimePace {
    /// The first watermark of the measurement, and when it arrived.
    first: Option<(i64, i64)>,
    /// Number of later watermarks, all of which kept the pace.
    steady_watermarks: u32,
    last_watermark: Option<i64>,
}

impl EventTimePace {
    /// Records a watermark, and returns whether event time has kept the pace of real time for long enough.
    pub fn record_watermark_and_check_pace(&mut self, watermark: i64, now_ms: i64) -> bool {
        if self.last_watermark == Some(watermark) {
            return false;
        }
        self.last_watermark = Some(watermark);

        if let Some((first_watermark, first_arrival_ms)) = self.first {
            let advanced_ms = watermark.saturating_sub(first_watermark);
            let elapsed_ms = now_ms.saturating_sub(first_arrival_ms);
            let tolerance_ms = (elapsed_ms / 2).max(JITTER_MS).unsigned_abs();
            if advanced_ms.abs_diff(elapsed_ms) <= tolerance_ms {
                self.steady_watermarks = self.steady_watermarks.saturating_add(1);
                return elapsed_ms >= STEADY_MS && self.steady_watermarks >= STEADY_WATERMARKS;
            }
        }

        // Start a new measurement.
        self.first = Some((watermark, now_ms));
        self.steady_watermarks = 0;
        false
    }
}
