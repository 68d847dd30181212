//! Detects gaps in event time that are too long to fill. `RESAMPLE` and time-series aggregates repeat a key's last
//! value at every step until its next reading. When a device's clock is set from 1970 to the present, that would
//! generate a flood of useless rows.

use crate::frame::END_OF_TIME;

/// A gap in a key's readings counts as a jump of event time if it exceeds both limits: a duration, and a number of
/// windows.
const JUMP_MS: i64 = 5 * 365 * 86_400_000;
const JUMP_STEPS: i64 = 5_000;

/// Recognises jumps of event time by years, as when a clock that started in 1970 is set. No value is carried across
/// them.
pub struct TimeJumps {
    /// The longest gap that is filled.
    max_gap_ms: i64,
    /// The time up to which the input is known to be complete. The operator may not have reached it yet.
    complete_until_ms: i64,
    /// Number of values that were not carried across a jump.
    pub count: u64,
}

impl TimeJumps {
    /// `step_ms`: the distance between generated rows. None: all gaps are filled.
    pub fn new(step_ms: Option<i64>) -> TimeJumps {
        let gap_ms = step_ms.map_or(i64::MAX, |step_ms| step_ms.saturating_mul(JUMP_STEPS).max(JUMP_MS));
        TimeJumps { max_gap_ms: gap_ms, complete_until_ms: i64::MIN, count: 0 }
    }

    /// Records that the input is complete up to this time.
    pub fn record_input_complete_until(&mut self, time_ms: i64) {
        // The final watermark marks the end of the input, and is not a real time.
        if time_ms != END_OF_TIME {
            self.complete_until_ms = self.complete_until_ms.max(time_ms);
        }
    }

    /// Whether event time jumps after `from_ms`, for a key whose next reading is at `next_ms`.
    pub fn is_jump_between(&self, from_ms: i64, next_ms: i64) -> bool {
        // Only the part of the gap in which no reading can still arrive counts.
        next_ms.min(self.complete_until_ms).saturating_sub(from_ms) > self.max_gap_ms
    }
}
