//! Keeps timestamps that are too far in the future, such as those from devices with a wrong clock, from advancing the
//! watermark.
//!
//! A time is accepted if it is at most the limit ahead of the processing clock. Later times are suspect and are
//! compared with the source's recent rows. If nearly all of those are that far ahead, as with simulated times or a
//! worker whose clock is slow, they are accepted and become the reference for further rows. Times in the past are
//! always accepted. No clock and no I/O.

/// The minimum number of rows with far-future times before those times are trusted over the processing clock.
const FUTURE_ROWS_TO_TRUST: u64 = 5;

/// Rows with far-future times must outnumber the other rows by this factor before their times are trusted over the
/// processing clock.
const FUTURE_RATIO_TO_TRUST: u64 = 10;

/// When this many rows have been counted, the counts of far-future rows and of accepted rows are halved, so that recent
/// rows dominate.
const RECENT_ROWS_MAX: u64 = 10_000;

/// Keeps timestamps that are too far in the future from advancing a source's watermark.
pub struct FutureTimestampFilter {
    limit_ms: i64,
    /// The greatest accepted event time. It is set only once so many rows were far in the future that their times are
    /// trusted over the processing clock.
    trusted_ms: Option<i64>,
    /// The numbers of recent rows with an accepted time, and with a far-future time.
    recent_accepted: u64,
    recent_rejected: u64,
    /// The number of rows whose times were too far in the future, excluding those that were accepted later.
    rejected_rows: u64,
    /// The time of the first row that was too far in the future.
    first_rejected_ms: Option<i64>,
}

impl FutureTimestampFilter {
    pub fn new(limit_ms: u64) -> FutureTimestampFilter {
        let limit_ms = i64::try_from(limit_ms).unwrap_or(i64::MAX);
        FutureTimestampFilter {
            limit_ms,
            trusted_ms: None,
            recent_accepted: 0,
            recent_rejected: 0,
            rejected_rows: 0,
            first_rejected_ms: None,
        }
    }

    /// The number of rows that were too far in the future to advance the watermark.
    pub fn rejected_row_count(&self) -> u64 {
        self.rejected_rows
    }

    /// The time of the first row that was too far in the future, if any.
    pub fn first_rejected_time_ms(&self) -> Option<i64> {
        if self.rejected_rows > 0 { self.first_rejected_ms } else { None }
    }

    /// The greatest event time that may advance the watermark now. Once the source's future times are trusted, the next
    /// may exceed the last by as much as the last exceeds the processing clock.
    pub fn max_plausible_time_ms(&self, now_ms: i64) -> i64 {
        let limit_by_clock = now_ms.saturating_add(self.limit_ms);
        let Some(trusted_ms) = self.trusted_ms else { return limit_by_clock };

        let allowed_jump_ms = trusted_ms.saturating_sub(now_ms).max(self.limit_ms);
        trusted_ms.saturating_add(allowed_jump_ms).max(limit_by_clock)
    }

    /// Records a batch of `rows` rows, none of which is too far in the future.
    pub fn record_plausible_rows(&mut self, newest_ms: i64, rows: u64) {
        self.trusted_ms = self.trusted_ms.map(|trusted_ms| trusted_ms.max(newest_ms));
        self.recent_accepted += rows;
        self.decay_row_counts();
    }

    /// Records a batch in which some times are too far ahead, and returns its greatest accepted time, if any.
    pub fn record_and_find_newest_plausible(&mut self, times_ms: &[i64], now_ms: i64) -> Option<i64> {
        let plausible_max_ms = self.max_plausible_time_ms(now_ms);
        let (plausible_times, mut future_times): (Vec<i64>, Vec<i64>) =
            times_ms.iter().copied().partition(|time| *time <= plausible_max_ms);
        self.rejected_rows += future_times.len() as u64;
        self.recent_rejected += future_times.len() as u64;
        if self.rejected_rows == future_times.len() as u64 {
            self.first_rejected_ms = future_times.first().copied();
        }

        let mut newest_accepted_ms = plausible_times.iter().copied().max();
        self.record_plausible_rows(newest_accepted_ms.unwrap_or(i64::MIN), plausible_times.len() as u64);
        if self.recent_rejected >= FUTURE_ROWS_TO_TRUST
            && self.recent_rejected > FUTURE_RATIO_TO_TRUST * self.recent_accepted
        {
            // Trust the median of the far-future times, so that a time far ahead of even these rows is still rejected.
            future_times.sort_unstable();
            self.trusted_ms = Some(future_times[(future_times.len() - 1) / 2]);
            let plausible_max_ms = self.max_plausible_time_ms(now_ms);
            newest_accepted_ms =
                future_times.iter().copied().filter(|time| *time <= plausible_max_ms).max().max(newest_accepted_ms);

            let still_rejected = future_times.iter().filter(|time| **time > plausible_max_ms).count() as u64;
            self.rejected_rows = self.rejected_rows.saturating_sub(self.recent_rejected) + still_rejected;
            self.recent_accepted = self.recent_rejected - still_rejected;
            self.recent_rejected = still_rejected;
            self.record_plausible_rows(newest_accepted_ms.unwrap_or(i64::MIN), 0);
        }
        newest_accepted_ms
    }

    fn decay_row_counts(&mut self) {
        if self.recent_accepted + self.recent_rejected > RECENT_ROWS_MAX {
            self.recent_accepted /= 2;
            self.recent_rejected /= 2;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400_000;
    /// Test timestamps: `NOW` is in 2026, `WRONG` in 2036 and `LATER` in 2050.
    const NOW: i64 = 20_500 * DAY;
    const WRONG: i64 = 24_143 * DAY;
    const LATER: i64 = 29_220 * DAY;

    fn read(ahead: &mut FutureTimestampFilter, times: &[i64], now: i64) -> Option<i64> {
        let most = *times.iter().max().expect("rows");
        if most > ahead.max_plausible_time_ms(now) {
            return ahead.record_and_find_newest_plausible(times, now);
        }
        ahead.record_plausible_rows(most, times.len() as u64);
        Some(most)
    }

    #[test]
    fn one_wrong_clock_does_not_advance_the_watermark_of_live_or_historic_rows() {
        for start in [NOW, NOW - 4_000 * DAY] {
            // The positions of the rows with a far-future timestamp: the first row, one in the middle, or every third
            // row.
            for wrong in [vec![0], vec![500], (0..3_000).step_by(3).collect::<Vec<i64>>()] {
                for batch in [1, 7, 3_000] {
                    let mut ahead = FutureTimestampFilter::new(DAY as u64);
                    let time = |i: i64| if wrong.contains(&i) { WRONG + i } else { start + i * 1_000 };
                    let times: Vec<i64> = (0..3_000).map(time).collect();
                    for rows in times.chunks(batch) {
                        let right = rows.iter().copied().filter(|time| *time < WRONG).max();
                        assert_eq!(read(&mut ahead, rows, NOW), right, "{wrong:?} of {batch}");
                    }
                    assert_eq!(ahead.rejected_row_count(), wrong.len() as u64);
                }
            }
        }
    }

    #[test]
    fn simulated_future_times_advance_with_any_step_size() {
        for step in [1_000, 30 * DAY] {
            for batch in [1, 5, 100] {
                let mut ahead = FutureTimestampFilter::new(DAY as u64);
                let times: Vec<i64> = (0..200).map(|i| LATER + i * step).collect();
                let mut read_rows = 0;
                for rows in times.chunks(batch) {
                    let found = read(&mut ahead, rows, NOW);
                    read_rows += rows.len() as u64;
                    let expected = (read_rows >= FUTURE_ROWS_TO_TRUST).then(|| *rows.last().expect("rows"));
                    assert_eq!(found, expected, "row {read_rows}, step {step}, batches of {batch}");
                }
                assert_eq!(ahead.rejected_row_count(), 0, "they were believed in the end");
            }
        }
    }

    #[test]
    fn histories_may_have_gaps_of_years() {
        let mut ahead = FutureTimestampFilter::new(DAY as u64);
        for time in [NOW - 5_000 * DAY, NOW - 4_000 * DAY, NOW - 10 * DAY, NOW, NOW + DAY] {
            assert_eq!(read(&mut ahead, &[time], NOW), Some(time));
        }
        assert_eq!(read(&mut ahead, &[NOW + DAY + 1], NOW), None);
    }

    #[test]
    fn worker_whose_clock_starts_in_1970_learns_the_time_from_its_rows() {
        let mut ahead = FutureTimestampFilter::new(DAY as u64);
        let found: Vec<Option<i64>> = (0..8).map(|i| read(&mut ahead, &[NOW + i], i)).collect();
        assert_eq!(found[4..], [4, 5, 6, 7].map(|i| Some(NOW + i)));
        // Once the worker's clock is correct, a far-future timestamp is rejected again.
        assert_eq!(read(&mut ahead, &[WRONG], NOW + 9), None);
    }

    #[test]
    fn times_at_the_ends_of_the_range_do_not_overflow() {
        let mut ahead = FutureTimestampFilter::new(u64::MAX);
        assert_eq!(read(&mut ahead, &[i64::MIN, i64::MAX], NOW), Some(i64::MAX));
        let mut ahead = FutureTimestampFilter::new(1);
        assert_eq!(read(&mut ahead, &[i64::MAX; 6], i64::MIN), Some(i64::MAX));
    }
}
