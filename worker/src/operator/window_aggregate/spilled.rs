//! Fires a HOP or CUMULATE window that may be larger than memory. Its state consists of slices, one per time span,
//! which were spilled to disk. A few key groups at a time are read from all slices, merged, emitted and dropped. The
//! slices are merged in the same order as in memory, so floating-point results have the same digits.

use super::WindowAggregateOperator;
use super::deltas::DeltaSizes;
use super::merged::{PivotedWindow, SliceMergeTable, slices_between};
use super::slice_state::{SliceState, TimeSpan};
use crate::error::Result;
use crate::frame::BATCH_ROWS;
use crate::operator::OperatorContext;
use crate::operator::group_set::KeyGroupSet;
use crate::state::{HAS_DISK_STORES, KeyedStateStore};
use ef_proto::features::CLUSTER;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// Each window reads all its slices from disk again. With more slices than this, that is too slow, so they are loaded
/// into memory instead.
const SLICES_MAX: usize = 32;

impl WindowAggregateOperator {
    /// Whether the window has slices on disk, and is not known to fit into memory.
    #[inline]
    pub(super) fn should_emit_from_disk(&self, window: TimeSpan) -> bool {
        let span_range = slices_between(window.start, window.end);
        // This constant lets the compiler omit the code from the builds for small devices. A cluster build needs it
        // even without RocksDB, because it may have a simulated disk.
        let may_have_disk_store = CLUSTER || cfg!(feature = "rocksdb");
        may_have_disk_store
            && !self.fits_in_memory
            && self.slices.range(span_range).take(SLICES_MAX + 1).count() <= SLICES_MAX
            && self.slices.range(span_range).any(|(_, slice)| slice.is_spilled)
    }

    /// Emits a window without loading its slices, and notes whether they would fit into memory.
    pub(super) fn emit_from_disk(&mut self, window: PivotedWindow, context: &mut OperatorContext<'_>) -> Result<()> {
        // Write what is in memory first, so that the store has the whole window.
        let mut key_groups = self.write_window_to_store(window, context)?;

        let mut loaded_parts = BTreeMap::<TimeSpan, SliceState>::new();
        let mut window_bytes = 0;
        while let Some(key_group) = key_groups.pop() {
            self.load_key_group_of_window(key_group, window, &mut loaded_parts, context)?;

            let loaded_keys: usize = loaded_parts.values().map(|part| part.keys.len()).sum();
            let loaded_bytes = loaded_parts.values().map(SliceState::memory_bytes).sum();
            if key_groups.is_empty() || loaded_keys >= BATCH_ROWS || self.is_large_part(loaded_bytes) {
                let merge_table = self.merge_and_emit_parts(&mut loaded_parts, window, context)?;
                window_bytes +=
                    merge_table.memory_bytes() + loaded_parts.values().map(SliceState::memory_bytes).sum::<usize>();
                loaded_parts.clear();
            }
        }

        // If this window needed at most half the memory budget, the next one is loaded as a whole.
        self.fits_in_memory = window_bytes <= self.memory_share / 2;
        Ok(())
    }

    /// Whether the key groups that were read from disk must be emitted before more are read.
    #[inline]
    pub(super) fn is_large_part(&self, bytes: usize) -> bool {
        HAS_DISK_STORES && bytes > self.memory_share / 8
    }

    /// Replaces the deltas of the slices that have too many with one state per key, a key group at a time.
    pub(super) fn merge_large_deltas(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        for (span, slice) in &mut self.slices {
            if !slice.deltas.is_some_and(|sizes| sizes.should_merge(self.memory_share)) {
                continue;
            }

            let mut merged_bytes = 0;
            for key_group in slice.stored_key_groups.iter() {
                let mut part = SliceState::new(&self.key_types, &self.plan.aggregates)?;
                part.load_key_group(key_group, *span, store)?;
                if slice.uses_blocks() {
                    merged_bytes += part.rewrite_as_blocks(*span, self.max_parallelism, store)?;
                } else {
                    merged_bytes += part.measure_stored_bytes();
                    part.write_to_store(*span, self.max_parallelism, store)?;
                }
            }
            slice.deltas = Some(DeltaSizes { merged_bytes, appended_bytes: 0, uses_blocks: slice.uses_blocks() });
        }
        Ok(())
    }

    /// Returns the key groups in which the window has entries.
    fn write_window_to_store(
        &mut self,
        window: PivotedWindow,
        context: &mut OperatorContext<'_>,
    ) -> Result<KeyGroupSet> {
        let span_range = slices_between(window.start, window.end);
        let mut key_groups = KeyGroupSet::default();
        for (span, slice) in self.slices.range_mut(span_range) {
            slice.write_to_store(*span, self.max_parallelism, context.store)?;
            key_groups.extend(&slice.stored_key_groups);
        }
        Ok(key_groups)
    }

    /// Adds one key group of each of the window's slices to that slice's entry in `loaded_parts`.
    fn load_key_group_of_window(
        &mut self,
        key_group: u16,
        window: PivotedWindow,
        loaded_parts: &mut BTreeMap<TimeSpan, SliceState>,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let span_range = slices_between(window.start, window.end);
        for (span, _) in self.slices.range(span_range).filter(|(_, slice)| slice.stored_key_groups.contains(key_group))
        {
            let part = match loaded_parts.entry(*span) {
                Entry::Occupied(part) => part.into_mut(),
                Entry::Vacant(part) => part.insert(SliceState::new(&self.key_types, &self.plan.aggregates)?),
            };
            let max_sequence = part.load_key_group(key_group, *span, context.store)?;
            // Rows are numbered in arrival order, and new ones must follow all stored ones.
            self.next_sequence = self.next_sequence.max(max_sequence + 1);
        }
        Ok(())
    }

    /// Emits the window's results for the loaded keys. Returns the table that merged them, so that it can be measured.
    fn merge_and_emit_parts(
        &self,
        loaded_parts: &mut BTreeMap<TimeSpan, SliceState>,
        window: PivotedWindow,
        context: &mut OperatorContext<'_>,
    ) -> Result<SliceMergeTable> {
        let mut merge_table = SliceMergeTable::new(&self.key_types, &self.plan.aggregates)?;
        let groups = merge_table.slide_to_window(loaded_parts, window)?;
        let accumulators = merge_table.accumulators.last_computed_window();
        let window_span = TimeSpan { start: window.start, end: window.end };
        self.emit_window(&merge_table.keys, accumulators, &groups, window_span, context)?;
        Ok(merge_table)
    }
}
