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
    /// (end, start) of each window.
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
    /// A window counts as fired only if all checkpointed subtasks with rows in it had fired it. Otherwise it is emitted again.
    /// Without `is_sliced`, the stored spans are whole windows, which may overlap.
    pub(super) fn restore(&mut self, subtasks: &[WindowAggregateBlob], is_sliced: bool) {
        let is_pending = |window @ &(end, start): &SliceSpan, subtask: &WindowAggregateBlob| {
            let is_part = |span: &SliceSpan| if is_sliced { start < span.0 && span.0 <= end } else { span == window };
            !subtask.shown.contains(window) && subtask.slices.iter().any(|(span, _)| is_part(span))
        };

        self.windows = subtasks.iter().flat_map(|subtask| &subtask.shown).copied().collect();
        self.windows.retain(|window| !subtasks.iter().any(|subtask| is_pending(window, subtask)));
    }

    /// Makes windows that fired early fire again because they got new rows. `inside` selects those windows.
    pub fn changed(&mut self, inside: impl Fn(&SliceSpan) -> bool) {
        self.due = i64::MIN;
        if !self.windows.is_empty() {
            self.windows.retain(|window| !inside(window));
        }
    }
}

impl WindowAggregateOperator {
    /// Fires windows while the input is idle and event time follows the processing clock; see [`crate::time::IdleEventTime`].
    pub(super) fn fire_in_pause(&mut self, time: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        if time < self.shown.due {
            return Ok(());
        }

        if self.pause.feeds() {
            // Downstream operators need each result exactly once, so this firing is final: rows that arrive for these
            // windows later are dropped as late.
            let last = self.fire_ended(time, scope)?;
            self.progress = self.progress.max(last.map_or(i64::MIN, |end| end - 1));
        }

        let mut over = Vec::new();
        let mut due = i64::MAX;
        let shown = &self.shown.windows;
        let mut look = |window: SliceSpan| {
            let ended = window.0 - 1 <= time;
            match ended {
                true if !shown.contains(&window) => over.push(window),
                true => {}
                false => due = due.min(window.0 - 1),
            }
            ended
        };

        for span in self.panes.keys() {
            let Some(slicer) = self.slicer else {
                look(*span);
                continue;
            };
            let Some(last) = slicer.last_window_end(span.0) else { continue };
            let mut end = slicer.next_window_end(span.0, self.progress);
            while end <= last && look((end, slicer.window_start(end))) {
                end = slicer.next_window_end(span.0, end - 1);
            }
        }

        over.sort_unstable();
        over.dedup();
        for window in over {
            self.emit_slices(window, scope)?;
            self.shown.windows.insert(window);
        }

        self.shown.due = due;
        Ok(())
    }
}
