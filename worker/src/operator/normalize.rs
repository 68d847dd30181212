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
use super::{DownstreamState, OperatorContext, PlanFacts, StreamOperator, key_types};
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

#[inline]
fn is_tombstone(row: &[u8]) -> bool {
    row.is_empty()
}

#[inline]
fn tombstone() -> Box<[u8]> {
    Box::default()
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
    /// The planner describes this operator as a Top-N, because that also keeps rows by key.
    pub fn new(plan: &plan::TopN, schema: &Schema, max_parallelism: u16) -> Result<NormalizeOperator> {
        let row_kind_column = schema.len() - 1;
        Ok(NormalizeOperator {
            plan: plan.clone(),
            schema: schema.to_arrow(),
            format: RowFormat::of(&schema.fields[..row_kind_column]).invalid(|| CANNOT_NORMALIZE.into())?,
            state: KeyedEntryState::new(key_types(&plan.keys, schema)?, max_parallelism, plan.ttl_ms)?,
            downstream: DownstreamState::default(),
            unmatched_retractions: 0,
        })
    }

    pub fn with_facts(mut self, facts: &PlanFacts<'_>) -> Self {
        self.downstream = facts.downstream;
        self
    }

    /// Stores a key's new row, which is the encoding of the batch's row at `index`, and appends the resulting changes.
    #[inline]
    fn apply_upsert(
        &mut self,
        slot: u32,
        row: Box<[u8]>,
        batch: &RecordBatch,
        index: usize,
        changes: &mut Vec<(RowKind, Box<[u8]>)>,
    ) -> Result<()> {
        let previous = self.state.update_entry(slot, |last| last.row.take()).filter(|row| !is_tombstone(row));
        // Debezium leaves out large values that an update has not changed. Take them from the previous row.
        let row =
            fill_unavailable_values(&self.format, batch.columns(), index, &|| previous.as_deref())?.unwrap_or(row);
        self.state.update_entry(slot, |last| last.row = Some(row.clone()));

        // A repeated row is dropped, unless it must refresh the TTL of downstream state.
        let downstream_has_ttl = self.downstream.expires;
        let drops_repeats = self.input_may_repeat() && !downstream_has_ttl;
        match previous {
            Some(previous) if drops_repeats && previous == row => {}
            Some(previous) => changes.extend([(RowKind::UpdateBefore, previous), (RowKind::UpdateAfter, row)]),
            None => changes.push((RowKind::Insert, row)),
        }
        Ok(())
    }

    /// Clears a key's state, and returns the row to retract downstream, if any.
    #[inline]
    fn take_row_to_retract(&mut self, slot: u32, event_row: Box<[u8]>) -> Option<Box<[u8]>> {
        match self.state.update_entry(slot, |last| last.row.take()) {
            Some(row) if !is_tombstone(&row) => Some(row),
            // If events may repeat, a retraction without a row is expected.
            _ if self.input_may_repeat() => None,
            Some(_tombstone) => {
                self.unmatched_retractions += 1;
                None
            }
            None => {
                // A sink simply deletes by key, so this counts as unmatched only if a stateful operator follows.
                let feeds_stateful_operators = self.downstream.exists;
                self.unmatched_retractions += u64::from(feeds_stateful_operators);
                self.forwards_unmatched_retractions().then_some(event_row)
            }
        }
    }

    #[inline]
    fn mark_key_deleted(&mut self, slot: u32) {
        let needs_tombstone = self.plan.ttl_ms.is_some() && !self.input_may_repeat();
        if needs_tombstone {
            self.state.update_entry(slot, |last| last.row = Some(tombstone()));
        }
        self.state.mark_maybe_empty(slot);
    }

    /// Whether the source may deliver an event more than once.
    fn input_may_repeat(&self) -> bool {
        self.plan.replaces
    }

    /// A volatile column may differ between a row and its retraction. Here, only a temporal join's time column does.
    fn feeds_temporal_join(&self) -> bool {
        !self.plan.volatile.is_empty()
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
        let row_kind_column = batch.remove_column(batch.num_columns() - 1);
        let kinds = row_kind_column.as_primitive::<Int8Type>().values();
        let keys = select_columns(&batch, &self.plan.keys);
        let slots = self.state.find_or_load_slots(&keys, RowSelection::All(batch.num_rows()), context.store)?;
        let rows = self.format.encode(batch.columns(), CANNOT_NORMALIZE)?;

        let feeds_temporal_join = self.feeds_temporal_join();

        let mut changes: Vec<(RowKind, Box<[u8]>)> = Vec::with_capacity(slots.len());
        for (index, slot) in slots.iter().copied().enumerate() {
            let kind = RowKind::from_i8(kinds[index]).unwrap_or(RowKind::Insert);
            let row: Box<[u8]> = rows.row(index).data().into();

            if !kind.retracts() {
                self.apply_upsert(slot, row, &batch, index, &mut changes)?;
            } else if kind == RowKind::Delete && feeds_temporal_join {
                // A temporal join needs the time of the delete itself, not that of the deleted row.
                changes.push((kind, row));
                self.state.update_entry(slot, |last| last.row = None);
                self.state.mark_maybe_empty(slot);
            } else if kind == RowKind::UpdateBefore && slots.get(index + 1) == Some(&slot) {
                // The key's new row follows. Keep the old one in the state, so that both are emitted together.
                let old_row = self.take_row_to_retract(slot, row);
                self.state.update_entry(slot, |last| last.row = old_row);
            } else {
                changes.extend(self.take_row_to_retract(slot, row).map(|old_row| (kind, old_row)));
                self.mark_key_deleted(slot);
            }
        }
        self.state.remove_empty_keys();

        let mut columns = self.format.decode(changes.iter().map(|(_, row)| &**row), CANNOT_NORMALIZE)?;
        columns.push(Arc::new(Int8Array::from_iter_values(changes.iter().map(|(kind, _)| *kind as i8))));
        context.emit(&self.schema, columns, CANNOT_NORMALIZE)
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
