//! Probes lists that are in a disk store, in bounded memory and with the same output order as in memory.
//!
//! The heads show how large a batch's lists are. The batch is joined in ranges of rows whose lists fit in memory
//! together. A list that does not fit by itself is read piece by piece for each row that probes it.

use super::retractions::cancel_retractions;
use super::segments::{ABSENT_HEAD, HEAD_SEGMENT, JoinSegment, RowTotals, SegmentKey, missing_segment_error};
use super::side::ROW_OVERHEAD_BYTES;
use super::stored_list::{StoredListReader, list_segment_rows, read_segments};
use super::{JoinCandidates, JoinInputBatch, RegularJoinOperator, opposite_input};
use crate::error::Result;
use crate::keys::NO_GROUP;
use crate::operator::state::ChunkedStoreScan;
use crate::operator::{OperatorContext, StreamOperator};
use crate::state::KeyedStateStore;
use foldhash::fast::RandomState;
use hashbrown::HashMap;

/// A list that a batch needs, and that was not loaded when the batch arrived.
struct NeededList {
    /// The estimated memory of its rows once they are loaded.
    bytes: usize,
    /// The head's value, if there was memory to keep it and the list has not been used since.
    head: Option<Vec<u8>>,
    /// The first row of the last range of the batch that used the list.
    range_start: Option<usize>,
}

type NeededLists = HashMap<u32, NeededList, RandomState>;

/// A list's slot and its head's value, if that is known.
type ListToLoad = (u32, Option<Vec<u8>>);

impl RegularJoinOperator {
    /// Joins a batch with the other input's rows, which may be in the store.
    pub(super) fn load_and_probe_lists(
        &mut self,
        batch: &JoinInputBatch,
        match_counts: &mut [u32],
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        self.keys.apply_pending_deletes(context.store)?;
        if !self.is_short_of_memory {
            self.load_own_lists(batch, context.store)?;
        }

        let input = opposite_input(batch.input);
        for slot in batch.slots.iter().filter(|slot| **slot != NO_GROUP) {
            let status = &mut self.residency[input].status_by_slot[*slot as usize];
            status.probe_count = status.probe_count.saturating_add(1);
        }

        let budget_bytes = self.compute_load_budget();
        let mut needed = self.measure_needed_lists(input, &batch.slots, context.store)?;
        let mut start = 0;
        loop {
            let (end, lists) = choose_next_range(&batch.slots, start, &mut needed, budget_bytes);
            let loaded_slots: Vec<u32> = lists.iter().map(|(slot, _)| *slot).collect();
            self.load_lists(input, lists, context.store)?;

            while let Some(row) = (start..end).find(|row| !self.residency[input].is_loaded(batch.slots[*row])) {
                self.probe_loaded_lists(batch, start..row, match_counts, context)?;
                match_counts[row] = self.probe_oversized_list(batch, row as u32, context)?;
                start = row + 1;
            }
            self.probe_loaded_lists(batch, start..end, match_counts, context)?;

            if end == batch.slots.len() {
                return Ok(());
            }
            self.unload_lists(input, &loaded_slots, context.store)?;
            start = end;
        }
    }

    fn compute_load_budget(&self) -> usize {
        // While lists are loaded, their stored form is in memory too.
        let free_bytes = self.memory_share.saturating_sub(self.memory_bytes());
        (free_bytes / 3 * 2).max(self.buffer_bytes())
    }

    /// Loads the lists that the batch will change, so that a restored join whose state fits in memory writes no logs.
    fn load_own_lists(&mut self, batch: &JoinInputBatch, store: &mut dyn KeyedStateStore) -> Result<()> {
        let mut needed = self.measure_needed_lists(batch.input, &batch.slots, store)?;
        let (_, lists) = choose_next_range(&batch.slots, 0, &mut needed, self.compute_load_budget());
        if lists.len() < needed.len() {
            self.is_short_of_memory = true;
            return Ok(());
        }
        self.load_lists(batch.input, lists, store)
    }

    /// Reads the heads of those lists that are not loaded. An empty list counts as loaded afterwards.
    fn measure_needed_lists(
        &mut self,
        input: usize,
        slots: &[u32],
        store: &mut dyn KeyedStateStore,
    ) -> Result<NeededLists> {
        let residency = &self.residency[input];
        let mut slots: Vec<u32> = slots.iter().copied().filter(|slot| !residency.is_loaded(*slot)).collect();
        slots.sort_unstable();
        slots.dedup();
        let sorted = self.sort_head_keys(input, &slots);
        let (head_keys, indexes): (Vec<&[u8]>, Vec<u32>) = sorted.iter().unzip();

        let mut needed = NeededLists::default();
        let mut head_bytes = 0;
        self.evicted.read_heads(&head_keys, store, &mut |position, value| {
            head_bytes += value.len();
            let bytes = estimate_loaded_bytes(JoinSegment::parse(value)?.estimate_list_totals()?);
            let head = (head_bytes <= self.buffer_bytes()).then(|| value.to_vec());
            needed.insert(slots[indexes[position] as usize], NeededList { bytes, head, range_start: None });
            Ok(())
        })?;

        let mut pending_rows = Vec::new();
        for slot in slots.iter().filter(|slot| residency.has_pending_rows(**slot)) {
            residency.read_pending_rows(*slot, &mut pending_rows)?;
            let list = needed.entry(*slot).or_insert_with(|| NeededList {
                bytes: 0,
                head: Some(ABSENT_HEAD.to_vec()),
                range_start: None,
            });
            list.bytes =
                list.bytes.saturating_add(estimate_loaded_bytes(RowTotals::default().with_rows(&pending_rows)));
        }

        for slot in slots.into_iter().filter(|slot| !needed.contains_key(slot)) {
            self.residency[input].settle_list(slot, true);
        }
        Ok(needed)
    }

    fn read_unknown_heads(
        &self,
        input: usize,
        lists: &mut [ListToLoad],
        store: &mut dyn KeyedStateStore,
    ) -> Result<()> {
        let (slots, mut heads): (Vec<u32>, Vec<&mut Option<Vec<u8>>>) =
            lists.iter_mut().filter(|(_, head)| head.is_none()).map(|(slot, head)| (*slot, head)).unzip();
        let sorted = self.sort_head_keys(input, &slots);
        let (head_keys, indexes): (Vec<&[u8]>, Vec<u32>) = sorted.iter().unzip();

        self.evicted.read_heads(&head_keys, store, &mut |position, value| {
            *heads[indexes[position] as usize] = Some(value.to_vec());
            Ok(())
        })
    }

    fn load_lists(&mut self, input: usize, mut lists: Vec<ListToLoad>, store: &mut dyn KeyedStateStore) -> Result<()> {
        self.read_unknown_heads(input, &mut lists, store)?;

        let mut body_keys = Vec::new();
        for (slot, head) in &lists {
            let head = JoinSegment::parse(head.as_deref().unwrap_or(ABSENT_HEAD))?;
            let numbers = head.segment_numbers().filter(|number| *number != HEAD_SEGMENT);
            body_keys.extend(numbers.map(|number| self.build_store_key(input, *slot, number)));
        }
        let bodies = read_segments(body_keys, store)?;

        let mut bodies = bodies.iter();
        let mut rows = Vec::new();
        for (slot, head) in &lists {
            let head = JoinSegment::parse(head.as_deref().unwrap_or(ABSENT_HEAD))?;
            rows.clear();
            for number in head.segment_numbers() {
                let segment = match number {
                    HEAD_SEGMENT => head,
                    _ => JoinSegment::parse(&bodies.next().ok_or_else(missing_segment_error)?.value)?,
                };
                segment.append_rows_to(&mut rows)?;
            }

            if head.log_totals.is_some() {
                let stored_row_count = rows.len();
                self.count_unmatched_retractions(input, cancel_retractions(&mut rows, usize::MAX));
                self.sides[input].note_loaded_log(*slot, head.segment_count, rows.len() < stored_row_count);
            }
            self.sides[input].load_list(*slot, rows.iter().map(|row| (*row).into()).collect());
            self.apply_pending_rows(input, *slot)?;
        }
        Ok(())
    }

    /// Applies a list's pending rows to its stored ones, which were just loaded.
    fn apply_pending_rows(&mut self, input: usize, slot: u32) -> Result<()> {
        let mut rows = Vec::new();
        self.residency[input].read_pending_rows(slot, &mut rows)?;

        let mut unmatched_count = 0;
        for row in rows {
            if row.is_retraction() {
                unmatched_count += u64::from(!self.sides[input].remove_row(slot, row.columns()));
            } else {
                self.sides[input].add_row(slot, row.into());
            }
        }

        self.count_unmatched_retractions(input, unmatched_count);
        self.residency[input].settle_list(slot, true);
        Ok(())
    }

    /// Joins one row with a list that does not fit in memory, and returns the number of matches.
    fn probe_oversized_list(
        &mut self,
        batch: &JoinInputBatch,
        row: u32,
        context: &mut OperatorContext<'_>,
    ) -> Result<u32> {
        let input = opposite_input(batch.input);
        let slot = batch.slots[row as usize];
        if self.residency[input].has_pending_rows(slot) {
            self.write_changes(vec![self.describe_pending_rows(input, slot)], context.store)?;
        }

        let head_key = self.build_store_key(input, slot, HEAD_SEGMENT);
        let mut reader = StoredListReader::open(&head_key, self.buffer_bytes(), context.store)?;
        if reader.has_retractions {
            self.compact_list(input, &head_key, context.store)?;
            reader = StoredListReader::open(&head_key, self.buffer_bytes(), context.store)?;
        }

        let cutoff_s = self.ttl_cutoffs_s()[input];
        let mut match_count = 0;
        let mut changes = Vec::new();
        while let Some(segments) = reader.read_next_segments(context.store)? {
            let piece = self.sides[input].begin_piece(slot, &list_segment_rows(&segments)?);
            let mut candidates = JoinCandidates::new();
            self.append_candidates(batch, row, cutoff_s, &mut candidates);
            let matches = self.filter_candidates(batch, candidates)?;

            match_count += matches.len() as u32;
            self.append_changes_of_matches(batch, row, &matches, &mut changes);
            self.flush_output_changes(batch, &mut changes, context)?;
            self.sides[input].end_piece(piece, &segments, context.store)?;
        }

        self.append_change_of_batch_row(batch, row, match_count > 0, &mut changes);
        self.flush_output_changes(batch, &mut changes, context)?;
        Ok(match_count)
    }

    /// Loads all restored lists from a memory store.
    pub(super) fn load_all_lists(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        let mut scan = ChunkedStoreScan::over_all_keys();
        while let Some(heads) = scan.next_chunk(store, |key, _| Ok(SegmentKey::parse(key)?.number == HEAD_SEGMENT))? {
            let slots = self.assign_slots_to_store_keys(heads.iter().map(|(key, _)| key.as_slice()))?;
            for (slot, (key, head)) in slots.iter().zip(heads) {
                self.load_lists(SegmentKey::parse(&key)?.input, vec![(*slot, Some(head))], store)?;
            }
            self.remove_empty_keys(slots);
        }
        Ok(())
    }
}

/// Returns the end of the longest range of rows from `start` whose lists fit in the budget, and those lists. Lists that
/// exceed the budget by themselves are left out.
fn choose_next_range(
    slots: &[u32],
    start: usize,
    needed: &mut NeededLists,
    budget_bytes: usize,
) -> (usize, Vec<ListToLoad>) {
    let mut lists = Vec::new();
    let mut free_bytes = budget_bytes;
    for (row, slot) in slots.iter().enumerate().skip(start) {
        let Some(list) = needed.get_mut(slot) else { continue };
        if list.bytes > budget_bytes || list.range_start == Some(start) {
            continue;
        }
        if list.bytes > free_bytes {
            return (row, lists);
        }

        free_bytes -= list.bytes;
        list.range_start = Some(start);
        lists.push((*slot, list.head.take()));
    }
    (slots.len(), lists)
}

fn estimate_loaded_bytes(totals: RowTotals) -> usize {
    let bytes = totals.bytes + (totals.insertions + totals.retractions) * ROW_OVERHEAD_BYTES as u64;
    usize::try_from(bytes).unwrap_or(usize::MAX)
}
