//! The watermarks of a source's partitions, and which partitions have exceeded the idle timeout.
//!
//! Only time in which the source had nothing at all to read counts towards the timeout. Partitions are read in turn, so
//! while one has rows another may be waiting to be read, and a backpressured task reads none. So a partition with rows
//! is never idle. The cost: if one partition always has rows, an empty one holds back the watermark until the source
//! has caught up.
//!
//! That time is the *wait clock*, `waited_ms`, on which all timeouts here are measured. A partition is active, idle (it
//! does not hold back the merged watermark) or closed. Methods return how the merged watermark has changed.

use crate::frame::END_OF_TIME;
use crate::task::NO_WATERMARK;
use crate::time::{WatermarkChange, WatermarkMerger};

/// After a restart it may be unknown whether a partition has had rows with a correct time. It then needs this many
/// far-future rows to become idle, so that one such row does not make its other rows late.
const FUTURE_ROWS_AFTER_RESTART: u64 = 5;

/// Merges the watermarks of a source's partitions, and tracks which partitions are idle.
#[derive(Default)]
pub struct PartitionWatermarks {
    /// Takes the minimum over the active partitions. To it, a partition is a "channel" and the source is the "task".
    merger: WatermarkMerger,
    /// The watermark of each partition, as passed to the source; `END_OF_TIME` for a closed one.
    watermarks: Vec<i64>,
    /// The wait clock: the total time in which the source had nothing to read.
    waited_ms: u64,
    /// The wait clock at the last rows from any partition.
    last_rows_at: u64,
    /// For each partition, the wait clock at its last rows. None if it is closed or has timed out.
    last_active_at: Vec<Option<u64>>,
    /// The wait clock when the last active partition timed out or was closed.
    all_idle_since: Option<u64>,
    /// The greatest watermark before a restart. Event time advances to it when all partitions are idle, as it would
    /// have then.
    restored_watermark: Option<i64>,
    /// Whether a partition had a watermark before a restart, or before it was closed for being idle.
    pub has_forgotten_watermarks: bool,
    /// Whether the source has restored the watermarks of single partitions.
    has_restored_partitions: bool,
    /// For each partition without a watermark, the number of its far-future rows.
    future_rows: Vec<u64>,
}

impl PartitionWatermarks {
    pub fn watermarks(&self) -> &[i64] {
        &self.watermarks
    }

    /// The combined watermark of all partitions.
    pub fn merged_watermark(&self) -> i64 {
        self.merger.merged_watermark().unwrap_or(NO_WATERMARK)
    }

    pub fn greatest_watermark(&self) -> Option<i64> {
        self.merger.greatest_watermark().max(self.restored_watermark)
    }

    /// Once no partition is active, advances to the greatest watermark, in whichever order they were closed.
    pub fn advance_to_greatest_if_all_idle(&mut self) -> WatermarkChange {
        match self.greatest_watermark() {
            Some(greatest) if !self.has_active_partition() => self.merger.raise_watermark(greatest),
            _ => WatermarkChange::None,
        }
    }

    pub fn restore_greatest_watermark(&mut self, watermark: Option<i64>) {
        self.restored_watermark = watermark;
        self.has_forgotten_watermarks |= watermark.is_some();
    }

    /// Whether more than one partition can still have rows.
    pub fn has_multiple_open_partitions(&self) -> bool {
        self.watermarks.iter().filter(|watermark| **watermark != END_OF_TIME).take(2).count() > 1
    }

    pub fn open_partition(&mut self, partition: usize) {
        self.merger.open_channel(partition);
        self.watermarks.resize(self.watermarks.len().max(partition + 1), NO_WATERMARK);
        self.last_active_at.resize(self.watermarks.len(), None);
        self.future_rows.resize(self.watermarks.len(), 0);

        self.watermarks[partition] = NO_WATERMARK;
        self.future_rows[partition] = 0;
        self.all_idle_since = None;
        self.last_active_at[partition] = Some(self.waited_ms);
    }

    /// Opens a partition with a restored watermark.
    pub fn open_partition_at(&mut self, partition: usize, watermark: i64) {
        self.open_partition(partition);
        self.merger.open_channel_at(partition, watermark);
        self.watermarks[partition] = watermark;
        self.has_restored_partitions = true;
    }

    pub fn close_partition(&mut self, partition: usize) -> WatermarkChange {
        self.watermarks[partition] = END_OF_TIME;
        self.last_active_at[partition] = None;
        self.merger.close_channel(partition)
    }

    /// Marks the source as idle if it has no active partition and expects none soon.
    pub fn mark_source_idle_if_inactive(&mut self) -> WatermarkChange {
        if self.has_active_partition() { WatermarkChange::None } else { self.merger.mark_task_idle() }
    }

    /// Marks the source as idle, so that downstream operators ignore it until one of its partitions advances.
    pub fn mark_source_idle(&mut self) -> WatermarkChange {
        self.merger.mark_task_idle()
    }

    /// Records that the partition had rows, even if they do not advance its watermark.
    pub fn record_activity(&mut self, partition: usize) {
        self.last_rows_at = self.waited_ms;
        self.last_active_at[partition] = Some(self.waited_ms);
    }

    pub fn advance_watermark(&mut self, partition: usize, watermark: i64) -> WatermarkChange {
        let current = &mut self.watermarks[partition];
        *current = watermark.max(*current);
        self.merger.advance_channel(partition, watermark)
    }

    /// Records a batch whose times were all too far in the future. A partition that has never had other rows comes from
    /// a wrong clock. It is marked idle, or it would hold back the watermark forever.
    pub fn record_future_rows(&mut self, partition: usize, rows: u64) -> WatermarkChange {
        if self.watermarks[partition] != NO_WATERMARK {
            return WatermarkChange::None;
        }

        self.future_rows[partition] += rows;
        // The missing watermark proves that there were no other rows only if no watermark was lost.
        let knows_history = !self.has_forgotten_watermarks || self.has_restored_partitions;
        if knows_history || self.future_rows[partition] >= FUTURE_ROWS_AFTER_RESTART {
            self.merger.mark_channel_idle(partition)
        } else {
            WatermarkChange::None
        }
    }

    /// Marks the partition as idle until its next watermark.
    pub fn mark_partition_idle(&mut self, partition: usize) -> WatermarkChange {
        self.merger.mark_channel_idle(partition)
    }

    /// How long the source has had nothing to read since its last rows.
    pub fn waited_ms_since_last_rows(&self) -> u64 {
        self.waited_ms - self.last_rows_at
    }

    /// Records that the source had nothing to read for another `ms`.
    pub fn add_time_without_input(&mut self, ms: u64) {
        self.waited_ms += ms;
    }

    /// Marks partitions as idle after the timeout without rows, and likewise a source without partitions. Must be
    /// called until it returns `WatermarkChange::None`.
    pub fn apply_idle_timeout(&mut self, timeout_ms: u64) -> WatermarkChange {
        for partition in 0..self.last_active_at.len() {
            let Some(active_at) = self.last_active_at[partition] else { continue };
            if self.waited_ms - active_at < timeout_ms {
                continue;
            }

            match self.time_out_partition(partition) {
                WatermarkChange::None => {}
                change => return change,
            }
        }

        self.apply_source_idle_timeout(timeout_ms)
    }

    fn time_out_partition(&mut self, partition: usize) -> WatermarkChange {
        self.last_active_at[partition] = None;
        // When all partitions are idle, the merger advances to the greatest watermark. Give the last one the
        // watermark from before the restart, so that it counts too.
        if let Some(restored) = self.restored_watermark
            && !self.has_active_partition()
        {
            self.merger.open_channel_at(partition, restored.max(self.watermarks[partition]));
        }
        self.merger.mark_channel_idle(partition)
    }

    fn apply_source_idle_timeout(&mut self, timeout_ms: u64) -> WatermarkChange {
        if self.has_active_partition() {
            self.all_idle_since = None;
            return WatermarkChange::None;
        }

        let all_idle_since = *self.all_idle_since.get_or_insert(self.waited_ms);
        if self.waited_ms - all_idle_since >= timeout_ms { self.merger.mark_task_idle() } else { WatermarkChange::None }
    }

    fn has_active_partition(&self) -> bool {
        self.last_active_at.iter().any(Option::is_some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: u64 = 1000;

    #[test]
    fn partitions_that_wait_to_be_read_never_become_idle() {
        let mut partitions = PartitionWatermarks::default();
        (0..3).for_each(|partition| partitions.open_partition(partition));
        // Reading partition 0 takes long, by itself or through backpressure; none of that time counts towards the idle
        // timeout.
        for watermark in 0..10_000 {
            partitions.record_activity(0);
            assert_eq!(partitions.advance_watermark(0, watermark), WatermarkChange::None);
            assert_eq!(partitions.apply_idle_timeout(TIMEOUT), WatermarkChange::None);
        }
        partitions.close_partition(0);
        partitions.record_activity(1);
        assert_eq!(partitions.advance_watermark(1, 20), WatermarkChange::None, "lane 2 still holds it back");
        assert_eq!(partitions.advance_watermark(2, 7), WatermarkChange::Advanced(7));
    }

    #[test]
    fn empty_partition_becomes_idle_while_another_has_occasional_rows() {
        let mut partitions = PartitionWatermarks::default();
        partitions.open_partition(0);
        partitions.open_partition(1);
        for second in 0..9 {
            partitions.record_activity(0);
            assert_eq!(partitions.advance_watermark(0, second), WatermarkChange::None);
            partitions.add_time_without_input(100);
            assert_eq!(partitions.apply_idle_timeout(TIMEOUT), WatermarkChange::None);
        }
        partitions.record_activity(0);
        partitions.add_time_without_input(100);
        assert_eq!(partitions.apply_idle_timeout(TIMEOUT), WatermarkChange::Advanced(8));
        assert_eq!(partitions.apply_idle_timeout(TIMEOUT), WatermarkChange::None);
        // Even rows without a timestamp make the partition active again.
        partitions.record_activity(1);
        partitions.add_time_without_input(TIMEOUT);
        assert_eq!(
            partitions.apply_idle_timeout(TIMEOUT),
            WatermarkChange::Idle(None),
            "both, and lane 0 was the furthest"
        );
    }

    #[test]
    fn partition_with_a_wrong_clock_does_not_hold_back_others() {
        let mut partitions = PartitionWatermarks::default();
        partitions.open_partition(0);
        partitions.open_partition(1);
        assert_eq!(partitions.advance_watermark(0, 5), WatermarkChange::None);
        assert_eq!(partitions.record_future_rows(1, 1), WatermarkChange::Advanced(5));
        assert_eq!(partitions.record_future_rows(0, 1), WatermarkChange::None, "it has had others");
        assert_eq!(partitions.advance_watermark(1, 7), WatermarkChange::None, "its clock is right now");
        assert_eq!(partitions.advance_watermark(0, 9), WatermarkChange::Advanced(7));
    }

    #[test]
    fn after_a_restart_only_several_future_rows_make_a_partition_idle() {
        let mut partitions = PartitionWatermarks::default();
        partitions.restore_greatest_watermark(Some(3));
        (0..2).for_each(|partition| partitions.open_partition(partition));
        partitions.advance_watermark(0, 5);

        assert_eq!(partitions.record_future_rows(1, 4), WatermarkChange::None);
        assert_eq!(partitions.record_future_rows(1, 1), WatermarkChange::Advanced(5));
    }

    #[test]
    fn source_that_expects_no_partitions_is_idle_until_it_has_one() {
        let mut partitions = PartitionWatermarks::default();
        assert_eq!(partitions.mark_source_idle_if_inactive(), WatermarkChange::Idle(None));
        assert_eq!(partitions.mark_source_idle_if_inactive(), WatermarkChange::None, "it has been said");
        partitions.open_partition(0);
        assert_eq!(partitions.mark_source_idle_if_inactive(), WatermarkChange::None, "it has one now");
        assert_eq!(partitions.advance_watermark(0, 5), WatermarkChange::Advanced(5));
    }

    #[test]
    fn source_without_partitions_is_idle_after_the_timeout() {
        let mut partitions = PartitionWatermarks::default();
        assert_eq!(partitions.apply_idle_timeout(TIMEOUT), WatermarkChange::None);
        partitions.add_time_without_input(TIMEOUT - 1);
        assert_eq!(partitions.apply_idle_timeout(TIMEOUT), WatermarkChange::None);
        partitions.add_time_without_input(1);
        assert_eq!(partitions.apply_idle_timeout(TIMEOUT), WatermarkChange::Idle(None));
        partitions.open_partition(0);
        assert_eq!(partitions.apply_idle_timeout(TIMEOUT), WatermarkChange::None);
        assert_eq!(partitions.advance_watermark(0, 5), WatermarkChange::Advanced(5));
        partitions.add_time_without_input(TIMEOUT);
        assert_eq!(partitions.apply_idle_timeout(TIMEOUT), WatermarkChange::Idle(None));
    }
}
