//! Merges the slices of a HOP or CUMULATE window. The table moves from one window to the next, so only the slices that
//! enter or leave are read. Each slice caches its groups' indexes in the table, and keys are not hashed again.
//!
//! The table is no part of the state. It is rebuilt when the pivot moves, which is once per window size, and when a
//! slice that it holds gets a row behind the watermark.

use super::pane::{SliceSpan, WindowPane};
use crate::error::Result;
use crate::keys::{KeyTable, RowSelection, hash_rows};
use crate::operator::accumulate::SlidingAccumulators;
use ef_proto::plan::AggregateCall;
use ef_proto::schema::DataType;
use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Included};

/// The number of unused keys that may stay in the hash table into which a window's slices are merged.
const STALE: usize = 1 << 10;

/// A window `[start, end)`, and the time at which its slices are divided; see [`SlidingAccumulators`].
#[derive(Clone, Copy)]
pub struct PivotedWindow {
    pub start: i64,
    pub pivot: i64,
    pub end: i64,
}

/// The range of the slices that end after `start` and by `end`.
pub fn slices_between(start: i64, end: i64) -> (Bound<SliceSpan>, Bound<SliceSpan>) {
    (Excluded((start, i64::MAX)), Included((end.max(start), i64::MAX)))
}

/// The keys and accumulators into which the slices of a window are merged when it fires.
pub struct SliceMergeTable {
    pub keys: KeyTable,
    pub accumulators: SlidingAccumulators,
    /// For each grouping key, the number of merged slices that have it.
    slices: Vec<u32>,
    /// The time range whose slices are merged.
    held: Option<PivotedWindow>,
    /// How many groups of slices have entered the table.
    #[cfg(test)]
    pub merged_groups: usize,
}

impl SliceMergeTable {
    pub fn new(types: &[DataType], aggregates: &[AggregateCall]) -> Result<SliceMergeTable> {
        Ok(SliceMergeTable {
            keys: KeyTable::new(types)?,
            accumulators: SlidingAccumulators::new(aggregates)?,
            slices: Vec::new(),
            held: None,
            #[cfg(test)]
            merged_groups: 0,
        })
    }

    /// Prepares the move to `window`. Returns the time after which its slices are not merged yet.
    pub fn begin(&mut self, window: PivotedWindow) -> i64 {
        let moves_on =
            |held: &PivotedWindow| held.pivot == window.pivot && held.start <= window.start && held.end <= window.end;
        self.held = self.held.filter(moves_on);
        self.held.map_or(window.start, |held| held.end)
    }

    /// Moves to `window`, and returns the groups that have rows in it. Its slices must be in memory.
    pub fn merge(&mut self, panes: &mut BTreeMap<SliceSpan, WindowPane>, window: PivotedWindow) -> Result<Vec<u32>> {
        let from = self.begin(window);
        match self.held {
            Some(held) => panes
                .range(slices_between(held.start, window.start))
                .try_for_each(|(span, pane)| self.remove(*span, pane))?,
            None => {
                self.accumulators.clear();
                self.slices.fill(0);
            }
        }

        let mut hashes = Vec::new();
        let mut groups = Vec::new();
        for (_, pane) in panes.range_mut(slices_between(from, window.end)) {
            let new: Vec<u32> = (pane.merged.len() as u32..pane.keys.bound() as u32).collect();
            if !new.is_empty() {
                let columns = pane.keys.export(&new)?;
                hash_rows(&columns, &mut hashes)?;
                self.keys.intern(&columns, &hashes, RowSelection::All(new.len()), &mut groups)?;
                pane.merged.extend_from_slice(&groups);
                self.slices.resize(self.keys.bound(), 0);
            }

            pane.merged.iter().for_each(|group| self.slices[*group as usize] += 1);
            #[cfg(test)]
            {
                self.merged_groups += pane.merged.len();
            }
        }

        self.accumulators.resize(self.keys.bound());
        for (_, pane) in panes.range(slices_between(from, window.pivot)).rev() {
            self.accumulators.push_older(&pane.merged, &pane.accumulators)?;
        }

        for (_, pane) in panes.range(slices_between(from.max(window.pivot), window.end)) {
            self.accumulators.push_newer(&pane.merged, &pane.accumulators)?;
        }

        let all = panes.range(slices_between(window.start, window.end));
        self.accumulators.merge_again(&mut all.map(|(_, pane)| (pane.merged.as_slice(), &pane.accumulators)))?;
        self.held = Some(window);
        let groups: Vec<u32> = (0..self.slices.len() as u32).filter(|group| self.slices[*group as usize] > 0).collect();
        self.accumulators.window(&groups)?;
        Ok(groups)
    }

    fn holds(&self, span: SliceSpan) -> bool {
        self.held.is_some_and(|held| held.start < span.0 && span.0 <= held.end)
    }

    /// Takes the oldest slice out of the table, if it is there.
    pub fn remove(&mut self, span: SliceSpan, pane: &WindowPane) -> Result<()> {
        let Some(held) = self.held.filter(|_| self.holds(span)) else { return Ok(()) };
        if span.0 > held.pivot {
            self.held = None;
            self.accumulators.clear();
            return Ok(());
        }
        self.held = Some(PivotedWindow { start: span.0, ..held });
        pane.merged.iter().for_each(|group| self.slices[*group as usize] -= 1);
        self.accumulators.pop_older(&pane.merged, &pane.accumulators)
    }

    /// Notes that a slice gets rows.
    pub fn changed(&mut self, span: SliceSpan) {
        if self.holds(span) {
            self.held = None;
        }
    }

    /// Clears the key table once most of its keys are stale. `live` is the number of keys in the last window.
    pub fn tidy(&mut self, live: usize, panes: &mut BTreeMap<SliceSpan, WindowPane>) {
        if self.keys.bound() > 2 * live + STALE {
            self.keys.clear();
            self.slices.clear();
            self.held = None;
            panes.values_mut().for_each(|pane| pane.merged.clear());
        }
    }

    pub fn memory_bytes(&self) -> usize {
        self.keys.memory_bytes() + self.accumulators.memory_bytes() + self.slices.capacity() * 4
    }
}
