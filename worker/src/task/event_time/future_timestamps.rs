//! Keeps timestamps that are too far in the future, such as those from devices with a wrong clock, from advancing the
//! watermark. No clock and no I/O.
//!
//! A time is *plausible* if it is at most `max_ahead_ms` ahead of the processing clock. Any other is *rejected*: its
//! row is still processed, but does not move the watermark. If nearly all recent rows are rejected, the times are
//! simulated or the worker's clock is slow. The filter then *adopts* them as a second reference for what is plausible.
//!
//! For example, in 2026 one row from 2036 among current rows is rejected. If all rows are from 2036, the fifth row and
//! those after it are plausible.

use ef_proto::compact::CompactSort;

/// Rejected times are adopted only once there are this many recent ones.
const REJECTED_ROWS_TO_ADOPT: u64 = 5;

/// Rejected times are adopted only if they outnumber the recent plausible ones by more than this factor.
const REJECTED_RATIO_TO_ADOPT: u64 = 10;

/// Above this sum, both counts of recent rows are halved, so that old rows lose their weight.
const RECENT_ROWS_MAX: u64 = 10_000;

/// Keeps timestamps that are too far in the future from advancing a source's watermark.
pub struct FutureTimestampFilter {
    max_ahead_ms: i64,
    /// The newest plausible time since rejected times were adopted. None while the clock is the only reference.
    reference_ms: Option<i64>,
    /// The numbers of recent rows with a plausible time, and with a rejected one.
    recent_plausible: u64,
    recent_rejected: u64,
    /// The total of rejected rows, without those that were adopted later.
    rejected_rows: u64,
    /// The time of the first row that was too far in the future.
    first_rejected_ms: Option<i64>,
}

impl FutureTimestampFilter {
    pub fn new(max_ahead_ms: u64) -> FutureTimestampFilter {
        let max_ahead_ms = i64::try_from(max_ahead_ms).unwrap_or(i64::MAX);
        FutureTimestampFilter {
            max_ahead_ms,
            reference_ms: None,
            recent_plausible: 0,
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

    /// The greatest event time that may advance the watermark now.
    pub fn max_plausible_time_ms(&self, now_ms: i64) -> i64 {
        let limit_by_clock = now_ms.saturating_add(self.max_ahead_ms);
        let Some(reference_ms) = self.reference_ms else { return limit_by_clock };

        // Simulated times may advance in large steps, so allow a step as large as their lead over the clock.
        let allowed_jump_ms = reference_ms.saturating_sub(now_ms).max(self.max_ahead_ms);
        reference_ms.saturating_add(allowed_jump_ms).max(limit_by_clock)
    }

    /// Records a batch of `rows` rows, none of which is too far in the future.
    pub fn record_plausible_rows(&mut self, newest_ms: i64, rows: u64) {
        self.raise_reference_time(Some(newest_ms));
        self.recent_plausible += rows;
        self.decay_row_counts();
    }

    /// Records a batch in which at least one time is too far ahead, and returns its greatest plausible time, if any.
    pub fn record_and_find_newest_plausible(&mut self, times_ms: &[i64], now_ms: i64) -> Option<i64> {
        let plausible_max_ms = self.max_plausible_time_ms(now_ms);
        let (plausible_times, mut rejected_times): (Vec<i64>, Vec<i64>) =
            times_ms.iter().copied().partition(|time| *time <= plausible_max_ms);

        self.record_rejected_times(&rejected_times);
        self.recent_plausible += plausible_times.len() as u64;
        self.decay_row_counts();

        let mut newest_plausible_ms = plausible_times.iter().copied().max();
        if self.are_nearly_all_recent_rows_rejected() {
            newest_plausible_ms = self.adopt_rejected_times(&mut rejected_times, now_ms).max(newest_plausible_ms);
        }
        self.raise_reference_time(newest_plausible_ms);
        newest_plausible_ms
    }

    fn record_rejected_times(&mut self, times_ms: &[i64]) {
        if self.rejected_rows == 0 {
            self.first_rejected_ms = times_ms.first().copied();
        }
        self.rejected_rows += times_ms.len() as u64;
        self.recent_rejected += times_ms.len() as u64;
    }

    fn are_nearly_all_recent_rows_rejected(&self) -> bool {
        self.recent_rejected >= REJECTED_ROWS_TO_ADOPT
            && self.recent_rejected > REJECTED_RATIO_TO_ADOPT * self.recent_plausible
    }

    /// Takes a new reference time from a batch's rejected times. Returns the greatest of them that is now plausible.
    fn adopt_rejected_times(&mut self, times_ms: &mut [i64], now_ms: i64) -> Option<i64> {
        // Use the median, so that a time far ahead of even these rows is still rejected.
        times_ms.compact_sort();
        self.reference_ms = Some(times_ms[(times_ms.len() - 1) / 2]);

        let plausible_max_ms = self.max_plausible_time_ms(now_ms);
        let still_rejected = times_ms.iter().filter(|time| **time > plausible_max_ms).count() as u64;
        self.recount_recent_rejections_as_plausible(still_rejected);

        times_ms.iter().copied().filter(|time| *time <= plausible_max_ms).max()
    }

    /// Corrects the counts after a change of the reference time: all but `still_rejected` of the recently rejected rows
    /// were right after all. They replace the rows that were plausible by the old reference.
    fn recount_recent_rejections_as_plausible(&mut self, still_rejected: u64) {
        self.rejected_rows = self.rejected_rows.saturating_sub(self.recent_rejected) + still_rejected;
        self.recent_plausible = self.recent_rejected - still_rejected;
        self.recent_rejected = still_rejected;
        self.decay_row_counts();
    }

    /// Lets the reference time, once there is one, follow the plausible times.
    fn raise_reference_time(&mut self, plausible_ms: Option<i64>) {
        if self.reference_ms.is_some() {
            self.reference_ms = self.reference_ms.max(plausible_ms);
        }
    }

    fn decay_row_counts(&mut self) {
        if self.recent_plausible + self.recent_rejected > RECENT_ROWS_MAX {
            self.recent_plausible /= 2;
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
                    let expected = (read_rows >= REJECTED_ROWS_TO_ADOPT).then(|| *rows.last().expect("rows"));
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
