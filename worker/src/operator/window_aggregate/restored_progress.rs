//! Subtasks that fire windows by the clock, in a pause or in processing time, may be at different windows when a checkpoint
//! is taken. A restored subtask continues from the latest of them. It first emits the windows in between, but only for the
//! keys of the subtasks that had not emitted them, because overlapping windows still have their slices.

use super::WindowAggregateOperator;
use super::blob::WindowAggregateBlob;
use crate::error::Result;
use crate::frame::END_OF_TIME;
use crate::operator::OperatorContext;
use crate::operator::group_set::KeyGroupSet;

/// The progress and the key groups of each checkpointed subtask. Empty once the restored subtask has caught up.
#[derive(Default)]
pub struct RestoredProgress(Vec<(i64, KeyGroupSet)>);

impl RestoredProgress {
    pub fn new(subtasks: &[WindowAggregateBlob]) -> RestoredProgress {
        let describe = |subtask: &WindowAggregateBlob| {
            let mut key_groups = KeyGroupSet::default();
            subtask.slices.iter().for_each(|(_, stored)| key_groups.extend(stored));
            (subtask.progress, key_groups)
        };
        RestoredProgress(subtasks.iter().filter(|subtask| subtask.progress != END_OF_TIME).map(describe).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the window that ends at `end` was emitted for this key group before the checkpoint.
    pub fn has_emitted(&self, end: i64, key_group: u16) -> bool {
        let owners = self.0.iter().filter(|(_, key_groups)| key_groups.contains(key_group));
        owners.map(|(progress, _)| *progress).min().is_some_and(|progress| end - 1 <= progress)
    }
}

impl WindowAggregateOperator {
    /// Fires the windows that only some of the checkpointed subtasks had fired.
    pub(super) fn catch_up(&mut self, scope: &mut OperatorContext<'_>) -> Result<()> {
        let Some(mut latest) = self.restored.0.iter().map(|(progress, _)| *progress).max() else { return Ok(()) };
        if self.processing() {
            // Another machine's clock may have been wrong.
            latest = latest.min(self.wall.passed(scope.now_ms.saturating_sub(1)));
        }

        if latest > self.progress {
            self.fire_until(latest, scope)?;
        }
        self.restored = RestoredProgress::default();
        Ok(())
    }
}
