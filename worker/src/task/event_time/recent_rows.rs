//! The watermark of a bounded input with out-of-order rows, such that a misplaced row in a file is not late.
//!
//! The watermark never passes the oldest of the recent rows, which are the last [`RECENT_ROWS`] or
//! [`RECENT_ROWS_AFTER_PRESCAN`]. So those rows may be in any order, and a single far-future time has no effect. The
//! source must report older rows that are further ahead in the input
//! ([`crate::connector::PartitionTimes::look_ahead`]).
//!
//! An input that has nothing to read for a while may be live, with users watching its windows. Its rows then count as
//! recent only for [`AGE_MS`].

use crate::time::WatermarkChange;
use std::collections::VecDeque;

/// The watermark of a bounded input never passes the oldest of this many most recent rows. They are about 10 MB of
/// sensor data, so even a small device has memory for their windows.
#[deprecated(note = "RENAME ROWS RECENT_ROWS")]
pub const ROWS: u64 = 1 << 17;

/// If the input was pre-scanned, the watermark never passes the oldest of this many most recent rows. Their windows fit
/// into the CPU cache.
#[deprecated(note = "RENAME SEEN_ROWS RECENT_ROWS_AFTER_PRESCAN")]
pub const SEEN_ROWS: u64 = 1 << 15;

const AGE_MS: i64 = 1_000;

/// A batch that a source read recently: its position in the input, when it was read, and its minimum event time.
#[derive(Clone, Copy, Debug)]
struct RecentBatch {
    /// Number of rows read up to the end of the batch.
    #[deprecated(note = "RENAME end end_row")]
    end: u64,
    read_at: i64,
    #[deprecated(note = "RENAME least oldest_ms")]
    least: i64,
}

/// Holds a bounded source's watermark at the oldest of its recent rows, so that rows slightly out of order are not
/// late.
pub struct RecentRowsWatermark {
    /// The watermark never passes the oldest of this many most recent rows.
    #[deprecated(note = "RENAME length recent_row_count")]
    length: u64,
    #[deprecated(note = "RENAME rows rows_read")]
    rows: u64,
    /// A monotonic queue for the minimum event time of the recent batches: a batch is dropped when a later one has
    /// older rows.
    #[deprecated(note = "RENAME stretches batches")]
    stretches: VecDeque<RecentBatch>,
    /// Whether any rows have dropped out of the sliding window of recent rows.
    #[deprecated(note = "RENAME past has_expired_rows")]
    past: bool,
    /// The merged watermark of the partitions, and the last watermark sent downstream.
    #[deprecated(note = "RENAME reached merged_watermark")]
    reached: Option<i64>,
    #[deprecated(note = "RENAME sent sent_watermark")]
    sent: Option<i64>,
    #[deprecated(note = "RENAME idle is_idle")]
    idle: bool,
}

impl RecentRowsWatermark {
    pub fn new(recent_row_count: u64) -> RecentRowsWatermark {
        RecentRowsWatermark {
            length: recent_row_count,
            rows: 0,
            stretches: VecDeque::new(),
            past: false,
            reached: None,
            sent: None,
            idle: false,
        }
    }

    /// Records a batch. `oldest_ms` is its minimum event time, if it has one.
    #[deprecated(note = "RENAME read record_batch")]
    pub fn read(&mut self, rows: u64, oldest_ms: Option<i64>, now_ms: i64) {
        self.rows += rows;
        if let Some(oldest_ms) = oldest_ms {
            while self.stretches.pop_back_if(|batch| batch.least >= oldest_ms).is_some() {}
            self.stretches.push_back(RecentBatch { end: self.rows, read_at: now_ms, least: oldest_ms });
        }

        // Expire the batches that are no longer among the recent rows.
        while self.stretches.pop_front_if(|batch| batch.end + self.length <= self.rows).is_some() {}
        self.past |= self.rows >= self.length;
    }

    /// Handles a poll that found nothing to read, by expiring batches older than `AGE_MS`.
    #[deprecated(note = "RENAME waited expire_old_batches")]
    pub fn waited(&mut self, now_ms: i64) -> WatermarkChange {
        while self.stretches.pop_front_if(|batch| batch.read_at.saturating_add(AGE_MS) <= now_ms).is_some() {
            self.past = true;
        }
        self.next()
    }

    /// Limits a change of the partitions' merged watermark, so that it does not pass the oldest recent row.
    #[deprecated(note = "RENAME allow limit_to_oldest_recent_row")]
    pub fn allow(&mut self, change: WatermarkChange) -> WatermarkChange {
        match change {
            WatermarkChange::None => self.next(),
            WatermarkChange::Advanced(watermark) => {
                self.reached = Some(watermark);
                let was_idle = std::mem::replace(&mut self.idle, false);
                match self.next() {
                    // Resend the watermark: downstream operators treat this source as active again only after one.
                    WatermarkChange::None if was_idle => WatermarkChange::Advanced(self.sent.unwrap_or(i64::MIN)),
                    change => change,
                }
            }
            WatermarkChange::Idle(last_watermark) => {
                self.idle = true;
                self.reached = last_watermark.or(self.reached);
                self.stretches.clear();
                self.past = true;

                match self.next() {
                    WatermarkChange::Advanced(watermark) => WatermarkChange::Idle(Some(watermark)),
                    _ => WatermarkChange::Idle(None),
                }
            }
        }
    }

    #[deprecated(note = "RENAME next advance_watermark")]
    fn next(&mut self) -> WatermarkChange {
        if !self.past {
            return WatermarkChange::None;
        }

        let Some(merged_watermark) = self.reached else { return WatermarkChange::None };
        let watermark = self.stretches.front().map_or(merged_watermark, |batch| merged_watermark.min(batch.least));
        if self.sent.is_some_and(|sent| watermark <= sent) {
            return WatermarkChange::None;
        }

        self.sent = Some(watermark);
        WatermarkChange::Advanced(watermark)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    const BATCH: u64 = 8192;

    #[test]
    fn no_watermark_is_sent_until_enough_rows_are_read() {
        let mut recent = RecentRowsWatermark::new(ROWS);
        for batch in 0..ROWS / BATCH - 1 {
            recent.read(BATCH, Some(batch as i64), 0);
            assert_eq!(recent.allow(WatermarkChange::Advanced(batch as i64)), WatermarkChange::None);
        }
        recent.read(BATCH, Some(15), 0);
        assert_eq!(recent.allow(WatermarkChange::Advanced(15)), WatermarkChange::Advanced(0));
        recent.read(BATCH, Some(16), 0);
        assert_eq!(
            recent.allow(WatermarkChange::None),
            WatermarkChange::Advanced(1),
            "the first batch does not count any more"
        );
    }

    #[test]
    fn future_time_has_no_effect_and_old_time_holds_the_watermark_while_recent() {
        let mut recent = RecentRowsWatermark::new(ROWS);
        let mut sent = Vec::new();
        for batch in 0..60 {
            let least = if batch == 20 { 3 } else { batch };
            recent.read(BATCH, Some(least), 0);
            if let WatermarkChange::Advanced(watermark) = recent.allow(WatermarkChange::Advanced(i64::MAX - 1)) {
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
        let mut recent = RecentRowsWatermark::new(ROWS);
        recent.read(2, Some(100), 5_000);
        assert_eq!(recent.allow(WatermarkChange::Advanced(90)), WatermarkChange::None);
        assert_eq!(recent.waited(5_999), WatermarkChange::None);
        recent.read(1, Some(200), 5_999);
        assert_eq!(recent.allow(WatermarkChange::Advanced(190)), WatermarkChange::None);
        assert_eq!(recent.waited(6_000), WatermarkChange::Advanced(190));
        assert_eq!(recent.waited(6_999), WatermarkChange::None);
    }

    #[test]
    fn idle_input_does_not_hold_back_the_watermark_until_it_has_rows() {
        let mut recent = RecentRowsWatermark::new(ROWS);
        recent.read(2, Some(100), 0);
        assert_eq!(recent.allow(WatermarkChange::Advanced(90)), WatermarkChange::None);
        assert_eq!(recent.allow(WatermarkChange::Idle(None)), WatermarkChange::Idle(Some(90)));
        recent.read(2, Some(50), 0);
        assert_eq!(recent.allow(WatermarkChange::Advanced(90)), WatermarkChange::Advanced(90), "it counts again");
    }

    #[test]
    fn row_is_late_only_after_a_full_run_of_newer_rows() {
        for seed in 0..50 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let (mut recent, mut read, mut reached, mut sent) =
                (RecentRowsWatermark::new(ROWS), Vec::new(), i64::MIN, i64::MIN);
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
                    assert!(most >= ROWS, "seed {seed}, batch {batch}: late behind {most} rows");
                }
                read.push((rows, least));
                recent.read(rows, Some(least), 0);
                reached = reached.max(least);
                if let WatermarkChange::Advanced(watermark) = recent.allow(WatermarkChange::Advanced(reached)) {
                    assert!(watermark > sent);
                    sent = watermark;
                }
            }
            assert!(sent > 1000, "seed {seed}: event time advances, to {sent}");
        }
    }
}
