//! Finds out from the plan how the operators downstream of a source use event time, and when their windows can end.
//!
//! A source uses this to send fewer watermarks. If windows end only at full minutes, advancing the watermark from
//! 12:00:10 to 12:00:50 makes no row late, so a batch need not be split for it.

use ef_proto::expr::{Expr, ExprKind};
use ef_proto::function::Builtin;
use ef_proto::ids::OperatorId;
use ef_proto::plan::OperatorKind::Figures as TimeSeriesAggregate;
use ef_proto::plan::{OperatorKind, Plan, TimeDomain, WindowGrid, WindowKind};

const QUARTER_HOUR_MS: i64 = 900_000;

const DAY_MS: i64 = 86_400_000;

/// The times at which windows downstream of a source can end. Between two such times the exact watermark makes no
/// difference.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DownstreamWindowEnds {
    /// One (step, phase) pair for each kind of downstream window, whose windows end at `phase + n * step`.
    grids: Vec<(i64, i64)>,
    /// Length of the longest window.
    longest_window_ms: i64,
    /// Whether downstream windows may end at any time, as sessions do.
    may_end_anytime: bool,
    /// Whether a downstream operator emits rows in time order, so that a row is late as soon as the watermark has
    /// passed it.
    emits_in_order: bool,
    /// Whether results are computed from rows in time order. A plain ORDER BY only passes rows on.
    computes_in_order: bool,
    /// Whether a downstream expression calls CURRENT_WATERMARK, which needs the exact watermark for each row.
    pub needs_watermark_per_row: bool,
    /// Whether a downstream operator generates rows to fill gaps in time, up to the time of the input's newest row.
    fills_gaps: bool,
}

impl DownstreamWindowEnds {
    /// Collects the windows downstream of an operator. Each path stops at its first window aggregate, whose output rows
    /// have their own times.
    pub fn from_plan(plan: &Plan, operator: OperatorId) -> DownstreamWindowEnds {
        // Time-series aggregates and resampling both fill gaps. They may also follow a window or a new time
        // column, or run at the parent site, behind the sink that sends rows there (a bridge).
        let may_fill_gaps = plan.downstream(operator).iter().any(|next| {
            next.kind.emits_as_time_passes()
                || matches!(next.kind, OperatorKind::SetEventTime(_))
                || next.kind.is_bridge()
        });
        let mut ends = DownstreamWindowEnds { fills_gaps: may_fill_gaps, ..DownstreamWindowEnds::default() };

        let mut pending = vec![operator];
        while let Some(sender) = pending.pop() {
            for edge in plan.edges.iter().filter(|edge| edge.from == sender) {
                let Some(receiver) = plan.operator(edge.to) else { continue };
                ends.record_event_time_use(&receiver.kind);
                if !matches!(receiver.kind, OperatorKind::WindowAggregate(_)) {
                    pending.push(edge.to);
                }
            }
        }
        ends
    }

    fn record_event_time_use(&mut self, operator: &OperatorKind) {
        match operator {
            OperatorKind::WindowAggregate(aggregate) => {
                self.add_window(&aggregate.window, aggregate.time, aggregate.zone.is_some());
            }
            OperatorKind::WindowAssign(assign) => self.add_window(&assign.window, assign.time, assign.zone.is_some()),

            // A row buffered by an interval join can expire at any time, so the exact watermark always matters.
            OperatorKind::Join(join) if join.interval.is_some() => self.may_end_anytime = true,
            // An insert-only Top-N by event time is a deduplication. It needs the exact watermark at all times, because
            // an earlier row of a key may appear anywhere in a file.
            OperatorKind::TopN(top) if top.inserts && matches!(top.time, Some(TimeDomain::Event { .. })) => {
                self.may_end_anytime = true;
                self.emits_in_order = true;
            }
            // These operators need the exact watermark at all times, because an earlier reading of a key may
            // come anywhere in a file.
            TimeSeriesAggregate(_) | OperatorKind::Resample(_) | OperatorKind::SetEventTime(_) => {
                self.may_end_anytime = true;
                self.emits_in_order = true;
            }

            OperatorKind::Over(over) if over.time != TimeDomain::Processing => {
                self.emits_in_order = true;
                let is_plain_order_by = over.sorts;
                self.computes_in_order |= !is_plain_order_by;
            }
            kind if let Some(process) = kind.as_event_time_process() => {
                self.emits_in_order |= process.is_ordered;
                self.computes_in_order = true;
            }
            // `shared` marks a join with a broadcast table, which ignores event time.
            OperatorKind::TemporalJoin(join) if join.shared.is_none() => {
                self.emits_in_order = true;
                self.computes_in_order = true;
            }
            // Object tracking and the counting of line crossings forget a key at the watermark.
            OperatorKind::Track(_) | OperatorKind::Crossings(_) => self.computes_in_order = true,
            // Pattern matching and learning get rows in time order only if an operator before them sorts.
            OperatorKind::Match(_) => self.computes_in_order |= self.emits_in_order,
            OperatorKind::Learn(learn) => self.computes_in_order |= self.emits_in_order && learn.time.is_some(),

            OperatorKind::Calc(calc) => {
                self.needs_watermark_per_row |= calc.filter.iter().chain(&calc.project).any(calls_current_watermark)
            }
            _ => {}
        }
    }

    #[cfg(test)]
    pub fn from_windows(windows: &[(WindowKind, TimeDomain)]) -> DownstreamWindowEnds {
        let mut ends = DownstreamWindowEnds::default();
        windows.iter().for_each(|(window, time)| ends.add_window(window, *time, false));
        ends
    }

    /// Whether there are windows that can wait for all rows of a bounded input.
    pub fn has_windows(&self) -> bool {
        !self.grids.is_empty() || self.may_end_anytime
    }

    /// Whether results would be incomplete without the out-of-order rows of a bounded input.
    pub fn needs_all_rows(&self) -> bool {
        self.has_windows() || self.computes_in_order
    }

    /// Whether an operator downstream holds rows until the watermark has reached them.
    pub fn has_time_ordered_operator(&self) -> bool {
        self.emits_in_order
    }

    /// Whether an operator downstream needs the time of the newest row when the input ends.
    pub fn has_gap_filling_operator(&self) -> bool {
        self.fills_gaps
    }

    /// Whether no downstream operator uses event time, so that batches need not be split to insert watermarks.
    pub fn is_event_time_unused(&self) -> bool {
        !self.has_windows() && !self.emits_in_order && !self.needs_watermark_per_row
    }

    /// Records the times at which this kind of window can end. `is_local_time` is set if the windows follow the local
    /// time of a time zone.
    fn add_window(&mut self, window: &WindowKind, time: TimeDomain, is_local_time: bool) {
        if time == TimeDomain::Processing {
            return;
        }

        let Some(WindowGrid { size_ms: mut length, step_ms, offset_ms, .. }) = window.grid() else {
            // An `Attached` window was assigned by an upstream operator, so its possible end times have already been
            // recorded.
            self.may_end_anytime |= !matches!(window, WindowKind::Attached { .. });
            return;
        };

        let phase = offset_ms.saturating_add(length);
        let mut step = window.calendar().map_or(step_ms, |calendar| calendar.resolution_ms());
        // Allow for any time zone: offsets are multiples of 15 minutes, and a change of offset lengthens a window.
        if is_local_time {
            step = gcd(step, QUARTER_HOUR_MS);
            length = length.saturating_add(DAY_MS);
        }
        self.longest_window_ms = self.longest_window_ms.max(length);

        let grid = (step, phase.rem_euclid(step));
        if !self.grids.contains(&grid) {
            self.grids.push(grid);
        }
    }

    /// The first time at or after `earliest_ms` at which a window can end.
    fn find_next_window_end(&self, earliest_ms: i64) -> i64 {
        let mut next_end_ms = i64::MAX;
        for (step, phase) in &self.grids {
            let since_last_end = earliest_ms.saturating_sub(*phase).rem_euclid(*step);
            next_end_ms = next_end_ms.min(earliest_ms.saturating_add((step - since_last_end) % step));
        }
        next_end_ms
    }
}

/// Finds the next time at which a downstream window can end, caching the last result because most rows are in order.
pub(super) struct WindowEndSearch<'a> {
    ends: &'a DownstreamWindowEnds,
    /// The start time of the last search, and the window end that it found.
    searched_from_ms: i64,
    found_end_ms: i64,
}

impl WindowEndSearch<'_> {
    /// Starts with an empty cache.
    pub fn new(ends: &DownstreamWindowEnds) -> WindowEndSearch<'_> {
        // No time lies in this range, so the first lookup searches.
        WindowEndSearch { ends, searched_from_ms: i64::MAX, found_end_ms: i64::MIN }
    }

    /// Whether a window that may contain a row of this time ends when the watermark advances.
    #[inline]
    pub fn has_window_end_between(&mut self, row_time: i64, old_watermark: i64, new_watermark: i64) -> bool {
        if old_watermark >= new_watermark {
            return false;
        }

        // A window's end is exclusive, so it is after the row. And ends up to the old watermark have already passed.
        let earliest_ms = row_time.max(old_watermark).saturating_add(1);
        if earliest_ms < self.searched_from_ms || earliest_ms > self.found_end_ms {
            self.searched_from_ms = earliest_ms;
            self.found_end_ms = self.ends.find_next_window_end(earliest_ms);
        }

        let latest_ms = new_watermark.min(row_time.saturating_add(self.ends.longest_window_ms));
        let every_watermark_matters = self.ends.may_end_anytime || self.ends.emits_in_order;
        self.found_end_ms <= latest_ms || every_watermark_matters
    }
}

/// Whether the expression, or any part of it, is a call of CURRENT_WATERMARK.
pub fn calls_current_watermark(expr: &Expr) -> bool {
    matches!(&expr.kind, ExprKind::Call { function, .. } if function == Builtin::CurrentWatermark.name())
        || expr.children().into_iter().any(calls_current_watermark)
}

fn gcd(a: i64, b: i64) -> i64 {
    if b == 0 { a } else { gcd(b, a % b) }
}
