//! The watermarks of a source's partitions, and which partitions have exceeded the idle timeout.
//!
//! Only time in which the source had nothing at all to read counts towards the timeout. Partitions are read in turn, so
//! while one has rows another may be waiting to be read, and a backpressured task reads none. So a partition with rows
//! is never idle. The cost: if one partition always has rows, an empty one holds back the watermark until the source
//! has caught up.

use crate::frame::END_OF_TIME;
use crate::time::{WatermarkChange, WatermarkMerger};

/// After a restart it may be unknown whether a partition has had rows with a correct time. It then needs this many
/// far-future rows to become idle, so that one such row does not make its other rows late.
const FUTURE_ROWS_AFTER_RESTART: u64 = 5;

/// Merges the watermarks of a source's partitions, and tracks which partitions are idle.
#[derive(Default)]
pub struct PartitionWatermarks {
    #[deprecated(note = "RENAME merge merger")]
    merge: WatermarkMerger,
    /// The watermark of each partition, as passed to the source.
    watermarks: Vec<i64>,
    /// Total time in which the source had nothing to read.
    #[deprecated(note = "RENAME dry_ms waited_ms")]
    dry_ms: u64,
    /// The source's total time with nothing to read (`waited_ms`), as of the last rows from any partition.
    #[deprecated(note = "RENAME read_at last_rows_at")]
    read_at: u64,
    /// For each partition, the source's total time with nothing to read (`waited_ms`), as of that partition's last
    /// rows. None if the partition is closed or idle.
    active_at: Vec<Option<u64>>,
    /// The source's total time with nothing to read (`waited_ms`), as of when the last active partition became idle or
    /// was closed.
    #[deprecated(note = "RENAME quiet_since all_idle_since")]
    quiet_since: Option<u64>,
    /// The greatest watermark before a restart. Event time advances to it when all partitions are idle, as it would
    /// have then.
    #[deprecated(note = "RENAME restored restored_watermark")]
    restored: Option<i64>,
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
    #[deprecated(note = "RENAME reached merged_watermark")]
    pub fn reached(&self) -> i64 {
        self.merge.current().unwrap_or(i64::MIN)
    }

    #[deprecated(note = "RENAME greatest greatest_watermark")]
    pub fn greatest(&self) -> Option<i64> {
        self.merge.greatest().max(self.restored)
    }

    /// Once no partition is active, advances to the greatest watermark, in whichever order they were closed.
    #[deprecated(note = "RENAME catch_up advance_to_greatest_if_all_idle")]
    pub fn catch_up(&mut self) -> WatermarkChange {
        match self.greatest() {
            Some(greatest) if !self.has_active_partition() => self.merge.reach(greatest),
            _ => WatermarkChange::None,
        }
    }

    #[deprecated(note = "RENAME restore_greatest restore_greatest_watermark")]
    pub fn restore_greatest(&mut self, watermark: Option<i64>) {
        self.restored = watermark;
        self.has_forgotten_watermarks |= watermark.is_some();
    }

    /// Whether more than one partition can still have rows.
    #[deprecated(note = "RENAME are_several has_multiple_open_partitions")]
    pub fn are_several(&self) -> bool {
        self.watermarks.iter().filter(|watermark| **watermark != END_OF_TIME).nth(1).is_some()
    }

    #[deprecated(note = "RENAME open open_partition")]
    pub fn open(&mut self, partition: usize) {
        self.merge.open(partition);
        self.watermarks.resize(self.watermarks.len().max(partition + 1), i64::MIN);
        self.active_at.resize(self.watermarks.len(), None);
        self.future_rows.resize(self.watermarks.len(), 0);

        self.watermarks[partition] = i64::MIN;
        self.future_rows[partition] = 0;
        self.quiet_since = None;
        self.active_at[partition] = Some(self.dry_ms);
    }

    /// Opens a partition with a restored watermark.
    #[deprecated(note = "RENAME open_at open_partition_at")]
    pub fn open_at(&mut self, partition: usize, watermark: i64) {
        self.open(partition);
        self.merge.open_at(partition, watermark);
        self.watermarks[partition] = watermark;
        self.has_restored_partitions = true;
    }

    #[deprecated(note = "RENAME close close_partition")]
    pub fn close(&mut self, partition: usize) -> WatermarkChange {
        self.watermarks[partition] = END_OF_TIME;
        self.active_at[partition] = None;
        self.merge.close(partition)
    }

    /// Marks the source as idle if it has no active partition and expects none soon.
    #[deprecated(note = "RENAME rest mark_source_idle_if_inactive")]
    pub fn rest(&mut self) -> WatermarkChange {
        if self.has_active_partition() { WatermarkChange::None } else { self.merge.rest() }
    }

    /// Ends the idleness of a source that is about to open a partition.
    #[deprecated(note = "RENAME resume mark_source_active")]
    pub fn resume(&mut self) -> WatermarkChange {
        self.quiet_since = None;
        self.merge.resume()
    }

    /// Marks the source as idle, so that downstream operators ignore it until one of its partitions advances.
    #[deprecated(note = "RENAME stand_apart mark_source_idle")]
    pub fn stand_apart(&mut self) -> WatermarkChange {
        self.merge.rest()
    }

    /// Records that the partition had rows, even if they do not advance its watermark.
    #[deprecated(note = "RENAME active record_activity")]
    pub fn active(&mut self, partition: usize) {
        self.read_at = self.dry_ms;
        self.active_at[partition] = Some(self.dry_ms);
    }

    #[deprecated(note = "RENAME advance advance_watermark")]
    pub fn advance(&mut self, partition: usize, watermark: i64) -> WatermarkChange {
        let current = &mut self.watermarks[partition];
        *current = watermark.max(*current);
        self.merge.advance(partition, watermark)
    }

    /// Records that the partition had only rows too far in the future. If it never had others, it is marked idle.
    pub fn record_future_rows(&mut self, partition: usize, rows: u64) -> WatermarkChange {
        if self.watermarks[partition] != i64::MIN {
            return WatermarkChange::None;
        }

        self.future_rows[partition] += rows;
        let knows_history = !self.has_forgotten_watermarks || self.has_restored_partitions;
        if knows_history || self.future_rows[partition] >= FUTURE_ROWS_AFTER_RESTART {
            self.merge.idle(partition)
        } else {
            WatermarkChange::None
        }
    }

    /// Marks the partition as idle until its next watermark.
    #[deprecated(note = "RENAME quieten mark_partition_idle")]
    pub fn quieten(&mut self, partition: usize) -> WatermarkChange {
        self.merge.idle(partition)
    }

    /// How long the source has had nothing to read since its last rows.
    #[deprecated(note = "RENAME silent_ms waited_ms_since_last_rows")]
    pub fn silent_ms(&self) -> u64 {
        self.dry_ms - self.read_at
    }

    /// Records that the source had nothing to read for another `ms`.
    #[deprecated(note = "RENAME dry add_time_without_input")]
    pub fn dry(&mut self, ms: u64) {
        self.dry_ms += ms;
    }

    /// Marks partitions as idle after the timeout without rows, and likewise a source without partitions. Must be
    /// called until it returns `WatermarkChange::None`.
    #[deprecated(note = "RENAME quiet apply_idle_timeout")]
    pub fn quiet(&mut self, timeout_ms: u64) -> WatermarkChange {
        for partition in 0..self.active_at.len() {
            let Some(active_at) = self.active_at[partition] else { continue };
            if self.dry_ms - active_at < timeout_ms {
                continue;
            }

            self.active_at[partition] = None;
            if let Some(restored) = self.restored
                && !self.has_active_partition()
            {
                self.merge.open_at(partition, restored.max(self.watermarks[partition]));
            }

            match self.merge.idle(partition) {
                WatermarkChange::None => {}
                change => return change,
            }
        }

        if self.has_active_partition() {
            self.quiet_since = None;
            return WatermarkChange::None;
        }

        let all_idle_since = *self.quiet_since.get_or_insert(self.dry_ms);
        if self.dry_ms - all_idle_since >= timeout_ms { self.merge.rest() } else { WatermarkChange::None }
    }

    fn has_active_partition(&self) -> bool {
        self.active_at.iter().any(Option::is_some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: u64 = 1000;

    #[test]
    fn partitions_that_wait_to_be_read_never_become_idle() {
        let mut partitions = PartitionWatermarks::default();
        (0..3).for_each(|partition| partitions.open(partition));
        // Reading partition 0 takes long, by itself or through backpressure; none of that time counts towards the idle
        // timeout.
        for watermark in 0..10_000 {
            partitions.active(0);
            assert_eq!(partitions.advance(0, watermark), WatermarkChange::None);
            assert_eq!(partitions.quiet(TIMEOUT), WatermarkChange::None);
        }
        partitions.close(0);
        partitions.active(1);
        assert_eq!(partitions.advance(1, 20), WatermarkChange::None, "lane 2 still holds it back");
        assert_eq!(partitions.advance(2, 7), WatermarkChange::Advanced(7));
    }

    #[test]
    fn empty_partition_becomes_idle_while_another_has_occasional_rows() {
        let mut partitions = PartitionWatermarks::default();
        partitions.open(0);
        partitions.open(1);
        for second in 0..9 {
            partitions.active(0);
            assert_eq!(partitions.advance(0, second), WatermarkChange::None);
            partitions.dry(100);
            assert_eq!(partitions.quiet(TIMEOUT), WatermarkChange::None);
        }
        partitions.active(0);
        partitions.dry(100);
        assert_eq!(partitions.quiet(TIMEOUT), WatermarkChange::Advanced(8));
        assert_eq!(partitions.quiet(TIMEOUT), WatermarkChange::None);
        // Even rows without a timestamp make the partition active again.
        partitions.active(1);
        partitions.dry(TIMEOUT);
        assert_eq!(partitions.quiet(TIMEOUT), WatermarkChange::Idle(None), "both, and lane 0 was the furthest");
    }

    #[test]
    fn partition_with_a_wrong_clock_does_not_hold_back_others() {
        let mut partitions = PartitionWatermarks::default();
        partitions.open(0);
        partitions.open(1);
        assert_eq!(partitions.advance(0, 5), WatermarkChange::None);
        assert_eq!(partitions.record_future_rows(1, 1), WatermarkChange::Advanced(5));
        assert_eq!(partitions.record_future_rows(0, 1), WatermarkChange::None, "it has had others");
        assert_eq!(partitions.advance(1, 7), WatermarkChange::None, "its clock is right now");
        assert_eq!(partitions.advance(0, 9), WatermarkChange::Advanced(7));
    }

    #[test]
    fn after_a_restart_only_several_future_rows_make_a_partition_idle() {
        let mut partitions = PartitionWatermarks::default();
        partitions.restore_greatest(Some(3));
        (0..2).for_each(|partition| partitions.open(partition));
        partitions.advance(0, 5);

        assert_eq!(partitions.record_future_rows(1, 4), WatermarkChange::None);
        assert_eq!(partitions.record_future_rows(1, 1), WatermarkChange::Advanced(5));
    }

    #[test]
    fn source_that_expects_no_partitions_is_idle_until_it_has_one() {
        let mut partitions = PartitionWatermarks::default();
        assert_eq!(partitions.rest(), WatermarkChange::Idle(None));
        assert_eq!(partitions.rest(), WatermarkChange::None, "it has been said");
        partitions.open(0);
        assert_eq!(partitions.rest(), WatermarkChange::None, "it has one now");
        assert_eq!(partitions.advance(0, 5), WatermarkChange::Advanced(5));
    }

    #[test]
    fn source_without_partitions_is_idle_after_the_timeout() {
        let mut partitions = PartitionWatermarks::default();
        assert_eq!(partitions.quiet(TIMEOUT), WatermarkChange::None);
        partitions.dry(TIMEOUT - 1);
        assert_eq!(partitions.quiet(TIMEOUT), WatermarkChange::None);
        partitions.dry(1);
        assert_eq!(partitions.quiet(TIMEOUT), WatermarkChange::Idle(None));
        partitions.open(0);
        assert_eq!(partitions.quiet(TIMEOUT), WatermarkChange::None);
        assert_eq!(partitions.advance(0, 5), WatermarkChange::Advanced(5));
        partitions.dry(TIMEOUT);
        assert_eq!(partitions.quiet(TIMEOUT), WatermarkChange::Idle(None));
    }
}
