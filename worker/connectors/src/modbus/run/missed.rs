//! Counts each missed reading once, whenever the job checkpoints and restarts. No I/O.
//!
//! The next record that is stored has the number of readings that were missed before it, so a replay counts them again. If no
//! record follows, the next run finds them as downtime. But users must see the loss while the log is full, so it is counted
//! ahead of the log, and a position has the part that a restored source will find again.

/// The missed readings since the restored position.
pub struct MissedReadings {
    /// The number of this run's first record.
    first_own_record: u64,
    /// The part that the restored checkpoint has counted.
    restored_ahead: u64,
    /// The sums of the decoded records of earlier runs, and of this run.
    decoded_earlier: u64,
    decoded_own: u64,
    /// All that this run has missed, stored or not.
    missed_own: u64,
    counted: u64,
}

impl MissedReadings {
    pub fn new(first_own_record: u64, restored_ahead: u64) -> MissedReadings {
        MissedReadings {
            first_own_record,
            restored_ahead,
            decoded_earlier: 0,
            decoded_own: 0,
            missed_own: 0,
            counted: 0,
        }
    }

    pub fn add_record(&mut self, number: u64, missed: u64) {
        if number < self.first_own_record {
            self.decoded_earlier += missed;
            return;
        }

        // This run's first record has the downtime, so nothing more will be found again.
        self.decoded_own += missed;
        self.restored_ahead = self.restored_ahead.min(self.decoded_earlier + self.decoded_own);
    }

    /// Returns the readings to add to the counter. `missed_own`: all that this run has missed so far.
    pub fn take_uncounted(&mut self, missed_own: u64) -> u64 {
        self.missed_own = missed_own;
        let total = self.count_found().saturating_sub(self.restored_ahead);
        total - std::mem::replace(&mut self.counted, total)
    }

    /// The readings that are counted, but in no decoded record.
    pub fn count_ahead(&self) -> u64 {
        self.count_found().max(self.restored_ahead) - self.decoded_earlier - self.decoded_own
    }

    fn count_found(&self) -> u64 {
        self.decoded_earlier + self.missed_own.max(self.decoded_own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// What a checkpoint stores.
    #[derive(Clone, Copy, Default)]
    struct Checkpoint {
        next: usize,
        ahead: u64,
        total: u64,
    }

    proptest! {
        #[test]
        fn each_missed_reading_is_counted_once(steps in prop::collection::vec((0..5, 0..4u64), 0..60)) {
            let mut log = Vec::new();
            let mut all_missed = 0;
            let mut unstored = 0;
            let mut missed_own = 0;
            let mut checkpoint = Checkpoint::default();
            let mut current = checkpoint;
            let mut readings = MissedReadings::new(0, 0);

            let final_steps = std::iter::once((1, 0)).chain(std::iter::repeat_n((2, 0), 61));
            for (step, count) in steps.into_iter().chain(final_steps) {
                match step {
                    0 => {
                        all_missed += count;
                        unstored += count;
                        missed_own += count;
                    }
                    1 => log.push(std::mem::take(&mut unstored)),
                    2 if current.next < log.len() => {
                        readings.add_record(current.next as u64, log[current.next]);
                        current.next += 1;
                    }
                    2 | 3 => checkpoint = Checkpoint { ahead: readings.count_ahead(), ..current },
                    // A kill. The downtime begins after the last record.
                    _ => {
                        all_missed += count;
                        unstored += count;
                        missed_own = unstored;
                        current = checkpoint;
                        readings = MissedReadings::new(log.len() as u64, checkpoint.ahead);
                    }
                }

                current.total += readings.take_uncounted(missed_own);
                prop_assert!(current.total <= all_missed);
                prop_assert!(current.next < log.len() || current.total == all_missed);
            }
            prop_assert_eq!((current.total, readings.count_ahead()), (all_missed, 0));
        }
    }

    #[test]
    fn readings_that_are_not_found_again_hide_no_later_ones() {
        let mut readings = MissedReadings::new(1, 10);
        readings.add_record(1, 4);
        assert_eq!([readings.take_uncounted(4), readings.take_uncounted(7)], [0, 3]);
    }
}
