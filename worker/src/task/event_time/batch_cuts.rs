//! Splits batches so that each row's lateness is decided by the watermark of the rows before it. A row is late if one
//! of its windows has ended by then, and this must not depend on batch boundaries. A row at exactly the watermark is
//! never late.
//!
//! So a batch is cut before any row that is late by a watermark not yet sent downstream. Rows that are in order, or out
//! of order by less than the watermark delay, never cause a cut.

use arrow_buffer::NullBuffer;
use ef_proto::expr::{Expr, ExprKind};
use ef_proto::function::Builtin;
use ef_proto::ids::OperatorId;
use ef_proto::plan::{Calc, OperatorKind, Plan, TimeDomain, WindowGrid, WindowKind};

const QUARTER_MS: i64 = 900_000;
const DAY_MS: i64 = 86_400_000;

/// The times at which windows downstream of a source can end. Between two such times the exact watermark makes no difference.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DownstreamWindowEnds {
    /// One (step, phase) pair for each kind of downstream window, whose windows end at `phase + n * step`.
    grids: Vec<(i64, i64)>,
    /// Length of the longest window.
    longest: i64,
    /// Whether downstream windows may end at any time, as sessions do.
    anywhere: bool,
    /// Whether a downstream operator emits rows in time order, so that a row is late as soon as the watermark has passed it.
    in_order: bool,
    /// Whether results are computed from rows in time order. A plain ORDER BY only passes rows on.
    computes_in_order: bool,
    /// Whether a downstream expression calls CURRENT_WATERMARK, which needs the exact watermark for each row.
    each: bool,
    /// Whether a downstream operator generates rows to fill gaps in time, up to the time of the input's newest row.
    fills: bool,
}

impl DownstreamWindowEnds {
    /// Collects the windows downstream of an operator. Each path stops at its first window aggregate, whose output rows
    /// have their own times.
    pub fn below(plan: &Plan, operator: OperatorId) -> DownstreamWindowEnds {
        let mut ends = DownstreamWindowEnds::default();
        let mut next = vec![operator];

        // An operator that fills gaps may also follow a window, or run in the parent tier.
        ends.fills = plan.downstream(operator).iter().any(|next| {
            matches!(next.kind, OperatorKind::Figures(_) | OperatorKind::Resample(_) | OperatorKind::SetEventTime(_))
                || next.kind.is_bridge()
        });

        while let Some(from) = next.pop() {
            for edge in plan.edges.iter().filter(|edge| edge.from == from) {
                match plan.operator(edge.to).map(|operator| &operator.kind) {
                    Some(OperatorKind::WindowAggregate(aggregate)) => {
                        ends.add(&aggregate.window, aggregate.time, aggregate.zone.is_some());
                    }
                    Some(OperatorKind::WindowAssign(assign)) => {
                        ends.add(&assign.window, assign.time, assign.zone.is_some());
                        next.push(edge.to);
                    }
                    // A row buffered by an interval join can expire at any time, so the exact watermark always matters.
                    Some(OperatorKind::Join(join)) if join.interval.is_some() => {
                        ends.anywhere = true;
                        next.push(edge.to);
                    }
                    // Deduplication needs the exact watermark at all times, because an earlier row of a key may appear
                    // anywhere in a file.
                    Some(OperatorKind::TopN(top))
                        if top.inserts && matches!(top.time, Some(TimeDomain::Event { .. })) =>
                    {
                        (ends.anywhere, ends.in_order) = (true, true);
                        next.push(edge.to);
                    }
                    // These operators need the exact watermark at all times, because an earlier reading of a key may
                    // come anywhere in a file.
                    Some(OperatorKind::Figures(_) | OperatorKind::Resample(_) | OperatorKind::SetEventTime(_)) => {
                        ends.anywhere = true;
                        ends.in_order = true;
                        next.push(edge.to);
                    }
                    Some(kind) => {
                        let time = match kind {
                            OperatorKind::Over(over) => over.time,
                            OperatorKind::TemporalJoin(join) if join.shared.is_none() => {
                                TimeDomain::Event { column: join.left_time }
                            }
                            _ => TimeDomain::Processing,
                        };

                        ends.in_order |= time != TimeDomain::Processing;
                        ends.computes_in_order |= match kind {
                            OperatorKind::Over(over) if over.sorts => false,
                            // These forget a key at the watermark.
                            OperatorKind::Track(_) | OperatorKind::Crossings(_) => true,
                            OperatorKind::Match(_) => ends.in_order,
                            OperatorKind::Learn(learn) => ends.in_order && learn.time.is_some(),
                            _ => time != TimeDomain::Processing,
                        };

                        ends.each |= matches!(kind, OperatorKind::Calc(calc) if asks(calc));
                        next.push(edge.to);
                    }
                    None => {}
                }
            }
        }
        ends
    }

    #[cfg(test)]
    pub fn of(windows: &[(WindowKind, TimeDomain)]) -> DownstreamWindowEnds {
        let mut ends = DownstreamWindowEnds::default();
        windows.iter().for_each(|(window, time)| ends.add(window, *time, false));
        ends
    }

    /// Whether there are windows that can wait for all rows of a bounded input.
    pub fn has_windows(&self) -> bool {
        !self.grids.is_empty() || self.anywhere
    }

    /// Whether results would be incomplete without the out-of-order rows of a bounded input.
    pub fn needs_all_rows(&self) -> bool {
        self.has_windows() || self.computes_in_order
    }

    /// Whether an operator downstream holds rows until the watermark has reached them.
    pub fn is_in_order(&self) -> bool {
        self.in_order
    }

    /// Whether an operator downstream needs the time of the newest row when the input ends.
    pub fn fills(&self) -> bool {
        self.fills
    }

    /// Whether no downstream operator uses event time, so that batches need not be split to insert watermarks.
    fn is_none(&self) -> bool {
        !self.has_windows() && !self.in_order && !self.each
    }

    /// Records the times at which this kind of window can end. `local` is set if the windows follow the local time of a
    /// time zone.
    fn add(&mut self, window: &WindowKind, time: TimeDomain, local: bool) {
        if time == TimeDomain::Processing {
            return;
        }

        let Some(WindowGrid { size_ms: length, step_ms: step, offset_ms, .. }) = window.grid() else {
            // An `Attached` window was assigned by an upstream operator, so its possible end times have already been recorded.
            self.anywhere |= !matches!(window, WindowKind::Attached { .. });
            return;
        };

        let phase = offset_ms.saturating_add(length);
        let step = window.calendar().map_or(step, |calendar| calendar.resolution_ms());
        // Offsets of time zones are multiples of 15 minutes, and a day has up to 25 hours.
        let (step, length) =
            if local { (gcd(step, QUARTER_MS), length.saturating_add(DAY_MS)) } else { (step, length) };
        self.longest = self.longest.max(length);

        let grid = (step, phase.rem_euclid(step));
        if !self.grids.contains(&grid) {
            self.grids.push(grid);
        }
    }

    /// The first time at or after `least` at which a window can end.
    fn next(&self, least: i64) -> i64 {
        let in_grid = |(step, phase): &(i64, i64)| {
            let since = least.saturating_sub(*phase).rem_euclid(*step);
            least.saturating_add((step - since) % step)
        };
        self.grids.iter().map(in_grid).min().unwrap_or(i64::MAX)
    }
}

/// Whether any of the operator's expressions calls CURRENT_WATERMARK.
fn asks(calc: &Calc) -> bool {
    fn calls(expr: &Expr) -> bool {
        let is_it =
            matches!(&expr.kind, ExprKind::Call { function, .. } if function == Builtin::CurrentWatermark.name());
        is_it || expr.children().into_iter().any(calls)
    }
    calc.filter.iter().chain(&calc.project).any(calls)
}

fn gcd(a: i64, b: i64) -> i64 {
    if b == 0 { a } else { gcd(b, a % b) }
}

/// Finds the next time at which a downstream window can end, caching the last result because most rows are in order.
struct WindowEndSearch<'a> {
    ends: &'a DownstreamWindowEnds,
    /// The last search: its start time and the window end that it found.
    next: (i64, i64),
}

impl WindowEndSearch<'_> {
    /// Whether a window that may contain a row of this `time` ends when the watermark moves from `before` to `after`.
    fn any(&mut self, time: i64, before: i64, after: i64) -> bool {
        if before >= after {
            return false;
        }
        let least = time.max(before).saturating_add(1);
        if !(self.next.0 <= least && least <= self.next.1) {
            self.next = (least, self.ends.next(least));
        }
        let last = after.min(time.saturating_add(self.ends.longest));
        self.next.1 <= last || self.ends.anywhere || self.ends.in_order
    }
}

/// The event times of a batch's rows, in the timestamp column's own unit (ticks), with the parameters for computing the
/// watermark.
pub struct BatchTimes<'a> {
    pub ticks: &'a [i64],
    /// None: every row has a time.
    pub nulls: Option<&'a NullBuffer>,
    pub delay_ticks: i64,
    pub per_milli: i64,
    /// The greatest plausible event time. Later times are attributed to a wrong clock and do not advance the watermark.
    pub believed_ticks: i64,
}

impl BatchTimes<'_> {
    /// Calls `each` for every row that is older than the watermark of the rows before it, with its index, its time and
    /// that watermark. `reached`: the watermark before the batch.
    fn behind(&self, reached: i64, mut each: impl FnMut(usize, i64, i64)) {
        let millis = |ticks: i64| if self.per_milli == 1 { ticks } else { ticks.div_euclid(self.per_milli) };
        // The oldest time that cannot be late after a row of time `most`.
        let clear = |most: i64| most.saturating_sub(self.delay_ticks);
        let mut most = reached.saturating_mul(self.per_milli).saturating_add(self.delay_ticks);
        let mut from = clear(most);

        for (row, time) in self.ticks.iter().enumerate() {
            // Fast path: skips most rows without checking for NULL.
            if (*time >= from && *time <= most) || self.nulls.is_some_and(|nulls| nulls.is_null(row)) {
                continue;
            }

            if *time < from {
                let reached = millis(most.saturating_sub(self.delay_ticks));
                if millis(*time) < reached {
                    each(row, millis(*time), reached);
                }
            }

            if *time > most && *time <= self.believed_ticks {
                (most, from) = (*time, clear(*time));
            }
        }
    }

    /// Appends each row before which the watermark has advanced, with that watermark.
    fn advances(&self, mut sent_watermark: i64, into: &mut Vec<(usize, i64)>) {
        let mut most = None;
        for (row, time) in self.ticks.iter().enumerate() {
            let reached = most.map(|most: i64| most.saturating_sub(self.delay_ticks).div_euclid(self.per_milli));
            if let Some(reached) = reached.filter(|reached| *reached > sent_watermark) {
                into.push((row, reached));
                sent_watermark = reached;
            }
            if self.nulls.is_none_or(|nulls| nulls.is_valid(row)) && *time <= self.believed_ticks {
                most = most.max(Some(*time));
            }
        }
    }

    /// Finds the rows before which the batch must be split to insert a watermark, and returns each with that watermark.
    /// `sent_watermark` is the one already sent downstream.
    pub fn cuts(&self, mut sent_watermark: i64, ends: &DownstreamWindowEnds, into: &mut Vec<(usize, i64)>) {
        into.clear();
        if ends.is_none() {
            return;
        }
        if ends.each {
            return self.advances(sent_watermark, into);
        }

        let mut search = WindowEndSearch { ends, next: (i64::MAX, i64::MIN) };
        self.behind(sent_watermark, |row, time, reached| {
            if search.any(time, sent_watermark, reached) {
                into.push((row, reached));
                sent_watermark = reached;
            }
        });
    }

    /// Finds the rows that are late by their own partition's watermark but not yet by `sent_watermark`, the one sent
    /// downstream. Each is returned with the watermark of the rows before it. `reached` is the partition's watermark
    /// before the batch.
    pub fn early(&self, reached: i64, sent_watermark: i64, ends: &DownstreamWindowEnds, into: &mut Vec<(usize, i64)>) {
        into.clear();
        if ends.is_none() {
            return;
        }
        let mut search = WindowEndSearch { ends, next: (i64::MAX, i64::MIN) };
        self.behind(reached, |row, time, reached| {
            if search.any(time, sent_watermark, reached) {
                into.push((row, reached));
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    fn ends(windows: &[WindowKind]) -> DownstreamWindowEnds {
        let windows: Vec<_> = windows.iter().map(|window| (window.clone(), TimeDomain::Event { column: 0 })).collect();
        DownstreamWindowEnds::of(&windows)
    }

    fn times(ticks: &[i64], delay_ticks: i64) -> BatchTimes<'_> {
        BatchTimes { ticks, nulls: None, delay_ticks, per_milli: 1, believed_ticks: i64::MAX }
    }

    const TUMBLE: WindowKind = WindowKind::Tumble { size_ms: 100, offset_ms: 7 };

    #[test]
    fn rows_in_order_and_those_out_of_order_by_less_than_the_delay_are_never_cut_apart() {
        let mut cuts = Vec::new();
        for (delay, jitter) in [(0, 0), (50, 50)] {
            let mut rng = SmallRng::seed_from_u64(delay as u64);
            let rows: Vec<i64> = (0..5000).map(|i| i / 3 + rng.random_range(0..=jitter)).collect();
            times(&rows, delay).cuts(i64::MIN, &ends(&[TUMBLE]), &mut cuts);
            assert_eq!(cuts, [], "not even in the last millisecond of a window");
        }
    }

    #[test]
    fn a_batch_is_cut_where_a_window_of_a_row_has_ended() {
        let mut cuts = Vec::new();
        let rows = [10, 120, 106, 107, 230, 50, 60, 110, 240, 130];
        times(&rows, 0).cuts(i64::MIN, &ends(&[TUMBLE]), &mut cuts);
        // The batch is split before row 2 (time 106), whose window ended at 107, and before row 7 (time 110), whose
        // window ended at 207.
        assert_eq!(cuts, [(2, 120), (7, 230)]);
        times(&rows, 0).cuts(207, &ends(&[TUMBLE]), &mut cuts);
        assert_eq!(cuts, [], "those below know already that these windows have ended");
        BatchTimes { believed_ticks: 200, ..times(&rows, 0) }.cuts(i64::MIN, &ends(&[TUMBLE]), &mut cuts);
        assert_eq!(cuts, [(2, 120)]);
        let nulls = NullBuffer::from(rows.map(|time| time != 120).to_vec());
        BatchTimes { nulls: Some(&nulls), ..times(&rows, 0) }.cuts(i64::MIN, &ends(&[TUMBLE]), &mut cuts);
        assert_eq!(cuts, [(5, 230)]);
        times(&rows, 0).cuts(i64::MIN, &DownstreamWindowEnds::default(), &mut cuts);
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
                let batch = BatchTimes { per_milli, ..times(&rows[from..to], delay * per_milli) };
                batch.cuts(sent_watermark, &at_ends, &mut cuts);
                cuts.push((to - from, watermark(rows[..to].iter().copied().max().expect("some"))));
                let mut at = from;
                for (end, reached) in &cuts {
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
