//! OVER windows ordered by a non-time column, such as `SUM(v) OVER (PARTITION BY k ORDER BY v)`. Any later row may
//! change earlier results, so all rows of a key are retained and the output is a changelog: after each input batch,
//! only the changed results are emitted.
//!
//! The planner describes this operator as a Top-N with OVER calls. Each key that a batch touches is recomputed from its
//! first row; all frames start at UNBOUNDED PRECEDING.

use super::frames::FrameState;
use crate::error::{ErrorContext, Result};
use crate::frame::BATCH_ROWS;
use crate::keys::RowSelection;
use crate::operator::batches::take_retraction_flags;
use crate::operator::keyed::{KeyedEntryState, KeyedStateEntry, put_bytes, take_bytes, take_u32};
use crate::operator::row_format::RowFormat;
use crate::operator::state::AnyKeyedState;
use crate::operator::{BatchBudget, OperatorContext, StreamOperator, key_types};
use arrow_array::{Array, ArrayRef, Int8Array, RecordBatch};
use arrow_schema::SchemaRef;
use arrow_select::concat::concat;
use ef_proto::plan::{self, FrameUnit};
use ef_proto::schema::{RowKind, Schema};
use std::collections::BTreeMap;

/// The estimated memory per row in addition to its data.
const ROW_OVERHEAD_BYTES: usize = 48;
/// Keys are computed one at a time, so the accumulators hold the state of a single group.
const ONLY_GROUP: u32 = 0;

struct SortedOverRow {
    /// The row's encoded sort key.
    sort_key: Box<[u8]>,
    row: Box<[u8]>,
    /// The result last emitted downstream; None if the row has not been emitted yet.
    result: Option<Box<[u8]>>,
}

impl SortedOverRow {
    fn heap_bytes(&self) -> usize {
        self.sort_key.len()
            + self.row.len()
            + self.result.as_ref().map_or(0, |result| result.len())
            + ROW_OVERHEAD_BYTES
    }
}

/// One key's rows in an OVER window, in sort order; rows that compare equal are in arrival order.
#[derive(Default)]
struct SortedOverRows {
    rows: Vec<SortedOverRow>,
    heap_bytes: usize,
}

impl KeyedStateEntry for SortedOverRows {
    const OWNER: &'static str = "an OVER window that is not ordered by time";

    fn encode_entry(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.rows.len() as u32).to_le_bytes());
        for SortedOverRow { sort_key, row, result } in &self.rows {
            put_bytes(sort_key, out);
            put_bytes(row, out);
            // Between batches every row has a result, so the fallback is only a placeholder.
            put_bytes(result.as_ref().unwrap_or(sort_key), out);
        }
    }

    fn decode_entry(bytes: &mut &[u8]) -> Result<SortedOverRows> {
        let mut sorted = SortedOverRows::default();
        for _ in 0..take_u32(bytes)? {
            let sort_key = take_bytes(bytes)?;
            let row = take_bytes(bytes)?;
            let result = take_bytes(bytes)?;
            let stored = SortedOverRow { sort_key, row, result: Some(result) };
            sorted.heap_bytes += stored.heap_bytes();
            sorted.rows.push(stored);
        }
        Ok(sorted)
    }

    fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        self.heap_bytes
    }

    fn buffered_row_count(&self) -> usize {
        self.rows.len()
    }

    fn next_timer_ms(&self) -> Option<i64> {
        None
    }
}

impl SortedOverRows {
    fn insert(&mut self, sort_key: &[u8], row: &[u8]) {
        let index = self.rows.partition_point(|stored| *stored.sort_key <= *sort_key);
        let stored = SortedOverRow { sort_key: sort_key.into(), row: row.into(), result: None };
        self.heap_bytes += stored.heap_bytes();
        self.rows.insert(index, stored);
    }

    /// Removes and returns a row. None if it is not in the state.
    fn remove(&mut self, sort_key: &[u8], row: &[u8]) -> Option<SortedOverRow> {
        let peers_start = self.rows.partition_point(|stored| *stored.sort_key < *sort_key);
        let peers_end = self.rows.partition_point(|stored| *stored.sort_key <= *sort_key);
        let index = peers_start + self.rows[peers_start..peers_end].iter().position(|stored| *stored.row == *row)?;
        let stored = self.rows.remove(index);
        self.heap_bytes -= stored.heap_bytes();
        Some(stored)
    }

    /// Stores each row's new result, and appends changelog rows for those that differ from the emitted ones.
    fn update_results(&mut self, results: Vec<Box<[u8]>>, changes: &mut Vec<OverOutputChange>) {
        for (stored, result) in self.rows.iter_mut().zip(results) {
            match &stored.result {
                Some(emitted) if *emitted == result => continue,
                Some(emitted) => {
                    changes.push(OverOutputChange::new(RowKind::UpdateBefore, &stored.row, emitted));
                    changes.push(OverOutputChange::new(RowKind::UpdateAfter, &stored.row, &result));
                }
                None => changes.push(OverOutputChange::new(RowKind::Insert, &stored.row, &result)),
            }

            let bytes_before = stored.heap_bytes();
            stored.result = Some(result);
            self.heap_bytes = self.heap_bytes + stored.heap_bytes() - bytes_before;
        }
    }
}

/// A changelog row that an OVER window is about to emit: an input row with its aggregate results.
struct OverOutputChange {
    kind: RowKind,
    row: Box<[u8]>,
    result: Box<[u8]>,
}

impl OverOutputChange {
    fn new(kind: RowKind, row: &[u8], result: &[u8]) -> OverOutputChange {
        OverOutputChange { kind, row: row.into(), result: result.into() }
    }
}

/// Computes OVER aggregates ordered by a non-time column, and emits a changelog.
pub struct NonTimeOverOperator {
    plan: plan::TopN,
    output: SchemaRef,
    state: KeyedEntryState<SortedOverRows>,
    frames: Vec<FrameState>,
    sort_key_format: RowFormat,
    row_format: RowFormat,
    result_format: RowFormat,
}

impl NonTimeOverOperator {
    pub fn new(
        plan: &plan::TopN,
        input: &Schema,
        output: &Schema,
        max_parallelism: u16,
    ) -> Result<NonTimeOverOperator> {
        let describe_failure = || "rows with these columns cannot be stored in an OVER window's state".to_string();
        // A changelog's last column is the row kind, which is not stored. The output always has one.
        let data_columns = input.len() - usize::from(plan.retracting);
        let is_processing_time = false;
        let mut frames = FrameState::create_per_distinct_frame(&plan.calls, is_processing_time)?;
        frames.iter_mut().for_each(|frame| frame.resize(1));

        Ok(NonTimeOverOperator {
            output: output.to_arrow(),
            state: KeyedEntryState::new(key_types(&plan.keys, input)?, max_parallelism, plan.ttl_ms)?,
            frames,
            sort_key_format: RowFormat::ordered(&plan.order, input).invalid(describe_failure)?,
            row_format: RowFormat::of(&input.fields[..data_columns]).invalid(describe_failure)?,
            result_format: RowFormat::of(&output.fields[data_columns..output.len() - 1]).invalid(describe_failure)?,
            plan: plan.clone(),
        })
    }

    /// Inserts or retracts each row. Returns the slots of the touched keys, each with the rows that it lost.
    fn apply_batch_to_state(
        &mut self,
        mut batch: RecordBatch,
        context: &mut OperatorContext<'_>,
    ) -> Result<BTreeMap<u32, Vec<SortedOverRow>>> {
        let is_retraction = take_retraction_flags(&mut batch, self.plan.retracting)?;
        let keys: Vec<ArrayRef> = self.plan.keys.iter().map(|key| batch.column(*key).clone()).collect();
        let slots = self.state.find_or_load_slots(&keys, RowSelection::All(batch.num_rows()), context.store)?;

        let sort_columns: Vec<ArrayRef> =
            self.plan.order.iter().map(|sort| batch.column(sort.column).clone()).collect();
        let sort_keys = self.sort_key_format.encode(&sort_columns, "encoding an order")?;
        let rows = self.row_format.encode(batch.columns(), "encoding rows")?;

        let mut touched_keys: BTreeMap<u32, Vec<SortedOverRow>> = BTreeMap::new();
        for (index, slot) in slots.into_iter().enumerate() {
            let sort_key = sort_keys.row(index).data();
            let row = rows.row(index).data();
            let removed_rows = touched_keys.entry(slot).or_default();
            self.state.update_entry(slot, |key_rows| {
                if is_retraction[index] {
                    removed_rows.extend(key_rows.remove(sort_key, row));
                } else {
                    key_rows.insert(sort_key, row);
                }
            });
        }
        Ok(touched_keys)
    }

    /// Computes the results of all rows of a key, in Arrow's row format.
    fn compute_key_results(&mut self, slot: u32, budget: BatchBudget) -> Result<Vec<Box<[u8]>>> {
        let rows = &self.state.entry(slot).rows;
        if rows.is_empty() {
            return Ok(vec![]);
        }

        let columns =
            self.row_format.decode(rows.iter().map(|stored| &*stored.row), "cannot read the rows of an OVER window")?;
        let mut results: Vec<Option<ArrayRef>> = vec![None; self.plan.calls.len()];
        for frame in &mut self.frames {
            let results_by_call = compute_running_aggregates(frame, rows, &columns, budget)?;
            for (call, row_results) in frame.calls.iter().zip(&results_by_call) {
                let parts: Vec<&dyn Array> = row_results.iter().map(|value| value.as_ref()).collect();
                results[*call] =
                    Some(concat(&parts).internal(|| "cannot combine the results of an OVER window".into())?);
            }
        }

        let result_columns: Vec<ArrayRef> = results.into_iter().flatten().collect();
        let encoded = self.result_format.encode(&result_columns, "encoding results")?;
        Ok(encoded.iter().map(|row| row.as_ref().into()).collect())
    }

    fn emit_changes(&self, changes: &[OverOutputChange], context: &mut OperatorContext<'_>) -> Result<()> {
        let error_message = "cannot read the rows of an OVER window";
        for chunk in changes.chunks(BATCH_ROWS) {
            let mut columns = self.row_format.decode(chunk.iter().map(|change| &*change.row), error_message)?;
            columns.extend(self.result_format.decode(chunk.iter().map(|change| &*change.result), error_message)?);

            let kinds = Int8Array::from_iter_values(chunk.iter().map(|change| change.kind as i8));
            columns.push(std::sync::Arc::new(kinds));
            context.emit(&self.output, columns, "cannot build the output of an OVER window")?;
        }
        Ok(())
    }
}

/// Aggregates one key's rows, decoded in `columns`, from scratch. For each call of the frame, returns one single-value
/// array per row.
fn compute_running_aggregates(
    frame: &mut FrameState,
    rows: &[SortedOverRow],
    columns: &[ArrayRef],
    budget: BatchBudget,
) -> Result<Vec<Vec<ArrayRef>>> {
    frame.reset(ONLY_GROUP);
    let mut results_by_call: Vec<Vec<ArrayRef>> = vec![Vec::with_capacity(rows.len()); frame.calls.len()];
    let mut offset = 0;
    let mut result_bytes = 0;

    // In a RANGE frame, peers (rows with equal sort keys) share one result.
    let is_range = frame.unit() == FrameUnit::Range;
    for peers in rows.chunk_by(|a, b| is_range && a.sort_key == b.sort_key) {
        let peer_columns: Vec<ArrayRef> = columns.iter().map(|column| column.slice(offset, peers.len())).collect();
        let no_retraction_signs = &[];
        frame.update_accumulators(&vec![ONLY_GROUP; peers.len()], &peer_columns, no_retraction_signs)?;
        offset += peers.len();

        let percentile_fractions = None;
        let results = frame.build_results(&[ONLY_GROUP], percentile_fractions)?;
        budget.charge_columns(&mut result_bytes, &results)?;
        for (row_results, result) in results_by_call.iter_mut().zip(results) {
            row_results.extend(std::iter::repeat_n(result, peers.len()));
        }
    }
    Ok(results_by_call)
}

fn append_deletions(removed_rows: Vec<SortedOverRow>, changes: &mut Vec<OverOutputChange>) {
    for SortedOverRow { row, result, .. } in removed_rows {
        // A row that was added and removed within one batch was never emitted, and needs no deletion.
        if let Some(result) = result {
            changes.push(OverOutputChange { kind: RowKind::Delete, row, result });
        }
    }
}

impl StreamOperator for NonTimeOverOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        if batch.num_rows() == 0 {
            return Ok(());
        }

        self.state.on_clock(context.now_ms, context.store)?;
        let touched_keys = self.apply_batch_to_state(batch, context)?;

        let mut changes = Vec::new();
        for (slot, removed_rows) in touched_keys {
            append_deletions(removed_rows, &mut changes);

            let results = self.compute_key_results(slot, context.out.batch_budget())?;
            self.state.update_entry(slot, |key_rows| key_rows.update_results(results, &mut changes));
            self.state.mark_maybe_empty(slot);
        }

        self.state.remove_empty_keys();
        self.emit_changes(&changes, context)
    }

    fn keyed_state(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.state)
    }

    fn keyed_state_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.state)
    }
}

#[cfg(test)]
mod tests;
