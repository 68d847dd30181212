//! Fires a HOP or CUMULATE window that may be larger than memory, a few key groups at a time. The slices are merged in
//! the same order as in memory, so floating-point results have the same digits.

use super::WindowAggregateOperator;
use super::merged::{PivotedWindow, SliceMergeTable, slices_between};
use super::pane::{SliceSpan, WindowPane};
use crate::error::Result;
use crate::frame::BATCH_ROWS;
use crate::operator::OperatorContext;
use crate::operator::group_set::KeyGroupSet;
use ef_proto::features::CLUSTER;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// Each window reads all its slices from disk again. For a window with more slices, that is too slow: it is loaded.
const SLICES_MAX: usize = 32;

impl WindowAggregateOperator {
    /// Whether the window has slices on disk, and is not known to fit into memory.
    #[inline]
    pub(super) fn should_emit_from_disk(&self, window: SliceSpan) -> bool {
        let slices = slices_between(window.start, window.end);
        // Small runtimes leave this code out. Other builds without RocksDB may have a simulated disk.
        (CLUSTER || cfg!(feature = "rocksdb"))
            && !self.fits_in_memory
            && self.panes.range(slices).nth(SLICES_MAX).is_none()
            && self.panes.range(slices).any(|(_, pane)| pane.is_spilled)
    }

    /// Emits a window without loading its slices, and notes whether they would fit into memory.
    pub(super) fn emit_from_disk(&mut self, window: PivotedWindow, context: &mut OperatorContext<'_>) -> Result<()> {
        let slices = slices_between(window.start, window.end);
        let mut key_groups = KeyGroupSet::default();
        for (span, pane) in self.panes.range_mut(slices) {
            pane.write_to_store(*span, self.max_parallelism, context.store)?;
            key_groups.extend(&pane.stored_key_groups);
        }

        let mut loaded_parts = BTreeMap::<SliceSpan, WindowPane>::new();
        let mut window_bytes = 0;
        while let Some(key_group) = key_groups.pop() {
            for (span, _) in self.panes.range(slices).filter(|(_, pane)| pane.stored_key_groups.contains(key_group)) {
                let part = match loaded_parts.entry(*span) {
                    Entry::Occupied(part) => part.into_mut(),
                    Entry::Vacant(part) => part.insert(WindowPane::new(&self.key_types, &self.plan.aggregates)?),
                };
                self.next_sequence = self.next_sequence.max(1 + part.load_key_group(key_group, *span, context.store)?);
            }

            let loaded_keys: usize = loaded_parts.values().map(|part| part.keys.len()).sum();
            if key_groups.is_empty() || loaded_keys >= BATCH_ROWS {
                let mut merge_table = SliceMergeTable::new(&self.key_types, &self.plan.aggregates)?;
                let groups = merge_table.slide_to_window(&mut loaded_parts, window)?;
                let accumulators = merge_table.accumulators.last_computed_window();
                let window_span = SliceSpan { start: window.start, end: window.end };
                self.emit_window(&merge_table.keys, accumulators, &groups, window_span, context)?;

                window_bytes +=
                    merge_table.memory_bytes() + loaded_parts.values().map(WindowPane::memory_bytes).sum::<usize>();
                loaded_parts.clear();
            }
        }

        self.fits_in_memory = window_bytes <= self.memory_share / 2;
        Ok(())
    }
}
