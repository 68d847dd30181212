//! Normalizes a changelog table, like Flink's ChangelogNormalize: keeps the last row of each PRIMARY KEY, and retracts
//! exactly that row when the key is updated or deleted. So an event needs no old row, and columns such as Kafka's
//! timestamp may differ in it.
//!
//! With a state TTL, a delete for an unknown key is forwarded, because its row may have expired only here. A deleted
//! key keeps an empty row as a tombstone, so that a second delete is not forwarded too.
//!
//! A state entry is the row's length (u32), and the row in Arrow's row format. A slot is the small integer that
//! identifies a key while its state is in memory.

use super::batches::select_columns;
use super::keyed::{KeyedEntryState, KeyedStateEntry, put_bytes, take_bytes};
use super::row_format::RowFormat;
use super::state::AnyKeyedState;
use super::unavailable_values::fill_unavailable_values;
use super::{DownstreamState, OperatorContext, StreamOperator, key_types};
use crate::error::{ErrorContext, Result};
use crate::keys::RowSelection;
use crate::metrics::OperatorMetrics;
use arrow_array::cast::AsArray;
use arrow_array::types::Int8Type;
use arrow_array::{Int8Array, RecordBatch};
use arrow_schema::SchemaRef;
use ef_proto::counters::Counter;
use ef_proto::plan;
use ef_proto::schema::{RowKind, Schema};
use std::sync::Arc;

const CANNOT_NORMALIZE: &str = "cannot normalize a changelog";

/// The current row of a key, or an empty one as a tombstone.
#[derive(Default)]
struct LastRow {
    row: Option<Box<[u8]>>,
}

impl KeyedStateEntry for LastRow {
    const OWNER: &'static str = "a changelog table";

    fn encode_entry(&self, out: &mut Vec<u8>) {
        if let Some(row) = &self.row {
            put_bytes(row, out);
        }
    }

    fn decode_entry(bytes: &mut &[u8]) -> Result<LastRow> {
        Ok(LastRow { row: Some(take_bytes(bytes)?) })
    }

    fn is_empty(&self) -> bool {
        self.row.is_none()
    }

    fn heap_bytes(&self) -> usize {
        self.row.as_ref().map_or(0, |row| row.len() + 16)
    }

    fn next_timer_ms(&self) -> Option<i64> {
        None
    }
}

/// Turns a table's upserts and deletes by key into a changelog with complete old rows.
pub struct NormalizeOperator {
    plan: plan::TopN,
    schema: SchemaRef,
    format: RowFormat,
    state: KeyedEntryState<LastRow>,
    downstream: DownstreamState,
    unmatched_retractions: u64,
}

impl NormalizeOperator {
    pub fn new(plan: &plan::TopN, schema: &Schema, max_parallelism: u16) -> Result<NormalizeOperator> {
        Ok(NormalizeOperator {
            plan: plan.clone(),
            schema: schema.to_arrow(),
            format: RowFormat::of(&schema.fields[..schema.len() - 1]).invalid(|| CANNOT_NORMALIZE.into())?,
            state: KeyedEntryState::new(key_types(&plan.keys, schema)?, max_parallelism, plan.ttl_ms)?,
            downstream: DownstreamState::default(),
            unmatched_retractions: 0,
        })
    }

    /// Whether to forward the retraction of a row that this operator lacks. The row may still exist downstream: in a
    /// sink's table, or in state that expires later.
    fn forwards_unmatched_retractions(&self) -> bool {
        let feeds_stateful_operators = self.downstream.exists;
        !feeds_stateful_operators || self.plan.ttl_ms.is_some()
    }
}

impl StreamOperator for NormalizeOperator {
    fn on_batch(&mut self, _input: usize, mut batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        self.state.advance_ttl_clock(context.now_ms);
        let op_column = batch.remove_column(batch.num_columns() - 1);
        let kinds = op_column.as_primitive::<Int8Type>().values();
        let keys = select_columns(&batch, &self.plan.keys);
        let slots = self.state.find_or_load_slots(&keys, RowSelection::All(batch.num_rows()), context.store)?;
        let rows = self.format.encode(batch.columns(), CANNOT_NORMALIZE)?;

        let input_may_repeat = self.plan.replaces;
        let feeds_stateful_operators = self.downstream.exists;
        // The planner sets `volatile` only before a temporal join, to its time column.
        let feeds_temporal_join = !self.plan.volatile.is_empty();

        let mut changes: Vec<(RowKind, Box<[u8]>)> = Vec::with_capacity(slots.len());
        for (index, slot) in slots.iter().copied().enumerate() {
            let kind = RowKind::from_i8(kinds[index]).unwrap_or(RowKind::Insert);
            let row: Box<[u8]> = rows.row(index).data().into();
            // Take the key's row out of the state. Each case below stores what the key has afterwards.
            let mut previous = self.state.update_entry(slot, |last| last.row.take());
            let was_deleted = previous.take_if(|row| row.is_empty()).is_some();

            // A temporal join needs the time of the delete itself, not that of the deleted row.
            if kind == RowKind::Delete && feeds_temporal_join {
                changes.push((kind, row));
                self.state.mark_maybe_empty(slot);
                continue;
            }

            if kind.retracts() {
                // There is no row to retract. If events may repeat, that is expected and the event is dropped.
                if previous.is_none() && !input_may_repeat {
                    // A sink simply deletes by key, so this counts as unmatched only if a stateful operator follows, or
                    // if the key is known to be deleted.
                    self.unmatched_retractions += u64::from(feeds_stateful_operators || was_deleted);
                    if self.forwards_unmatched_retractions() && !was_deleted {
                        previous = Some(row);
                    }
                }

                let is_followed_by_new_row = kind == RowKind::UpdateBefore && slots.get(index + 1) == Some(&slot);
                if is_followed_by_new_row {
                    // Put the old row back: the next iteration emits it together with the new one.
                    self.state.update_entry(slot, |last| last.row = previous);
                } else {
                    changes.extend(previous.map(|row| (kind, row)));
                    if self.plan.ttl_ms.is_some() && !input_may_repeat {
                        // Leave a tombstone.
                        self.state.update_entry(slot, |last| last.row = Some(Box::default()));
                    }
                    self.state.mark_maybe_empty(slot);
                }
                continue;
            }

            // Debezium leaves out large values that an update has not changed. Take them from the previous row.
            let row =
                fill_unavailable_values(&self.format, batch.columns(), index, &|| previous.as_deref())?.unwrap_or(row);
            self.state.update_entry(slot, |last| last.row = Some(row.clone()));
            match previous {
                // A repeated row is dropped, unless it must refresh the TTL of downstream state.
                Some(previous) if previous == row && input_may_repeat && !self.downstream.expires => {}
                Some(previous) => changes.extend([(RowKind::UpdateBefore, previous), (RowKind::UpdateAfter, row)]),
                None => changes.push((RowKind::Insert, row)),
            }
        }
        self.state.remove_empty_keys();

        let mut columns = self.format.decode(changes.iter().map(|(_, row)| &**row), CANNOT_NORMALIZE)?;
        columns.push(Arc::new(Int8Array::from_iter_values(changes.iter().map(|(kind, _)| *kind as i8))));
        context.emit(&self.schema, columns, CANNOT_NORMALIZE)
    }

    fn set_downstream(&mut self, downstream: DownstreamState) {
        self.downstream = downstream;
    }

    fn report_metrics(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::UnmatchedRetractions, self.unmatched_retractions);
    }

    fn keyed_state(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.state)
    }

    fn keyed_state_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.state)
    }
}
