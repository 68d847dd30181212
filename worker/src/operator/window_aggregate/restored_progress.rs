//! Subtasks that fire windows by the clock, in a pause or in processing time, may be at different windows when a checkpoint
//! is taken. A restored subtask continues from the latest of them. It first emits the windows in between, but only for the
//! keys of the subtasks that had not emitted them, because overlapping windows still have their slices.

use super::WindowAggregateOperator;
use super::blob::WindowAggregateBlob;
use crate::error::Result;
use crate::frame::{BATCH_ROWS, END_OF_TIME};
use crate::keys::{KeyTable, hash_rows};
use crate::operator::OperatorContext;
use crate::operator::group_set::KeyGroupSet;
use ef_proto::keys::key_group;

/// What the checkpointed subtasks had emitted. Empty once the restored subtask has caught up.
#[derive(Default)]
pub struct RestoredProgress {
    /// The progress and the key groups of each.
    subtasks: Vec<(i64, KeyGroupSet)>,
    /// The position that each grouping key had in them. Empty if the order is unchanged.
    pub key_order: Vec<usize>,
}

impl RestoredProgress {
    pub fn record_subtasks(&mut self, subtasks: &[WindowAggregateBlob]) {
        let describe = |subtask: &WindowAggregateBlob| {
            let mut key_groups = KeyGroupSet::default();
            subtask.slices.iter().for_each(|(_, stored)| key_groups.extend(stored));
            (subtask.progress, key_groups)
        };
        self.subtasks = subtasks.iter().filter(|subtask| subtask.progress != END_OF_TIME).map(describe).collect();
    }

    pub fn is_empty(&self) -> bool {
        self.subtasks.is_empty()
    }

    /// Whether the window that ends at `end` was emitted for this key group before the checkpoint.
    fn has_emitted(&self, end: i64, key_group: u16) -> bool {
        let owners = self.subtasks.iter().filter(|(_, key_groups)| key_groups.contains(key_group));
        owners.map(|(progress, _)| *progress).min().is_some_and(|progress| end - 1 <= progress)
    }
}

impl WindowAggregateOperator {
    /// Those of `groups` for which the window that ends at `end` was not emitted before the checkpoint.
    pub(super) fn list_unemitted(&self, keys: &KeyTable, groups: &[u32], end: i64) -> Result<Vec<u32>> {
        let mut unemitted = Vec::new();
        for groups in groups.chunks(BATCH_ROWS) {
            let stored = groups.iter().zip(self.hash_stored_keys(keys, groups)?);
            let pending =
                stored.filter(|(_, hash)| !self.restored.has_emitted(end, key_group(*hash, self.max_parallelism)));
            unemitted.extend(pending.map(|(group, _)| *group));
        }
        Ok(unemitted)
    }

    /// The hashes that these keys had in the checkpoint.
    fn hash_stored_keys(&self, keys: &KeyTable, groups: &[u32]) -> Result<Vec<u64>> {
        if self.restored.key_order.is_empty() {
            return Ok(groups.iter().map(|group| keys.hash_of(*group)).collect());
        }

        let columns = keys.export(groups)?;
        let mut stored_columns = columns.clone();
        for (column, position) in columns.into_iter().zip(&self.restored.key_order) {
            stored_columns[*position] = column;
        }

        let mut hashes = Vec::new();
        hash_rows(&stored_columns, &mut hashes)?;
        Ok(hashes)
    }

    /// Emits the open windows, whose rows have times from a wrong clock, and starts again without a time.
    pub(super) fn rewind(&mut self, scope: &mut OperatorContext<'_>) -> Result<()> {
        if self.plan.phase.is_partial() {
            self.flush(END_OF_TIME, scope)?;
        } else {
            self.fire_ended(END_OF_TIME, scope)?;
        }

        self.merged = super::SliceMergeTable::new(&self.key_types, &self.plan.aggregates)?;
        self.shown = Default::default();
        self.progress = i64::MIN;
        self.watermark = i64::MIN;
        self.last_end = None;
        Ok(())
    }

    /// Fires the windows that only some of the checkpointed subtasks had fired.
    pub(super) fn catch_up(&mut self, scope: &mut OperatorContext<'_>) -> Result<()> {
        let Some(mut latest) = self.restored.subtasks.iter().map(|(progress, _)| *progress).max() else {
            return Ok(());
        };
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
