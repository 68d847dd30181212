//! Finds out from the plan how the operators downstream of a source use event time, and when their windows can end.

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
    pub each: bool,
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
    pub fn is_none(&self) -> bool {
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

/// Finds the next time at which a downstream window can end, caching the last result because most rows are in order.
pub(super) struct WindowEndSearch<'a> {
    pub ends: &'a DownstreamWindowEnds,
    /// The last search: its start time and the window end that it found.
    pub next: (i64, i64),
}

impl WindowEndSearch<'_> {
    /// Whether a window that may contain a row of this `time` ends when the watermark moves from `before` to `after`.
    pub fn any(&mut self, time: i64, before: i64, after: i64) -> bool {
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
