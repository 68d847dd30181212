//! Splits batches so that each row's lateness is decided by the watermark of the rows before it. A row is late if one
//! of its windows has ended by then, and this must not depend on batch boundaries. A row at exactly the watermark is
//! never late.
//!
//! So a batch is cut before any row that is late by a watermark not yet sent downstream. Rows that are in order, or out
//! of order by less than the watermark delay, never cause a cut.
//!
//! For example, with windows of 100 ms and no delay, the times `10, 120, 90` are emitted as `10, 120`, the watermark
//! 120, and then `90`, which is late.

use super::window_ends::{DownstreamWindowEnds, WindowEndSearch};
use arrow_buffer::NullBuffer;

/// The index of a row in its batch, and the watermark that must reach downstream operators before that row.
#[cfg_attr(test, derive(Debug, PartialEq))]
pub struct WatermarkCut {
    pub row: usize,
    pub watermark: i64,
}

/// The event times of a batch's rows, in the timestamp column's own unit (ticks), with the parameters for computing the
/// watermark.
pub struct BatchTimes<'a> {
    pub ticks: &'a [i64],
    /// None: every row has a time.
    pub nulls: Option<&'a NullBuffer>,
    pub delay_ticks: i64,
    pub ticks_per_ms: i64,
    /// The greatest plausible event time. Later times are attributed to a wrong clock and do not advance the watermark.
    pub plausible_ticks_max: i64,
}

impl BatchTimes<'_> {
    /// Calls `visit` for every row that is older than the watermark of the rows before it, with its index, its time and
    /// that watermark. `initial_watermark` is the one before the batch.
    fn for_each_row_behind_watermark(&self, initial_watermark: i64, mut visit: impl FnMut(usize, i64, i64)) {
        // Start from the row time that would have produced the initial watermark.
        let mut newest_ticks = initial_watermark.saturating_mul(self.ticks_per_ms).saturating_add(self.delay_ticks);
        // The oldest time that cannot be late after the newest row so far.
        let mut watermark_ticks = newest_ticks.saturating_sub(self.delay_ticks);

        for (row, &time) in self.ticks.iter().enumerate() {
            // Fast path: skips most rows without checking for NULL.
            if (time >= watermark_ticks && time <= newest_ticks) || self.nulls.is_some_and(|nulls| nulls.is_null(row)) {
                continue;
            }

            if time < watermark_ticks {
                let watermark_ms = self.ticks_to_ms(watermark_ticks);
                let time_ms = self.ticks_to_ms(time);
                // Watermarks have only millisecond precision, so compare again after rounding.
                if time_ms < watermark_ms {
                    visit(row, time_ms, watermark_ms);
                }
            }

            if time > newest_ticks && time <= self.plausible_ticks_max {
                newest_ticks = time;
                watermark_ticks = time.saturating_sub(self.delay_ticks);
            }
        }
    }

    #[inline]
    fn ticks_to_ms(&self, ticks: i64) -> i64 {
        if self.ticks_per_ms == 1 { ticks } else { ticks.div_euclid(self.ticks_per_ms) }
    }

    /// Appends each row before which the watermark has advanced, with that watermark.
    fn find_watermark_advances(&self, mut sent_watermark: i64, cuts: &mut Vec<WatermarkCut>) {
        let mut newest_ticks: Option<i64> = None;
        for (row, time) in self.ticks.iter().enumerate() {
            if let Some(newest_ticks) = newest_ticks {
                let watermark = newest_ticks.saturating_sub(self.delay_ticks).div_euclid(self.ticks_per_ms);
                if watermark > sent_watermark {
                    cuts.push(WatermarkCut { row, watermark });
                    sent_watermark = watermark;
                }
            }

            if self.nulls.is_none_or(|nulls| nulls.is_valid(row)) && *time <= self.plausible_ticks_max {
                newest_ticks = newest_ticks.max(Some(*time));
            }
        }
    }

    /// Finds the rows before which the batch must be split to insert a watermark, and returns each with that watermark.
    /// `sent_watermark` is the one already sent downstream.
    pub fn find_watermark_cuts(
        &self,
        mut sent_watermark: i64,
        ends: &DownstreamWindowEnds,
        cuts: &mut Vec<WatermarkCut>,
    ) {
        cuts.clear();
        if ends.is_event_time_unused() {
            return;
        }
        if ends.needs_watermark_per_row {
            return self.find_watermark_advances(sent_watermark, cuts);
        }

        let mut search = WindowEndSearch::new(ends);
        self.for_each_row_behind_watermark(sent_watermark, |row, time, watermark| {
            if search.has_window_end_between(time, sent_watermark, watermark) {
                cuts.push(WatermarkCut { row, watermark });
                sent_watermark = watermark;
            }
        });
    }

    /// Finds the rows that are late by their own partition's watermark but not yet by `sent_watermark`, the one sent
    /// downstream. Each is returned with the watermark of the rows before it. `partition_watermark` is the one
    /// before the batch.
    pub fn find_rows_late_in_partition(
        &self,
        partition_watermark: i64,
        sent_watermark: i64,
        ends: &DownstreamWindowEnds,
        late_rows: &mut Vec<WatermarkCut>,
    ) {
        late_rows.clear();
        if ends.is_event_time_unused() {
            return;
        }
        let mut search = WindowEndSearch::new(ends);
        self.for_each_row_behind_watermark(partition_watermark, |row, time, watermark| {
            if search.has_window_end_between(time, sent_watermark, watermark) {
                late_rows.push(WatermarkCut { row, watermark });
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ef_proto::plan::{TimeDomain, WindowKind};
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    fn ends(windows: &[WindowKind]) -> DownstreamWindowEnds {
        let windows: Vec<_> = windows.iter().map(|window| (window.clone(), TimeDomain::Event { column: 0 })).collect();
        DownstreamWindowEnds::from_windows(&windows)
    }

    fn times(ticks: &[i64], delay_ticks: i64) -> BatchTimes<'_> {
        BatchTimes { ticks, nulls: None, delay_ticks, ticks_per_ms: 1, plausible_ticks_max: i64::MAX }
    }

    fn cut(row: usize, watermark: i64) -> WatermarkCut {
        WatermarkCut { row, watermark }
    }

    const TUMBLE: WindowKind = WindowKind::Tumble { size_ms: 100, offset_ms: 7 };

    #[test]
    fn rows_in_order_and_those_out_of_order_by_less_than_the_delay_are_never_cut_apart() {
        let mut cuts = Vec::new();
        for (delay, jitter) in [(0, 0), (50, 50)] {
            let mut rng = SmallRng::seed_from_u64(delay as u64);
            let rows: Vec<i64> = (0..5000).map(|i| i / 3 + rng.random_range(0..=jitter)).collect();
            times(&rows, delay).find_watermark_cuts(i64::MIN, &ends(&[TUMBLE]), &mut cuts);
            assert_eq!(cuts, [], "not even in the last millisecond of a window");
        }
    }

    #[test]
    fn a_batch_is_cut_where_a_window_of_a_row_has_ended() {
        let mut cuts = Vec::new();
        let rows = [10, 120, 106, 107, 230, 50, 60, 110, 240, 130];
        times(&rows, 0).find_watermark_cuts(i64::MIN, &ends(&[TUMBLE]), &mut cuts);
        // The batch is split before row 2 (time 106), whose window ended at 107, and before row 7 (time 110), whose
        // window ended at 207.
        assert_eq!(cuts, [cut(2, 120), cut(7, 230)]);
        times(&rows, 0).find_watermark_cuts(207, &ends(&[TUMBLE]), &mut cuts);
        assert_eq!(cuts, [], "those below know already that these windows have ended");
        BatchTimes { plausible_ticks_max: 200, ..times(&rows, 0) }.find_watermark_cuts(
            i64::MIN,
            &ends(&[TUMBLE]),
            &mut cuts,
        );
        assert_eq!(cuts, [cut(2, 120)]);
        let nulls = NullBuffer::from(rows.map(|time| time != 120).to_vec());
        BatchTimes { nulls: Some(&nulls), ..times(&rows, 0) }.find_watermark_cuts(
            i64::MIN,
            &ends(&[TUMBLE]),
            &mut cuts,
        );
        assert_eq!(cuts, [cut(5, 230)]);
        times(&rows, 0).find_watermark_cuts(i64::MIN, &DownstreamWindowEnds::default(), &mut cuts);
        assert_eq!(cuts, [], "there is no window");
    }

    /// A row counts for a window exactly if the window has not ended by the watermark of the preceding rows.
    #[test]
    fn lateness_does_not_depend_on_batch_boundaries() {
        for seed in 0..300 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let (size, slide) = (rng.random_range(1..60), rng.random_range(1..60));
            let window = WindowKind::Hop { size_ms: size, slide_ms: slide, offset_ms: rng.random_range(-20..20) };
            let WindowKind::Hop { offset_ms, .. } = window else { unreachable!() };
            let at_ends = ends(&[window]);
            let (delay, per_milli) = (rng.random_range(0..20), [1, 1000][rng.random_range(0..2)]);
            let rows: Vec<i64> = (0..1500)
                .map(|i| {
                    (i / 2 - if rng.random_bool(0.1) { rng.random_range(0..200) } else { 0 }) * per_milli
                        + i % per_milli
                })
                .collect();
            let windows = |time: i64| {
                let first = (time - size - offset_ms).div_euclid(slide) + 1;
                (first..).map(move |n| n * slide + offset_ms).take_while(move |start| *start <= time)
            };
            let watermark = |most: i64| (most - delay * per_milli).div_euclid(per_milli);
            let mut expected = Vec::new();
            let mut most = i64::MIN / 2;
            for (row, time) in rows.iter().enumerate() {
                let reached = watermark(most);
                let open = |start: &i64| start + size > reached;
                expected.extend(windows(time.div_euclid(per_milli)).filter(open).map(|start| (row, start)));
                most = most.max(*time);
            }
            let (mut found, mut cuts, mut sent_watermark, mut from) = (Vec::new(), Vec::new(), i64::MIN / 2, 0);
            while from < rows.len() {
                let to = (from + rng.random_range(1..900)).min(rows.len());
                let batch = BatchTimes { ticks_per_ms: per_milli, ..times(&rows[from..to], delay * per_milli) };
                batch.find_watermark_cuts(sent_watermark, &at_ends, &mut cuts);
                cuts.push(cut(to - from, watermark(rows[..to].iter().copied().max().expect("some"))));
                let mut at = from;
                for WatermarkCut { row: end, watermark: reached } in &cuts {
                    for (row, time) in rows.iter().enumerate().take(from + end).skip(at) {
                        let open = |start: &i64| start + size > sent_watermark;
                        found.extend(windows(time.div_euclid(per_milli)).filter(open).map(|start| (row, start)));
                    }
                    (at, sent_watermark) = (from + end, sent_watermark.max(*reached));
                }
                from = to;
            }
            assert_eq!(found, expected, "seed {seed}");
        }
    }
}
