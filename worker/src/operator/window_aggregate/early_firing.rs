//! Fires windows while the input is idle. The watermark is stalled then, so event time is extrapolated from processing
//! time, and a window fires "early" when that reaches its last millisecond, `end - 1`. Its state is retained: if more
//! rows arrive for it, it is emitted again with all its rows.
//!
//! State is kept per slice, a time span of which windows are composed. `is_sliced` is false if an upstream operator
//! assigned the windows; each slice is then a whole window.

use super::blob::WindowAggregateBlob;
use super::slice_state::TimeSpan;
use super::{OperatorContext, WindowAggregateOperator};
use crate::error::Result;
use ef_proto::compact::{CompactCollect, CompactSort};
use std::collections::BTreeSet;

/// A due time that makes the next clock tick look for ended windows.
pub const DUE_AT_ONCE: i64 = i64::MIN;

/// The windows that fired before the watermark reached their end, because the input was idle.
#[derive(Debug)]
pub struct EarlyFiredWindows {
    pub windows: BTreeSet<TimeSpan>,
    /// No window can fire early before event time reaches this value.
    pub next_due_ms: i64,
}

impl Default for EarlyFiredWindows {
    fn default() -> EarlyFiredWindows {
        EarlyFiredWindows { windows: BTreeSet::new(), next_due_ms: DUE_AT_ONCE }
    }
}

impl EarlyFiredWindows {
    /// A window counts as fired only if all checkpointed subtasks with rows in it had fired it. Otherwise it is emitted
    /// again. Without `is_sliced`, the stored spans are whole windows, which may overlap.
    pub(super) fn restore(&mut self, subtasks: &[WindowAggregateBlob], is_sliced: bool) {
        self.windows = subtasks.iter().flat_map(|subtask| &subtask.early_fired).copied().compact_collect();
        self.windows.retain(|window| !subtasks.iter().any(|subtask| has_unfired_rows(subtask, *window, is_sliced)));
    }

    /// Makes the windows that include this slice fire again, because it gets new rows.
    pub fn reopen_windows_including(&mut self, slice: TimeSpan, is_sliced: bool) {
        self.next_due_ms = DUE_AT_ONCE;
        if !self.windows.is_empty() {
            self.windows.retain(|window| !window.includes_slice(slice, is_sliced));
        }
    }
}

fn has_unfired_rows(subtask: &WindowAggregateBlob, window: TimeSpan, is_sliced: bool) -> bool {
    !subtask.early_fired.contains(&window)
        && subtask.slices.iter().any(|(span, _)| window.includes_slice(*span, is_sliced))
}

struct EarlyFiringSchedule {
    /// The windows that have ended and have not fired early yet, in time order.
    ended_windows: Vec<TimeSpan>,
    /// The last millisecond of the next window to end.
    next_due_ms: i64,
}

impl WindowAggregateOperator {
    /// Fires windows while the input is idle and event time follows the processing clock; see
    /// [`crate::time::IdleEventTime`].
    pub(super) fn fire_windows_while_idle(&mut self, time: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        if time < self.early_fired.next_due_ms {
            return Ok(());
        }

        // If downstream operators need each result exactly once, this firing is final: rows that arrive for these
        // windows later are dropped as late.
        if self.idle_clock.feeds_stateful_operator()
            && let Some(last_fired_end) = self.fire_ended_windows(time, context)?
        {
            self.fired_until = self.fired_until.max(last_fired_end - 1);
        }

        let schedule = self.plan_early_firing(time);
        for window in schedule.ended_windows {
            self.merge_and_emit_window(window, context)?;
            self.early_fired.windows.insert(window);
        }
        self.early_fired.next_due_ms = schedule.next_due_ms;
        Ok(())
    }

    fn plan_early_firing(&self, time: i64) -> EarlyFiringSchedule {
        let mut ended_windows = Vec::new();
        let mut next_due = i64::MAX;
        for span in self.slices.keys() {
            for window in self.iter_unfired_windows(*span) {
                if window.end - 1 > time {
                    next_due = next_due.min(window.end - 1);
                    break;
                }
                if !self.early_fired.windows.contains(&window) {
                    ended_windows.push(window);
                }
            }
        }

        // A window was listed once for each of its slices.
        ended_windows.compact_sort();
        ended_windows.dedup();
        EarlyFiringSchedule { ended_windows, next_due_ms: next_due }
    }
}
