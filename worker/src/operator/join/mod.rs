//! The regular (unbounded) equi-join: each row is matched with all earlier rows of the other input. An output row is
//! retracted when one of its input rows is retracted, or when a null-padded row finds a match.
//!
//! Inputs are numbered 0 (left) and 1 (right). A slot is the small integer that identifies a key while its state is in
//! memory. In the state store, a key's rows are split into entries called segments.
//!
//! Once one input has ended, no row of this run will probe the other input's state. A job that resumes from a savepoint
//! might, so for a minute new batches are kept whole ("deferred"), and stored only if a checkpoint comes. After that
//! minute, new rows are not stored at all.
//!
//! All rows of a batch probe the other input together, because they change only the match counts of its rows, not the
//! rows themselves.

mod pairs;
pub(super) mod side;
#[cfg(test)]
mod tests;

use super::batches::{combine_null_masks, select_columns, take_retraction_flags};
use super::state::{ChunkedStoreScan, KeySlots};
use super::store_keys::SortedStoreKeys;
use super::{OperatorContext, StreamOperator};
use crate::error::{Error, Result};
use crate::expr::CompiledExpr;
use crate::frame::BATCH_ROWS;
use crate::keys::{NO_GROUP, RowSelection};
use crate::metrics::OperatorMetrics;
use crate::state::KeyedStateStore;
use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::SchemaRef;
use ef_proto::checkpoint::StateSummary;
use ef_proto::counters::Counter;
use ef_proto::plan::{self, JoinKind};
use ef_proto::schema::{Field, Schema};
use side::{JoinRowPosition, JoinSideState, StoredJoinRow, is_stored_value_expired};

/// The format version of the operator's checkpoint blob (its non-keyed state).
const VERSION: u8 = 1;

const LEFT: usize = 0;
const RIGHT: usize = 1;

#[inline]
const fn opposite_input(input: usize) -> usize {
    1 - input
}

/// The unbounded equi-join, which matches each row with all earlier rows of the other input.
pub struct RegularJoinOperator {
    kind: JoinKind,
    /// Key columns of each input.
    key_columns: [Vec<usize>; 2],
    keys: KeySlots,
    sides: [JoinSideState; 2],
    is_changelog_input: [bool; 2],
    /// Whether a NULL key equals another NULL key.
    matches_nulls: bool,
    filter: Option<CompiledExpr>,
    /// The schema that the filter reads: the left columns, then the right columns.
    pair_schema: SchemaRef,
    output: SchemaRef,
    /// Whether the output is a changelog.
    emits_changelog: bool,
    /// The processing time at which each input ended; see [`STORE_AFTER_END_MS`].
    ended_ms: [Option<i64>; 2],
    /// Whether each input has ended, or may have before a restore.
    may_have_ended: [bool; 2],
    /// The batches that are not stored by key yet; see [`Self::can_defer_storing`].
    deferred: Vec<ProbedBatch>,
    deferred_bytes: usize,
    /// The state TTL of each input.
    ttls_ms: [Option<u64>; 2],
    now_ms: i64,
    next_expiry_ms: i64,
    unmatched_retractions: u64,
}

/// Once one join input has ended this long ago, the other input's rows are no longer stored, because no new match can
/// arrive. The delay protects jobs stopped with drain: their inputs all end within seconds, but deliver more rows after
/// resuming from the savepoint.
const STORE_AFTER_END_MS: i64 = 60_000;

/// Smaller batches are not deferred, because they take more memory than their stored rows would. Lower in tests.
const DEFERRED_ROWS_MIN: usize = if cfg!(test) { 2 } else { 256 };

/// An input batch of a join. Each row has the index of its join key among the keys in memory, and a flag for
/// retractions.
struct JoinInputBatch {
    input: usize,
    /// The rows, without the `_op` column.
    rows: RecordBatch,
    /// For each row, the index of its join key among the keys in memory; [`NO_GROUP`] if a key column is NULL, which
    /// matches nothing.
    slots: Vec<u32>,
    is_retraction: Vec<bool>,
}

/// The pairs of rows that a join tests for a match. Each has a row's index in the input batch and the position of a
/// stored row of the other input. They are ordered by batch row.
type JoinCandidates = Vec<(u32, JoinRowPosition)>;

/// A batch whose output has been emitted, with the number of matches of each row.
struct ProbedBatch {
    batch: JoinInputBatch,
    match_counts: Vec<u32>,
}

/// A segment to read from the store.
struct SegmentRequest {
    slot: u32,
    side: usize,
    segment: u32,
}

impl RegularJoinOperator {
    pub fn new(
        plan: &plan::Join,
        left: &Schema,
        right: &Schema,
        output: &Schema,
        max_parallelism: u16,
    ) -> Result<RegularJoinOperator> {
        let retracting = [plan.left_retracting, plan.right_retracting];
        let left = strip_row_kind_column(left, plan.left_retracting);
        let right = strip_row_kind_column(right, plan.right_retracting);
        let fields = left.fields.iter().chain(&right.fields);
        let pair_schema = Schema::new(fields.map(|field| Field { nullable: true, ..field.clone() }).collect());
        let (left_keys, right_keys): (Vec<usize>, Vec<usize>) = plan.keys.iter().copied().unzip();

        Ok(RegularJoinOperator {
            kind: plan.kind,
            keys: KeySlots::new(super::key_types(&left_keys, &left)?, &[], max_parallelism)?,
            key_columns: [left_keys, right_keys],
            sides: [
                JoinSideState::new(LEFT as u8, &left, retracting[LEFT])?,
                JoinSideState::new(RIGHT as u8, &right, retracting[RIGHT])?,
            ],
            is_changelog_input: retracting,
            matches_nulls: plan.matches_nulls,
            filter: plan.filter.as_ref().map(|filter| CompiledExpr::compile(filter, &pair_schema)).transpose()?,
            pair_schema: pair_schema.to_arrow(),
            output: output.to_arrow(),
            emits_changelog: plan.updates(),
            ended_ms: [None; 2],
            may_have_ended: [false; 2],
            deferred: Vec::new(),
            deferred_bytes: 0,
            ttls_ms: plan.ttls_ms(),
            now_ms: 0,
            next_expiry_ms: 0,
            unmatched_retractions: 0,
        })
    }

    /// For each join input, the processing time in seconds before which stored rows have exceeded the state TTL.
    fn ttl_cutoffs_s(&self) -> [u32; 2] {
        self.ttls_ms.map(|ttl_ms| {
            // Without a TTL nothing expires: no row has arrived before second 0.
            let Some(ttl_ms) = ttl_ms else { return 0 };
            let ttl_s = u32::try_from(ttl_ms.div_ceil(1000)).unwrap_or(u32::MAX);
            millis_to_seconds(self.now_ms).saturating_sub(ttl_s)
        })
    }

    fn prepare_input_batch(&mut self, input: usize, batch: &RecordBatch) -> Result<JoinInputBatch> {
        let mut rows = batch.clone();
        let is_retraction = take_retraction_flags(&mut rows, self.is_changelog_input[input])?;
        let keys = select_columns(&rows, &self.key_columns[input]);
        let slots = self.assign_key_slots(&keys, rows.num_rows())?;

        self.sides.iter_mut().for_each(|side| side.resize(self.keys.slot_bound()));
        Ok(JoinInputBatch { input, rows, slots, is_retraction })
    }

    /// Returns the slot of each row's key, or [`NO_GROUP`] if a NULL keeps it from matching.
    fn assign_key_slots(&mut self, keys: &[ArrayRef], row_count: usize) -> Result<Vec<u32>> {
        let nulls = combine_null_masks(keys).filter(|nulls| nulls.null_count() > 0 && !self.matches_nulls);
        let mut slots = Vec::new();

        match nulls {
            None => self.keys.assign_slots(keys, RowSelection::All(row_count), &mut slots)?,
            Some(nulls) => {
                let non_null_rows: Vec<u32> = nulls.valid_indices().map(|row| row as u32).collect();
                let mut non_null_slots = Vec::new();
                self.keys.assign_slots(keys, RowSelection::Some(&non_null_rows), &mut non_null_slots)?;
                slots.resize(row_count, NO_GROUP);
                for (row, slot) in non_null_rows.iter().zip(non_null_slots) {
                    slots[*row as usize] = slot;
                }
            }
        }
        Ok(slots)
    }

    /// Loads from the store the rows of keys that are not in memory yet.
    fn load_new_keys_from_store(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        let needs_lookup = self.keys.prepare_store_lookup(store)?;
        if !needs_lookup {
            return Ok(());
        }

        // Segment 0 records the number of segments, so it is read first. A second round reads the rest.
        let mut requests: Vec<SegmentRequest> = self
            .keys
            .newly_added_slots()
            .flat_map(|slot| [LEFT, RIGHT].map(|side| SegmentRequest { slot, side, segment: 0 }))
            .collect();
        while !requests.is_empty() {
            requests = self.load_segments(&requests, store)?;
        }
        Ok(())
    }

    /// Loads these segments, and returns requests for the further ones that they announce.
    fn load_segments(
        &mut self,
        requests: &[SegmentRequest],
        store: &mut dyn KeyedStateStore,
    ) -> Result<Vec<SegmentRequest>> {
        let mut sorted = SortedStoreKeys::default();
        for (request, SegmentRequest { slot, side, segment }) in requests.iter().enumerate() {
            sorted.push(request as u32, |out| {
                self.keys.encode_store_key(*slot, out);
                self.sides[*side].append_store_key_suffix(*segment, out);
            });
        }

        sorted.sort();
        let (keys, request_indexes): (Vec<&[u8]>, Vec<u32>) = sorted.iter().unzip();
        let mut next_requests = Vec::new();
        store.get_many(&keys, &mut |index, value| {
            let SegmentRequest { slot, side, segment } = requests[request_indexes[index] as usize];
            let Some(value) = value else { return Ok(()) };
            let segment_count = self.sides[side].load_segment(slot, value)?;
            if segment == 0 {
                next_requests.extend((1..segment_count).map(|segment| SegmentRequest { slot, side, segment }));
            }
            Ok(())
        })?;
        Ok(next_requests)
    }

    /// Joins a batch with the stored rows of the other input and emits the result. Returns each row's number of
    /// matches.
    fn probe_other_side(&mut self, batch: &JoinInputBatch, context: &mut OperatorContext<'_>) -> Result<Vec<u32>> {
        let other_input = opposite_input(batch.input);
        let cutoff_s = self.ttl_cutoffs_s()[other_input];
        let row_count = batch.rows.num_rows() as u32;
        let mut match_counts = vec![0; batch.rows.num_rows()];
        let mut changes = Vec::new();

        let mut next_row = 0;
        while next_row < row_count {
            // Take rows until their candidates fill a batch.
            let first_row = next_row;
            let mut candidates = JoinCandidates::new();
            while candidates.len() < BATCH_ROWS && next_row < row_count {
                self.append_candidates(batch, next_row, cutoff_s, &mut candidates);
                next_row += 1;
            }

            let matches = self.filter_candidates(batch, candidates)?;
            // The matches are ordered by batch row, so each row's are at the front of those that remain.
            let mut remaining = &matches[..];
            for row in first_row..next_row {
                let match_count = remaining.iter().take_while(|(batch_row, _)| *batch_row <= row).count();
                let (row_matches, later_matches) = remaining.split_at(match_count);
                match_counts[row as usize] = match_count as u32;
                self.append_output_changes(batch, row, row_matches, &mut changes);
                remaining = later_matches;
            }
            self.flush_output_changes(batch, &mut changes, context)?;
        }
        Ok(match_counts)
    }

    /// Pairs a batch row with the other input's unexpired rows of the same key.
    #[inline]
    fn append_candidates(&self, batch: &JoinInputBatch, row: u32, cutoff_s: u32, candidates: &mut JoinCandidates) {
        let slot = batch.slots[row as usize];
        // A NULL key matches nothing.
        if slot == NO_GROUP {
            return;
        }

        for (stored, index) in self.sides[opposite_input(batch.input)].rows_for_key(slot).iter().zip(0u32..) {
            if stored.arrival_s >= cutoff_s {
                candidates.push((row, (slot, index)));
            }
        }
    }

    /// Whether the rows of this input can no longer be matched, even after a restart.
    fn can_skip_storing(&self, input: usize) -> bool {
        self.ended_ms[opposite_input(input)].is_some_and(|ended_ms| self.now_ms - ended_ms >= STORE_AFTER_END_MS)
    }

    /// Whether a batch of this input can wait in `deferred`: nothing will read, retract or expire its rows.
    fn can_defer_storing(&self, input: usize) -> bool {
        let has_ttl = self.ttls_ms.iter().any(Option::is_some);
        self.ended_ms[opposite_input(input)].is_some()
            && !self.can_skip_storing(input)
            && !self.is_changelog_input[input]
            && !has_ttl
    }

    /// Stores the rows of all deferred batches.
    fn store_deferred_batches(&mut self) -> Result<()> {
        let mut emptied_slots = Vec::new();
        self.deferred_bytes = 0;
        for ProbedBatch { batch, match_counts } in std::mem::take(&mut self.deferred) {
            self.apply_batch_to_state(&batch, &match_counts, &mut emptied_slots)?;
        }
        self.remove_empty_keys(emptied_slots);
        Ok(())
    }

    /// Adds the batch's rows to their side's state, or removes them if they are retractions. Appends the keys that may
    /// be left without rows to `emptied_slots`.
    fn apply_batch_to_state(
        &mut self,
        batch: &JoinInputBatch,
        match_counts: &[u32],
        emptied_slots: &mut Vec<u32>,
    ) -> Result<()> {
        let encoded = self.sides[batch.input].encode_rows(&batch.rows)?;
        let arrival_s = millis_to_seconds(self.now_ms);
        let skips_storing = self.can_skip_storing(batch.input);
        for (row, slot) in batch.slots.iter().enumerate().filter(|(_, slot)| **slot != NO_GROUP) {
            let bytes = encoded.row(row);
            let side = &mut self.sides[batch.input];
            if !batch.is_retraction[row] && !skips_storing {
                side.add_row(
                    *slot,
                    StoredJoinRow { bytes: bytes.as_ref().into(), match_count: match_counts[row], arrival_s },
                );
                continue;
            }

            if batch.is_retraction[row] {
                let was_stored = side.remove_row(*slot, bytes.as_ref());
                // If the other input has ended, storing the row may have been skipped on purpose.
                let is_missing = !was_stored && !self.may_have_ended[opposite_input(batch.input)];
                self.unmatched_retractions += u64::from(is_missing);
            }

            if self.is_key_empty(*slot) {
                emptied_slots.push(*slot);
            }
        }
        Ok(())
    }

    fn remove_expired_rows_from_memory(&mut self, cutoffs_s: [u32; 2]) {
        let emptied_slots: Vec<u32> = self
            .sides
            .iter_mut()
            .zip(cutoffs_s)
            .flat_map(|(side, cutoff_s)| side.remove_expired_rows(cutoff_s))
            .collect();
        self.remove_empty_keys(emptied_slots);
    }

    fn is_key_empty(&self, slot: u32) -> bool {
        self.sides.iter().all(|side| side.rows_for_key(slot).is_empty())
    }

    /// Forgets keys that have no rows.
    fn remove_empty_keys(&mut self, mut slots: Vec<u32>) {
        slots.sort_unstable();
        slots.dedup();
        slots.retain(|slot| self.is_key_empty(*slot));
        for slot in slots {
            let mut key_prefix = Vec::new();
            self.keys.encode_store_key(slot, &mut key_prefix);
            for side in &mut self.sides {
                for segment in side.take_dirty_segments(slot) {
                    let mut key = key_prefix.clone();
                    side.append_store_key_suffix(segment, &mut key);
                    self.keys.schedule_delete(key);
                }
            }
            self.keys.remove(slot);
        }
    }

    fn write_to_store(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        self.store_deferred_batches()?;
        self.keys.apply_pending_deletes(store)?;
        for side in &mut self.sides {
            side.write_segments(&self.keys, store)?;
        }
        Ok(())
    }

    fn load_store_entries(&mut self, entries: &[(Vec<u8>, Vec<u8>)]) -> Result<()> {
        let keys: Vec<&[u8]> =
            entries.iter().map(|(store_key, _)| extract_join_key(store_key)).collect::<Result<_>>()?;
        let slots = self.keys.assign_slots_to_encoded(&keys)?;
        self.sides.iter_mut().for_each(|side| side.resize(self.keys.slot_bound()));

        for (slot, (store_key, value)) in slots.iter().zip(entries) {
            self.sides[side::parse_input_number(store_key)?].load_segment(*slot, value)?;
        }
        Ok(())
    }
}

impl StreamOperator for RegularJoinOperator {
    fn on_batch(&mut self, input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        if batch.num_rows() == 0 {
            return Ok(());
        }

        self.now_ms = self.now_ms.max(context.now_ms);
        // This batch probes the other input's rows, so none of those may stay deferred.
        if self.deferred.last().is_some_and(|last| last.batch.input != input) {
            self.store_deferred_batches()?;
        }

        let input_batch = self.prepare_input_batch(input, &batch)?;
        self.load_new_keys_from_store(context.store)?;
        let match_counts = self.probe_other_side(&input_batch, context)?;

        // Every batch is queued in `deferred`, but most are stored at once below. Until then it counts with the
        // estimated size of its stored rows, so that a spill stays within the budget.
        self.deferred_bytes += estimate_stored_bytes(&batch);
        self.deferred.push(ProbedBatch { batch: input_batch, match_counts });

        if self.can_defer_storing(input) && batch.num_rows() >= DEFERRED_ROWS_MIN {
            return Ok(());
        }
        self.store_deferred_batches()
    }

    fn on_clock(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        self.now_ms = self.now_ms.max(context.now_ms);
        let Some(ttl_ms) = self.ttls_ms.into_iter().flatten().min() else { return Ok(()) };
        let cutoffs_s = self.ttl_cutoffs_s();
        // This visits all rows in memory, so it runs only four times per TTL, and at most once a second.
        if self.now_ms >= self.next_expiry_ms {
            self.remove_expired_rows_from_memory(cutoffs_s);
            self.next_expiry_ms = self.now_ms.saturating_add_unsigned((ttl_ms / 4).max(1000));
        }

        self.keys.sweep_expired_entries(self.now_ms, ttl_ms, context.store, &|key, value| {
            is_stored_value_expired(value, cutoffs_s[side::parse_input_number(key)?])
        })
    }

    fn needs_clock_ticks(&self) -> bool {
        self.ttls_ms.iter().any(Option::is_some)
    }

    fn on_input_end(&mut self, input: usize, now_ms: i64) {
        self.ended_ms[input].get_or_insert(now_ms);
        self.may_have_ended[input] = true;
    }

    fn set_input_bounded(&mut self, input: usize) {
        self.may_have_ended[input] = true;
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        self.write_to_store(store)?;
        Ok(vec![VERSION])
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        if blobs.iter().any(|blob| blob != &[VERSION]) {
            return Err(Error::corrupt("the state of a join has an unknown format"));
        }

        let is_fresh_start = blobs.is_empty();
        self.keys.init_for_store(store, is_fresh_start);
        // From a disk store, a key is loaded only when a row arrives for it.
        if self.keys.is_on_disk() {
            self.sides.iter_mut().for_each(JoinSideState::track_dirty_segments);
            return Ok(());
        }

        let mut scan = ChunkedStoreScan::over_all_keys();
        while let Some(entries) = scan.next_chunk(store, |_, _| Ok(true))? {
            self.load_store_entries(&entries)?;
        }

        store.forget_restored();
        Ok(())
    }

    fn spill(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        self.write_to_store(store)?;
        self.sides.iter_mut().for_each(JoinSideState::clear);
        self.keys.clear()
    }

    fn report_metrics(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::UnmatchedRetractions, self.unmatched_retractions);
    }

    fn state_summary(&self) -> Option<StateSummary> {
        let rows: usize = self.sides.iter().map(JoinSideState::row_count).sum();
        let keys = self.keys.len() as u64;
        Some(StateSummary { windows: 0, keys, rows: rows as u64, at_least: self.keys.may_have_keys_only_on_disk() })
    }

    fn memory_bytes(&self) -> usize {
        self.deferred_bytes
            + self.keys.memory_bytes()
            + self.sides.iter().map(JoinSideState::memory_bytes).sum::<usize>()
    }
}

fn millis_to_seconds(ms: i64) -> u32 {
    u32::try_from(ms / 1000).unwrap_or_default()
}

fn strip_row_kind_column(schema: &Schema, is_changelog: bool) -> Schema {
    let data_columns = schema.len() - usize::from(is_changelog);
    Schema::new(schema.fields[..data_columns].to_vec())
}

fn estimate_stored_bytes(batch: &RecordBatch) -> usize {
    let data_bytes: usize =
        batch.columns().iter().filter_map(|column| column.to_data().get_slice_memory_size().ok()).sum();
    data_bytes * 5 / 4 + side::ROW_OVERHEAD_BYTES * batch.num_rows()
}

/// Returns the part of a store key between the key group and the input number.
fn extract_join_key(store_key: &[u8]) -> Result<&[u8]> {
    const KEY_GROUP_BYTES: usize = 2;

    let end = store_key.len().saturating_sub(side::KEY_SUFFIX_BYTES);
    store_key.get(KEY_GROUP_BYTES..end).ok_or_else(|| Error::corrupt("a key of a join's state is cut short"))
}
