//! Fires an OVER window: emits the "due" rows, those that event time has reached, and drops the rows that are no longer
//! needed. [`super::results`] computes their aggregates. A key is identified by its slot, its index in memory.
//!
//! An operator that only sorts may also have "pending" rows: its last batch, which is not stored by key yet.

use super::OverWindowOperator;
use super::results::DueOverRows;
use super::stored::{OverRowPosition, OverWindowValues};
use crate::error::Result;
use crate::frame::{BATCH_BYTES, BATCH_ROWS};
use crate::operator::OperatorContext;
use crate::operator::timed_batch::TimedBatch;
use arrow_array::ArrayRef;
use std::collections::BTreeSet;

/// A stored row that event time has reached.
struct DueRow {
    time_ms: i64,
    position: OverRowPosition,
}

impl OverWindowOperator {
    /// Emits the rows up to this time with their results.
    pub(super) fn emit_due_rows(&mut self, until_ms: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        let due_pending = self.take_due_pending_rows(until_ms);
        self.move_pending_rows_to_state(context.store)?;

        // Process several keys together, but limit their rows to bound memory.
        let mut slots = Vec::new();
        let mut row_count = 0;
        // Pending rows must be merged with the due rows of all keys at once.
        let can_split_output = due_pending.is_none();
        for slot in self.state.values.take_due_keys(until_ms) {
            row_count += self.state.values.keys[slot as usize].find_due_rows(until_ms).len();
            slots.push(slot);
            if row_count >= BATCH_ROWS && can_split_output {
                self.emit_due_rows_of_keys(&std::mem::take(&mut slots), None, until_ms, context)?;
                row_count = 0;
            }
        }

        self.emit_due_rows_of_keys(&slots, due_pending, until_ms, context)?;
        self.state.remove_empty_keys();
        Ok(())
    }

    /// Takes the pending rows up to this time, in time order. They must be merged with all stored rows that are due, so
    /// none are taken if those may not fit into one batch.
    fn take_due_pending_rows(&mut self, until_ms: i64) -> Option<TimedBatch> {
        let stored_rows_may_exceed_batch = self.state.values.row_bytes > 2 * BATCH_BYTES;
        if stored_rows_may_exceed_batch {
            return None;
        }

        let pending = self.pending.as_mut()?;
        let mut rows: Vec<(i64, u32)> = pending.rows.extract_if(.., |(time_ms, _)| *time_ms <= until_ms).collect();
        rows.sort_unstable();

        let (newest_ms, _) = *rows.last()?;
        self.newest_emitted_ms = self.newest_emitted_ms.max(newest_ms);
        Some(TimedBatch { batch: pending.batch.clone(), rows })
    }

    /// Emits one batch: these keys' stored rows up to this time, merged with the due pending rows.
    fn emit_due_rows_of_keys(
        &mut self,
        slots: &[u32],
        due_pending: Option<TimedBatch>,
        until_ms: i64,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let due_rows = self.state.values.list_due_rows(slots, until_ms);
        if due_rows.is_empty() && due_pending.is_none() {
            return Ok(());
        }
        self.newest_emitted_ms = due_rows.iter().map(|row| row.time_ms).fold(self.newest_emitted_ms, i64::max);

        let output_order = self.compute_output_order(&due_rows)?;
        let positions: Vec<OverRowPosition> = output_order.iter().map(|row| due_rows[*row as usize].position).collect();
        let mut columns = self.state.values.decode_rows(positions.iter().copied())?;

        let due =
            DueOverRows { slots, until_ms, output_order: &output_order, positions: &positions, columns: &columns };
        let results =
            self.state.values.slide_frames_and_compute_results(&self.plan.calls, &due, context.out.batch_budget())?;
        columns.extend(results);

        if let Some(due_pending) = due_pending {
            columns = due_pending
                .merge_in_time_order(&columns, output_order.iter().map(|row| due_rows[*row as usize].time_ms))?;
        }
        context.emit(&self.output, columns, "cannot build the output of an OVER window")?;

        for slot in slots {
            self.state.values.mark_emitted_and_trim_rows(*slot, until_ms, self.max_lag_offset);
            self.state.mark_changed(*slot);
            self.state.mark_maybe_empty(*slot);
        }
        Ok(())
    }

    /// Returns the indexes of the due rows, sorted by time and then by the columns that break ties.
    fn compute_output_order(&self, due_rows: &[DueRow]) -> Result<Vec<u32>> {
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

impl OverWindowValues {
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

    /// The rows to emit up to this time, grouped by key.
    fn list_due_rows(&self, slots: &[u32], until_ms: i64) -> Vec<DueRow> {
        let mut due_rows = Vec::new();
        for &slot in slots {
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
        let first_needed_by_lag = emitted_rows.saturating_sub(max_lag_offset);
        let dropped_rows =
            self.frames.iter().filter_map(|frame| frame.first_needed_row(slot)).fold(first_needed_by_lag, usize::min);

        self.row_bytes -= key.rows.drain(..dropped_rows).map(|row| row.memory_bytes()).sum::<usize>();
        key.emitted_rows = emitted_rows - dropped_rows;
        self.frames.iter_mut().for_each(|frame| frame.shift_frame_start(slot, dropped_rows));

        if let Some(next_row) = key.rows.get(key.emitted_rows) {
            self.due_keys.insert((next_row.time_ms, slot));
        } else {
            self.schedule_removal_if_drained(slot);
        }
    }
}
