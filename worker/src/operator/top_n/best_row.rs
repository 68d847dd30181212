//! The Top-1 of append-only rows, such as each device's latest reading. It has the results and the stored format of
//! [`super::TopNOperator`], but keeps each key's row in place, and changes it at most once for each batch.
//!
//! A key's winner is its best row in the current batch, if that beats the stored row. Only winners are encoded and
//! stored. A slot is the small integer that identifies a key while its state is in memory.

use super::{
    CANNOT_SORT, HEADER_BYTES, decode_stored_row, encode_sort_keys, encode_stored_row, every_row_refreshes_ttl,
    new_row_ranks_after_old, truncated_value_error,
};
use crate::error::{ErrorContext, Result};
use crate::frame::BATCH_ROWS;
use crate::keys::{RowSelection, prefetch};
use crate::operator::batches::{gather_rows, select_columns};
use crate::operator::inline_bytes::InlineBytes;
use crate::operator::row_format::RowFormat;
use crate::operator::state::{AnyKeyedState, KeySlots, KeyedState, KeyedValues};
use crate::operator::{OperatorContext, PlanFacts, StreamOperator, key_types};
use arrow_array::{Int8Array, Int64Array, RecordBatch, UInt32Array};
use arrow_row::Rows;
use arrow_schema::SchemaRef;
use ef_proto::plan;
use ef_proto::schema::{RowKind, Schema};
use std::num::NonZeroU32;
use std::sync::Arc;

/// How many rows ahead a key's row is prefetched.
const PREFETCH_DISTANCE: usize = 16;

/// A row of up to this size, including its sort key, needs no heap allocation.
const INLINE_ROW_BYTES: usize = 70;

#[derive(Default)]
struct BestRow {
    /// The encoded sort key and data.
    bytes: Option<InlineBytes<INLINE_ROW_BYTES>>,
    /// The length of the sort key.
    sort_key_len: u32,
    /// The position of this key's winner in the batch's list of winners, counted from 1. Storing the winner resets it.
    winner_position: Option<NonZeroU32>,
}

impl BestRow {
    #[inline]
    fn sort_key(&self) -> Option<&[u8]> {
        self.bytes.as_ref().map(|bytes| &bytes[..self.sort_key_len as usize])
    }

    #[inline]
    fn row_data(&self) -> Option<&[u8]> {
        self.bytes.as_ref().map(|bytes| &bytes[self.sort_key_len as usize..])
    }

    /// The index of this key's winner in the batch's list of winners, if it has one.
    #[inline]
    fn winner_index(&self) -> Option<usize> {
        self.winner_position.map(|position| position.get() as usize - 1)
    }

    #[inline]
    fn allocated_bytes(&self) -> usize {
        self.bytes.as_ref().map_or(0, InlineBytes::allocated_bytes)
    }
}

/// The best row of each key, by slot.
#[derive(Default)]
struct BestRows {
    rows: Vec<BestRow>,
    allocated_bytes: usize,
}

impl BestRows {
    fn replace_row(&mut self, slot: u32, bytes: Option<&[u8]>, sort_key_len: u32) -> BestRow {
        let new = BestRow { bytes: bytes.map(Into::into), sort_key_len, winner_position: None };
        self.allocated_bytes =
            self.allocated_bytes + new.allocated_bytes() - self.rows[slot as usize].allocated_bytes();
        std::mem::replace(&mut self.rows[slot as usize], new)
    }
}

impl KeyedValues for BestRows {
    const OWNER: &'static str = "a Top-N";

    fn resize(&mut self, slots: usize) {
        self.rows.resize_with(slots, BestRow::default);
    }

    fn encode_slot_value(&self, slot: u32, changed_ms: i64, out: &mut Vec<u8>) {
        let BestRow { bytes, sort_key_len, .. } = &self.rows[slot as usize];
        out.extend_from_slice(&changed_ms.to_le_bytes());
        if let Some(bytes) = bytes {
            encode_stored_row(bytes, *sort_key_len, out);
        }
    }

    fn load_slot_value(&mut self, slot: u32, value: &[u8]) -> Result<()> {
        let mut rows = value.get(HEADER_BYTES..).ok_or_else(truncated_value_error)?;
        if !rows.is_empty() {
            let (bytes, sort_key_len) = decode_stored_row(&mut rows)?;
            self.replace_row(slot, Some(bytes), sort_key_len);
        }
        Ok(())
    }

    fn is_empty(&self, slot: u32) -> bool {
        self.rows[slot as usize].bytes.is_none()
    }

    fn reset_slot(&mut self, slot: u32) {
        self.replace_row(slot, None, 0);
    }

    fn clear(&mut self, _keys: &KeySlots) -> Result<()> {
        *self = BestRows::default();
        Ok(())
    }

    fn memory_bytes(&self) -> usize {
        self.allocated_bytes + self.rows.capacity() * size_of::<BestRow>()
    }
}

/// Keeps the first row of each key in a sort order, and emits its changes as a changelog.
pub struct BestRowOperator {
    plan: plan::TopN,
    output: SchemaRef,
    /// Whether the output has a rank column, which is always 1.
    emits_rank: bool,
    state: KeyedState<BestRows>,
    sort_key_format: RowFormat,
    row_format: RowFormat,
    /// Whether a key with new rows emits its result even if that is unchanged, so that it does not expire downstream.
    repeats_results: bool,
}

impl BestRowOperator {
    /// Whether this operator can run the Top-N.
    pub fn supports_plan(plan: &plan::TopN) -> bool {
        let fails_on_extra_rows = plan.strict;
        plan.limit == 1 && !plan.retracting && !fails_on_extra_rows
    }

    pub fn new(plan: &plan::TopN, input: &Schema, output: &Schema, max_parallelism: u16) -> Result<BestRowOperator> {
        Ok(BestRowOperator {
            output: output.to_arrow(),
            emits_rank: plan.numbered,
            state: KeyedState::new(key_types(&plan.keys, input)?, max_parallelism, plan.ttl_ms)?,
            sort_key_format: RowFormat::ordered(&plan.order, input).invalid(|| CANNOT_SORT.into())?,
            row_format: RowFormat::of(&input.fields).invalid(|| CANNOT_SORT.into())?,
            plan: plan.clone(),
            repeats_results: false,
        })
    }

    pub fn with_facts(mut self, facts: &PlanFacts<'_>) -> Self {
        self.repeats_results = facts.downstream.expires;
        self
    }

    /// Restarts the TTL of the keys that have rows in the batch but no winner, and returns them. Empty if no state
    /// expires.
    fn refresh_ttl_of_unchanged_keys(&mut self, slots: &[u32]) -> Vec<u32> {
        if !every_row_refreshes_ttl(&self.plan, self.repeats_results) {
            return Vec::new();
        }

        let mut unchanged: Vec<u32> = slots
            .iter()
            .copied()
            .filter(|slot| self.state.values.rows[*slot as usize].winner_position.is_none())
            .collect();
        unchanged.sort_unstable();
        unchanged.dedup();
        unchanged.iter().for_each(|slot| self.state.mark_changed(*slot));
        unchanged
    }

    /// Returns the batch row of each winner, and sets its key's `winner_position`. Keys are in the order in which they
    /// first beat their stored row.
    fn find_new_best_rows(&mut self, slots: &[u32], sort_keys: &Rows) -> Vec<u32> {
        let rows = &mut self.state.values.rows;
        let mut winners = Vec::<u32>::new();
        for (row, slot) in slots.iter().enumerate() {
            if let Some(upcoming) = slots.get(row + PREFETCH_DISTANCE).map(|slot| &rows[*slot as usize]) {
                // A `BestRow` is larger than a cache line.
                prefetch(upcoming);
                prefetch(&upcoming.sort_key_len);
            }

            let best = &mut rows[*slot as usize];
            let sort_key = sort_keys.row(row).data();
            if let Some(index) = best.winner_index() {
                // An earlier row of the batch has already beaten the stored one.
                let winner = &mut winners[index];
                if !new_row_ranks_after_old(self.plan.time, sort_keys.row(*winner as usize).data(), sort_key) {
                    *winner = row as u32;
                }
            } else if best.sort_key().is_none_or(|stored| !new_row_ranks_after_old(self.plan.time, stored, sort_key)) {
                winners.push(row as u32);
                best.winner_position = NonZeroU32::new(winners.len() as u32);
            }
        }
        winners
    }

    /// Makes each winner its key's stored row, and returns the rows that they replace.
    fn store_winners(
        &mut self,
        winners: &UInt32Array,
        slots: &[u32],
        sort_keys: &Rows,
        new_rows: &Rows,
    ) -> Vec<BestRow> {
        let mut old_rows = Vec::with_capacity(winners.len());
        let mut buffer = Vec::new();
        for (winner, new_row) in winners.values().iter().zip(new_rows) {
            let slot = slots[*winner as usize];
            let sort_key = sort_keys.row(*winner as usize).data();
            buffer.clear();
            buffer.extend_from_slice(sort_key);
            buffer.extend_from_slice(new_row.data());
            old_rows.push(self.state.values.replace_row(slot, Some(&buffer), sort_key.len() as u32));
            self.state.mark_changed(slot);
        }
        old_rows
    }

    /// Returns the changelog for the keys whose rows were replaced, and for the unchanged keys if results are repeated.
    fn build_changelog<'a>(
        &'a self,
        old_rows: &'a [BestRow],
        new_rows: &'a Rows,
        unchanged_slots: &[u32],
    ) -> Vec<(RowKind, &'a [u8])> {
        // An update to an equal row is suppressed, unless it must refresh the TTL of downstream state. As in the
        // general Top-N, this operator's own TTL counts only if the output has no rank column.
        let emits_equal_updates = self.repeats_results || (self.plan.ttl_ms.is_some() && !self.emits_rank);

        let mut changes = Vec::with_capacity(2 * old_rows.len());
        for (old, new) in old_rows.iter().zip(new_rows) {
            match old.row_data() {
                Some(old) if !emits_equal_updates && old == new.data() => {}
                Some(old) => changes.extend([(RowKind::UpdateBefore, old), (RowKind::UpdateAfter, new.data())]),
                None => changes.push((RowKind::Insert, new.data())),
            }
        }

        if self.repeats_results {
            for row in unchanged_slots.iter().filter_map(|slot| self.state.values.rows[*slot as usize].row_data()) {
                changes.extend([(RowKind::UpdateBefore, row), (RowKind::UpdateAfter, row)]);
            }
        }
        changes
    }

    fn emit_changes(&self, changes: &[(RowKind, &[u8])], context: &mut OperatorContext<'_>) -> Result<()> {
        for chunk in changes.chunks(BATCH_ROWS) {
            let mut columns =
                self.row_format.decode(chunk.iter().map(|(_, row)| *row), "cannot read the rows of a Top-N")?;
            if self.emits_rank {
                columns.push(Arc::new(Int64Array::from_value(1, chunk.len())));
            }
            columns.push(Arc::new(Int8Array::from_iter_values(chunk.iter().map(|(kind, _)| *kind as i8))));
            context.emit(&self.output, columns, "cannot build the output of a Top-N")?;
        }
        Ok(())
    }
}

impl StreamOperator for BestRowOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        self.state.advance_ttl_clock(context.now_ms);
        let keys = select_columns(&batch, &self.plan.keys);
        let slots = self.state.find_or_load_slots(&keys, RowSelection::All(batch.num_rows()), context.store)?;

        let sort_keys = encode_sort_keys(&self.plan, &self.sort_key_format, &batch)?;
        let winners = UInt32Array::from(self.find_new_best_rows(&slots, &sort_keys));
        let new_rows =
            self.row_format.encode(&gather_rows(batch.columns(), &winners, "selecting rows")?, "encoding rows")?;
        // This must precede storing the winners, which resets the keys' winner positions.
        let unchanged_slots = self.refresh_ttl_of_unchanged_keys(&slots);

        let old_rows = self.store_winners(&winners, &slots, &sort_keys, &new_rows);
        self.state.remove_empty_keys();

        let changes = self.build_changelog(&old_rows, &new_rows, &unchanged_slots);
        self.emit_changes(&changes, context)
    }

    fn keyed_state(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.state)
    }

    fn keyed_state_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.state)
    }
}
