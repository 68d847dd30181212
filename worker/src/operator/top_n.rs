//! Top-N: the first rows of each key in a sort order, as in `ROW_NUMBER() … WHERE n <= 3`. For each batch, the operator
//! notes the top N of the keys that it changes, applies the rows, and emits the differences as a changelog. Ties go to
//! the row that arrived first, except when selecting each key's newest row by time (`plan.time`).
//!
//! With append-only input, rows that drop out of the top N are discarded. With a changelog all rows are retained,
//! because any may re-enter the top N. There are two exceptions: if its events may be duplicated, a
//! key keeps only its last row; and if each update improves its row's rank, only the top N are kept. For a scalar
//! subquery, more than N rows are an error.
//!
//! A slot is the small integer that identifies a key while its state is in memory. A stored value is the time of the
//! last change (i64), then for each row the lengths of its sort key and its data (u32 each), and both in Arrow's row
//! format.

mod best_row;
mod changes;
mod ranked_row;
mod rising;
mod row_set;
mod rows;

pub use best_row::BestRowOperator;
pub use rising::ranks_only_rise;

use super::batches::{gather_rows, select_columns, take_retraction_flags};
use super::row_format::RowFormat;
use super::state::{AnyKeyedState, ChunkedStoreScan, KeySlots, KeyedState, KeyedValues};
use super::{OperatorContext, PlanFacts, StreamOperator, key_types};
use crate::error::{Error, ErrorContext, Result};
use crate::keys::RowSelection;
use crate::metrics::OperatorMetrics;
use crate::state::KeyedStateStore;
use arrow_array::{ArrayRef, RecordBatch, UInt32Array};
use arrow_row::Rows;
use arrow_schema::SchemaRef;
use bytes::Buf;
use ef_proto::counters::Counter;
use ef_proto::plan::{self, TimeDomain};
use ef_proto::schema::Schema;
use foldhash::fast::RandomState;
use ranked_row::{RankedRow, RowOrder};
use row_set::hash_row_data;
use rows::RankedRows;
use std::collections::HashSet;

/// The estimated memory per row in addition to its data.
const ROW_OVERHEAD_BYTES: usize = 112;

const CANNOT_SORT: &str = "rows cannot be sorted by these columns in a Top-N";

/// Arrival numbers break ties. They are not stored: a key's restored rows are numbered from 0, and new rows from here.
const FIRST_ARRIVAL: i64 = 1 << 40;

/// The size of the time of the last change, with which a stored value begins.
const HEADER_BYTES: usize = 8;

/// The number of rows whose cache misses overlap.
const PREFETCHED_ROWS: usize = 32;

/// The in-memory state of a Top-N operator: each key's rows in sort order. Rows that compare equal are in arrival
/// order.
struct TopNValues {
    rows: Vec<RankedRows>,
    order: RowOrder,
    /// The most rows of a key that are loaded from the store.
    loaded_rows_max: usize,
    bytes: usize,
}

impl KeyedValues for TopNValues {
    const OWNER: &'static str = "a Top-N";

    fn resize(&mut self, slots: usize) {
        self.rows.resize_with(slots, RankedRows::default);
    }

    fn encode_slot_value(&self, slot: u32, changed_ms: i64, out: &mut Vec<u8>) {
        out.extend_from_slice(&changed_ms.to_le_bytes());
        self.rows[slot as usize].for_each(self.order, &mut |row| encode_stored_row(row.bytes, row.sort_key_len, out));
    }

    fn load_slot_value(&mut self, slot: u32, value: &[u8]) -> Result<()> {
        let mut value = value.get(HEADER_BYTES..).ok_or_else(truncated_value_error)?;
        while !value.is_empty() && self.rows[slot as usize].len() < self.loaded_rows_max {
            let (bytes, sort_key_len) = decode_stored_row(&mut value)?;
            self.bytes += bytes.len() + ROW_OVERHEAD_BYTES;
            let rows = &mut self.rows[slot as usize];
            rows.insert(RankedRow::new(bytes, sort_key_len, rows.len() as i64), self.order);
        }
        Ok(())
    }

    fn is_empty(&self, slot: u32) -> bool {
        self.rows[slot as usize].len() == 0
    }

    fn reset_slot(&mut self, slot: u32) {
        let removed = std::mem::take(&mut self.rows[slot as usize]);
        removed.for_each(self.order, &mut |row| self.bytes -= row.bytes.len() + ROW_OVERHEAD_BYTES);
    }

    fn clear(&mut self, _keys: &KeySlots) -> Result<()> {
        self.rows = Vec::new();
        self.bytes = 0;
        Ok(())
    }

    fn memory_bytes(&self) -> usize {
        self.bytes + self.rows.capacity() * size_of::<RankedRows>()
    }
}

/// The keys that a batch has changed.
struct ChangedKeys {
    slots: HashSet<u32, RandomState>,
    /// Each key's slot and its top N before the batch, in the order of the keys' first changes.
    previous_tops: Vec<(u32, Vec<RankedRow>)>,
}

/// Keeps the first N rows of each key in a sort order, and emits their changes as a changelog.
pub struct TopNOperator {
    plan: plan::TopN,
    limit: usize,
    /// Whether the output has a rank column.
    emits_rank: bool,
    /// Whether more than `limit` rows for a key are an error, as in a scalar subquery.
    fails_on_extra_rows: bool,
    /// Whether the changelog's events may be duplicated. A row then replaces the previous row of its key.
    input_may_repeat: bool,
    output: SchemaRef,
    state: KeyedState<TopNValues>,
    sort_key_format: RowFormat,
    row_format: RowFormat,
    /// The number of the last row that arrived.
    last_arrival: i64,
    /// Whether a row that has left the top N can never return to it.
    keeps_only_top_rows: bool,
    /// Whether a key with new rows emits its result even if that is unchanged, so that it does not expire downstream.
    repeats_results: bool,
    unmatched_retractions: u64,
}

impl TopNOperator {
    pub fn new(plan: &plan::TopN, input: &Schema, output: &Schema, max_parallelism: u16) -> Result<TopNOperator> {
        // A changelog's last column, the row kind, is not stored.
        let data_columns = input.len() - usize::from(plan.retracting);
        // In processing time the newest arrival goes first, without comparing times, because the clock may have jumped
        // back.
        let order = if plan.time == Some(TimeDomain::Processing) { RowOrder::ByArrival } else { RowOrder::BySortKey };
        let values = TopNValues { rows: Vec::new(), order, loaded_rows_max: usize::MAX, bytes: 0 };

        Ok(TopNOperator {
            emits_rank: plan.numbered,
            fails_on_extra_rows: plan.strict,
            input_may_repeat: plan.replaces,
            last_arrival: FIRST_ARRIVAL,
            keeps_only_top_rows: !plan.retracting,
            repeats_results: false,
            unmatched_retractions: 0,
            limit: usize::try_from(plan.limit).unwrap_or(usize::MAX),
            output: output.to_arrow(),
            state: KeyedState::with_values(values, key_types(&plan.keys, input)?, max_parallelism, plan.ttl_ms)?,
            sort_key_format: RowFormat::ordered(&plan.order, input).invalid(|| CANNOT_SORT.into())?,
            row_format: RowFormat::of(&input.fields[..data_columns]).invalid(|| CANNOT_SORT.into())?,
            plan: plan.clone(),
        })
    }

    pub fn with_facts(mut self, facts: &PlanFacts<'_>) -> Self {
        self.repeats_results = facts.downstream.expires;
        self
    }

    /// Keeps only the top N of a changelog for which [`ranks_only_rise`] holds.
    pub fn with_rising_ranks(mut self) -> TopNOperator {
        self.keeps_only_top_rows = true;
        self.state.values.loaded_rows_max = self.limit;
        self
    }

    /// Inserts or retracts the rows that can affect their key's top N.
    fn apply_batch_to_state(
        &mut self,
        batch: &RecordBatch,
        slots: &[u32],
        is_retraction: &[bool],
    ) -> Result<ChangedKeys> {
        let sort_keys = encode_sort_keys(&self.plan, &self.sort_key_format, batch)?;
        let candidates = UInt32Array::from(self.select_candidate_rows(slots, &sort_keys));
        let encoded_rows = if candidates.len() == slots.len() {
            self.row_format.encode(batch.columns(), "encoding rows")?
        } else {
            self.row_format.encode(&gather_rows(batch.columns(), &candidates, "selecting rows")?, "encoding rows")?
        };

        let mut previous_tops: Vec<(u32, Vec<RankedRow>)> = Vec::new();
        let mut changed_slots: HashSet<u32, RandomState> = HashSet::default();
        let mut buffer = Vec::new();
        let mut hashes = [None; PREFETCHED_ROWS];
        let encoded_rows: Vec<&[u8]> = encoded_rows.iter().map(|row| row.data()).collect();
        for (row, data) in candidates.values().iter().map(|row| *row as usize).zip(&encoded_rows) {
            // If all rows are retained, all are candidates, so `row` is an index into the encoded rows too.
            if !self.keeps_only_top_rows && row.is_multiple_of(PREFETCHED_ROWS) {
                hashes = self.prefetch_indexed_rows(row, slots, &encoded_rows, is_retraction);
            }

            let slot = slots[row];
            let hash = hashes[row % PREFETCHED_ROWS];
            let sort_key = if is_retraction[row] { &[][..] } else { sort_keys.row(row).data() };
            if !is_retraction[row] && !self.should_insert_row(slot, sort_key)? {
                continue;
            }

            // Copy a key's top N only before its first change in this batch.
            let was_changed =
                previous_tops.last().is_some_and(|(last, _)| *last == slot) || changed_slots.contains(&slot);
            let previous_top = if was_changed { None } else { Some(self.top_rows(slot)) };
            let has_changed = if is_retraction[row] {
                self.retract_row(slot, data, hash)
            } else {
                self.insert_row(slot, sort_key, data, hash, &mut buffer);
                true
            };

            if has_changed && let Some(previous_top) = previous_top {
                changed_slots.insert(slot);
                previous_tops.push((slot, previous_top));
                self.state.mark_changed(slot);
            }
        }
        Ok(ChangedKeys { slots: changed_slots, previous_tops })
    }

    /// Prefetches what the next rows from `first_row` on will read in the indexes of their keys. Returns the hashes of
    /// the rows whose keys have one.
    fn prefetch_indexed_rows(
        &self,
        first_row: usize,
        slots: &[u32],
        encoded_rows: &[&[u8]],
        is_retraction: &[bool],
    ) -> [Option<u64>; PREFETCHED_ROWS] {
        let mut hashes = [None; PREFETCHED_ROWS];
        let mut retractions = [None; PREFETCHED_ROWS];
        for (row, retraction) in (first_row..slots.len()).zip(&mut retractions) {
            if let Some(indexed_rows) = self.state.values.rows[slots[row] as usize].indexed_rows() {
                let hash = hash_row_data(encoded_rows[row]);
                hashes[row - first_row] = Some(hash);
                indexed_rows.prefetch_address(hash);
                *retraction = is_retraction[row].then_some((indexed_rows, hash));
            }
        }

        for (indexed_rows, hash) in retractions.iter().flatten() {
            indexed_rows.prefetch_record(*hash);
        }
        hashes
    }

    /// Treats these keys as changed, so that they do not expire while their new rows stay outside the top N.
    fn mark_all_keys_changed(&mut self, slots: &[u32], changed: &mut ChangedKeys) {
        for &slot in slots {
            if changed.slots.insert(slot) {
                changed.previous_tops.push((slot, self.top_rows(slot)));
                self.state.mark_changed(slot);
            }
        }
    }

    /// The key's current top N rows.
    fn top_rows(&mut self, slot: u32) -> Vec<RankedRow> {
        let TopNValues { rows, order, .. } = &mut self.state.values;
        rows[slot as usize].top_rows(self.limit, *order)
    }

    /// The batch's rows, without those that sort after a full top N and so cannot change it.
    fn select_candidate_rows(&self, slots: &[u32], sort_keys: &Rows) -> Vec<u32> {
        // A subquery must see an extra row to fail on it, and in processing time a new row always ranks first.
        let may_skip =
            self.keeps_only_top_rows && !self.fails_on_extra_rows && self.plan.time != Some(TimeDomain::Processing);
        let rows = 0..slots.len() as u32;
        if !may_skip {
            return rows.collect();
        }
        rows.filter(|&row| !self.sorts_after_full_top(slots[row as usize], sort_keys.row(row as usize).data()))
            .collect()
    }

    #[inline]
    fn sorts_after_full_top(&self, slot: u32, sort_key: &[u8]) -> bool {
        let key_rows = &self.state.values.rows[slot as usize];
        key_rows.len() >= self.limit && key_rows.last().is_some_and(|last| last.sort_key() < sort_key)
    }

    /// Whether a new row must be stored. Fails if it is one more than a subquery may return.
    #[inline]
    fn should_insert_row(&self, slot: u32, sort_key: &[u8]) -> Result<bool> {
        let key_rows = &self.state.values.rows[slot as usize];
        if !self.keeps_only_top_rows || key_rows.len() < self.limit {
            return Ok(true);
        }
        if self.fails_on_extra_rows {
            return Err(self.too_many_rows_error());
        }
        Ok(key_rows.last().is_some_and(|last| !new_row_ranks_after_old(self.plan.time, last.sort_key(), sort_key)))
    }

    /// Adds a row to its key, and drops the row that it pushes out of the top N if that can never return.
    #[inline]
    fn insert_row(&mut self, slot: u32, sort_key: &[u8], data: &[u8], hash: Option<u64>, buffer: &mut Vec<u8>) {
        self.last_arrival += 1;
        // The lower number wins a tie, so negating it prefers the last arrival.
        let selects_newest_row = self.plan.time.is_some();
        let tie_breaker = if selects_newest_row { -self.last_arrival } else { self.last_arrival };

        let values = &mut self.state.values;
        let key_rows = &mut values.rows[slot as usize];
        values.bytes += sort_key.len() + data.len() + ROW_OVERHEAD_BYTES;
        let drops_last_row = self.keeps_only_top_rows || self.input_may_repeat;
        if !drops_last_row
            && values.order == RowOrder::BySortKey
            && hash.is_some_and(|hash| key_rows.insert_beyond_boundary(hash, sort_key, data, tie_breaker))
        {
            return;
        }

        buffer.clear();
        buffer.extend_from_slice(sort_key);
        buffer.extend_from_slice(data);
        key_rows.insert(RankedRow::new(buffer.as_slice(), sort_key.len() as u32, tie_breaker), values.order);

        if drops_last_row
            && key_rows.len() > self.limit
            && let Some(last) = key_rows.last().cloned()
        {
            values.bytes -= key_rows.remove(last, values.order) + ROW_OVERHEAD_BYTES;
        }
    }

    /// Removes a row from its key. Returns false if it is missing, for example because the state TTL has removed it.
    #[inline]
    fn retract_row(&mut self, slot: u32, data: &[u8], hash: Option<u64>) -> bool {
        let values = &mut self.state.values;
        let key_rows = &mut values.rows[slot as usize];
        // If events may be duplicated, a retraction deletes the key's only row, whatever its values.
        let removed_bytes = if self.input_may_repeat {
            key_rows.first().cloned().map(|first| key_rows.remove(first, values.order))
        } else {
            key_rows.retract_row(data, hash, values.order)
        };

        if let Some(bytes) = removed_bytes {
            values.bytes -= bytes + ROW_OVERHEAD_BYTES;
        } else if !self.keeps_only_top_rows && !self.input_may_repeat {
            // No row was discarded on purpose, so this one should have been there.
            self.unmatched_retractions += 1;
        }
        removed_bytes.is_some()
    }

    fn too_many_rows_error(&self) -> Error {
        let message = match self.limit {
            1 => "a scalar subquery gives more than one row".to_string(),
            limit => format!("a subquery gives more than {limit} rows"),
        };
        Error::invalid(message)
    }
}

impl StreamOperator for TopNOperator {
    fn on_batch(&mut self, _input: usize, mut batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        if batch.num_rows() == 0 {
            return Ok(());
        }

        self.state.advance_ttl_clock(context.now_ms);
        let is_retraction = take_retraction_flags(&mut batch, self.plan.retracting)?;
        let keys = select_columns(&batch, &self.plan.keys);
        let slots = self.state.find_or_load_slots(&keys, RowSelection::All(batch.num_rows()), context.store)?;

        let mut changed = self.apply_batch_to_state(&batch, &slots, &is_retraction)?;
        if every_row_refreshes_ttl(&self.plan, self.repeats_results) {
            self.mark_all_keys_changed(&slots, &mut changed);
        }

        self.emit_top_differences(&changed.previous_tops, context)?;
        for (slot, _) in &changed.previous_tops {
            self.state.mark_maybe_empty(*slot);
        }
        self.state.remove_empty_keys();
        Ok(())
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

/// Counts the rows in a Top-N's restored store. Must precede the operator's restore, which empties a memory store.
pub fn count_stored_rows(store: &mut dyn KeyedStateStore) -> Result<u64> {
    let mut row_count = 0;
    let mut scan = ChunkedStoreScan::over_all_keys();

    while let Some(entries) = scan.next_chunk(store, |_, _| Ok(true))? {
        for (_, value) in entries {
            let mut rows = value.get(HEADER_BYTES..).ok_or_else(truncated_value_error)?;
            while !rows.is_empty() {
                decode_stored_row(&mut rows)?;
                row_count += 1;
            }
        }
    }
    Ok(row_count)
}

/// Appends a row to a stored value. `bytes` begin with its sort key of `sort_key_len` bytes.
fn encode_stored_row(bytes: &[u8], sort_key_len: u32, out: &mut Vec<u8>) {
    out.extend_from_slice(&sort_key_len.to_le_bytes());
    out.extend_from_slice(&(bytes.len() as u32 - sort_key_len).to_le_bytes());
    out.extend_from_slice(bytes);
}

/// Takes the next row from a stored value. Returns its bytes and the length of the sort key with which they begin.
fn decode_stored_row<'a>(value: &mut &'a [u8]) -> Result<(&'a [u8], u32)> {
    let sort_key_len = value.try_get_u32_le().map_err(|_| truncated_value_error())?;
    let data_len = value.try_get_u32_le().map_err(|_| truncated_value_error())?;
    let bytes = value.split_off(..sort_key_len as usize + data_len as usize).ok_or_else(truncated_value_error)?;
    Ok((bytes, sort_key_len))
}

/// Whether a row restarts its key's TTL even if it does not change the key's result.
fn every_row_refreshes_ttl(plan: &plan::TopN, repeats_results: bool) -> bool {
    let is_insert_only = plan.inserts;
    repeats_results || (plan.ttl_ms.is_some() && !is_insert_only)
}

fn encode_sort_keys(plan: &plan::TopN, format: &RowFormat, batch: &RecordBatch) -> Result<Rows> {
    let columns: Vec<ArrayRef> = plan.order.iter().map(|sort| batch.column(sort.column).clone()).collect();
    format.encode(&columns, "encoding an order")
}

/// Whether a new row ranks after an older one. If rows are sorted by time, the new one wins a tie.
fn new_row_ranks_after_old(time: Option<TimeDomain>, old_sort_key: &[u8], new_sort_key: &[u8]) -> bool {
    match time {
        None => old_sort_key <= new_sort_key,
        Some(TimeDomain::Event { .. }) => old_sort_key < new_sort_key,
        Some(TimeDomain::Processing) => false,
    }
}

fn truncated_value_error() -> Error {
    Error::corrupt("a value of a Top-N's state is cut short")
}

#[cfg(test)]
mod tests;
