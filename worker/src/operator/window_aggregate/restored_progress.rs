//! Prevents lost and duplicate windows when a subtask restores the state of several. Subtasks that fire windows by
//! their own clock (in processing time, or while the input is idle) may be at different windows at a checkpoint.
//!
//! Suppose that subtask A had fired up to 10:00, and B up to 10:05. The restored subtask first fires the windows in
//! between, but only for A's keys. B's keys must be filtered out, because their state is still there for later,
//! overlapping windows. A "group" is a key's index in a table; a "key group" is a hash partition, as in Flink.

use super::blob::WindowAggregateBlob;
use super::{NO_TIME_YET, WindowAggregateOperator};
use crate::error::Result;
use crate::frame::{BATCH_ROWS, END_OF_TIME};
use crate::keys::{KeyTable, hash_rows};
use crate::operator::OperatorContext;
use crate::operator::group_set::KeyGroupSet;
use ef_proto::keys::key_group;

/// What the checkpointed subtasks had emitted. Empty once the restored subtask has caught up.
#[derive(Default)]
pub struct RestoredProgress {
    subtasks: Vec<SubtaskProgress>,
    /// The position that each grouping key had in the checkpoint. Empty if the order is unchanged.
    pub key_order: Vec<usize>,
}

/// Up to which time a checkpointed subtask had fired its windows, and in which key groups it had state.
struct SubtaskProgress {
    fired_until: i64,
    key_groups: KeyGroupSet,
}

impl RestoredProgress {
    pub fn record_subtasks(&mut self, subtasks: &[WindowAggregateBlob]) {
        self.subtasks.clear();
        // A subtask whose input had ended has no windows left, and must not make all others fire.
        for subtask in subtasks.iter().filter(|subtask| subtask.progress != END_OF_TIME) {
            let mut key_groups = KeyGroupSet::default();
            subtask.slices.iter().for_each(|(_, slice_key_groups)| key_groups.extend(slice_key_groups));
            self.subtasks.push(SubtaskProgress { fired_until: subtask.progress, key_groups });
        }
    }

    pub fn is_empty(&self) -> bool {
        self.subtasks.is_empty()
    }

    /// Whether the window was emitted for this key group before the checkpoint. A window fires at its last millisecond,
    /// `window_end - 1`.
    fn has_emitted(&self, window_end: i64, key_group: u16) -> bool {
        let owners = self.subtasks.iter().filter(|subtask| subtask.key_groups.contains(key_group));
        owners.map(|subtask| subtask.fired_until).min().is_some_and(|fired_until| window_end - 1 <= fired_until)
    }
}

impl WindowAggregateOperator {
    /// Those of `groups` for which the window was not emitted before the checkpoint.
    pub(super) fn list_unemitted_groups(&self, keys: &KeyTable, groups: &[u32], window_end: i64) -> Result<Vec<u32>> {
        let mut unemitted = Vec::new();
        for chunk in groups.chunks(BATCH_ROWS) {
            for (group, hash) in chunk.iter().zip(self.hash_stored_keys(keys, chunk)?) {
                if !self.restored.has_emitted(window_end, key_group(hash, self.max_parallelism)) {
                    unemitted.push(*group);
                }
            }
        }
        Ok(unemitted)
    }

    /// The hashes that these keys had in the checkpoint.
    fn hash_stored_keys(&self, keys: &KeyTable, groups: &[u32]) -> Result<Vec<u64>> {
        if self.restored.key_order.is_empty() {
            return Ok(groups.iter().map(|group| keys.key_hash(*group)).collect());
        }

        let columns = keys.build_key_columns(groups)?;
        let mut stored_columns = columns.clone();
        for (column, position) in columns.into_iter().zip(&self.restored.key_order) {
            stored_columns[*position] = column;
        }

        let mut hashes = Vec::new();
        hash_rows(&stored_columns, &mut hashes)?;
        Ok(hashes)
    }

    /// Recovers from a checkpoint that was taken while the system clock was ahead: emits all open windows and resets
    /// event time, so that rows with correct times are not late.
    pub(super) fn emit_all_and_reset_time(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        if self.plan.phase.is_partial() {
            self.flush_partial_results(END_OF_TIME, context)?;
        } else {
            self.fire_ended_windows(END_OF_TIME, context)?;
        }

        self.merge_table = super::SliceMergeTable::new(&self.key_types, &self.plan.aggregates)?;
        self.early_fired = Default::default();
        self.fired_until = NO_TIME_YET;
        self.watermark = NO_TIME_YET;
        self.last_fired_end = None;
        Ok(())
    }

    /// Fires the windows that only some of the checkpointed subtasks had fired.
    pub(super) fn fire_until_restored_progress(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        let Some(mut latest) = self.restored.subtasks.iter().map(|subtask| subtask.fired_until).max() else {
            return Ok(());
        };
        if self.uses_processing_time() {
            // The clock of the machine that took the checkpoint may have been ahead, so stop before the present.
            latest = latest.min(self.time_zone.watermark_to_local(context.now_ms.saturating_sub(1)));
        }

        if latest > self.fired_until {
            self.fire_and_advance_progress(latest, context)?;
        }
        self.restored = RestoredProgress::default();
        Ok(())
    }
}
