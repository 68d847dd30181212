//! GROUP BY without a window, and SELECT DISTINCT. The output is a changelog: per input batch and key at most one +I,
//! one -U/+U pair or one -D, and nothing if the result is unchanged and no state downstream has a TTL.
//!
//! For each batch, the operator computes the results of the touched keys before and after adding the rows, and emits
//! the differences. A "group" is a key's index (its slot) in the in-memory state and the accumulators.

mod changed;
mod current_rows;
mod sets;
#[cfg(test)]
mod tests;
mod values;

use super::accumulate::{GroupAccumulators, has_float_sum_state};
use super::percentiles::PercentileFractions;
use super::row_kinds::{read_row_kinds, select_inserts};
use super::state::{AnyKeyedState, KeyedState};
use super::{OperatorContext, PlanFacts, StreamOperator, key_types};
use crate::error::{ErrorContext, Result};
use crate::keys::RowSelection;
use crate::metrics::OperatorMetrics;
use crate::state::{HAS_DISK_STORES, KeyedStateStore};
use arrow_array::{ArrayRef, Int8Array, RecordBatch, UInt32Array};
use arrow_schema::SchemaRef;
use changed::mark_changes;
use ef_columns::select::{concat, take};
use ef_proto::counters::Counter;
use ef_proto::features::CLUSTER;
use ef_proto::plan;
use ef_proto::schema::{RowKind, Schema};
use sets::StoredSets;
use values::GroupAggregateValues;

/// Input batches are numbered from 1.
const FIRST_BATCH: u32 = 1;
const NO_BATCH: u32 = 0;

/// GROUP BY without a window, and SELECT DISTINCT. Emits a changelog.
pub struct GroupAggregateOperator {
    plan: plan::GroupAggregate,
    schema: SchemaRef,
    state: KeyedState<GroupAggregateValues>,
    fractions: PercentileFractions,
    /// For each group, the number of the last batch that updated it, so that a batch lists each updated group only
    /// once.
    last_batch_by_group: Vec<u32>,
    batch_number: u32,
    // Buffers, reused from batch to batch.
    touched_groups: Vec<u32>,
    groups: Vec<u32>,
    signs: Vec<i8>,
    /// Whether a key with new rows emits its result even if that is unchanged, so that it does not expire downstream.
    repeats_results: bool,
    /// Whether all updates in the input repeat earlier rows, so that they only refresh the TTL of their keys.
    updates_are_repeats: bool,
    /// The number of retractions for keys that had no row to retract.
    unmatched_retractions: u64,
    memory_share: usize,
}

/// The changelog rows that one input batch causes.
#[derive(Default)]
struct Changelog {
    /// For each row, the index of its key among the touched groups.
    key_indexes: Vec<u32>,
    /// For each row, an index into the concatenation of the old and new results.
    result_indexes: Vec<u32>,
    kinds: Vec<i8>,
}

impl Changelog {
    #[inline]
    fn push(&mut self, kind: RowKind, key_index: u32, result_index: u32) {
        self.key_indexes.push(key_index);
        self.result_indexes.push(result_index);
        self.kinds.push(kind as i8);
    }
}

impl GroupAggregateOperator {
    pub fn new(
        plan: &plan::GroupAggregate,
        input: &Schema,
        output: &Schema,
        max_parallelism: u16,
    ) -> Result<GroupAggregateOperator> {
        let values = GroupAggregateValues {
            aggregates: plan.aggregates.clone(),
            retracting: plan.retracting,
            accumulators: GroupAccumulators::new(&plan.aggregates, plan.retracting)?,
            row_counts: Vec::new(),
            next_sequence: 0,
            can_split_sets: false,
            has_split_sets: false,
            has_set_gaps: false,
            is_parent: Vec::new(),
        };

        Ok(GroupAggregateOperator {
            plan: plan.clone(),
            schema: output.to_arrow(),
            state: KeyedState::with_values(values, key_types(&plan.keys, input)?, max_parallelism, plan.ttl_ms)?,
            fractions: PercentileFractions::default(),
            last_batch_by_group: Vec::new(),
            batch_number: NO_BATCH,
            touched_groups: Vec::new(),
            groups: Vec::new(),
            signs: Vec::new(),
            repeats_results: false,
            updates_are_repeats: false,
            unmatched_retractions: 0,
            memory_share: usize::MAX,
        })
    }

    pub fn with_facts(mut self, facts: &PlanFacts<'_>) -> Self {
        let columns = self.plan.keys.len()..self.plan.keys.len() + self.plan.aggregates.len();
        self.fractions = PercentileFractions::new(&mut columns.into_iter(), facts.percentile_fractions);
        self.repeats_results = facts.downstream.expires;
        self.updates_are_repeats = facts.updates_are_repeats;
        self
    }

    #[inline]
    fn can_split_sets(&self) -> bool {
        self.state.keys().is_on_disk() && self.state.values.can_split_sets
    }

    #[inline]
    fn has_split_sets(&self) -> bool {
        HAS_DISK_STORES && self.state.values.has_split_sets
    }

    fn access_sets<'a>(&'a mut self, store: &'a mut dyn KeyedStateStore) -> StoredSets<'a> {
        StoredSets { state: &mut self.state, store, memory_share: self.memory_share }
    }

    /// Sets `groups` to the group of each row.
    fn find_or_load_groups(&mut self, batch: &RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        // Advance the TTL clock first: looking up the keys checks whether they have expired, and rows can arrive before
        // the first clock tick.
        self.state.advance_ttl_clock(context.now_ms);
        let keys: Vec<ArrayRef> = self.plan.keys.iter().map(|key| batch.column(*key).clone()).collect();
        self.state.find_or_load_slots_into(
            &keys,
            RowSelection::All(batch.num_rows()),
            &mut self.groups,
            context.store,
        )?;
        Ok(())
    }

    /// Sets `touched_groups` to the batch's groups, each listed once.
    fn collect_touched_groups(&mut self) {
        if self.last_batch_by_group.len() < self.state.keys().slot_bound() {
            self.last_batch_by_group.resize(self.state.keys().slot_bound(), NO_BATCH);
        }

        // When the numbers wrap around, the old ones must be forgotten.
        self.batch_number = self.batch_number.checked_add(1).unwrap_or(FIRST_BATCH);
        if self.batch_number == FIRST_BATCH {
            self.last_batch_by_group.fill(NO_BATCH);
        }

        self.touched_groups.clear();
        for group in &self.groups {
            let last_batch = &mut self.last_batch_by_group[*group as usize];
            if *last_batch != self.batch_number {
                *last_batch = self.batch_number;
                self.touched_groups.push(*group);
            }
        }
    }

    /// Keeps only the inserts of the batch, and their entries in `groups`. Retracting a row and adding it again would make
    /// it the last row for aggregates such as `FIRST_VALUE`.
    fn drop_repeats(&mut self, batch: &RecordBatch) -> Result<RecordBatch> {
        let mut kinds = read_row_kinds(batch)?.iter();
        self.groups.retain(|_| kinds.next() == Some(&(RowKind::Insert as i8)));
        select_inserts(batch)
    }

    /// Adds each row to the accumulators of its group, or retracts it.
    fn accumulate_batch(&mut self, batch: &RecordBatch) -> Result<()> {
        let signs = if self.plan.retracting {
            self.read_row_signs(batch)?;
            self.update_row_counts();
            Some(self.signs.as_slice())
        } else {
            None
        };

        let values = &mut self.state.values;
        let all_rows = RowSelection::All(batch.num_rows());
        values.accumulators.update(&self.groups, batch.columns(), signs, values.next_sequence, all_rows)?;
        values.next_sequence += batch.num_rows() as u64;
        Ok(())
    }

    /// Sets `signs` to -1 for each retraction, and to 1 for each other row.
    fn read_row_signs(&mut self, batch: &RecordBatch) -> Result<()> {
        self.signs.clear();
        self.signs.extend(read_row_kinds(batch)?.iter().map(|kind| {
            let is_retraction = *kind == RowKind::UpdateBefore as i8 || *kind == RowKind::Delete as i8;
            if is_retraction { -1 } else { 1 }
        }));
        Ok(())
    }

    fn update_row_counts(&mut self) {
        for (group, sign) in self.groups.iter().zip(&self.signs) {
            let row_count = &mut self.state.values.row_counts[*group as usize];
            *row_count += i64::from(*sign);
            self.unmatched_retractions += u64::from(*row_count < 0 && *sign < 0);
        }
    }

    /// For each touched group that existed before the batch, whether its result must be emitted again.
    fn detect_changed_results(
        &self,
        existing_count: usize,
        old_results: &[ArrayRef],
        new_results: &[ArrayRef],
    ) -> Vec<bool> {
        // `old_results` cover only the groups that existed, and `new_results` all touched ones. Align them.
        let mut new_indexes = Vec::with_capacity(existing_count);
        new_indexes.extend((0..self.touched_groups.len()).filter(|i| self.state.has_value(self.touched_groups[*i])));

        let mut has_changed = vec![self.repeats_results; existing_count];
        for (old, new) in old_results.iter().zip(new_results) {
            mark_changes(old, new, &new_indexes, &mut has_changed);
        }
        has_changed
    }

    /// Decides what each touched group emits. The state must not have been marked as changed by this batch yet.
    fn build_changelog(&self, has_changed: &[bool]) -> Changelog {
        let mut changelog = Changelog::default();
        let old_result_count = has_changed.len() as u32;
        let mut old_index = 0u32;

        for (group, key_index) in self.touched_groups.iter().zip(0u32..) {
            // Whether the key has a result downstream: a +I was emitted for it, and no -D since.
            let was_emitted = self.state.has_value(*group);
            // The new results follow the old ones.
            let new_index = old_result_count + key_index;

            match (was_emitted, self.has_rows(*group)) {
                (false, true) => changelog.push(RowKind::Insert, key_index, new_index),
                (true, true) if has_changed[old_index as usize] => {
                    changelog.push(RowKind::UpdateBefore, key_index, old_index);
                    changelog.push(RowKind::UpdateAfter, key_index, new_index);
                }
                (true, true) => {}
                (true, false) => changelog.push(RowKind::Delete, key_index, old_index),
                // Ignore a retraction for an unknown key, whose state has expired.
                (false, false) => {}
            }

            old_index += u32::from(was_emitted);
        }
        changelog
    }

    /// Marks the touched groups that still have rows as changed in the state, and returns the others.
    fn mark_changed_and_list_empty_groups(&mut self) -> Vec<u32> {
        let mut empty_groups = Vec::new();
        for &group in &self.touched_groups {
            if self.has_rows(group) {
                self.state.mark_changed(group);
            } else {
                empty_groups.push(group);
            }
        }
        empty_groups
    }

    /// Only retractions can empty a group, so rows are not counted without them.
    #[inline]
    fn has_rows(&self, group: u32) -> bool {
        !self.plan.retracting || self.state.values.row_counts[group as usize] > 0
    }

    /// Builds the keys, results and row kinds of the changelog. With `inserts_every_group`, it has exactly one insert
    /// per touched key, so no rows have to be selected.
    fn build_output_columns(
        &self,
        changelog: Changelog,
        old_results: &[ArrayRef],
        new_results: Vec<ArrayRef>,
        inserts_every_group: bool,
    ) -> Result<Vec<ArrayRef>> {
        let mut columns = self.state.keys().export_key_columns(&self.touched_groups)?;
        if inserts_every_group {
            columns.extend(new_results);
        } else {
            let key_indexes = UInt32Array::from(changelog.key_indexes);
            for column in &mut columns {
                *column = take(column, &key_indexes).internal(|| "keys of changes".into())?;
            }

            let result_indexes = UInt32Array::from(changelog.result_indexes);
            for (old, new) in old_results.iter().zip(&new_results) {
                let results = concat(&[old, new]).internal(|| "values of changes".into())?;
                columns.push(take(&results, &result_indexes).internal(|| "values of changes".into())?);
            }
        }

        columns.push(std::sync::Arc::new(Int8Array::from(changelog.kinds)));
        Ok(columns)
    }
}

impl StreamOperator for GroupAggregateOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        if batch.num_rows() == 0 {
            return Ok(());
        }

        self.find_or_load_groups(&batch, context)?;
        self.collect_touched_groups();
        let batch = if self.updates_are_repeats { self.drop_repeats(&batch)? } else { batch };

        let existing_groups: Vec<u32> =
            self.touched_groups.iter().copied().filter(|group| self.state.has_value(*group)).collect();
        let old_results =
            self.state.values.accumulators.build_results_for_percentiles(&existing_groups, &self.fractions)?;
        if batch.num_rows() > 0 {
            self.accumulate_batch(&batch)?;
        }
        if self.has_split_sets() {
            self.access_sets(context.store).finish_updates()?;
        }
        let new_results =
            self.state.values.accumulators.build_results_for_percentiles(&self.touched_groups, &self.fractions)?;

        let has_changed = self.detect_changed_results(existing_groups.len(), &old_results, &new_results);
        let changelog = self.build_changelog(&has_changed);
        let empty_groups = self.mark_changed_and_list_empty_groups();
        if !changelog.kinds.is_empty() {
            let inserts_every_group = existing_groups.is_empty() && empty_groups.is_empty();
            let columns = self.build_output_columns(changelog, &old_results, new_results, inserts_every_group)?;
            context.emit(&self.schema, columns, "group aggregate's output")?;
        }

        empty_groups.into_iter().for_each(|group| self.state.remove(group));
        self.state.remove_empty_keys();
        Ok(())
    }

    fn set_memory_share(&mut self, bytes: usize) {
        self.memory_share = bytes;
    }

    fn visit_current_rows(
        &mut self,
        store: &mut dyn KeyedStateStore,
        visit: &mut dyn FnMut(RecordBatch) -> bool,
    ) -> Result<bool> {
        if CLUSTER { self.visit_groups(store, visit) } else { Ok(false) }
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

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        if self.can_split_sets() {
            self.access_sets(store).write_for_checkpoint()?;
        }
        self.state.write_to_store(store)?;

        let has_exact_sums = self.plan.retracting && self.plan.aggregates.iter().any(has_float_sum_state);
        let version = if self.has_split_sets() {
            if self.state.values.has_set_gaps { VERSION_SET_GAPS } else { VERSION_SPLIT_SETS }
        } else if has_exact_sums {
            VERSION_EXACT_SUMS
        } else {
            VERSION
        };
        Ok([&[version][..], &self.state.values.next_sequence.to_le_bytes()].concat())
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        for blob in blobs {
            match blob.split_first() {
                Some((version @ VERSION..=VERSION_MAX, rest)) if rest.len() == 8 => {
                    self.state.values.has_split_sets |= *version >= VERSION_SPLIT_SETS;
                    self.state.values.has_set_gaps |= *version >= VERSION_SET_GAPS;
                    let next_sequence = u64::from_le_bytes(rest.try_into().expect("8 bytes"));
                    self.state.values.next_sequence = self.state.values.next_sequence.max(next_sequence);
                }
                _ => return Err(self.state.unknown_format_error()),
            }
        }

        if store.kind().is_disk() || self.has_split_sets() {
            self.state.values.can_split_sets = self.state.values.accumulators.allow_split_sets(self.plan.retracting);
        }

        self.state.restore_main_values(store, blobs.is_empty())?;
        if self.has_split_sets() && !store.kind().is_disk() {
            self.access_sets(store).load_whole_sets()?;
        }
        store.forget_restored();
        Ok(())
    }

    fn spill(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        if self.can_split_sets() {
            self.access_sets(store).write_for_spill()?;
        }
        self.state.spill(store)?;
        self.last_batch_by_group = Vec::new();
        Ok(())
    }

    fn memory_bytes(&self) -> usize {
        self.state.memory_bytes() + self.last_batch_by_group.capacity() * size_of::<u32>()
    }
}

/// The blob to restore for a subtask that had finished, and so has dropped its groups.
pub fn create_blob_after_finish() -> Vec<u8> {
    [&[VERSION][..], &FIRST_SEQUENCE_AFTER_FINISH.to_le_bytes()].concat()
}

/// Whether a subtask had finished at the checkpoint of this blob, or at one from which it descends.
pub fn has_dropped_groups(blob: &[u8]) -> bool {
    blob.last_chunk::<8>().is_none_or(|sequence| u64::from_le_bytes(*sequence) >= FIRST_SEQUENCE_AFTER_FINISH)
}

/// Rows are numbered from here once groups have been dropped. Only the order of the numbers affects results, and a
/// restore continues from the highest. So older releases read and keep this mark, but would refuse a new field.
const FIRST_SEQUENCE_AFTER_FINISH: u64 = 1 << 62;

/// The format version of the operator's checkpoint blob (its non-keyed state).
const VERSION: u8 = 1;
/// The accumulators may hold exact sums, which a reader of version 1 would misread.
const VERSION_EXACT_SUMS: u8 = 2;
/// Sets of values may also be split into child entries.
const VERSION_SPLIT_SETS: u8 = 3;
/// Split sets may also list the gaps between their values.
const VERSION_SET_GAPS: u8 = 4;
const VERSION_MAX: u8 = if HAS_DISK_STORES { VERSION_SET_GAPS } else { VERSION_EXACT_SUMS };
