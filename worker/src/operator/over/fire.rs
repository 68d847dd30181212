//! Fires an OVER window: emits the "due" rows, those that event time has reached, and drops the rows that are no longer
//! needed. [`super::results`] computes their aggregates. A key is identified by its slot, its index in memory.
//!
//! An operator that only sorts may also have "pending" rows: its last batch, which is not stored by key yet.

use super::OverWindowOperator;
use super::results::{DueKey, DueOverRows};
use super::stored::{OverRowPosition, OverWindowValues};
use crate::error::Result;
use crate::frame::{BATCH_BYTES, BATCH_ROWS};
use crate::operator::OperatorContext;
use crate::operator::state::AnyKeyedState;
use crate::operator::timed_batch::TimedBatch;
use crate::state::{HAS_DISK_STORES, KeyedStateStore};
use arrow_array::ArrayRef;
use std::collections::BTreeSet;

/// The number of spilled keys that are loaded between checks of the memory.
const LOADED_KEYS_MAX: usize = 1024;

/// A stored row that event time has reached.
struct DueRow {
    time_ms: i64,
    position: OverRowPosition,
}

impl OverWindowOperator {
    /// Emits the rows up to this time with their results.
    pub(super) fn emit_due_rows(&mut self, until_ms: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        let mut due_pending = self.take_due_pending_rows(until_ms);
        self.move_pending_rows_to_state(context.store)?;

        // Rows in the store take several rounds, to bound memory.
        let mut has_just_spilled = false;
        let mut needed_bytes = 0;
        loop {
            self.load_spilled_due_keys(until_ms, context.store)?;
            if has_just_spilled {
                needed_bytes = self.state.memory_bytes();
            }
            self.emit_round(due_pending.take(), until_ms, context)?;
            self.state.remove_empty_keys();

            if self.state.values.earliest_due_ms().is_none_or(|due_ms| due_ms > until_ms) {
                return Ok(());
            }
            // A key whose accumulators alone exceed the share would be written and loaded again in every round.
            has_just_spilled =
                self.exceeds_memory_share() && self.state.memory_bytes() > needed_bytes + self.memory_share / 4;
            if has_just_spilled {
                self.spill_rows_and_keys(context.store)?;
            }
        }
    }

    fn exceeds_memory_share(&self) -> bool {
        self.state.keys().is_on_disk() && self.state.memory_bytes() > self.memory_share
    }

    /// Loads spilled keys that are due by this time, until the memory is half full.
    fn load_spilled_due_keys(&mut self, until_ms: i64, store: &mut dyn KeyedStateStore) -> Result<()> {
        while self.state.values.is_spilled_key_due(until_ms) {
            let due_keys = self.state.values.spilled_due_keys.take_due_keys(until_ms, LOADED_KEYS_MAX)?;
            let keys: Vec<&[u8]> = due_keys.iter().map(|key| &**key).collect();
            self.state.find_or_load_encoded_keys(&keys, store)?;
            self.state.remove_empty_keys();
            self.state.values.has_spilled_buffered_rows = self.state.values.spilled_due_keys.earliest_ms().is_some();

            if self.state.memory_bytes() > self.memory_share / 2 {
                break;
            }
        }
        Ok(())
    }

    /// Emits rows of the due keys in memory. If rows must be loaded from segments, some keys may stay due.
    fn emit_round(
        &mut self,
        due_pending: Option<TimedBatch>,
        until_ms: i64,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        // Process several keys together, but limit their rows to bound memory.
        let mut keys = Vec::new();
        let mut row_count = 0;
        let mut read_bytes = 0;
        let read_bytes_max = self.segment_limits().read_bytes;
        // Pending rows must be merged with the due rows of all keys at once.
        let can_split_output = due_pending.is_none();

        let mut slots = self.state.values.take_due_keys(until_ms).into_iter();
        while let Some(slot) = slots.next() {
            if let Some(upcoming) = slots.as_slice().get(super::PREFETCH_DISTANCE) {
                self.state.values.keys[*upcoming as usize].prefetch_newest_rows();
            }
            let mut key = DueKey { slot, until_ms };
            if self.may_have_segments() && self.state.values.keys[slot as usize].segments.is_some() {
                let mut store = self.open_segment_store(slot, context.store);
                key.until_ms = self.state.values.load_rows_to_emit(slot, until_ms, &mut store)?;
                read_bytes += store.read_bytes;
            }
            row_count += self.state.values.keys[slot as usize].find_due_rows(key.until_ms).len();
            keys.push(key);

            if (row_count >= BATCH_ROWS || read_bytes >= read_bytes_max) && can_split_output {
                self.emit_due_rows_of_keys(&std::mem::take(&mut keys), None, context)?;
                if read_bytes > 0 && self.exceeds_memory_share() {
                    break;
                }
                row_count = 0;
                read_bytes = 0;
            }
        }

        slots.for_each(|slot| self.state.values.schedule_key(slot));
        self.emit_due_rows_of_keys(&keys, due_pending, context)
    }

    /// Whether the store may have rows up to this time that have not been emitted.
    fn may_have_due_rows_in_store(&self, until_ms: i64) -> bool {
        let values = &self.state.values;
        if values.is_spilled_key_due(until_ms) {
            return true;
        }

        self.may_have_segments()
            && values
                .due_keys
                .range(..=(until_ms, u32::MAX))
                .any(|(_, slot)| values.keys[*slot as usize].segments.is_some())
    }

    /// Takes the pending rows up to this time, in time order. They must be merged with all stored rows that are due, so
    /// none are taken if those may not fit into one batch.
    fn take_due_pending_rows(&mut self, until_ms: i64) -> Option<TimedBatch> {
        let stored_rows_may_exceed_batch = self.state.values.row_bytes > 2 * BATCH_BYTES;
        if stored_rows_may_exceed_batch || self.may_have_due_rows_in_store(until_ms) {
            return None;
        }

        let pending = self.pending.as_mut()?;
        let mut rows: Vec<(i64, u32)> = pending.rows.extract_if(.., |(time_ms, _)| *time_ms <= until_ms).collect();
        rows.sort_unstable();

        let (newest_ms, _) = *rows.last()?;
        self.newest_emitted_ms = self.newest_emitted_ms.max(newest_ms);
        Some(TimedBatch { batch: pending.batch.clone(), rows })
    }

    /// Emits one batch: these keys' due rows, merged with the due pending rows.
    fn emit_due_rows_of_keys(
        &mut self,
        keys: &[DueKey],
        due_pending: Option<TimedBatch>,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let due_rows = self.state.values.list_due_rows(keys);
        if due_rows.is_empty() && due_pending.is_none() {
            return Ok(());
        }
        self.newest_emitted_ms = due_rows.iter().map(|row| row.time_ms).fold(self.newest_emitted_ms, i64::max);

        let output_order = self.compute_output_order(&due_rows)?;
        let positions: Vec<OverRowPosition> = output_order.iter().map(|row| due_rows[*row as usize].position).collect();
        let mut columns = self.state.values.decode_rows(positions.iter().copied())?;

        let due = DueOverRows { keys, output_order: &output_order, positions: &positions, columns: &columns };
        let results =
            self.state.values.slide_frames_and_compute_results(&self.plan.calls, &due, context.out.batch_budget())?;
        columns.extend(results);

        if let Some(due_pending) = due_pending {
            columns = due_pending
                .merge_in_time_order(&columns, output_order.iter().map(|row| due_rows[*row as usize].time_ms))?;
        }
        context.emit(&self.output, columns, "cannot build the output of an OVER window")?;

        for &DueKey { slot, until_ms } in keys {
            self.state.values.mark_emitted_and_trim_rows(slot, until_ms, self.max_lag_offset);
            self.state.mark_changed(slot);
            self.state.mark_maybe_empty(slot);
            if self.may_have_segments() {
                self.state.values.keys[slot as usize].free_spare_capacity();
            }
        }
        Ok(())
    }

    /// Returns the indexes of the due rows, sorted by time and then by the columns that break ties.
    fn compute_output_order(&self, due_rows: &[DueRow]) -> Result<Vec<u32>> {
        let is_one_arrival = self.arrival_slots.len() == due_rows.len() && self.tie_breaker.is_none();
        if is_one_arrival && let Some(order) = order_by_arrival(due_rows, &self.arrival_slots) {
            return Ok(order);
        }

        let mut order: Vec<u32> = (0..due_rows.len() as u32).collect();
        order.sort_by_key(|row| due_rows[*row as usize].time_ms);

        if let Some(format) = &self.tie_breaker {
            let columns = self.state.values.decode_rows(due_rows.iter().map(|row| row.position))?;
            let sort_columns: Vec<ArrayRef> = self.plan.ties.iter().map(|sort| columns[sort.column].clone()).collect();
            let sort_keys = format.encode(&sort_columns, "encoding an order")?;
            order.sort_by_key(|row| (due_rows[*row as usize].time_ms, sort_keys.row(*row as usize)));
        }
        Ok(order)
    }
}

/// The order in which rows have arrived, given their keys in that order. The due rows are sorted by key. None: they are
/// other rows.
///
/// The order does not depend on where batches end, so the parent of a restored site can recognise rows by their number.
fn order_by_arrival(due_rows: &[DueRow], arrival_slots: &[u32]) -> Option<Vec<u32>> {
    // For the first row of each key: how many rows of the key have their place.
    let mut placed = vec![0; due_rows.len()];
    let mut order = Vec::with_capacity(due_rows.len());

    for slot in arrival_slots {
        let first = due_rows.partition_point(|row| row.position.slot < *slot);
        let row = first + placed.get(first)?;
        due_rows.get(row).filter(|row| row.position.slot == *slot)?;
        placed[first] += 1;
        order.push(row as u32);
    }
    Some(order)
}

impl OverWindowValues {
    /// No buffered row is older than this.
    pub(super) fn earliest_due_ms(&self) -> Option<i64> {
        let in_memory_ms = self.due_keys.first().map(|(due_ms, _)| *due_ms);
        in_memory_ms.into_iter().chain(self.spilled_due_keys.earliest_ms()).min()
    }

    fn is_spilled_key_due(&self, until_ms: i64) -> bool {
        HAS_DISK_STORES && self.spilled_due_keys.earliest_ms().is_some_and(|due_ms| due_ms <= until_ms)
    }

    /// Unschedules the keys that have rows to emit up to this time, and returns their slots.
    fn take_due_keys(&mut self, until_ms: i64) -> Vec<u32> {
        // `(until_ms + 1, 0)` is the smallest (time, slot) entry that is not due.
        let not_due = if until_ms == i64::MAX { BTreeSet::new() } else { self.due_keys.split_off(&(until_ms + 1, 0)) };
        let mut slots: Vec<u32> =
            std::mem::replace(&mut self.due_keys, not_due).into_iter().map(|(_, slot)| slot).collect();
        slots.sort_unstable();
        slots.dedup();
        slots
    }

    /// The rows to emit, grouped by key.
    fn list_due_rows(&self, keys: &[DueKey]) -> Vec<DueRow> {
        let mut due_rows = Vec::new();
        for &DueKey { slot, until_ms } in keys {
            let key = &self.keys[slot as usize];
            due_rows.extend(
                key.find_due_rows(until_ms).map(|index| DueRow {
                    time_ms: key.rows[index].time_ms,
                    position: OverRowPosition { slot, index },
                }),
            );
        }
        due_rows
    }

    /// Marks the key's rows up to this time as emitted, and drops those that no frame and no LAG needs any more.
    fn mark_emitted_and_trim_rows(&mut self, slot: u32, until_ms: i64, max_lag_offset: usize) {
        let key = &mut self.keys[slot as usize];
        let emitted_rows = key.find_due_rows(until_ms).end;
        key.emitted_rows = emitted_rows;
        if HAS_DISK_STORES && key.segments.is_some() {
            self.trim_histories(slot, emitted_rows);
        }

        let first_needed_by_lag = emitted_rows.saturating_sub(max_lag_offset);
        let dropped_rows =
            self.frames.iter().filter_map(|frame| frame.first_needed_row(slot)).fold(first_needed_by_lag, usize::min);
        self.drop_emitted_rows(slot, dropped_rows);
        self.schedule_key(slot);
    }
}
