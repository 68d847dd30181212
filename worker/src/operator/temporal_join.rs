//! The event-time temporal join (`FOR SYSTEM_TIME AS OF`): joins each left row with the version of the right table's
//! row for its key that was valid at the row's time. A left row is buffered until the watermark has passed it, or until
//! the watermark equals its time and the sources have nothing more to read for now. A version is retained until a newer
//! one replaces it for all future rows.

use super::batches::{pick, spread};
use super::keyed::{KeyedEntryState, KeyedStateEntry, put_bytes, take_bytes, take_i64, take_u32};
use super::row_format::RowFormat;
use super::search_from_end::first_not;
use super::state::AnyKeyedState;
use super::time_order;
use super::unavailable_values::fill_unavailable;
use super::window_assign::times_ms;
use super::{OperatorContext, StreamOperator, UntimelyRowCounts, key_types};
use crate::error::{ErrorContext, Result};
use crate::expr::{CompiledExpr, EvalContext};
use crate::keys::RowSelection;
use arrow_array::cast::AsArray;
use arrow_array::types::Int8Type;
use arrow_array::{Array, ArrayRef, RecordBatch, UInt32Array};
use arrow_schema::SchemaRef;
use ef_proto::plan;
use ef_proto::schema::{RowKind, Schema};
use std::collections::VecDeque;

/// The placeholder time of a deletion that has no timestamp, such as a tombstone record. Such a deletion takes the time
/// of its key's newest row version.
const TIME_OF_NEWEST_VERSION: i64 = i64::MAX;

/// The estimated memory per row in addition to its data.
const ROW_OVERHEAD_BYTES: usize = 32;

/// A row of the left input, with its time.
type LeftRow = (i64, Box<[u8]>);

/// One version of a key's right row.
struct RowVersion {
    valid_from_ms: i64,
    /// None means that the key is deleted from then on.
    row: Option<Box<[u8]>>,
}

impl RowVersion {
    fn size_in_bytes(&self) -> usize {
        self.row.as_ref().map_or(0, |row| row.len())
    }
}

/// The rows of both inputs that a temporal join retains for one key.
#[derive(Default)]
struct TemporalJoinKeyState {
    /// The buffered left rows in time order; rows with equal times are in arrival order.
    left_rows: VecDeque<LeftRow>,
    /// The versions of the key's right row, oldest first.
    versions: VecDeque<RowVersion>,
    /// The length of all rows.
    bytes: usize,
}

impl KeyedStateEntry for TemporalJoinKeyState {
    const OWNER: &'static str = "a temporal join";

    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.left_rows.len() as u32).to_le_bytes());
        for (time_ms, row) in &self.left_rows {
            out.extend_from_slice(&time_ms.to_le_bytes());
            put_bytes(row, out);
        }

        out.extend_from_slice(&(self.versions.len() as u32).to_le_bytes());
        for RowVersion { valid_from_ms, row } in &self.versions {
            out.extend_from_slice(&valid_from_ms.to_le_bytes());
            out.extend_from_slice(&u32::from(row.is_some()).to_le_bytes());
            if let Some(row) = row {
                put_bytes(row, out);
            }
        }
    }

    fn get(bytes: &mut &[u8]) -> Result<TemporalJoinKeyState> {
        let mut state = TemporalJoinKeyState::default();
        for _ in 0..take_u32(bytes)? {
            let out_of_order = state.add_left_row(take_i64(bytes)?, take_bytes(bytes)?);
            state.merge_left_rows(out_of_order.into_iter().collect());
        }
        for _ in 0..take_u32(bytes)? {
            let time_ms = take_i64(bytes)?;
            let row = if take_u32(bytes)? == 1 { Some(take_bytes(bytes)?) } else { None };
            state.set_version(time_ms, row);
        }
        Ok(state)
    }

    fn is_empty(&self) -> bool {
        self.left_rows.is_empty() && self.versions.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        self.bytes + self.rows() * ROW_OVERHEAD_BYTES
    }

    fn rows(&self) -> usize {
        self.left_rows.len() + self.versions.len()
    }

    /// The earliest time at which a left row can be emitted or a version of the right row can be dropped.
    fn due_ms(&self) -> Option<i64> {
        let row = self.left_rows.front().map(|(time_ms, _)| *time_ms);
        let version = self.versions.get(1).map(|version| version.valid_from_ms);
        row.into_iter().chain(version).min()
    }
}

impl TemporalJoinKeyState {
    /// Gives the row back if it is far out of order. It must then be passed to
    /// [`TemporalJoinKeyState::merge_left_rows`].
    fn add_left_row(&mut self, time_ms: i64, row: Box<[u8]>) -> Option<LeftRow> {
        self.bytes += row.len();
        time_order::insert_near_end(&mut self.left_rows, (time_ms, row), |(time_ms, _)| *time_ms)
    }

    fn merge_left_rows(&mut self, rows: Vec<LeftRow>) {
        time_order::merge(&mut self.left_rows, rows, |(time_ms, _)| *time_ms);
    }

    /// Removes the left rows up to `until_ms`, and appends each to `joined` with the version that was valid at its
    /// time.
    #[inline]
    fn drain_left_rows(&mut self, until_ms: i64, joined: &mut Vec<RowWithVersion>) {
        while let Some((time_ms, left_row)) = self.left_rows.pop_front_if(|(time_ms, _)| *time_ms <= until_ms) {
            self.bytes -= left_row.len();
            let valid_version =
                self.versions.partition_point(|version| version.valid_from_ms <= time_ms).checked_sub(1);
            let right_row = valid_version.and_then(|index| self.versions[index].row.clone());
            joined.push(RowWithVersion { time_ms, left_row, right_row });
        }
    }

    /// Records an update of the right row, or its deletion if `row` is None.
    #[inline]
    fn apply_table_change(&mut self, time_ms: i64, row: Option<Box<[u8]>>, watermark: i64) {
        let valid_from_ms = if time_ms == TIME_OF_NEWEST_VERSION {
            let Some(newest) = self.versions.back() else { return };
            newest.valid_from_ms
        } else {
            time_ms
        };
        self.set_version(valid_from_ms, row);

        if self.left_rows.front().is_none_or(|(time_ms, _)| *time_ms > watermark) {
            self.drop_obsolete_versions(watermark);
        }
    }

    fn set_version(&mut self, valid_from_ms: i64, row: Option<Box<[u8]>>) {
        let version = RowVersion { valid_from_ms, row };
        self.bytes += version.size_in_bytes();

        let index = first_not(self.versions.len(), |index| self.versions[index].valid_from_ms < valid_from_ms);
        match self.versions.get_mut(index) {
            Some(existing) if existing.valid_from_ms == valid_from_ms => {
                self.bytes -= existing.size_in_bytes();
                *existing = version;
            }
            _ => self.versions.insert(index, version),
        }
    }

    /// Drops the versions of the right row that no left row at or after `from_ms` needs.
    fn drop_obsolete_versions(&mut self, from_ms: i64) {
        while self.versions.get(1).is_some_and(|successor| successor.valid_from_ms <= from_ms) {
            self.bytes -= self.versions.pop_front().map_or(0, |version| version.size_in_bytes());
        }
        self.versions.pop_front_if(|version| version.row.is_none() && version.valid_from_ms <= from_ms);
    }
}

/// An output row of a temporal join: a left row, and the version of the right row at its time, if any.
struct RowWithVersion {
    time_ms: i64,
    left_row: Box<[u8]>,
    right_row: Option<Box<[u8]>>,
}

/// Joins each left row with the version of the right table's row that was valid at its event time.
pub struct TemporalJoinOperator {
    plan: plan::TemporalJoin,
    output: SchemaRef,
    state: KeyedEntryState<TemporalJoinKeyState>,
    /// The row formats of the left input and of the right one, without `_op`.
    row_formats: [RowFormat; 2],
    filter: Option<CompiledExpr>,
    watermark: i64,
    /// Versions that were valid before this time may have been dropped. In a pause, that is ahead of the watermark.
    pruned_ms: i64,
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
        let right = Schema::new(right.fields[..right.len() - 1].to_vec());
        let pair_schema = Schema::new(left.fields.iter().chain(&right.fields).cloned().collect());

        Ok(TemporalJoinOperator {
            output: output.to_arrow(),
            state: KeyedEntryState::new(key_types(&keys, left)?, max_parallelism, plan.ttl_ms)?,
            row_formats: [create_row_format(left)?, create_row_format(&right)?],
            filter: plan.filter.as_ref().map(|filter| CompiledExpr::compile(filter, &pair_schema)).transpose()?,
            plan: plan.clone(),
            watermark: i64::MIN,
            pruned_ms: i64::MIN,
            untimely: UntimelyRowCounts::default(),
        })
    }

    /// Buffers a batch of the left input until the versions for its rows are known.
    fn buffer_left_rows(&mut self, batch: &RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        let mut times = Vec::new();
        times_ms(batch.column(self.plan.left_time), &mut times)?;
        self.untimely.null_time_rows += times.iter().filter(|time| time.is_none()).count() as u64;
        for &time_ms in times.iter().flatten() {
            if time_ms <= self.watermark || time_ms < self.pruned_ms {
                self.untimely.count_late(1, time_ms, self.watermark);
            }
        }

        let keys: Vec<ArrayRef> = self.plan.keys.iter().map(|(left, _)| batch.column(*left).clone()).collect();
        let joinable_rows = find_joinable_rows(&keys, &times);
        let slots = self.state.find(&keys, RowSelection::Some(&joinable_rows), context.store)?;
        let encoded = self.row_formats[0].encode(batch.columns(), "encoding rows")?;

        let mut out_of_order = Vec::new();
        for (&row, slot) in joinable_rows.iter().zip(slots) {
            let Some(time_ms) = times[row as usize] else { continue };
            let bytes = encoded.row(row as usize).data().into();
            if let Some(left_row) = self.state.change(slot, |state| state.add_left_row(time_ms, bytes)) {
                out_of_order.push((slot, left_row));
            }
        }
        for (slot, left_rows) in time_order::by_key_and_time(out_of_order, |(time_ms, _)| *time_ms) {
            self.state.change(slot, |state| state.merge_left_rows(left_rows));
        }
        self.state.settle();

        if !self.plan.outer {
            return Ok(());
        }

        // In an outer join, a left row with a NULL key can never match, so emit it at once.
        let unmatched = (0..batch.num_rows())
            .filter(|row| has_null_key(&keys, *row))
            .map(|row| RowWithVersion {
                time_ms: times[row].unwrap_or(i64::MIN),
                left_row: encoded.row(row).data().into(),
                right_row: None,
            })
            .collect();
        self.emit_joined_rows(unmatched, context)
    }

    /// Records a changelog batch of the right input as new versions.
    fn record_table_versions(&mut self, batch: &RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        let op_column = batch.num_columns() - 1;
        let columns = &batch.columns()[..op_column];
        let kinds = batch.column(op_column).as_primitive::<Int8Type>().values();

        let mut times = Vec::new();
        times_ms(batch.column(self.plan.right_time), &mut times)?;
        for (time, kind) in times.iter_mut().zip(kinds) {
            if time.is_none() && *kind == RowKind::Delete as i8 {
                *time = Some(TIME_OF_NEWEST_VERSION);
            }
        }
        self.untimely.null_time_rows += times.iter().filter(|time| time.is_none()).count() as u64;

        let keys: Vec<ArrayRef> = self.plan.keys.iter().map(|(_, right)| batch.column(*right).clone()).collect();
        let joinable_rows = find_joinable_rows(&keys, &times);
        let slots = self.state.find(&keys, RowSelection::Some(&joinable_rows), context.store)?;
        let encoded = self.row_formats[1].encode(columns, "encoding rows")?;

        for (row, slot) in joinable_rows.iter().map(|row| *row as usize).zip(slots) {
            let Some(time_ms) = times[row] else { continue };
            let new_row = match RowKind::from_i8(kinds[row]) {
                // Ignore an `UpdateBefore`: the following `UpdateAfter` replaces the row.
                Some(RowKind::UpdateBefore) => continue,
                Some(RowKind::Delete) => None,
                _ => {
                    let previous = self.state.entry(slot).versions.back().and_then(|version| version.row.as_deref());
                    let filled = fill_unavailable(&self.row_formats[1], columns, row, &|| previous)?;
                    Some(filled.unwrap_or_else(|| encoded.row(row).data().into()))
                }
            };

            self.state.change(slot, |state| state.apply_table_change(time_ms, new_row, self.watermark));
            self.state.touch(slot);
        }

        self.state.settle();
        Ok(())
    }

    /// Emits the buffered rows up to this time. Any older row that still arrives is late.
    fn join_buffered_rows(&mut self, until_ms: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        while let Some(due_slots) = self.state.due(until_ms, context.store)? {
            let mut joined = Vec::new();
            for slot in due_slots {
                self.state.change(slot, |state| {
                    state.drain_left_rows(until_ms, &mut joined);

                    // Each of these versions replaces one that is dropped now.
                    for successor in
                        state.versions.iter().skip(1).take_while(|version| version.valid_from_ms <= until_ms)
                    {
                        self.pruned_ms = self.pruned_ms.max(successor.valid_from_ms);
                    }
                    state.drop_obsolete_versions(until_ms);
                });
                self.state.touch(slot);
            }

            self.state.settle();
            self.emit_joined_rows(joined, context)?;
        }
        Ok(())
    }

    /// Emits left rows joined with their versions of the right row.
    fn emit_joined_rows(&mut self, mut rows: Vec<RowWithVersion>, context: &mut OperatorContext<'_>) -> Result<()> {
        const CANNOT_READ: &str = "cannot read the rows of a temporal join";
        if rows.is_empty() {
            return Ok(());
        }

        rows.sort_by_key(|row| row.time_ms);
        let [left_format, right_format] = &self.row_formats;
        let mut columns = left_format.decode(rows.iter().map(|row| &*row.left_row), CANNOT_READ)?;
        let versions = right_format.decode(rows.iter().filter_map(|row| row.right_row.as_deref()), CANNOT_READ)?;
        // For each left row, the index of its match in `versions`, or NULL.
        let mut version_indexes = spread(rows.iter().map(|row| row.right_row.is_some()));

        if let Some(filter) = &mut self.filter {
            let mut pair_columns = columns.clone();
            pair_columns.extend(pick(
                &versions,
                &version_indexes,
                "cannot select the row versions of a temporal join",
            )?);
            let result = filter.evaluate_columns(&pair_columns, rows.len(), &EvalContext::at(context.now_ms))?;
            let passes = result.as_boolean();
            version_indexes = version_indexes
                .iter()
                .enumerate()
                .map(|(row, index)| if passes.is_valid(row) && passes.value(row) { index } else { None })
                .collect();
        }

        if !self.plan.outer && version_indexes.null_count() > 0 {
            let all_rows = 0..version_indexes.len() as u32;
            let matched = UInt32Array::from_iter_values(all_rows.filter(|row| version_indexes.is_valid(*row as usize)));
            columns = pick(&columns, &matched, "cannot select the rows that have a match in a temporal join")?;
            version_indexes = version_indexes.iter().flatten().map(Some).collect();
        }

        columns.extend(pick(&versions, &version_indexes, "cannot select the row versions of a temporal join")?);
        context.emit(&self.output, columns, "cannot build the output of a temporal join")
    }
}

fn create_row_format(schema: &Schema) -> Result<RowFormat> {
    RowFormat::of(&schema.fields)
        .invalid(|| "rows with these columns cannot be stored in a temporal join's state".into())
}

/// Returns the indexes of the rows whose time and key are not NULL.
fn find_joinable_rows(keys: &[ArrayRef], times_ms: &[Option<i64>]) -> Vec<u32> {
    (0..times_ms.len() as u32)
        .filter(|row| !has_null_key(keys, *row as usize) && times_ms[*row as usize].is_some())
        .collect()
}

#[inline]
fn has_null_key(keys: &[ArrayRef], row: usize) -> bool {
    keys.iter().any(|key| !key.is_valid(row))
}

impl StreamOperator for TemporalJoinOperator {
    fn on_batch(&mut self, input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        self.state.on_clock(context.now_ms, context.store)?;
        if input == 0 { self.buffer_left_rows(&batch, context) } else { self.record_table_versions(&batch, context) }
    }

    fn on_watermark(&mut self, watermark: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        self.watermark = self.watermark.max(watermark);
        self.join_buffered_rows(self.watermark, context)
    }

    fn oldest_buffered_ms(&self) -> Option<i64> {
        self.state.first_due_ms()
    }

    fn on_settled(&mut self, time: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        self.join_buffered_rows(time, context)
    }

    fn snapshot_watermark(&self) -> Option<i64> {
        Some(self.watermark)
    }

    fn restore_watermark(&mut self, watermark: i64) {
        self.watermark = watermark;
    }

    fn keyed(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.state)
    }

    fn keyed_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.state)
    }

    fn untimely(&self) -> UntimelyRowCounts {
        self.untimely
    }
}

#[cfg(test)]
mod tests;
