//! What a checkpoint stores of a source's event time: one watermark, and the late rows that are held back ("parked").
//!
//! That watermark serves two purposes after a restart. Event time advances to it if all partitions stay idle. And
//! adding the watermark delay gives the time of the newest row, up to which downstream operators fill gaps. Some
//! connectors store each partition's watermark in their own read position; they need it only for the second purpose.

use super::{NO_ROW_YET, SourceEventTime};
use crate::error::Result;
use crate::frame::END_OF_TIME;
use crate::task::NO_WATERMARK;

impl SourceEventTime {
    /// The greatest watermark of any partition, also from before a restart. None if a checkpoint need not store it.
    pub fn greatest_watermark(&self) -> Option<i64> {
        if self.source_stores_watermarks {
            // The position has the partitions' watermarks, but the source may end without reopening a partition.
            return self.newest_row_watermark();
        }
        if self.is_bounded {
            // The watermarks of a bounded source trail its rows.
            return self.partitions.greatest_watermark().max(self.newest_row_watermark());
        }
        self.partitions.greatest_watermark()
    }

    /// The time of the newest row must survive a restart, so it is stored in the form of a watermark.
    fn newest_row_watermark(&self) -> Option<i64> {
        let newest_ms = self.newest_row_ms.filter(|ms| *ms > NO_ROW_YET)?;
        Some(newest_ms.saturating_sub(self.time_evaluator.as_ref()?.watermark_delay_ms()))
    }

    /// Restores the value of [`SourceEventTime::greatest_watermark`].
    pub fn restore_watermark(&mut self, watermark: Option<i64>) {
        let partition_watermark = if self.source_stores_watermarks { None } else { watermark };
        self.partitions.restore_greatest_watermark(partition_watermark);
        self.restore_newest_time(watermark);
    }

    /// Records that partitions had watermarks before a restart, also if these are not restored.
    pub fn record_restart(&mut self) {
        self.partitions.has_forgotten_watermarks = true;
    }

    /// Derives the time of the newest row from a restored watermark, because the input may end without another row.
    pub fn restore_newest_time(&mut self, watermark: Option<i64>) {
        let watermark = watermark.filter(|watermark| !matches!(*watermark, NO_WATERMARK | END_OF_TIME));
        if let Some(newest_ms) = &mut self.newest_row_ms
            && let Some(watermark) = watermark
            && let Some(evaluator) = &self.time_evaluator
        {
            *newest_ms = watermark.saturating_add(evaluator.watermark_delay_ms()).max(*newest_ms);
        }
    }

    /// Returns the checkpoint blob: the source's position plus the rows that have not been emitted yet.
    pub fn encode_position_with_parked_rows(&self, source_position: Vec<u8>) -> Result<Vec<u8>> {
        self.parked.prepend_to_position(source_position)
    }
}
