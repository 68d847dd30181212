//! Fires a HOP or CUMULATE window that may be larger than memory, a few key groups at a time. The slices are merged in the
//! same order as in memory, so floating-point results have the same digits.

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
    pub(super) fn is_on_disk(&self, (end, start): SliceSpan) -> bool {
        let slices = || self.panes.range(slices_between(start, end));
        // Small runtimes leave this code out. Other builds without RocksDB may have a simulated disk.
        (CLUSTER || cfg!(feature = "rocksdb"))
            && !self.fits_in_memory
            && slices().nth(SLICES_MAX).is_none()
            && slices().any(|(_, pane)| pane.spilled)
    }

    /// Emits a window without loading its slices, and notes whether they would fit into memory.
    pub(super) fn emit_from_disk(&mut self, window: PivotedWindow, scope: &mut OperatorContext<'_>) -> Result<()> {
        let slices = slices_between(window.start, window.end);
        let mut key_groups = KeyGroupSet::default();
        for (span, pane) in self.panes.range_mut(slices) {
            pane.put(*span, self.max_parallelism, scope.store)?;
            key_groups.extend(&pane.stored);
        }

        let mut parts = BTreeMap::<SliceSpan, WindowPane>::new();
        let mut bytes = 0;
        while let Some(key_group) = key_groups.pop() {
            for (span, _) in self.panes.range(slices).filter(|(_, pane)| pane.stored.contains(key_group)) {
                let part = match parts.entry(*span) {
                    Entry::Occupied(part) => part.into_mut(),
                    Entry::Vacant(part) => part.insert(WindowPane::new(&self.key_types, &self.plan.aggregates)?),
                };
                self.arrived = self.arrived.max(1 + part.load_key_group(key_group, *span, scope.store)?);
            }

            if key_groups.is_empty() || parts.values().map(|part| part.keys.len()).sum::<usize>() >= BATCH_ROWS {
                let mut merged = SliceMergeTable::new(&self.key_types, &self.plan.aggregates)?;
                let groups = merged.merge(&mut parts, window)?;
                let accumulators = merged.accumulators.last_window();
                self.emit_window(&merged.keys, accumulators, &groups, (window.end, window.start), scope)?;
                bytes += merged.memory_bytes() + parts.values().map(WindowPane::memory_bytes).sum::<usize>();
                parts.clear();
            }
        }

        self.fits_in_memory = bytes <= self.memory_share / 2;
        Ok(())
    }
}
