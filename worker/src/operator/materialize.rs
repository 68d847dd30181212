//! Materializes a changelog for an upsert sink. When an update moves a row to another subtask of a join, its retraction
//! may arrive after the new row. So all rows of a PRIMARY KEY are kept until they are retracted, and the sink gets the
//! newest.
//!
//! This is Flink's SinkUpsertMaterializer. A retraction finds its row by all but the volatile columns, such as
//! CURRENT_TIMESTAMP, whose values differ each time. A slot is the small integer that identifies a key while its state
//! is in memory.
//!
//! The operator may start empty in a running job: a retraction for a key without rows deletes that key.
//!
//! State: see `KeyedEntryState`; an entry has for each row its length (u32), and the row in Arrow's row format with the
//! volatile columns last.

use super::batches::{select_columns, take_retraction_flags};
use super::keyed::{KeyedEntryState, KeyedStateEntry, put_bytes, take_bytes};
use super::row_format::RowFormat;
use super::state::AnyKeyedState;
use super::{OperatorContext, StreamOperator, key_types};
use crate::error::{ErrorContext, Result};
use crate::keys::RowSelection;
use arrow_array::{ArrayRef, Int8Array, RecordBatch};
use arrow_row::Rows;
use arrow_schema::SchemaRef;
use ef_proto::plan;
use ef_proto::schema::{RowKind, Schema};
use std::sync::Arc;

/// The estimated memory per row in addition to its data.
const ROW_OVERHEAD_BYTES: usize = 32;
const CANNOT_MATERIALIZE: &str = "cannot materialize the rows of a sink";

/// The rows of one key, in the order of their arrival.
#[derive(Default)]
struct LiveRows {
    rows: Vec<Box<[u8]>>,
    bytes: usize,
    /// Whether the current batch has changed the newest row.
    is_changed: bool,
}

impl LiveRows {
    fn add_row(&mut self, row: Box<[u8]>) {
        if self.rows.is_empty() {
            // Most keys have one row, but a `Vec` would allocate capacity for four.
            self.rows.reserve_exact(1);
        }
        self.bytes += row.len() + ROW_OVERHEAD_BYTES;
        self.rows.push(row);
    }

    /// Removes the oldest row that begins with these columns, and returns whether the sink must be updated.
    fn retract_row(&mut self, compared_prefix: &[u8]) -> bool {
        let Some(index) = self.rows.iter().position(|row| row.starts_with(compared_prefix)) else {
            // The row may be older than this operator. If the key has no other row, the sink must delete it.
            return self.rows.is_empty();
        };
        let was_newest = index + 1 == self.rows.len();
        self.bytes -= self.rows.remove(index).len() + ROW_OVERHEAD_BYTES;
        // The sink has only the newest row, so removing an older one changes nothing there.
        was_newest
    }
}

impl KeyedStateEntry for LiveRows {
    const OWNER: &'static str = "an upsert materializer";

    fn encode_entry(&self, out: &mut Vec<u8>) {
        self.rows.iter().for_each(|row| put_bytes(row, out));
    }

    fn decode_entry(bytes: &mut &[u8]) -> Result<LiveRows> {
        let mut live = LiveRows::default();
        while !bytes.is_empty() {
            live.add_row(take_bytes(bytes)?);
        }
        Ok(live)
    }

    fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        self.bytes
    }

    fn next_timer_ms(&self) -> Option<i64> {
        None
    }
}

/// Emits one upsert or delete for each key that a batch changes.
pub struct MaterializeOperator {
    key_columns: Vec<usize>,
    schema: SchemaRef,
    /// The columns in stored order, of which the first `compared_count` identify a row. The others are
    /// volatile: their values in a retraction may differ from those in the retracted row.
    stored_columns: Vec<usize>,
    compared_count: usize,
    stored_format: RowFormat,
    compared_format: RowFormat,
    state: KeyedEntryState<LiveRows>,
}

impl MaterializeOperator {
    /// The planner describes this operator as a Top-N, because that also keeps rows by key.
    pub fn new(plan: &plan::TopN, schema: &Schema, max_parallelism: u16) -> Result<MaterializeOperator> {
        // The last column is the row kind, which is not stored.
        let (compared, volatile): (Vec<usize>, Vec<usize>) =
            (0..schema.len() - 1).partition(|column| !plan.volatile.contains(column) || plan.keys.contains(column));
        let stored_columns = [compared.as_slice(), &volatile].concat();

        Ok(MaterializeOperator {
            key_columns: plan.keys.clone(),
            schema: schema.to_arrow(),
            compared_count: compared.len(),
            stored_format: create_row_format(schema, &stored_columns)?,
            compared_format: create_row_format(schema, &compared)?,
            state: KeyedEntryState::new(key_types(&plan.keys, schema)?, max_parallelism, plan.ttl_ms)?,
            stored_columns,
        })
    }

    /// Adds or retracts each row. For each key whose newest row changes, returns the first batch row that changes it.
    fn apply_rows_to_state(
        &mut self,
        slots: &[u32],
        is_retraction: &[bool],
        rows: &Rows,
        compared_prefixes: &Rows,
    ) -> Vec<usize> {
        let mut first_row_per_changed_key = Vec::new();
        for (row, slot) in slots.iter().enumerate() {
            self.state.update_entry(*slot, |live| {
                let changes_newest = if is_retraction[row] {
                    live.retract_row(compared_prefixes.row(row).data())
                } else {
                    live.add_row(rows.row(row).data().into());
                    true
                };
                if changes_newest && !live.is_changed {
                    live.is_changed = true;
                    first_row_per_changed_key.push(row);
                }
            });
        }
        first_row_per_changed_key
    }

    /// A changed key emits its newest row, or a delete if it has none left.
    fn build_output_columns(
        &self,
        batch: &RecordBatch,
        slots: &[u32],
        rows: &Rows,
        first_row_per_changed_key: &[usize],
    ) -> Result<Vec<ArrayRef>> {
        let output_rows =
            first_row_per_changed_key.iter().map(|row| self.newest_row(slots[*row]).unwrap_or(rows.row(*row).data()));
        let decoded = self.stored_format.decode(output_rows, CANNOT_MATERIALIZE)?;

        // Put the columns back from stored order into schema order.
        let mut columns = batch.columns().to_vec();
        for (column, values) in self.stored_columns.iter().zip(decoded) {
            columns[*column] = values;
        }

        let kinds = first_row_per_changed_key.iter().map(|row| match self.newest_row(slots[*row]) {
            Some(_) => RowKind::UpdateAfter as i8,
            None => RowKind::Delete as i8,
        });
        columns.push(Arc::new(Int8Array::from_iter_values(kinds)));
        Ok(columns)
    }

    #[inline]
    fn newest_row(&self, slot: u32) -> Option<&[u8]> {
        self.state.entry(slot).rows.last().map(|row| &**row)
    }
}

fn create_row_format(schema: &Schema, columns: &[usize]) -> Result<RowFormat> {
    RowFormat::of(columns.iter().map(|column| &schema.fields[*column])).invalid(|| CANNOT_MATERIALIZE.into())
}

impl StreamOperator for MaterializeOperator {
    fn on_batch(&mut self, _input: usize, mut batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        self.state.advance_ttl_clock(context.now_ms);
        let is_changelog = true;
        let is_retraction = take_retraction_flags(&mut batch, is_changelog)?;
        let keys = select_columns(&batch, &self.key_columns);
        let slots = self.state.find_or_load_slots(&keys, RowSelection::All(batch.num_rows()), context.store)?;

        let stored_columns = select_columns(&batch, &self.stored_columns);
        let rows = self.stored_format.encode(&stored_columns, CANNOT_MATERIALIZE)?;
        let has_volatile_columns = self.compared_count < stored_columns.len();
        let compared_prefixes = if has_volatile_columns {
            &self.compared_format.encode(&stored_columns[..self.compared_count], CANNOT_MATERIALIZE)?
        } else {
            &rows
        };

        // Apply all rows before emitting any, so that each key is emitted only once.
        let first_row_per_changed_key = self.apply_rows_to_state(&slots, &is_retraction, &rows, compared_prefixes);
        let columns = self.build_output_columns(&batch, &slots, &rows, &first_row_per_changed_key)?;

        for row in first_row_per_changed_key {
            self.state.update_entry(slots[row], |live| live.is_changed = false);
            self.state.mark_maybe_empty(slots[row]);
        }
        self.state.remove_empty_keys();
        context.emit(&self.schema, columns, CANNOT_MATERIALIZE)
    }

    fn keyed_state(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.state)
    }

    fn keyed_state_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.state)
    }
}
