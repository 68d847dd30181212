//! Windows that fired early, while the input was idle and the watermark had not reached their end. Their state is
//! retained: if more rows arrive for one, it is emitted again with all its rows when event time passes its end.

use super::blob::WindowAggregateBlob;
use super::pane::SliceSpan;
use super::{OperatorContext, WindowAggregateOperator};
use crate::error::Result;
use std::collections::BTreeSet;

/// The windows that fired before the watermark reached their end, because the input was idle.
#[derive(Debug)]
pub struct EarlyFiredWindows {
    pub windows: BTreeSet<SliceSpan>,
    /// No window can fire early before event time reaches this value.
    pub due: i64,
}

impl Default for EarlyFiredWindows {
    fn default() -> EarlyFiredWindows {
        EarlyFiredWindows { windows: BTreeSet::new(), due: i64::MIN }
    }
}

impl EarlyFiredWindows {
    /// A window counts as fired only if all checkpointed subtasks with rows in it had fired it. Otherwise it is emitted
    /// again. Without `is_sliced`, the stored spans are whole windows, which may overlap.
    pub(super) fn restore(&mut self, subtasks: &[WindowAggregateBlob], is_sliced: bool) {
        self.windows = subtasks.iter().flat_map(|subtask| &subtask.early_fired).copied().collect();
        self.windows.retain(|window| !subtasks.iter().any(|subtask| has_unfired_rows(subtask, *window, is_sliced)));
    }

    /// Makes the windows that include this pane fire again, because it gets new rows.
    pub fn reopen_windows_including(&mut self, pane: SliceSpan, is_sliced: bool) {
        self.due = i64::MIN;
        if !self.windows.is_empty() {
            self.windows.retain(|window| !window.includes_pane(pane, is_sliced));
        }
    }
}

fn has_unfired_rows(subtask: &WindowAggregateBlob, window: SliceSpan, is_sliced: bool) -> bool {
    !subtask.early_fired.contains(&window)
        && subtask.slices.iter().any(|(span, _)| window.includes_pane(*span, is_sliced))
}

impl WindowAggregateOperator {
    /// Fires windows while the input is idle and event time follows the processing clock; see
    /// [`crate::time::IdleEventTime`].
    pub(super) fn fire_windows_while_idle(&mut self, time: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        if time < self.early_fired.due {
            return Ok(());
        }

        // If downstream operators need each result exactly once, this firing is final: rows that arrive for these
        // windows later are dropped as late.
        if self.pause.feeds_stateful_operator()
            && let Some(last_fired_end) = self.fire_ended_windows(time, context)?
        {
            self.progress = self.progress.max(last_fired_end - 1);
        }

        let mut ended_windows = Vec::new();
        let mut next_due = i64::MAX;
        for span in self.panes.keys() {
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

        ended_windows.sort_unstable();
        ended_windows.dedup();
        for window in ended_windows {
            self.merge_and_emit_window(window, context)?;
            self.early_fired.windows.insert(window);
        }

        self.early_fired.due = next_due;
        Ok(())
    }
}
