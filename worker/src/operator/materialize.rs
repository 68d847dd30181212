//! Materializes a changelog for an upsert sink. When an update moves a row to another subtask of a join, its retraction may
//! arrive after the new row. So all rows of a PRIMARY KEY are kept until they are retracted, and the sink gets the newest.
//!
//! The operator may start empty in a running job: a retraction for a key without rows deletes that key.
//!
//! State: see `KeyedEntryState`; an entry has for each row its length (u32), and the row in Arrow's row format with the
//! volatile columns last.

use super::batches::take_retractions;
use super::keyed::{KeyedEntryState, KeyedStateEntry, put_bytes, take_bytes};
use super::row_format::RowFormat;
use super::state::AnyKeyedState;
use super::{OperatorContext, StreamOperator, key_types};
use crate::error::{ErrorContext, Result};
use crate::keys::RowSelection;
use arrow_array::{ArrayRef, Int8Array, RecordBatch};
use arrow_schema::SchemaRef;
use ef_proto::plan;
use ef_proto::schema::{RowKind, Schema};
use std::sync::Arc;

/// The estimated memory per row in addition to its data.
const OVERHEAD: usize = 32;
const FAILED: &str = "cannot materialize the rows of a sink";

/// The rows of one key, in the order of their arrival.
#[derive(Default)]
struct LiveRows {
    rows: Vec<Box<[u8]>>,
    bytes: usize,
    /// Whether the current batch has changed the newest row.
    is_changed: bool,
}

impl LiveRows {
    fn add(&mut self, row: Box<[u8]>) {
        if self.rows.is_empty() {
            self.rows.reserve_exact(1);
        }
        self.bytes += row.len() + OVERHEAD;
        self.rows.push(row);
    }

    /// Removes the oldest row that begins with these columns, and returns whether the sink must be updated.
    fn retract(&mut self, compared: &[u8]) -> bool {
        let Some(index) = self.rows.iter().position(|row| row.starts_with(compared)) else {
            return self.rows.is_empty();
        };
        self.bytes -= self.rows.remove(index).len() + OVERHEAD;
        index == self.rows.len()
    }
}

impl KeyedStateEntry for LiveRows {
    const OWNER: &'static str = "an upsert materializer";

    fn put(&self, out: &mut Vec<u8>) {
        self.rows.iter().for_each(|row| put_bytes(row, out));
    }

    fn get(bytes: &mut &[u8]) -> Result<LiveRows> {
        let mut live = LiveRows::default();
        while !bytes.is_empty() {
            live.add(take_bytes(bytes)?);
        }
        Ok(live)
    }

    fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        self.bytes
    }

    fn due_ms(&self) -> Option<i64> {
        None
    }
}

/// Emits one upsert or delete for each key that a batch changes.
pub struct MaterializeOperator {
    keys: Vec<usize>,
    schema: SchemaRef,
    /// The columns in stored order, of which the first `compared_columns` identify a row.
    order: Vec<usize>,
    compared_columns: usize,
    stored_format: RowFormat,
    compared_format: RowFormat,
    state: KeyedEntryState<LiveRows>,
}

impl MaterializeOperator {
    pub fn new(plan: &plan::TopN, schema: &Schema, max_parallelism: u16) -> Result<MaterializeOperator> {
        let is_compared = |column: &usize| !plan.volatile.contains(column) || plan.keys.contains(column);
        let (compared, volatile): (Vec<usize>, Vec<usize>) = (0..schema.len() - 1).partition(is_compared);
        let order = [compared.as_slice(), &volatile].concat();
        let format = |columns: &[usize]| {
            RowFormat::of(columns.iter().map(|column| &schema.fields[*column])).invalid(|| FAILED.into())
        };

        Ok(MaterializeOperator {
            keys: plan.keys.clone(),
            schema: schema.to_arrow(),
            compared_columns: compared.len(),
            stored_format: format(&order)?,
            compared_format: format(&compared)?,
            state: KeyedEntryState::new(key_types(&plan.keys, schema)?, max_parallelism, plan.ttl_ms)?,
            order,
        })
    }
}

impl StreamOperator for MaterializeOperator {
    fn on_batch(&mut self, _input: usize, mut batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.state.tick(scope.now_ms);
        let retracts = take_retractions(&mut batch, true)?;
        let select = |columns: &[usize]| -> Vec<ArrayRef> {
            columns.iter().map(|column| batch.column(*column).clone()).collect()
        };
        let slots = self.state.find(&select(&self.keys), RowSelection::All(batch.num_rows()), scope.store)?;
        let rows = self.stored_format.encode(&select(&self.order), FAILED)?;
        let has_volatile = self.compared_columns < self.order.len();
        let compared = has_volatile
            .then(|| self.compared_format.encode(&select(&self.order[..self.compared_columns]), FAILED))
            .transpose()?;

        // For each changed key, the first row that changed it.
        let mut changed = Vec::new();
        for (index, slot) in slots.iter().enumerate() {
            self.state.change(*slot, |live| {
                if !retracts[index] {
                    live.add(rows.row(index).data().into());
                } else if !live.retract(compared.as_ref().unwrap_or(&rows).row(index).data()) {
                    return;
                }
                if !std::mem::replace(&mut live.is_changed, true) {
                    changed.push(index);
                }
            });
        }

        let find_newest = |index: &usize| self.state.entry(slots[*index]).rows.last();
        let newest = changed.iter().map(|index| find_newest(index).map_or(rows.row(*index).data(), |row| row));
        let mut columns = batch.columns().to_vec();
        for (column, values) in self.order.iter().zip(self.stored_format.decode(newest, FAILED)?) {
            columns[*column] = values;
        }
        let kinds =
            changed.iter().map(|index| find_newest(index).map_or(RowKind::Delete, |_| RowKind::UpdateAfter) as i8);
        columns.push(Arc::new(Int8Array::from_iter_values(kinds)));

        for index in changed {
            self.state.change(slots[index], |live| live.is_changed = false);
            self.state.touch(slots[index]);
        }
        self.state.settle();
        scope.emit(&self.schema, columns, FAILED)
    }

    fn keyed(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.state)
    }

    fn keyed_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.state)
    }
}
