//! The watermark of a bounded input with out-of-order rows, such that a misplaced row in a file is not late.
//!
//! The watermark never passes the oldest of the recent rows, which are the last [`RECENT_ROWS`] or
//! [`RECENT_ROWS_AFTER_PRESCAN`]. So those rows may be in any order, and a single far-future time has no effect. The
//! source must report older rows that are further ahead in the input
//! ([`crate::connector::PartitionTimes::continue_prescan`]).
//!
//! An input that has nothing to read for a while may be live, with users watching its windows. Its rows then count as
//! recent only for [`RECENT_AGE_MS_MAX`].

use crate::task::NO_WATERMARK;
use crate::time::WatermarkChange;
use std::collections::VecDeque;

/// The watermark of a bounded input never passes the oldest of this many most recent rows. They are about 10 MB of
/// sensor data, so even a small device has memory for their windows.
pub const RECENT_ROWS: u64 = 1 << 17;

/// If the input was pre-scanned, the watermark never passes the oldest of this many most recent rows. Their windows fit
/// into the CPU cache.
pub const RECENT_ROWS_AFTER_PRESCAN: u64 = 1 << 15;

/// While the input has nothing to read, rows stop being recent this long after they were read.
const RECENT_AGE_MS_MAX: i64 = 1_000;

/// A batch that a source read recently: its position in the input, when it was read, and its minimum event time.
#[derive(Clone, Copy, Debug)]
struct RecentBatch {
    /// Number of rows read up to the end of the batch.
    end_row: u64,
    read_at: i64,
    oldest_ms: i64,
}

/// Holds a bounded source's watermark at the oldest of its recent rows, so that rows slightly out of order are not
/// late.
pub struct RecentRowsWatermark {
    /// The watermark never passes the oldest of this many most recent rows.
    recent_row_count: u64,
    rows_read: u64,
    /// A monotonic queue for the minimum event time of the recent batches: a batch is dropped when a later one has
    /// older rows.
    batches: VecDeque<RecentBatch>,
    /// Whether any rows have dropped out of the sliding window of recent rows.
    has_expired_rows: bool,
    /// The merged watermark of the partitions, and the last watermark sent downstream.
    merged_watermark: Option<i64>,
    sent_watermark: Option<i64>,
    is_idle: bool,
}

impl RecentRowsWatermark {
    pub fn new(recent_row_count: u64) -> RecentRowsWatermark {
        RecentRowsWatermark {
            recent_row_count,
            rows_read: 0,
            batches: VecDeque::new(),
            has_expired_rows: false,
            merged_watermark: None,
            sent_watermark: None,
            is_idle: false,
        }
    }

    /// Records a batch. `oldest_ms` is its minimum event time, if it has one.
    pub fn record_batch(&mut self, rows: u64, oldest_ms: Option<i64>, now_ms: i64) {
        self.rows_read += rows;
        if let Some(oldest_ms) = oldest_ms {
            while self.batches.pop_back_if(|batch| batch.oldest_ms >= oldest_ms).is_some() {}
            self.batches.push_back(RecentBatch { end_row: self.rows_read, read_at: now_ms, oldest_ms });
        }

        // Expire the batches that are no longer among the recent rows.
        while self.batches.pop_front_if(|batch| batch.end_row + self.recent_row_count <= self.rows_read).is_some() {}
        self.has_expired_rows |= self.rows_read >= self.recent_row_count;
    }

    /// Handles a poll that found nothing to read, by expiring batches older than `RECENT_AGE_MS_MAX`.
    pub fn expire_old_batches(&mut self, now_ms: i64) -> WatermarkChange {
        while self.batches.pop_front_if(|batch| batch.read_at.saturating_add(RECENT_AGE_MS_MAX) <= now_ms).is_some() {
            self.has_expired_rows = true;
        }
        self.advance_watermark()
    }

    /// Limits a change of the partitions' merged watermark, so that it does not pass the oldest recent row.
    pub fn limit_to_oldest_recent_row(&mut self, change: WatermarkChange) -> WatermarkChange {
        match change {
            WatermarkChange::None => self.advance_watermark(),
            WatermarkChange::Advanced(watermark) => {
                self.merged_watermark = Some(watermark);
                let was_idle = std::mem::replace(&mut self.is_idle, false);
                match self.advance_watermark() {
                    // Resend the watermark: downstream operators treat this source as active again only after one.
                    WatermarkChange::None if was_idle => {
                        WatermarkChange::Advanced(self.sent_watermark.unwrap_or(NO_WATERMARK))
                    }
                    change => change,
                }
            }
            WatermarkChange::Idle(last_watermark) => {
                self.is_idle = true;
                self.merged_watermark = last_watermark.or(self.merged_watermark);
                // No more rows are expected, so the recent ones stop holding back the watermark.
                self.batches.clear();
                self.has_expired_rows = true;

                match self.advance_watermark() {
                    WatermarkChange::Advanced(watermark) => WatermarkChange::Idle(Some(watermark)),
                    _ => WatermarkChange::Idle(None),
                }
            }
        }
    }

    fn advance_watermark(&mut self) -> WatermarkChange {
        // While all rows are still recent, a row of any time may follow.
        if !self.has_expired_rows {
            return WatermarkChange::None;
        }

        let Some(merged_watermark) = self.merged_watermark else { return WatermarkChange::None };
        let watermark = self.batches.front().map_or(merged_watermark, |batch| merged_watermark.min(batch.oldest_ms));
        if self.sent_watermark.is_some_and(|sent| watermark <= sent) {
            return WatermarkChange::None;
        }

        self.sent_watermark = Some(watermark);
        WatermarkChange::Advanced(watermark)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    const BATCH: u64 = 8192;

    #[test]
    fn no_watermark_is_sent_until_enough_rows_are_read() {
        let mut recent = RecentRowsWatermark::new(RECENT_ROWS);
        for batch in 0..RECENT_ROWS / BATCH - 1 {
            recent.record_batch(BATCH, Some(batch as i64), 0);
            assert_eq!(
                recent.limit_to_oldest_recent_row(WatermarkChange::Advanced(batch as i64)),
                WatermarkChange::None
            );
        }
        recent.record_batch(BATCH, Some(15), 0);
        assert_eq!(recent.limit_to_oldest_recent_row(WatermarkChange::Advanced(15)), WatermarkChange::Advanced(0));
        recent.record_batch(BATCH, Some(16), 0);
        assert_eq!(
            recent.limit_to_oldest_recent_row(WatermarkChange::None),
            WatermarkChange::Advanced(1),
            "the first batch does not count any more"
        );
    }

    #[test]
    fn future_time_has_no_effect_and_old_time_holds_the_watermark_while_recent() {
        let mut recent = RecentRowsWatermark::new(RECENT_ROWS);
        let mut sent = Vec::new();
        for batch in 0..60 {
            let least = if batch == 20 { 3 } else { batch };
            recent.record_batch(BATCH, Some(least), 0);
            if let WatermarkChange::Advanced(watermark) =
                recent.limit_to_oldest_recent_row(WatermarkChange::Advanced(i64::MAX - 1))
            {
                sent.push((batch, watermark));
            }
        }
        // Batch 20 has an old row (time 3). The watermark is already at 4 by then, and must stay there for the next 16
        // batches.
        let at = |batch: i64| sent.iter().find(|(at, _)| *at == batch).map(|(_, watermark)| *watermark);
        assert_eq!((at(19), at(20), at(35), at(36)), (Some(4), None, None, Some(21)), "{sent:?}");
        assert_eq!(sent.last(), Some(&(59, 44)));
    }

    #[test]
    fn rows_of_a_waiting_input_stay_recent_for_a_second() {
        let mut recent = RecentRowsWatermark::new(RECENT_ROWS);
        recent.record_batch(2, Some(100), 5_000);
        assert_eq!(recent.limit_to_oldest_recent_row(WatermarkChange::Advanced(90)), WatermarkChange::None);
        assert_eq!(recent.expire_old_batches(5_999), WatermarkChange::None);
        recent.record_batch(1, Some(200), 5_999);
        assert_eq!(recent.limit_to_oldest_recent_row(WatermarkChange::Advanced(190)), WatermarkChange::None);
        assert_eq!(recent.expire_old_batches(6_000), WatermarkChange::Advanced(190));
        assert_eq!(recent.expire_old_batches(6_999), WatermarkChange::None);
    }

    #[test]
    fn idle_input_does_not_hold_back_the_watermark_until_it_has_rows() {
        let mut recent = RecentRowsWatermark::new(RECENT_ROWS);
        recent.record_batch(2, Some(100), 0);
        assert_eq!(recent.limit_to_oldest_recent_row(WatermarkChange::Advanced(90)), WatermarkChange::None);
        assert_eq!(recent.limit_to_oldest_recent_row(WatermarkChange::Idle(None)), WatermarkChange::Idle(Some(90)));
        recent.record_batch(2, Some(50), 0);
        assert_eq!(
            recent.limit_to_oldest_recent_row(WatermarkChange::Advanced(90)),
            WatermarkChange::Advanced(90),
            "it counts again"
        );
    }

    #[test]
    fn row_is_late_only_after_a_full_run_of_newer_rows() {
        for seed in 0..50 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let (mut recent, mut read, mut reached, mut sent) =
                (RecentRowsWatermark::new(RECENT_ROWS), Vec::new(), i64::MIN, i64::MIN);
            for batch in 0..200 {
                let rows = rng.random_range(1..3 * BATCH);
                let disorder = if rng.random_bool(0.03) { 2000 } else { 20 };
                let least = batch * 10 - rng.random_range(0..disorder);
                if least < sent {
                    let (mut newer, mut most) = (0, 0);
                    for (rows, before) in &read {
                        newer = if *before > least { newer + rows } else { 0 };
                        most = newer.max(most);
                    }
                    assert!(most >= RECENT_ROWS, "seed {seed}, batch {batch}: late behind {most} rows");
                }
                read.push((rows, least));
                recent.record_batch(rows, Some(least), 0);
                reached = reached.max(least);
                if let WatermarkChange::Advanced(watermark) =
                    recent.limit_to_oldest_recent_row(WatermarkChange::Advanced(reached))
                {
                    assert!(watermark > sent);
                    sent = watermark;
                }
            }
            assert!(sent > 1000, "seed {seed}: event time advances, to {sent}");
        }
    }
}
