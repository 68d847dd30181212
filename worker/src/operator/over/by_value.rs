//! OVER windows ordered by a non-time column, such as `SUM(v) OVER (PARTITION BY k ORDER BY v)`. Any later row may
//! change earlier results, so all rows of a key are retained and the output is a changelog: after each input batch,
//! only the changed results are emitted.

use super::frames::FrameState;
use crate::error::{ErrorContext, Result};
use crate::frame::BATCH_ROWS;
use crate::keys::RowSelection;
use crate::operator::batches::take_retractions;
use crate::operator::keyed::{KeyedEntryState, KeyedStateEntry, put_bytes, take_bytes, take_u32};
use crate::operator::row_format::RowFormat;
use crate::operator::state::AnyKeyedState;
use crate::operator::{OperatorContext, StreamOperator, key_types};
use arrow_array::{Array, ArrayRef, Int8Array, RecordBatch};
use arrow_schema::SchemaRef;
use arrow_select::concat::concat;
use ef_proto::plan::{self, FrameUnit};
use ef_proto::schema::{RowKind, Schema};
use std::collections::BTreeMap;

/// The estimated memory per row in addition to its data.
const OVERHEAD: usize = 48;

struct SortedOverRow {
    /// The row's encoded sort key.
    order: Box<[u8]>,
    row: Box<[u8]>,
    /// The result last emitted downstream; None if the row has not been emitted yet.
    result: Option<Box<[u8]>>,
}

impl SortedOverRow {
    fn heap_bytes(&self) -> usize {
        self.order.len() + self.row.len() + self.result.as_ref().map_or(0, |result| result.len()) + OVERHEAD
    }
}

/// One key's rows in an OVER window, in sort order; rows that compare equal are in arrival order.
#[derive(Default)]
struct SortedOverRows {
    rows: Vec<SortedOverRow>,
    heap: usize,
}

impl KeyedStateEntry for SortedOverRows {
    const OWNER: &'static str = "an OVER window that is not ordered by time";

    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.rows.len() as u32).to_le_bytes());
        for SortedOverRow { order, row, result } in &self.rows {
            [order, row, result.as_ref().unwrap_or(order)].into_iter().for_each(|bytes| put_bytes(bytes, out));
        }
    }

    fn get(bytes: &mut &[u8]) -> Result<SortedOverRows> {
        let mut sorted = SortedOverRows::default();
        for _ in 0..take_u32(bytes)? {
            let order = take_bytes(bytes)?;
            let row = take_bytes(bytes)?;
            let result = take_bytes(bytes)?;
            let held = SortedOverRow { order, row, result: Some(result) };
            sorted.heap += held.heap_bytes();
            sorted.rows.push(held);
        }
        Ok(sorted)
    }

    fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        self.heap
    }

    fn rows(&self) -> usize {
        self.rows.len()
    }

    fn due_ms(&self) -> Option<i64> {
        None
    }
}

impl SortedOverRows {
    fn insert(&mut self, order: &[u8], row: &[u8]) {
        let place = self.rows.partition_point(|held| *held.order <= *order);
        let held = SortedOverRow { order: order.into(), row: row.into(), result: None };
        self.heap += held.heap_bytes();
        self.rows.insert(place, held);
    }

    /// Removes and returns a row. None if it is not in the state.
    fn remove(&mut self, order: &[u8], row: &[u8]) -> Option<SortedOverRow> {
        let from = self.rows.partition_point(|held| *held.order < *order);
        let to = self.rows.partition_point(|held| *held.order <= *order);
        let at = from + self.rows[from..to].iter().position(|held| *held.row == *row)?;
        let held = self.rows.remove(at);
        self.heap -= held.heap_bytes();
        Some(held)
    }
}

/// A changelog row that an OVER window is about to emit: an input row with its aggregate results.
struct OverOutputChange {
    kind: RowKind,
    row: Box<[u8]>,
    result: Box<[u8]>,
}

/// Computes OVER aggregates ordered by a non-time column, and emits a changelog.
pub struct NonTimeOverOperator {
    plan: plan::TopN,
    output: SchemaRef,
    sorted: KeyedEntryState<SortedOverRows>,
    frames: Vec<FrameState>,
    orders: RowFormat,
    rows: RowFormat,
    results: RowFormat,
}

impl NonTimeOverOperator {
    pub fn new(
        plan: &plan::TopN,
        input: &Schema,
        output: &Schema,
        max_parallelism: u16,
    ) -> Result<NonTimeOverOperator> {
        let cannot = || "rows with these columns cannot be stored in an OVER window's state".to_string();
        let width = input.len() - usize::from(plan.retracting);
        let mut frames = FrameState::of(&plan.calls, false)?;
        frames.iter_mut().for_each(|frame| frame.resize(1));

        Ok(NonTimeOverOperator {
            output: output.to_arrow(),
            sorted: KeyedEntryState::new(key_types(&plan.keys, input)?, max_parallelism, plan.ttl_ms)?,
            frames,
            orders: RowFormat::ordered(&plan.order, input).invalid(cannot)?,
            rows: RowFormat::of(&input.fields[..width]).invalid(cannot)?,
            results: RowFormat::of(&output.fields[width..output.len() - 1]).invalid(cannot)?,
            plan: plan.clone(),
        })
    }

    /// Computes the results of all rows of a key, in Arrow's row format.
    fn compute(&mut self, id: u32, budget: crate::operator::BatchBudget) -> Result<Vec<Box<[u8]>>> {
        let held = &self.sorted.entry(id).rows;
        if held.is_empty() {
            return Ok(vec![]);
        }

        let columns = self.rows.decode(held.iter().map(|held| &*held.row), "cannot read the rows of an OVER window")?;
        let mut results: Vec<Option<ArrayRef>> = vec![None; self.plan.calls.len()];
        for frame in &mut self.frames {
            frame.reset(0);
            let mut parts: Vec<Vec<ArrayRef>> = vec![Vec::with_capacity(held.len()); frame.calls.len()];
            let mut from = 0;
            let mut bytes = 0;

            while from < held.len() {
                // In a RANGE frame, peers (rows with equal sort keys) share one result.
                let peers = |next: &SortedOverRow| frame.unit() == FrameUnit::Range && next.order == held[from].order;
                let to = from + 1 + held[from + 1..].iter().take_while(|next| peers(next)).count();
                let rows: Vec<ArrayRef> = columns.iter().map(|column| column.slice(from, to - from)).collect();
                frame.update(&vec![0; to - from], &rows, &[])?;
                let found = frame.finish(&[0], None)?;
                budget.spend(&mut bytes, &found)?;
                for (part, found) in parts.iter_mut().zip(found) {
                    part.extend(std::iter::repeat_n(found, to - from));
                }
                from = to;
            }

            for (call, part) in frame.calls.iter().zip(&parts) {
                let part: Vec<&dyn Array> = part.iter().map(|value| value.as_ref()).collect();
                results[*call] =
                    Some(concat(&part).internal(|| "cannot combine the results of an OVER window".into())?);
            }
        }

        let results: Vec<ArrayRef> = results.into_iter().flatten().collect();
        let results = self.results.encode(&results, "encoding results")?;
        Ok(results.iter().map(|row| row.as_ref().into()).collect())
    }

    fn emit(&self, changes: &[OverOutputChange], scope: &mut OperatorContext<'_>) -> Result<()> {
        let what = "cannot read the rows of an OVER window";
        for piece in changes.chunks(BATCH_ROWS) {
            let mut columns = self.rows.decode(piece.iter().map(|change| &*change.row), what)?;
            columns.extend(self.results.decode(piece.iter().map(|change| &*change.result), what)?);
            columns
                .push(std::sync::Arc::new(Int8Array::from_iter_values(piece.iter().map(|change| change.kind as i8))));
            scope.emit(&self.output, columns, "cannot build the output of an OVER window")?;
        }
        Ok(())
    }
}

impl StreamOperator for NonTimeOverOperator {
    fn on_batch(&mut self, _input: usize, mut batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        if batch.num_rows() == 0 {
            return Ok(());
        }

        self.sorted.on_clock(scope.now_ms, scope.store)?;
        let retracts = take_retractions(&mut batch, self.plan.retracting)?;
        let keys: Vec<ArrayRef> = self.plan.keys.iter().map(|key| batch.column(*key).clone()).collect();
        let ids = self.sorted.find(&keys, RowSelection::All(batch.num_rows()), scope.store)?;
        let by: Vec<ArrayRef> = self.plan.order.iter().map(|order| batch.column(order.column).clone()).collect();
        let orders = self.orders.encode(&by, "encoding an order")?;
        let rows = self.rows.encode(batch.columns(), "encoding rows")?;

        // The touched keys, each with the rows that this batch removed.
        let mut touched: BTreeMap<u32, Vec<SortedOverRow>> = BTreeMap::new();
        for (at, id) in ids.into_iter().enumerate() {
            let order = orders.row(at);
            let row = rows.row(at);
            let order = order.as_ref();
            let row = row.as_ref();

            let gone = self.sorted.change(id, |sorted| {
                if retracts[at] {
                    sorted.remove(order, row)
                } else {
                    sorted.insert(order, row);
                    None
                }
            });
            touched.entry(id).or_default().extend(gone);
        }

        let mut changes = Vec::new();
        for (id, gone) in touched {
            for SortedOverRow { row, result, .. } in gone {
                changes.extend(result.map(|result| OverOutputChange { kind: RowKind::Delete, row, result }));
            }

            let results = self.compute(id, scope.out.budget())?;
            self.sorted.change(id, |sorted| {
                for (held, result) in sorted.rows.iter_mut().zip(results) {
                    let row = || held.row.clone();
                    match &held.result {
                        Some(known) if *known == result => continue,
                        Some(known) => {
                            changes.push(OverOutputChange {
                                kind: RowKind::UpdateBefore,
                                row: row(),
                                result: known.clone(),
                            });
                            changes.push(OverOutputChange {
                                kind: RowKind::UpdateAfter,
                                row: row(),
                                result: result.clone(),
                            });
                        }
                        None => {
                            changes.push(OverOutputChange { kind: RowKind::Insert, row: row(), result: result.clone() })
                        }
                    }

                    let before = held.heap_bytes();
                    held.result = Some(result);
                    sorted.heap = sorted.heap + held.heap_bytes() - before;
                }
            });
            self.sorted.touch(id);
        }

        self.sorted.settle();
        self.emit(&changes, scope)
    }

    fn keyed(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.sorted)
    }

    fn keyed_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.sorted)
    }
}

#[cfg(test)]
mod tests;
