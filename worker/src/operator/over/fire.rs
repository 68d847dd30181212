//! Fires an OVER window: emits the "due" rows, those that event time has reached, each with its aggregates.
//!
//! A key's frame slides across its due rows in steps. In each step, rows enter and exit the frame, and one result is
//! read. Keys are independent, so the n-th steps of all keys are applied together, as a round. A key is identified by
//! its slot in the state, which is also its group in the accumulators.
//!
//! Due rows are listed key by key, but emitted in time order: output row `i` is due row `output_order[i]`. An operator
//! that only sorts may also have "pending" rows: its last batch, which is not stored by key yet.

use super::OverWindowOperator;
use super::frames::{FrameState, OverFrameStep};
use super::stored::{OverRowPosition, OverWindowValues};
use crate::error::{ErrorContext, Result};
use crate::frame::{BATCH_BYTES, BATCH_ROWS};
use crate::operator::batches::null_padding_indexes;
use crate::operator::percentiles::PercentileFractions;
use crate::operator::timed_batch::TimedBatch;
use crate::operator::{BatchBudget, OperatorContext};
use arrow_array::{Array, ArrayRef, UInt32Array};
use arrow_select::concat::concat;
use ef_columns::select::take;
use ef_proto::plan;
use std::collections::BTreeSet;
use std::ops::Range;

/// A stored row that event time has reached.
struct DueRow {
    time_ms: i64,
    position: OverRowPosition,
}

/// The rows that enter or exit a frame, in the order in which its accumulators receive them.
struct FrameChanges {
    groups: Vec<u32>,
    /// 1 for a row that enters, and -1 for one that exits.
    signs: Vec<i8>,
    /// The rows' values. Columns that the frame's aggregates do not read are empty.
    columns: Vec<ArrayRef>,
}

impl FrameChanges {
    fn apply_to_frame(&self, rows: Range<usize>, frame: &mut FrameState) -> Result<()> {
        // The range is clamped for the unread columns, which are empty.
        let columns: Vec<ArrayRef> = self
            .columns
            .iter()
            .map(|column| column.slice(rows.start.min(column.len()), rows.len().min(column.len())))
            .collect();
        frame.update_accumulators(&self.groups[rows.clone()], &columns, &self.signs[rows])
    }
}

fn describe_combine_failure() -> String {
    "cannot combine the results of an OVER window".into()
}

impl OverWindowOperator {
    /// Emits the rows up to this time with their results.
    pub(super) fn emit_due_rows(&mut self, until_ms: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        let due_pending = self.take_due_pending_rows(until_ms);
        self.move_pending_rows_to_state(context.store)?;

        // Process several keys together, but limit their rows to bound memory.
        let mut slots = Vec::new();
        let mut row_count = 0;
        for slot in self.state.values.take_due_keys(until_ms) {
            row_count += self.state.values.keys[slot as usize].find_due_rows(until_ms).len();
            slots.push(slot);
            // Pending rows must be merged with the due rows of all keys at once, so that output cannot be split.
            if row_count >= BATCH_ROWS && due_pending.is_none() {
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
        if self.state.values.row_bytes > 2 * BATCH_BYTES {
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
        let values = &mut self.state.values;
        let mut columns = values.decode_rows(positions.iter().copied())?;

        let mut results: Vec<Option<ArrayRef>> = vec![None; self.plan.calls.len()];
        for (result, call) in results.iter_mut().zip(&self.plan.calls) {
            if let plan::OverCall::Lag(lag) = call {
                *result = Some(values.compute_lag(&positions, lag)?);
            }
        }

        // The frames are moved out, so that they can be updated while the rows in `values` are read.
        let mut frames = std::mem::take(&mut values.frames);
        for (frame_index, frame) in frames.iter_mut().enumerate() {
            let steps = values.plan_frame_steps(frame, slots, until_ms);
            let changes = values.collect_frame_changes(frame, &steps, &output_order, &columns)?;
            let fractions = values.fractions.get(frame_index);
            compute_frame_results(
                frame,
                &steps,
                &changes,
                &output_order,
                fractions,
                context.out.batch_budget(),
                &mut results,
            )?;
        }
        values.frames = frames;

        columns.extend(results.into_iter().flatten());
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

    /// Computes LAG: for each row, the value `lag.offset` rows earlier.
    fn compute_lag(&self, positions: &[OverRowPosition], lag: &plan::LagCall) -> Result<ArrayRef> {
        let offset = lag.offset as usize;
        let lagged_positions = positions
            .iter()
            .filter(|position| position.index >= offset)
            .map(|position| OverRowPosition { slot: position.slot, index: position.index - offset });
        let values = self.decode_rows(lagged_positions)?.swap_remove(lag.column);
        // The index is NULL for a row that has fewer than `offset` predecessors.
        let value_indexes = null_padding_indexes(positions.iter().map(|position| position.index >= offset));

        let default_column = match lag.default {
            Some(column) if value_indexes.null_count() > 0 => column,
            _ => return take(&values, &value_indexes).internal(|| "values of LAG".into()),
        };

        // Append the LAG default values after the lagged values, so that one index array can select from both.
        let defaults = self.decode_rows(positions.iter().copied())?.swap_remove(default_column);
        let values_and_defaults = concat(&[&values, &defaults]).internal(|| "values of LAG".into())?;
        let indexes = value_indexes.iter().enumerate().map(|(row, index)| index.unwrap_or((values.len() + row) as u32));
        take(&values_and_defaults, &UInt32Array::from_iter_values(indexes)).internal(|| "values of LAG".into())
    }

    /// Returns the steps that move each key's frame across its due rows: the first steps of all keys, then the second
    /// steps, and so on.
    fn plan_frame_steps(&self, frame: &mut FrameState, slots: &[u32], until_ms: i64) -> Vec<OverFrameStep> {
        let mut steps = Vec::new();
        let mut due_row_offset = 0;
        for slot in slots {
            let key = &self.keys[*slot as usize];
            let due_rows = key.find_due_rows(until_ms);
            frame.append_slide_steps(*slot, due_rows.clone(), due_row_offset, |row| key.rows[row].time_ms, &mut steps);
            due_row_offset += due_rows.len();
        }

        steps.sort_by_key(|step| step.number);
        steps
    }

    /// Gathers the rows that enter or exit the frame in these steps. `due_columns` hold the due rows in time order;
    /// `output_order` gives each one's index when they are grouped by key.
    fn collect_frame_changes(
        &self,
        frame: &FrameState,
        steps: &[OverFrameStep],
        output_order: &[u32],
        due_columns: &[ArrayRef],
    ) -> Result<FrameChanges> {
        let mut output_row_by_due_row = vec![0; output_order.len()];
        for (due_row, output_row) in output_order.iter().zip(0..) {
            output_row_by_due_row[*due_row as usize] = output_row;
        }

        // Rows that were emitted earlier are not in `due_columns`, so they are decoded and appended to them.
        let mut groups = Vec::new();
        let mut signs = Vec::new();
        let mut source_rows = Vec::new();
        let mut earlier_rows = Vec::new();
        for step in steps {
            for (index, sign) in step.iter_row_changes() {
                if let Some(due_row) = step.index_among_due_rows(index) {
                    source_rows.push(output_row_by_due_row[due_row]);
                } else {
                    source_rows.push((output_order.len() + earlier_rows.len()) as u32);
                    earlier_rows.push(OverRowPosition { slot: step.group, index });
                }
                groups.push(step.group);
                signs.push(sign);
            }
        }

        let source_rows = UInt32Array::from(source_rows);
        let earlier_columns = self.decode_rows(earlier_rows.into_iter())?;
        let mut columns: Vec<ArrayRef> = due_columns.iter().map(|column| column.slice(0, 0)).collect();
        for &column in &frame.columns {
            let source =
                concat(&[&due_columns[column], &earlier_columns[column]]).internal(describe_combine_failure)?;
            columns[column] = take(&source, &source_rows).internal(describe_combine_failure)?;
        }
        Ok(FrameChanges { groups, signs, columns })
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

/// Computes the aggregates of one frame, and stores each call's column in `results`. Keys are independent, so the steps
/// with the same number are applied as one batch, a round.
fn compute_frame_results(
    frame: &mut FrameState,
    steps: &[OverFrameStep],
    changes: &FrameChanges,
    output_order: &[u32],
    fractions: Option<&PercentileFractions>,
    budget: BatchBudget,
    results: &mut [Option<ArrayRef>],
) -> Result<()> {
    let mut applied_changes = 0;
    let mut results_by_round = Vec::new();
    let mut result_bytes = 0;
    for round in steps.chunk_by(|a, b| a.number == b.number) {
        let change_count: usize = round.iter().map(|step| step.iter_row_changes().count()).sum();
        changes.apply_to_frame(applied_changes..applied_changes + change_count, frame)?;
        applied_changes += change_count;

        let groups: Vec<u32> = round.iter().map(|step| step.group).collect();
        let round_results = frame.build_results(&groups, fractions)?;
        budget.charge_columns(&mut result_bytes, &round_results)?;
        results_by_round.push(round_results);
    }

    // Each step has yielded one result, which belongs to all rows that entered the frame in that step.
    let mut step_by_due_row = vec![0; output_order.len()];
    for (step, step_index) in steps.iter().zip(0..) {
        for due_row in step.entering.clone().filter_map(|row| step.index_among_due_rows(row)) {
            step_by_due_row[due_row] = step_index;
        }
    }

    let output_steps = UInt32Array::from_iter_values(output_order.iter().map(|row| step_by_due_row[*row as usize]));
    for (column, call) in frame.calls.iter().enumerate() {
        let parts: Vec<&dyn Array> = results_by_round.iter().map(|columns| columns[column].as_ref()).collect();
        let results_by_step = concat(&parts).internal(describe_combine_failure)?;
        results[*call] = Some(take(&results_by_step, &output_steps).internal(describe_combine_failure)?);
    }
    Ok(())
}
