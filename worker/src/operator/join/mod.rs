//! The regular (unbounded) equi-join: each row is matched with all earlier rows of the other input. An output row is
//! retracted when one of its input rows is retracted, or when a null-padded row finds a match.
//!
//! Inputs are numbered 0 (left) and 1 (right). A slot is the small integer that identifies a key while its state is in
//! memory. A list is the rows of one key and one input. When the state exceeds memory, a row loads only the list that
//! it probes, and is appended to its own list without loading that.
//!
//! Once one input has ended, no row of this run will probe the other input's state. A job that resumes from a savepoint
//! might, so for a minute new batches are kept whole ("deferred"), and stored only if a checkpoint comes. After that
//! minute, new rows are not stored at all.
//!
//! All rows of a batch probe the other input together, because they change only the match counts of its rows, not the
//! rows themselves.

mod content_index;
mod dirty;
mod evicted;
mod flush;
mod loading;
mod pairs;
mod residency;
mod retractions;
pub(super) mod segments;
mod side;
mod stored_list;
#[cfg(test)]
mod tests;
mod writing;

use super::batches::{combine_null_masks, select_columns, take_retraction_flags};
use super::state::KeySlots;
use super::{OperatorContext, PlanFacts, StreamOperator, TimeStatus};
use crate::error::{Error, Result};
use crate::expr::CompiledExpr;
use crate::keys::{NO_GROUP, RowSelection, prefetch};
use crate::metrics::OperatorMetrics;
use crate::state::KeyedStateStore;
use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::SchemaRef;
use ef_proto::checkpoint::StateSummary;
use ef_proto::counters::Counter;
use ef_proto::plan::{self, JoinKind};
use ef_proto::schema::{Field, Schema};
use evicted::EvictedListFilter;
use residency::{ListResidency, ListStatus};
use side::{JoinRowPosition, JoinSideState, StoredJoinRow};

/// The format version of the operator's checkpoint blob (its non-keyed state).
const VERSION: u8 = 1;
/// The version of state that may have lists in the log layout; see [`segments`].
const VERSION_WITH_LOGS: u8 = 2;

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
    residency: [ListResidency; 2],
    evicted: EvictedListFilter,
    memory_share: usize,
    /// Whether the state has exceeded memory in this run. Until then, no row is pending.
    is_short_of_memory: bool,
    may_have_logs: bool,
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

/// The number of rows whose cache misses overlap.
const PREFETCHED_ROWS: usize = 32;
/// With more keys, the lists do not fit in the CPU cache.
const CACHED_KEYS_MAX: usize = 1 << 15;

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
            residency: Default::default(),
            evicted: EvictedListFilter::default(),
            memory_share: usize::MAX,
            is_short_of_memory: false,
            may_have_logs: false,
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

    pub fn with_facts(mut self, facts: &PlanFacts<'_>) -> Self {
        for input in &facts.restored_bounded_inputs {
            self.may_have_ended[*input] = true;
        }
        self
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

        self.allocate_slots();
        Ok(JoinInputBatch { input, rows, slots, is_retraction })
    }

    fn allocate_slots(&mut self) {
        self.sides.iter_mut().for_each(|side| side.resize(self.keys.slot_bound()));
        if self.keys.may_have_keys_only_on_disk() {
            for residency in &mut self.residency {
                residency.status_by_slot.resize(self.keys.slot_bound(), ListStatus::default());
            }
        }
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
            if row.is_multiple_of(PREFETCHED_ROWS) && self.keys.len() > CACHED_KEYS_MAX {
                self.prefetch_list_ends(batch.input, &batch.slots[row..]);
            }

            let bytes = encoded.row(row);
            if self.is_short_of_memory
                && !self.residency[batch.input].is_loaded(*slot)
                && (batch.is_retraction[row] || !skips_storing)
            {
                let match_count = if batch.is_retraction[row] { segments::RETRACTION } else { match_counts[row] };
                self.residency[batch.input].add_pending_row(*slot, bytes.as_ref(), arrival_s, match_count);
                continue;
            }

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
                self.count_unmatched_retractions(batch.input, u64::from(!was_stored));
            }

            if self.is_key_empty(*slot) {
                emptied_slots.push(*slot);
            }
        }
        Ok(())
    }

    /// Prefetches where the next rows will be added to loaded lists.
    fn prefetch_list_ends(&self, input: usize, slots: &[u32]) {
        for slot in slots.iter().take(PREFETCHED_ROWS) {
            if *slot != NO_GROUP
                && self.residency[input].is_loaded(*slot)
                && let Some(last) = self.sides[input].rows_for_key(*slot).last()
            {
                prefetch(last);
            }
        }
    }

    fn count_unmatched_retractions(&mut self, input: usize, count: u64) {
        // If the other input has ended, storing the rows may have been skipped on purpose.
        if !self.may_have_ended[opposite_input(input)] {
            self.unmatched_retractions += count;
        }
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
            && !self.residency.iter().any(|residency| residency.has_pending_rows(slot))
    }

    /// Forgets keys that have no rows in memory.
    fn remove_empty_keys(&mut self, mut slots: Vec<u32>) {
        slots.sort_unstable();
        slots.dedup();
        slots.retain(|slot| self.is_key_empty(*slot));
        for slot in slots {
            for input in [LEFT, RIGHT] {
                for segment in self.sides[input].take_dirty_segments(slot) {
                    self.keys.schedule_delete(self.build_store_key(input, slot, segment));
                }
                self.residency[input].reset_slot(slot);
            }
            self.keys.remove(slot);
        }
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

        // The task measures the state only after enough input, but a single row can load a long list.
        if self.keys.may_have_keys_only_on_disk() && self.memory_bytes() / 9 * 8 > self.memory_share {
            self.evict_cold_lists(context.store)?;
        }

        let input_batch = self.prepare_input_batch(input, &batch)?;
        let mut match_counts = vec![0; batch.num_rows()];
        if self.keys.may_have_keys_only_on_disk() {
            self.load_and_probe_lists(&input_batch, &mut match_counts, context)?;
        } else {
            self.probe_loaded_lists(&input_batch, 0..batch.num_rows(), &mut match_counts, context)?;
        }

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
            // Pending rows expire in the store.
            let emptied_slots = self.write_with_pending_rows(Vec::new(), context.store)?;
            self.remove_empty_keys(emptied_slots);
            self.remove_expired_rows_from_memory(cutoffs_s);
            self.next_expiry_ms = self.now_ms.saturating_add_unsigned((ttl_ms / 4).max(1000));
        }

        self.sweep_stored_lists(ttl_ms, context.store)
    }

    fn set_memory_share(&mut self, bytes: usize) {
        self.memory_share = bytes;
    }

    fn time_status(&self) -> TimeStatus {
        TimeStatus { needs_clock_ticks: self.ttls_ms.iter().any(Option::is_some), ..TimeStatus::default() }
    }

    fn on_input_end(&mut self, input: usize, now_ms: i64) {
        self.ended_ms[input].get_or_insert(now_ms);
        self.may_have_ended[input] = true;
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        let emptied_slots = self.write_to_store(store)?;
        self.remove_empty_keys(emptied_slots);
        Ok(vec![if self.may_have_logs { VERSION_WITH_LOGS } else { VERSION }])
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        if blobs.iter().any(|blob| !matches!(blob[..], [VERSION | VERSION_WITH_LOGS])) {
            return Err(Error::corrupt("the state of a join has an unknown format"));
        }

        let is_fresh_start = blobs.is_empty();
        self.keys.init_for_store(store, is_fresh_start);
        // From a disk store, a key is loaded only when a row arrives for it.
        if self.keys.is_on_disk() {
            self.may_have_logs = blobs.iter().any(|blob| blob == &[VERSION_WITH_LOGS]);
            self.sides.iter_mut().for_each(JoinSideState::track_dirty_segments);
            return Ok(());
        }

        self.load_all_lists(store)?;
        store.forget_restored();
        Ok(())
    }

    fn spill(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        self.evict_cold_lists(store)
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
            + self.evicted.memory_bytes()
            + self.residency.iter().map(ListResidency::memory_bytes).sum::<usize>()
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
