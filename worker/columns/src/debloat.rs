//! Buffer debloating: limits the rows in flight to what the receiver handles in a fixed time, so that checkpoint barriers
//! pass quickly under backpressure. No I/O and no clock.
//!
//! The limit is a share of the rows that have passed recently. It therefore starts at one row and grows by that share with
//! each batch: a fast pipeline reaches full batches within milliseconds, and a slow one is never flooded.

/// Rows count as recent for about this many times the target.
const HORIZON_TARGETS: f64 = 2.0;

/// Measures the recent throughput of a source or a queue, and derives its limit in rows.
#[derive(Clone, Copy, Debug, Default)]
pub struct BufferDebloater {
    /// 0: there is no limit.
    target_ms: u64,
    /// The rows that have passed, each weighted exponentially by its age at `at_ms`.
    recent_rows: f64,
    at_ms: i64,
}

impl BufferDebloater {
    /// A target of 0 turns debloating off.
    pub fn new(target_ms: u64) -> BufferDebloater {
        BufferDebloater { target_ms, ..BufferDebloater::default() }
    }

    pub fn record(&mut self, rows: usize, now_ms: i64) {
        (self.recent_rows, self.at_ms) = (self.recent(now_ms) + rows as f64, now_ms);
    }

    /// The most rows that a queue should hold: those of half the target.
    pub fn queue_rows(&self, now_ms: i64) -> usize {
        self.rows_within(0.5, now_ms)
    }

    /// The most rows that a source should read at once: those of a quarter of the target.
    pub fn batch_rows(&self, now_ms: i64) -> usize {
        self.rows_within(0.25, now_ms)
    }

    fn rows_within(&self, targets: f64, now_ms: i64) -> usize {
        match self.target_ms {
            0 => usize::MAX,
            _ => ((self.recent(now_ms) * targets / HORIZON_TARGETS) as usize).max(1),
        }
    }

    fn recent(&self, now_ms: i64) -> f64 {
        match now_ms.saturating_sub(self.at_ms) {
            age_ms if age_ms <= 0 || self.target_ms == 0 => self.recent_rows,
            age_ms => self.recent_rows * (-(age_ms as f64) / (HORIZON_TARGETS * self.target_ms as f64)).exp(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::BATCH_ROWS;

    #[test]
    fn batches_for_a_slow_receiver_never_take_longer_than_the_target() {
        for row_ms in [1, 30, 400] {
            let (mut debloater, mut now_ms, mut rows) = (BufferDebloater::new(1_000), 0, 0);
            while now_ms < 600_000 {
                rows = debloater.batch_rows(now_ms);
                assert!(rows as i64 * row_ms <= 1_000, "{rows} rows of {row_ms} ms");
                now_ms += rows as i64 * row_ms;
                debloater.record(rows, now_ms);
            }
            assert!(rows as i64 * row_ms >= 200, "{rows} rows of {row_ms} ms are too few");
        }
    }

    #[test]
    fn fast_receiver_soon_gets_full_batches_and_a_pause_is_forgotten() {
        let mut debloater = BufferDebloater::new(1_000);
        (0..100).for_each(|now_ms| debloater.record(debloater.batch_rows(now_ms), now_ms));
        assert!(debloater.batch_rows(100) >= BATCH_ROWS);
        assert!(debloater.batch_rows(-5_000) >= BATCH_ROWS, "the clock was set back");
        assert_eq!(debloater.queue_rows(60_000), 1);
    }

    #[test]
    fn target_of_zero_sets_no_limit() {
        assert_eq!(BufferDebloater::new(0).queue_rows(5), usize::MAX);
    }
}
