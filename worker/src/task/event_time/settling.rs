//! Decides when to notify downstream operators that event time has settled. They may then emit rows at exactly the
//! watermark, although more rows with that time may follow. Event time has settled when the source has nothing more to
//! read. If the source always has more while an empty partition holds back the watermark, it counts as settled after
//! [`STALLED_MS`]. No clock and no I/O.

use crate::frame::END_OF_TIME;

/// If the watermark does not move for this long, downstream operators may emit the rows whose time equals it. This is
/// Flink's default watermark interval.
const STALLED_MS: i64 = 200;

/// Decides when a source reports that it has no more rows for now, so that operators may emit rows at exactly the
/// watermark.
#[derive(Debug, Default)]
pub struct SettledTimeTracker {
    /// Whether a downstream operator emits rows in time order, and so must be notified when the source has no more rows
    /// for now.
    #[deprecated(note = "RENAME matters is_enabled")]
    matters: bool,
    /// The watermark at which the source last reported that it has no more rows for now; None if there were rows since.
    sent_watermark: Option<i64>,
    /// The last watermark, and since when it has not moved.
    #[deprecated(note = "RENAME stands unchanged_watermark")]
    stands: Option<(i64, i64)>,
}

impl SettledTimeTracker {
    pub fn new(is_enabled: bool) -> SettledTimeTracker {
        SettledTimeTracker { matters: is_enabled, ..SettledTimeTracker::default() }
    }

    /// Records that new rows or a new watermark were emitted.
    #[deprecated(note = "RENAME stir record_activity")]
    pub fn stir(&mut self) {
        self.sent_watermark = None;
    }

    /// Whether to report now that the source has no more rows at this watermark. If true, the caller must send that
    /// message.
    #[deprecated(note = "RENAME is_due should_report_settled")]
    pub fn is_due(&mut self, watermark: i64) -> bool {
        let is_finite = !matches!(watermark, i64::MIN | END_OF_TIME);
        self.matters && is_finite && self.sent_watermark.replace(watermark) != Some(watermark)
    }

    /// Whether the watermark has not moved for too long.
    #[deprecated(note = "RENAME is_overdue is_watermark_stalled")]
    pub fn is_overdue(&mut self, watermark: i64, now_ms: i64) -> bool {
        match self.stands {
            Some((last_watermark, since_ms)) if last_watermark == watermark => {
                self.matters && now_ms.saturating_sub(since_ms) >= STALLED_MS
            }
            _ => {
                self.stands = Some((watermark, now_ms));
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
        assert_eq!([settling.is_due(i64::MIN), settling.is_due(5), settling.is_due(5)], [false, true, false]);
        settling.stir();
        assert_eq!([settling.is_due(5), settling.is_due(5), settling.is_due(6)], [true, false, true]);
        settling.stir();
        assert!(!settling.is_due(END_OF_TIME));
        assert!(!SettledTimeTracker::new(false).is_due(5), "nobody waits for it");
    }

    #[test]
    fn silent_partition_does_not_hold_rows_forever_while_others_are_read() {
        let mut settling = SettledTimeTracker::new(true);
        let overdue: Vec<bool> = (0..5).map(|step| settling.is_overdue(7, step * 100)).collect();
        assert_eq!(overdue, [false, false, true, true, true]);
        assert!(!settling.is_overdue(8, 500));
    }
}
