//! Computes the LAG values and aggregates of the rows that an OVER window is about to emit, the "due" rows.
//!
//! A key's frame slides across its due rows in steps. In each step, rows enter and exit the frame, and one result is
//! read. Keys are independent, so the n-th steps of all keys are applied together, as a round.
//!
//! For example, key A has due rows at times 1 and 3, and key B one at time 2. The due rows are numbered A1, A3, B2, and
//! emitted as A1, B2, A3, so `output_order` is `[0, 2, 1]`. The first round computes A1 and B2, and the second A3.

use super::frames::{FrameState, OverFrameStep};
use super::stored::{OverRowPosition, OverWindowValues};
use crate::error::{ErrorContext, Result};
use crate::operator::BatchBudget;
use crate::operator::batches::null_padding_indexes;
use crate::operator::percentiles::PercentileFractions;
use arrow_array::{Array, ArrayRef, UInt32Array};
use arrow_select::concat::concat;
use ef_columns::select::take;
use ef_proto::plan;
use std::ops::Range;

/// A key whose rows up to a time are emitted.
#[derive(Clone, Copy)]
pub struct DueKey {
    /// The key's index in the state, which is also its group in the accumulators.
    pub slot: u32,
    pub until_ms: i64,
}

/// The rows of one output batch.
pub struct DueOverRows<'a> {
    pub keys: &'a [DueKey],
    /// Due rows are numbered key by key, but emitted in time order: output row `i` is due row `output_order[i]`.
    pub output_order: &'a [u32],
    /// Where each output row is in the state.
    pub positions: &'a [OverRowPosition],
    /// The input columns of the output rows.
    pub columns: &'a [ArrayRef],
}

impl OverWindowValues {
    /// Returns one column per call, in output order.
    pub(super) fn slide_frames_and_compute_results(
        &mut self,
        calls: &[plan::OverCall],
        due: &DueOverRows<'_>,
        budget: BatchBudget,
    ) -> Result<Vec<ArrayRef>> {
        let mut results: Vec<Option<ArrayRef>> = vec![None; calls.len()];
        let mut lag_reader = self.frames.len();
        for (result, call) in results.iter_mut().zip(calls) {
            if let plan::OverCall::Lag(lag) = call {
                *result = Some(self.compute_lag(lag_reader, due.positions, lag)?);
                lag_reader += 1;
            }
        }

        // The frames are moved out, so that they can be updated while the stored rows are read.
        let mut frames = std::mem::take(&mut self.frames);
        for (frame_index, frame) in frames.iter_mut().enumerate() {
            let steps = self.plan_frame_steps(frame_index, frame, due.keys);
            let changes = self.collect_frame_changes(frame_index, frame, &steps, due.output_order, due.columns)?;
            let fractions = self.fractions.get(frame_index);
            compute_frame_results(frame, &steps, &changes, due.output_order, fractions, budget, &mut results)?;
        }
        self.frames = frames;

        Ok(results.into_iter().flatten().collect())
    }

    /// Computes LAG: for each row, the value `lag.offset` rows earlier.
    fn compute_lag(&self, reader: usize, positions: &[OverRowPosition], lag: &plan::LagCall) -> Result<ArrayRef> {
        let offset = lag.offset as usize;
        let lagged_positions = positions.iter().map(|&OverRowPosition { slot, index }| {
            let index = (self.keys[slot as usize].count_history_rows(reader) + index).checked_sub(offset)?;
            Some(OverRowPosition { slot, index })
        });
        let values = self.decode_rows_of_reader(reader, lagged_positions.clone().flatten())?.swap_remove(lag.column);
        // The index is NULL for a row that has fewer than `offset` predecessors.
        let value_indexes = null_padding_indexes(lagged_positions.map(|position| position.is_some()));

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
    fn plan_frame_steps(&self, reader: usize, frame: &mut FrameState, keys: &[DueKey]) -> Vec<OverFrameStep> {
        let mut steps = Vec::new();
        let mut due_row_offset = 0;
        for &DueKey { slot, until_ms } in keys {
            let key = &self.keys[slot as usize];
            let due_rows = key.find_due_rows(until_ms);
            match key.count_history_rows(reader) {
                0 => frame.append_slide_steps(
                    slot,
                    due_rows.clone(),
                    due_row_offset,
                    |row| key.rows[row].time_ms,
                    &mut steps,
                ),
                history_rows => frame.append_slide_steps(
                    slot,
                    history_rows + due_rows.start..history_rows + due_rows.end,
                    due_row_offset,
                    // A row that was not loaded stays in the frame.
                    |row| key.find_row_of_reader(reader, row).map_or(i64::MAX, |row| row.time_ms),
                    &mut steps,
                ),
            }
            due_row_offset += due_rows.len();
        }

        steps.sort_by_key(|step| step.number);
        steps
    }

    /// Gathers the rows that enter or exit the frame in these steps. `due_columns` hold the due rows in time order;
    /// `output_order` gives each one's index when they are grouped by key.
    fn collect_frame_changes(
        &self,
        reader: usize,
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
        let earlier_columns = self.decode_rows_of_reader(reader, earlier_rows.into_iter())?;
        let mut columns: Vec<ArrayRef> = due_columns.iter().map(|column| column.slice(0, 0)).collect();
        for &column in &frame.columns {
            let source =
                concat(&[&due_columns[column], &earlier_columns[column]]).internal(describe_combine_failure)?;
            columns[column] = take(&source, &source_rows).internal(describe_combine_failure)?;
        }
        Ok(FrameChanges { groups, signs, columns })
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
    let output_steps = find_step_of_each_output_row(steps, output_order);
    for (column, call) in frame.calls.iter().enumerate() {
        let parts: Vec<&dyn Array> = results_by_round.iter().map(|columns| columns[column].as_ref()).collect();
        let results_by_step = concat(&parts).internal(describe_combine_failure)?;
        results[*call] = Some(take(&results_by_step, &output_steps).internal(describe_combine_failure)?);
    }
    Ok(())
}

fn find_step_of_each_output_row(steps: &[OverFrameStep], output_order: &[u32]) -> UInt32Array {
    let mut step_by_due_row = vec![0; output_order.len()];
    for (step, step_index) in steps.iter().zip(0..) {
        for due_row in step.entering.clone().filter_map(|row| step.index_among_due_rows(row)) {
            step_by_due_row[due_row] = step_index;
        }
    }

    UInt32Array::from_iter_values(output_order.iter().map(|row| step_by_due_row[*row as usize]))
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
        let columns: Vec<ArrayRef> = self
            .columns
            .iter()
            .map(|column| {
                let is_unread = column.is_empty();
                if is_unread { column.clone() } else { column.slice(rows.start, rows.len()) }
            })
            .collect();
        frame.update_accumulators(&self.groups[rows.clone()], &columns, &self.signs[rows])
    }
}

fn describe_combine_failure() -> String {
    "cannot combine the results of an OVER window".into()
}
