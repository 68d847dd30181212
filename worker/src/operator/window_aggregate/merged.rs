//! Merges the slices (consecutive time spans) of a HOP or CUMULATE window into one table with a result per key. The
//! table slides from one window to the next, so only the slices that enter or exit are read. A key's index in a table
//! is its group; each slice caches its keys' groups in the merge table, so keys are not hashed again.
//!
//! A time in the window, the pivot, divides its slices: those before it can be removed again, while those after it are
//! added to a running total. The table is rebuilt when the pivot moves, which is once per window size, and when a
//! merged slice gets another row. It is not checkpointed.
//!
//! For example, with slices of one minute, the windows `3..13` and `4..14` both have the pivot 10. Sliding from one to
//! the other removes the slice `3..4`, and adds `13..14` to the total since 10.

use super::slice_state::{SliceState, TimeSpan};
use crate::error::Result;
use crate::keys::{KeyTable, RowSelection, hash_rows};
use crate::operator::accumulate::SlidingAccumulators;
use ef_proto::plan::AggregateCall;
use ef_proto::schema::DataType;
use std::collections::BTreeMap;
use std::collections::btree_map::RangeMut;
use std::ops::Bound::{self, Excluded, Included};

/// The number of unused keys that may stay in the hash table into which a window's slices are merged.
const STALE_KEYS_MAX: usize = 1 << 10;

/// A window `[start, end)`, and the time at which its slices are divided; see [`SlidingAccumulators`].
#[derive(Clone, Copy)]
pub struct PivotedWindow {
    pub start: i64,
    pub pivot: i64,
    pub end: i64,
}

/// The range of the slices that end after `start` and by `end`.
pub fn slices_between(start: i64, end: i64) -> (Bound<TimeSpan>, Bound<TimeSpan>) {
    (Excluded(greatest_span_ending_at(start)), Included(greatest_span_ending_at(end.max(start))))
}

/// A search bound: spans sort by their end, and then by their start.
fn greatest_span_ending_at(end: i64) -> TimeSpan {
    TimeSpan { end, start: i64::MAX }
}

/// The keys and accumulators into which the slices of a window are merged when it fires.
pub struct SliceMergeTable {
    pub keys: KeyTable,
    pub accumulators: SlidingAccumulators,
    /// For each grouping key, the number of merged slices that have it.
    slice_counts: Vec<u32>,
    /// The time range whose slices are merged. None if the table must be rebuilt.
    current_window: Option<PivotedWindow>,
    /// How many groups of slices have entered the table.
    #[cfg(test)]
    pub merged_groups: usize,
}

impl SliceMergeTable {
    pub fn new(types: &[DataType], aggregates: &[AggregateCall]) -> Result<SliceMergeTable> {
        Ok(SliceMergeTable {
            keys: KeyTable::new(types)?,
            accumulators: SlidingAccumulators::new(aggregates)?,
            slice_counts: Vec::new(),
            current_window: None,
            #[cfg(test)]
            merged_groups: 0,
        })
    }

    /// Prepares the move to `window`. Returns the time after which its slices are not merged yet.
    pub fn prepare_slide_to(&mut self, window: PivotedWindow) -> i64 {
        if let Some(current) = self.current_window
            && current.pivot == window.pivot
            && current.start <= window.start
            && current.end <= window.end
        {
            return current.end;
        }

        self.current_window = None;
        window.start
    }

    /// Moves to `window`, and returns the groups that have rows in it. Its slices must be in memory.
    pub fn slide_to_window(
        &mut self,
        slices: &mut BTreeMap<TimeSpan, SliceState>,
        window: PivotedWindow,
    ) -> Result<Vec<u32>> {
        let merged_until = self.prepare_slide_to(window);
        self.remove_exiting_slices(slices, window)?;
        self.add_entering_slices(slices, merged_until, window)?;

        let mut all_slices = slices
            .range(slices_between(window.start, window.end))
            .map(|(_, slice)| (slice.merge_table_groups.as_slice(), &slice.accumulators));
        self.accumulators.recompute_non_sliding_aggregates(&mut all_slices)?;
        self.current_window = Some(window);

        let groups: Vec<u32> =
            (0..self.slice_counts.len() as u32).filter(|group| self.slice_counts[*group as usize] > 0).collect();
        self.accumulators.compute_window(&groups)?;
        Ok(groups)
    }

    /// Removes the slices before `window`, or all of them if the table must be rebuilt.
    fn remove_exiting_slices(&mut self, slices: &BTreeMap<TimeSpan, SliceState>, window: PivotedWindow) -> Result<()> {
        if let Some(current) = self.current_window {
            for (span, slice) in slices.range(slices_between(current.start, window.start)) {
                self.remove_oldest_slice(*span, slice)?;
            }
        } else {
            self.accumulators.clear();
            self.slice_counts.fill(0);
        }
        Ok(())
    }

    fn add_entering_slices(
        &mut self,
        slices: &mut BTreeMap<TimeSpan, SliceState>,
        merged_until: i64,
        window: PivotedWindow,
    ) -> Result<()> {
        self.register_slice_keys(slices.range_mut(slices_between(merged_until, window.end)))?;
        self.accumulators.resize(self.keys.group_index_bound());

        // The accumulators need the slices before the pivot from the newest to the oldest.
        for (_, slice) in slices.range(slices_between(merged_until, window.pivot)).rev() {
            self.accumulators.add_slice_before_pivot(&slice.merge_table_groups, &slice.accumulators)?;
        }
        for (_, slice) in slices.range(slices_between(merged_until.max(window.pivot), window.end)) {
            self.accumulators.add_slice_after_pivot(&slice.merge_table_groups, &slice.accumulators)?;
        }
        Ok(())
    }

    /// Counts the keys of the slices that enter the window, and looks up those whose index is not cached yet.
    fn register_slice_keys(&mut self, entering_slices: RangeMut<'_, TimeSpan, SliceState>) -> Result<()> {
        let mut hashes = Vec::new();
        let mut groups = Vec::new();
        for (_, slice) in entering_slices {
            // A slice only ever appends keys, so the cache covers a prefix of them.
            let uncached: Vec<u32> =
                (slice.merge_table_groups.len() as u32..slice.keys.group_index_bound() as u32).collect();
            if !uncached.is_empty() {
                let columns = slice.keys.build_key_columns(&uncached)?;
                hash_rows(&columns, &mut hashes)?;
                self.keys.intern(&columns, &hashes, RowSelection::All(uncached.len()), &mut groups)?;
                slice.merge_table_groups.extend_from_slice(&groups);
                self.slice_counts.resize(self.keys.group_index_bound(), 0);
            }

            slice.merge_table_groups.iter().for_each(|group| self.slice_counts[*group as usize] += 1);
            #[cfg(test)]
            {
                self.merged_groups += slice.merge_table_groups.len();
            }
        }
        Ok(())
    }

    fn contains_slice(&self, span: TimeSpan) -> bool {
        self.current_window.is_some_and(|window| window.start < span.end && span.end <= window.end)
    }

    /// Takes the oldest slice out of the table, if it is there.
    pub fn remove_oldest_slice(&mut self, span: TimeSpan, slice: &SliceState) -> Result<()> {
        let Some(current_window) = self.current_window else { return Ok(()) };
        if !self.contains_slice(span) {
            return Ok(());
        }

        // A slice after the pivot is part of a running total, so the table must be rebuilt without it.
        if span.end > current_window.pivot {
            self.current_window = None;
            self.accumulators.clear();
            return Ok(());
        }

        self.current_window = Some(PivotedWindow { start: span.end, ..current_window });
        slice.merge_table_groups.iter().for_each(|group| self.slice_counts[*group as usize] -= 1);
        self.accumulators.remove_oldest_slice(&slice.merge_table_groups, &slice.accumulators)
    }

    /// Called when a slice gets rows: if it was merged already, the table lacks them and must be rebuilt.
    pub fn invalidate_if_slice_is_merged(&mut self, span: TimeSpan) {
        if self.contains_slice(span) {
            self.current_window = None;
        }
    }

    /// Clears the key table once most of its keys are stale. `live_keys` is the number of keys in the last window.
    pub fn clear_if_mostly_stale(&mut self, live_keys: usize, slices: &mut BTreeMap<TimeSpan, SliceState>) {
        if self.keys.group_index_bound() > 2 * live_keys + STALE_KEYS_MAX {
            self.keys.clear();
            self.slice_counts.clear();
            self.current_window = None;
            slices.values_mut().for_each(|slice| slice.merge_table_groups.clear());
        }
    }

    pub fn memory_bytes(&self) -> usize {
        self.keys.memory_bytes() + self.accumulators.memory_bytes() + self.slice_counts.capacity() * size_of::<u32>()
    }
}
