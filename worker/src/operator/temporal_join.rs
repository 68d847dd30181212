//! The event-time temporal join (`FOR SYSTEM_TIME AS OF`): joins each left row with the version of the right table's
//! row for its key that was valid at the row's time. A left row is buffered until the watermark has passed it, or until
//! the watermark equals its time and the sources have nothing more to read for now. A version is retained until a newer
//! one replaces it for all future rows.
//!
//! For example, with exchange rates from 10:00 and 10:05, an order of 10:03 gets the first, which is dropped when the
//! watermark reaches 10:05. A slot is the small integer that identifies a key while its state is in memory.

mod joined_rows;
mod key_state;

use super::batches::gather_rows;
use super::keyed::KeyedEntryState;
use super::row_format::RowFormat;
use super::state::AnyKeyedState;
use super::time_order;
use super::unavailable_values::fill_unavailable_values;
use super::window_assign::read_timestamps_as_ms;
use super::{OperatorContext, RestoredTime, StreamOperator, TimeStatus, UntimelyRowCounts, key_types};
use crate::error::{ErrorContext, Result};
use crate::expr::{CompiledExpr, EvalContext};
use crate::keys::RowSelection;
use arrow_array::cast::AsArray;
use arrow_array::types::Int8Type;
use arrow_array::{Array, ArrayRef, RecordBatch, UInt32Array};
use arrow_row::Rows;
use arrow_schema::SchemaRef;
use ef_proto::plan;
use ef_proto::schema::{RowKind, Schema};
use joined_rows::JoinedRows;
use key_state::{TIME_OF_NEWEST_VERSION, TemporalJoinKeyState};

const LEFT_INPUT: usize = 0;

/// Joins each left row with the version of the right table's row that was valid at its event time.
pub struct TemporalJoinOperator {
    plan: plan::TemporalJoin,
    output: SchemaRef,
    state: KeyedEntryState<TemporalJoinKeyState>,
    left_format: RowFormat,
    /// Encodes the right input's rows without their last column, the row kind.
    right_format: RowFormat,
    filter: Option<CompiledExpr>,
    watermark: i64,
    /// Versions that were valid before this time may have been dropped. It can be ahead of the watermark, because rows
    /// are also joined when the sources have nothing more to read.
    versions_dropped_before_ms: i64,
    /// Counts of late rows and rows with a NULL time. A left row is late if the right row's version for its time may
    /// have been dropped before it arrived.
    untimely: UntimelyRowCounts,
}

impl TemporalJoinOperator {
    pub fn new(
        plan: &plan::TemporalJoin,
        left: &Schema,
        right: &Schema,
        output: &Schema,
        max_parallelism: u16,
    ) -> Result<TemporalJoinOperator> {
        let keys: Vec<usize> = plan.keys.iter().map(|(left, _)| *left).collect();
        // The table's last column is the row kind.
        let right = Schema::new(right.fields[..right.len() - 1].to_vec());
        let pair_schema = Schema::new(left.fields.iter().chain(&right.fields).cloned().collect());

        Ok(TemporalJoinOperator {
            output: output.to_arrow(),
            state: KeyedEntryState::new(key_types(&keys, left)?, max_parallelism, plan.ttl_ms)?,
            left_format: create_row_format(left)?,
            right_format: create_row_format(&right)?,
            filter: plan.filter.as_ref().map(|filter| CompiledExpr::compile(filter, &pair_schema)).transpose()?,
            plan: plan.clone(),
            watermark: i64::MIN,
            versions_dropped_before_ms: i64::MIN,
            untimely: UntimelyRowCounts::default(),
        })
    }

    /// Buffers a batch of the left input until the versions for its rows are known.
    fn buffer_left_rows(&mut self, batch: &RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        let mut times = Vec::new();
        read_timestamps_as_ms(batch.column(self.plan.left_time), &mut times)?;
        self.count_untimely_left_rows(&times);

        let keys: Vec<ArrayRef> = self.plan.keys.iter().map(|(left, _)| batch.column(*left).clone()).collect();
        let joinable_rows = find_joinable_rows(&keys, &times);
        let slots = self.state.find_or_load_slots(&keys, RowSelection::Some(&joinable_rows), context.store)?;
        let encoded = self.left_format.encode(batch.columns(), "encoding rows")?;

        // A row that is far out of order is handed back, to be merged with its key's other such rows in one pass.
        let mut out_of_order = Vec::new();
        for (index, (&row, &slot)) in joinable_rows.iter().zip(&slots).enumerate() {
            self.state.prefetch_upcoming_entry(&slots, index);
            let Some(time_ms) = times[row as usize] else { continue };
            let bytes = encoded.row(row as usize).data();
            if let Some(left_row) = self.state.update_entry(slot, |state| state.add_left_row(time_ms, bytes)) {
                out_of_order.push((slot, left_row));
            }
        }
        for (slot, left_rows) in time_order::group_by_key_in_time_order(out_of_order, |(time_ms, _)| *time_ms) {
            self.state.update_entry(slot, |state| state.merge_left_rows(left_rows));
        }
        self.state.remove_empty_keys();

        if self.plan.outer {
            self.emit_rows_with_null_keys(&keys, &times, &encoded, context)?;
        }
        Ok(())
    }

    fn count_untimely_left_rows(&mut self, times: &[Option<i64>]) {
        self.untimely.null_time_rows += times.iter().filter(|time| time.is_none()).count() as u64;
        for &time_ms in times.iter().flatten() {
            // A late row is counted, but still joined with the versions that are left.
            if time_ms <= self.watermark || time_ms < self.versions_dropped_before_ms {
                self.untimely.count_late(1, time_ms, self.watermark);
            }
        }
    }

    /// In an outer join, a left row with a NULL key can never match, so emit it at once.
    fn emit_rows_with_null_keys(
        &mut self,
        keys: &[ArrayRef],
        times: &[Option<i64>],
        encoded: &Rows,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let mut unmatched = JoinedRows::default();
        for row in (0..times.len()).filter(|row| has_null_key(keys, *row)) {
            unmatched.add_row(times[row].unwrap_or(i64::MIN), encoded.row(row).data(), None);
        }
        self.emit_joined_rows(unmatched, context)
    }

    /// Records a changelog batch of the right input as new versions.
    fn record_table_versions(&mut self, batch: &RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        let row_kind_column = batch.num_columns() - 1;
        let columns = &batch.columns()[..row_kind_column];
        let kinds = batch.column(row_kind_column).as_primitive::<Int8Type>().values();

        let times = self.read_version_times(batch, kinds)?;
        self.untimely.null_time_rows += times.iter().filter(|time| time.is_none()).count() as u64;

        let keys: Vec<ArrayRef> = self.plan.keys.iter().map(|(_, right)| batch.column(*right).clone()).collect();
        let joinable_rows = find_joinable_rows(&keys, &times);
        let slots = self.state.find_or_load_slots(&keys, RowSelection::Some(&joinable_rows), context.store)?;
        let encoded = self.right_format.encode(columns, "encoding rows")?;

        for (row, slot) in joinable_rows.iter().map(|row| *row as usize).zip(slots) {
            let Some(time_ms) = times[row] else { continue };
            let new_row = match RowKind::from_i8(kinds[row]) {
                // Ignore an `UpdateBefore`: the following `UpdateAfter` replaces the row.
                Some(RowKind::UpdateBefore) => continue,
                Some(RowKind::Delete) => None,
                _ => {
                    // Debezium leaves out large values that an update has not changed. Take them from the newest
                    // version.
                    let previous = self.state.entry(slot).versions.back().and_then(|version| version.row.as_deref());
                    let filled = fill_unavailable_values(&self.right_format, columns, row, &|| previous)?;
                    Some(filled.unwrap_or_else(|| encoded.row(row).data().into()))
                }
            };

            self.state.update_entry(slot, |state| state.apply_table_change(time_ms, new_row, self.watermark));
            self.state.mark_maybe_empty(slot);
        }

        self.state.remove_empty_keys();
        Ok(())
    }

    /// Returns the time from which each change of the table is valid.
    fn read_version_times(&self, batch: &RecordBatch, kinds: &[i8]) -> Result<Vec<Option<i64>>> {
        let mut times = Vec::new();
        read_timestamps_as_ms(batch.column(self.plan.right_time), &mut times)?;
        // A delete without a time, such as a Kafka tombstone, applies to its key's newest version.
        for (time, kind) in times.iter_mut().zip(kinds) {
            if time.is_none() && *kind == RowKind::Delete as i8 {
                *time = Some(TIME_OF_NEWEST_VERSION);
            }
        }
        Ok(times)
    }

    /// Emits the buffered rows up to this time. Any older row that still arrives is late.
    fn join_buffered_rows(&mut self, until_ms: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        while let Some(due_slots) = self.state.next_due_slots(until_ms, context.store)? {
            let mut joined = JoinedRows::default();
            for (index, &slot) in due_slots.iter().enumerate() {
                self.state.prefetch_upcoming_entry(&due_slots, index);
                self.state.update_entry(slot, |state| {
                    state.drain_left_rows(until_ms, &mut joined);

                    // A version is dropped once its successor is valid. Record up to when, to recognize late rows.
                    for successor in
                        state.versions.iter().skip(1).take_while(|version| version.valid_from_ms <= until_ms)
                    {
                        self.versions_dropped_before_ms = self.versions_dropped_before_ms.max(successor.valid_from_ms);
                    }
                    state.drop_obsolete_versions(until_ms);
                });
                self.state.mark_maybe_empty(slot);
            }

            self.state.remove_empty_keys();
            self.emit_joined_rows(joined, context)?;
        }
        Ok(())
    }

    /// Emits left rows joined with their versions of the right row.
    fn emit_joined_rows(&mut self, mut rows: JoinedRows, context: &mut OperatorContext<'_>) -> Result<()> {
        const CANNOT_READ: &str = "cannot read the rows of a temporal join";
        if rows.is_empty() {
            return Ok(());
        }

        rows.sort_by_time();
        let mut columns = self.left_format.decode(rows.iter_left_rows(), CANNOT_READ)?;
        let versions = self.right_format.decode(rows.iter_versions(), CANNOT_READ)?;
        // For each left row, the index of its match in `versions`, or NULL.
        let mut version_indexes: UInt32Array = rows.iter_version_indexes().collect();

        version_indexes = self.apply_filter(&columns, &versions, version_indexes, context.now_ms)?;

        // An inner join drops the unmatched rows.
        if !self.plan.outer && version_indexes.null_count() > 0 {
            let all_rows = 0..version_indexes.len() as u32;
            let matched = UInt32Array::from_iter_values(all_rows.filter(|row| version_indexes.is_valid(*row as usize)));
            columns = gather_rows(&columns, &matched, "cannot select the rows that have a match in a temporal join")?;
            version_indexes = version_indexes.iter().flatten().map(Some).collect();
        }

        columns.extend(gather_rows(&versions, &version_indexes, "cannot select the row versions of a temporal join")?);
        context.emit(&self.output, columns, "cannot build the output of a temporal join")
    }

    /// Returns `version_indexes` with NULL (no match) for the rows whose version fails the rest of the join condition.
    fn apply_filter(
        &mut self,
        left_columns: &[ArrayRef],
        versions: &[ArrayRef],
        version_indexes: UInt32Array,
        now_ms: i64,
    ) -> Result<UInt32Array> {
        let Some(filter) = &mut self.filter else { return Ok(version_indexes) };

        let mut pair_columns = left_columns.to_vec();
        pair_columns.extend(gather_rows(
            versions,
            &version_indexes,
            "cannot select the row versions of a temporal join",
        )?);
        let result = filter.evaluate_columns(&pair_columns, version_indexes.len(), &EvalContext::at(now_ms))?;
        let passes = result.as_boolean();

        Ok(version_indexes
            .iter()
            .enumerate()
            .map(|(row, index)| if passes.is_valid(row) && passes.value(row) { index } else { None })
            .collect())
    }
}

fn create_row_format(schema: &Schema) -> Result<RowFormat> {
    RowFormat::of(&schema.fields)
        .invalid(|| "rows with these columns cannot be stored in a temporal join's state".into())
}

/// Returns the indexes of the rows whose time and key are not NULL.
fn find_joinable_rows(keys: &[ArrayRef], times_ms: &[Option<i64>]) -> Vec<u32> {
    let mut rows: Vec<u32> = (0..times_ms.len() as u32).collect();
    rows.retain(|row| times_ms[*row as usize].is_some());
    for nulls in keys.iter().filter_map(|key| key.nulls()) {
        rows.retain(|row| nulls.is_valid(*row as usize));
    }
    rows
}

#[inline]
fn has_null_key(keys: &[ArrayRef], row: usize) -> bool {
    keys.iter().any(|key| !key.is_valid(row))
}

impl StreamOperator for TemporalJoinOperator {
    fn on_batch(&mut self, input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        self.state.on_clock(context.now_ms, context.store)?;
        if input == LEFT_INPUT {
            self.buffer_left_rows(&batch, context)
        } else {
            self.record_table_versions(&batch, context)
        }
    }

    fn on_watermark(&mut self, watermark: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        self.watermark = self.watermark.max(watermark);
        self.join_buffered_rows(self.watermark, context)
    }

    fn time_status(&self) -> TimeStatus {
        TimeStatus {
            oldest_buffered_ms: self.state.earliest_timer_ms(),
            watermark_to_store: Some(self.watermark),
            untimely: self.untimely,
            ..TimeStatus::default()
        }
    }

    fn on_input_caught_up(&mut self, time: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        self.join_buffered_rows(time, context)
    }

    fn restore_time(&mut self, restored: RestoredTime) {
        if let Some(watermark) = restored.watermark {
            self.watermark = watermark;
        }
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
