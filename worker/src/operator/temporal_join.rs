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
const NEWEST: i64 = i64::MAX;

/// The estimated memory per row in addition to its data.
const OVERHEAD: usize = 32;

/// A row of the left input, with its time.
type LeftRow = (i64, Box<[u8]>);

#[derive(Default)]
struct TemporalJoinKeyState {
    /// The buffered left rows in time order; rows with equal times are in arrival order.
    waiting: VecDeque<LeftRow>,
    /// The versions of the key's right row, each with the time from which it is valid. None means that the key is
    /// deleted from then on.
    versions: VecDeque<(i64, Option<Box<[u8]>>)>,
    /// The length of all rows.
    bytes: usize,
}

impl KeyedStateEntry for TemporalJoinKeyState {
    const OWNER: &'static str = "a temporal join";

    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.waiting.len() as u32).to_le_bytes());
        for (time_ms, row) in &self.waiting {
            out.extend_from_slice(&time_ms.to_le_bytes());
            put_bytes(row, out);
        }
        out.extend_from_slice(&(self.versions.len() as u32).to_le_bytes());
        for (time_ms, row) in &self.versions {
            out.extend_from_slice(&time_ms.to_le_bytes());
            out.extend_from_slice(&u32::from(row.is_some()).to_le_bytes());
            row.iter().for_each(|row| put_bytes(row, out));
        }
    }

    fn get(bytes: &mut &[u8]) -> Result<TemporalJoinKeyState> {
        let mut rows = TemporalJoinKeyState::default();
        for _ in 0..take_u32(bytes)? {
            let far = rows.add_left(take_i64(bytes)?, take_bytes(bytes)?);
            rows.merge_left(far.into_iter().collect());
        }
        for _ in 0..take_u32(bytes)? {
            let time_ms = take_i64(bytes)?;
            let row = if take_u32(bytes)? == 1 { Some(take_bytes(bytes)?) } else { None };
            rows.set_version(time_ms, row);
        }
        Ok(rows)
    }

    fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.versions.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        self.bytes + self.rows() * OVERHEAD
    }

    fn rows(&self) -> usize {
        self.waiting.len() + self.versions.len()
    }

    /// The earliest time at which a left row can be emitted or a version of the right row can be dropped.
    fn due_ms(&self) -> Option<i64> {
        let row = self.waiting.front().map(|(time_ms, _)| *time_ms);
        let version = self.versions.get(1).map(|(time_ms, _)| *time_ms);
        row.into_iter().chain(version).min()
    }
}

impl TemporalJoinKeyState {
    /// Gives the row back if it is far out of order. It must then be passed to [`TemporalJoinKeyState::merge_left`].
    fn add_left(&mut self, time_ms: i64, row: Box<[u8]>) -> Option<LeftRow> {
        self.bytes += row.len();
        time_order::insert_near_end(&mut self.waiting, (time_ms, row), |row| row.0)
    }

    fn merge_left(&mut self, rows: Vec<LeftRow>) {
        time_order::merge(&mut self.waiting, rows, |row| row.0);
    }

    fn set_version(&mut self, time_ms: i64, version: Option<Box<[u8]>>) {
        self.bytes += version_bytes(&version);
        let at = first_not(self.versions.len(), |at| self.versions[at].0 < time_ms);
        match self.versions.get_mut(at) {
            Some(same) if same.0 == time_ms => self.bytes -= version_bytes(&std::mem::replace(&mut same.1, version)),
            _ => self.versions.insert(at, (time_ms, version)),
        }
    }

    /// Drops the versions of the right row that no left row at or after `from_ms` needs.
    fn prune(&mut self, from_ms: i64) {
        while self.versions.get(1).is_some_and(|(time_ms, _)| *time_ms <= from_ms) {
            self.bytes -= self.versions.pop_front().map_or(0, |(_, version)| version_bytes(&version));
        }
        self.versions.pop_front_if(|(time_ms, version)| version.is_none() && *time_ms <= from_ms);
    }
}

fn version_bytes(version: &Option<Box<[u8]>>) -> usize {
    version.as_ref().map_or(0, |row| row.len())
}

/// An output row of a temporal join: the left row's time, the left row, and the version of the right row at that time, if any.
type RowWithVersion = (i64, Box<[u8]>, Option<Box<[u8]>>);

/// Joins each left row with the version of the right table's row that was valid at its event time.
pub struct TemporalJoinOperator {
    plan: plan::TemporalJoin,
    output: SchemaRef,
    rows: KeyedEntryState<TemporalJoinKeyState>,
    /// The row formats of the left input and of the right one, without `_op`.
    converters: [RowFormat; 2],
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
        let converter = |schema: &Schema| {
            RowFormat::of(&schema.fields)
                .invalid(|| "rows with these columns cannot be stored in a temporal join's state".into())
        };
        let both = Schema::new(left.fields.iter().chain(&right.fields).cloned().collect());

        Ok(TemporalJoinOperator {
            output: output.to_arrow(),
            rows: KeyedEntryState::new(key_types(&keys, left)?, max_parallelism, plan.ttl_ms)?,
            converters: [converter(left)?, converter(&right)?],
            filter: plan.filter.as_ref().map(|filter| CompiledExpr::compile(filter, &both)).transpose()?,
            plan: plan.clone(),
            watermark: i64::MIN,
            pruned_ms: i64::MIN,
            untimely: UntimelyRowCounts::default(),
        })
    }

    /// Emits the buffered rows up to this time. Any older row that still arrives is late.
    fn leave(&mut self, until_ms: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        while let Some(due) = self.rows.due(until_ms, scope.store)? {
            let mut leaving = Vec::new();
            for id in due {
                self.rows.change(id, |rows| {
                    while let Some((time_ms, row)) = rows.waiting.pop_front_if(|(time_ms, _)| *time_ms <= until_ms) {
                        rows.bytes -= row.len();
                        let version = rows.versions.partition_point(|(from_ms, _)| *from_ms <= time_ms).checked_sub(1);
                        leaving.push((time_ms, row, version.and_then(|at| rows.versions[at].1.clone())));
                    }

                    let replacing = rows
                        .versions
                        .iter()
                        .skip(1)
                        .map(|(from_ms, _)| *from_ms)
                        .take_while(|from_ms| *from_ms <= until_ms);

                    self.pruned_ms = replacing.fold(self.pruned_ms, i64::max);
                    rows.prune(until_ms);
                });
                self.rows.touch(id);
            }

            self.rows.settle();
            self.emit(leaving, scope)?;
        }
        Ok(())
    }

    /// Emits left rows joined with their versions of the right row.
    fn emit(&mut self, mut leaving: Vec<RowWithVersion>, scope: &mut OperatorContext<'_>) -> Result<()> {
        if leaving.is_empty() {
            return Ok(());
        }

        leaving.sort_by_key(|(time_ms, ..)| *time_ms);
        let [left, right] = &self.converters;
        let what = "cannot read the rows of a temporal join";
        let mut columns = left.decode(leaving.iter().map(|(_, row, _)| &**row), what)?;
        let versions = right.decode(leaving.iter().filter_map(|(.., version)| version.as_deref()), what)?;
        let mut places = spread(leaving.iter().map(|(.., version)| version.is_some()));

        if let Some(filter) = &mut self.filter {
            let mut both = columns.clone();
            both.extend(pick(&versions, &places, "cannot select the row versions of a temporal join")?);
            let fits = filter.evaluate_columns(&both, leaving.len(), &EvalContext::at(scope.now_ms))?;
            let fits = fits.as_boolean();
            let fits = |row: usize| fits.is_valid(row) && fits.value(row);
            places = places.iter().enumerate().map(|(row, place)| place.filter(|_| fits(row))).collect();
        }

        if !self.plan.outer && places.null_count() > 0 {
            let there = (0..places.len() as u32).filter(|row| places.is_valid(*row as usize));
            columns = pick(
                &columns,
                &UInt32Array::from_iter_values(there),
                "cannot select the rows that have a match in a temporal join",
            )?;
            places = places.iter().flatten().map(Some).collect();
        }

        columns.extend(pick(&versions, &places, "cannot select the row versions of a temporal join")?);
        scope.emit(&self.output, columns, "cannot build the output of a temporal join")
    }
}

impl StreamOperator for TemporalJoinOperator {
    fn on_batch(&mut self, input: usize, batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.rows.on_clock(scope.now_ms, scope.store)?;
        let (keys, time): (Vec<usize>, usize) = match input {
            0 => (self.plan.keys.iter().map(|(left, _)| *left).collect(), self.plan.left_time),
            _ => (self.plan.keys.iter().map(|(_, right)| *right).collect(), self.plan.right_time),
        };
        let mut times = Vec::new();
        times_ms(batch.column(time), &mut times)?;
        if input == 1 {
            let kinds = batch.column(batch.num_columns() - 1).as_primitive::<Int8Type>().values();
            let timeless =
                times.iter_mut().zip(kinds).filter(|(time, kind)| time.is_none() && **kind == RowKind::Delete as i8);
            timeless.for_each(|(time, _)| *time = Some(NEWEST));
        }

        self.untimely.null_time_rows += times.iter().filter(|time| time.is_none()).count() as u64;
        for time_ms in times
            .iter()
            .flatten()
            .filter(|time_ms| input == 0 && (**time_ms <= self.watermark || **time_ms < self.pruned_ms))
        {
            self.untimely.count_late(1, *time_ms, self.watermark);
        }

        let keys: Vec<ArrayRef> = keys.iter().map(|key| batch.column(*key).clone()).collect();
        let has_key = |row: usize| keys.iter().all(|key| key.is_valid(row));
        let there: Vec<u32> = (0..batch.num_rows() as u32)
            .filter(|row| has_key(*row as usize) && times[*row as usize].is_some())
            .collect();
        let ids = self.rows.find(&keys, RowSelection::Some(&there), scope.store)?;
        let width = batch.num_columns() - input;
        let encoded = self.converters[input].encode(&batch.columns()[..width], "encoding rows")?;
        let kinds = (input == 1).then(|| batch.column(width).as_primitive::<Int8Type>().values());
        let mut far = Vec::new();

        for (row, id) in there.iter().zip(ids) {
            let row = *row as usize;
            let Some(time_ms) = times[row] else { continue };
            let bytes: Box<[u8]> = encoded.row(row).as_ref().into();
            let Some(kinds) = kinds else {
                far.extend(self.rows.change(id, |rows| rows.add_left(time_ms, bytes)).map(|row| (id, row)));
                continue;
            };

            let version = match RowKind::from_i8(kinds[row]) {
                // Ignore an `UpdateBefore`: the following `UpdateAfter` replaces the row.
                Some(RowKind::UpdateBefore) => continue,
                Some(RowKind::Delete) => None,
                _ => {
                    let previous = self.rows.entry(id).versions.back().and_then(|(_, version)| version.as_deref());
                    fill_unavailable(&self.converters[1], &batch.columns()[..width], row, &|| previous)?.or(Some(bytes))
                }
            };

            let watermark = self.watermark;
            self.rows.change(id, |rows| {
                let newest = rows.versions.back().map(|(time_ms, _)| *time_ms);
                let Some(time_ms) = Some(time_ms).filter(|time_ms| *time_ms != NEWEST).or(newest) else { return };
                rows.set_version(time_ms, version);
                if rows.waiting.front().is_none_or(|(time_ms, _)| *time_ms > watermark) {
                    rows.prune(watermark);
                }
            });
            self.rows.touch(id);
        }

        for (id, far) in time_order::by_key_and_time(far, |row| row.0) {
            self.rows.change(id, |rows| rows.merge_left(far));
        }

        // In an outer join, a left row with a NULL key can never match, so emit it at once.
        let lost: Vec<u32> = if input == 0 && self.plan.outer {
            (0..batch.num_rows() as u32).filter(|row| !has_key(*row as usize)).collect()
        } else {
            vec![]
        };
        let lost = lost.iter().map(|row| (times[*row as usize].unwrap_or(i64::MIN), encoded.row(*row as usize)));
        let lost = lost.map(|(time_ms, row)| (time_ms, row.as_ref().into(), None)).collect();
        self.rows.settle();
        self.emit(lost, scope)
    }

    fn on_watermark(&mut self, watermark: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.watermark = self.watermark.max(watermark);
        self.leave(self.watermark, scope)
    }

    fn oldest_buffered_ms(&self) -> Option<i64> {
        self.rows.first_due_ms()
    }

    fn on_settled(&mut self, time: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.leave(time, scope)
    }

    fn snapshot_watermark(&self) -> Option<i64> {
        Some(self.watermark)
    }

    fn restore_watermark(&mut self, watermark: i64) {
        self.watermark = watermark;
    }

    fn keyed(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.rows)
    }

    fn keyed_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.rows)
    }

    fn untimely(&self) -> UntimelyRowCounts {
        self.untimely
    }
}

#[cfg(test)]
mod tests;
