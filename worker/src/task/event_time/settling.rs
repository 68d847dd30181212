//! Decides when a source reports that it is *settled*: it has no more rows for now. No clock and no I/O.
//!
//! An operator that sorts by time holds the rows at exactly the watermark, because more rows with that time may follow.
//! The report lets it emit them. A source is settled when a poll finds nothing. If it always finds rows while an empty
//! partition holds back the watermark, it counts as settled after [`STALLED_MS`].

use crate::frame::END_OF_TIME;
use crate::task::NO_WATERMARK;

/// If the watermark does not move for this long, downstream operators may emit the rows whose time equals it. This is
/// Flink's default watermark interval.
const STALLED_MS: i64 = 200;

/// Decides when a source reports that it has no more rows for now, so that operators may emit rows at exactly the
/// watermark.
#[derive(Debug, Default)]
pub struct SettledTimeTracker {
    /// Whether a downstream operator emits rows in time order, and so must be notified when the source has no more rows
    /// for now.
    is_enabled: bool,
    /// The watermark at which the source last reported that it has no more rows for now; None if there were rows since.
    sent_watermark: Option<i64>,
    unchanged_watermark: Option<UnchangedWatermark>,
}

/// The last watermark, and the processing time since which it has not moved.
#[derive(Debug)]
struct UnchangedWatermark {
    watermark: i64,
    since_ms: i64,
}

impl SettledTimeTracker {
    pub fn new(is_enabled: bool) -> SettledTimeTracker {
        SettledTimeTracker { is_enabled, ..SettledTimeTracker::default() }
    }

    /// Records that new rows or a new watermark were emitted.
    pub fn record_activity(&mut self) {
        self.sent_watermark = None;
    }

    /// Whether to report now that the source has no more rows at this watermark. If true, the caller must send that
    /// message.
    pub fn claim_settled_report(&mut self, watermark: i64) -> bool {
        let is_finite = !matches!(watermark, NO_WATERMARK | END_OF_TIME);
        if !self.is_enabled || !is_finite {
            return false;
        }

        let is_already_reported = self.sent_watermark == Some(watermark);
        self.sent_watermark = Some(watermark);
        !is_already_reported
    }

    /// Whether the watermark has not moved for too long.
    pub fn track_watermark_and_check_stalled(&mut self, watermark: i64, now_ms: i64) -> bool {
        match self.unchanged_watermark {
            Some(UnchangedWatermark { watermark: last_watermark, since_ms }) if last_watermark == watermark => {
                self.is_enabled && now_ms.saturating_sub(since_ms) >= STALLED_MS
            }
            _ => {
                self.unchanged_watermark = Some(UnchangedWatermark { watermark, since_ms: now_ms });
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settled_is_reported_once_until_new_rows_arrive() {
        let mut settling = SettledTimeTracker::new(true);
        assert_eq!(
            [
                settling.claim_settled_report(i64::MIN),
                settling.claim_settled_report(5),
                settling.claim_settled_report(5)
            ],
            [false, true, false]
        );
        settling.record_activity();
        assert_eq!(
            [settling.claim_settled_report(5), settling.claim_settled_report(5), settling.claim_settled_report(6)],
            [true, false, true]
        );
        settling.record_activity();
        assert!(!settling.claim_settled_report(END_OF_TIME));
        assert!(!SettledTimeTracker::new(false).claim_settled_report(5), "nobody waits for it");
    }

    #[test]
    fn silent_partition_does_not_hold_rows_forever_while_others_are_read() {
        let mut settling = SettledTimeTracker::new(true);
        let overdue: Vec<bool> = (0..5).map(|step| settling.track_watermark_and_check_stalled(7, step * 100)).collect();
        assert_eq!(overdue, [false, false, true, true, true]);
        assert!(!settling.track_watermark_and_check_stalled(8, 500));
    }
}
