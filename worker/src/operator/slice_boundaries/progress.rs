//! The event-time progress of an operator that fills gaps in its input, and its encoding in checkpoints.

use crate::frame::END_OF_TIME;
use crate::time::IdleEventTime;

/// How far an operator has emitted rows in event time, and the time of its newest input row.
pub struct EventTimeProgress {
    /// The operator has emitted all rows up to this time.
    pub emitted_until_ms: i64,
    /// The time of the newest row in the whole input, up to which gaps are filled when the input ends. Sources send it
    /// as their last watermark, because the row itself may go to another subtask.
    pub newest_ms: i64,
    pub watermark: i64,
    /// Extrapolates event time from processing time while the input is idle.
    pub idle_clock: IdleEventTime,
}

/// The format version of the operator's checkpoint blob (its non-keyed state).
const VERSION: u8 = 1;

impl EventTimeProgress {
    pub fn new() -> EventTimeProgress {
        EventTimeProgress {
            emitted_until_ms: i64::MIN,
            newest_ms: i64::MIN,
            watermark: i64::MIN,
            idle_clock: IdleEventTime::default(),
        }
    }

    pub fn advance_watermark(&mut self, watermark: i64) {
        self.idle_clock.end_idle_period();
        self.watermark = self.watermark.max(watermark);
        if watermark != END_OF_TIME {
            // A watermark is at least 1 ms behind the newest row.
            self.newest_ms = self.newest_ms.max(watermark + 1);
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let times = [self.emitted_until_ms, self.newest_ms, self.watermark];
        [VERSION].into_iter().chain(times.into_iter().flat_map(i64::to_le_bytes)).collect()
    }

    /// Restores the progress from the checkpoint state of all old subtasks. None if any of it has an unknown format.
    pub fn restore(&mut self, blobs: &[Vec<u8>]) -> Option<()> {
        for blob in blobs {
            let ([emitted_until, newest, watermark], []) = blob.strip_prefix(&[VERSION])?.as_chunks() else {
                return None;
            };
            // Take the maximum, so that no subtask re-emits a row that an old subtask has emitted.
            self.emitted_until_ms = self.emitted_until_ms.max(i64::from_le_bytes(*emitted_until));
            self.newest_ms = self.newest_ms.max(i64::from_le_bytes(*newest));
            self.watermark = self.watermark.max(i64::from_le_bytes(*watermark));
        }
        Some(())
    }
}
