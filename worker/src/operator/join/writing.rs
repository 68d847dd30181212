//! Moves a regular join's state to the store: writes changes, evicts cold lists, and expires stored rows.
//!
//! The key table's scheduled deletes must be applied before any other use of the store, or they would delete a list
//! that was written again.

use super::evicted::EvictedListFilter;
use super::flush::ListChange;
use super::segments::{FIRST_LOG_SEGMENT, HEAD_SEGMENT, JoinSegment, SegmentKey};
use super::side::{JoinSideState, StoredJoinRow};
use super::stored_list::StoredListWriter;
use super::{LEFT, RIGHT, RegularJoinOperator};
use crate::error::Result;
use crate::frame::BATCH_ROWS;
use crate::operator::StreamOperator;
use crate::operator::store_keys::SortedStoreKeys;
use crate::state::KeyedStateStore;
use std::cell::RefCell;
use std::cmp::Reverse;

/// A list that was probed less often is evicted.
const HOT_PROBES_MIN: u8 = 2;
/// The estimated memory of a slot in the key table and both inputs, without the key's bytes.
const SLOT_BYTES: usize = 160;

/// A list that stays in memory while the key table is rebuilt.
struct HotList {
    input: usize,
    head_key: Vec<u8>,
    probe_count: u8,
    rows: Vec<StoredJoinRow>,
    log_segment_count: Option<u32>,
}

impl RegularJoinOperator {
    /// The memory that one step may use beyond the operator's share.
    pub(super) fn buffer_bytes(&self) -> usize {
        self.memory_share / 4
    }

    pub(super) fn build_store_key(&self, input: usize, slot: u32, segment: u32) -> Vec<u8> {
        let mut key = Vec::with_capacity(32);
        self.sides[input].encode_store_key(&self.keys, slot, segment, &mut key);
        key
    }

    /// Returns the store keys of these lists' heads, each with its index in `slots`.
    pub(super) fn sort_head_keys(&self, input: usize, slots: &[u32]) -> SortedStoreKeys {
        let mut sorted = SortedStoreKeys::default();
        for (slot, index) in slots.iter().zip(0..) {
            sorted.push(index, |out| self.sides[input].encode_store_key(&self.keys, *slot, HEAD_SEGMENT, out));
        }
        sorted.sort();
        sorted
    }

    pub(super) fn assign_slots_to_store_keys<'a>(&mut self, keys: impl Iterator<Item = &'a [u8]>) -> Result<Vec<u32>> {
        let join_keys: Vec<&[u8]> = keys.map(|key| Ok(SegmentKey::parse(key)?.join_key)).collect::<Result<_>>()?;
        let slots = self.keys.assign_slots_to_encoded(&join_keys)?;
        self.allocate_slots();
        Ok(slots)
    }

    /// Writes all changes. Returns the slots that may have nothing left in memory.
    pub(super) fn write_to_store(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u32>> {
        self.store_deferred_batches()?;

        let mut changes = Vec::new();
        for input in [LEFT, RIGHT] {
            if self.keys.is_on_disk() {
                self.collect_dirty_segments(input, &mut changes);
            } else {
                self.sides[input].write_all_segments(&self.keys, store)?;
            }
        }
        self.write_with_pending_rows(changes, store)
    }

    /// Writes these changes and all pending rows. Returns the slots that had pending rows.
    pub(super) fn write_with_pending_rows(
        &mut self,
        mut changes: Vec<ListChange>,
        store: &mut dyn KeyedStateStore,
    ) -> Result<Vec<u32>> {
        self.keys.apply_pending_deletes(store)?;

        let mut all_slots = Vec::new();
        for input in [LEFT, RIGHT] {
            let slots = self.residency[input].list_slots_with_pending_rows();
            changes.extend(slots.iter().map(|slot| self.describe_pending_rows(input, *slot)));
            all_slots.extend(slots);
        }

        self.write_changes(changes, store)?;
        self.residency.iter_mut().for_each(|residency| residency.free_pending_rows());
        Ok(all_slots)
    }

    /// Removes the retracted and expired rows of a list that is not loaded.
    pub(super) fn compact_list(
        &mut self,
        input: usize,
        head_key: &[u8],
        store: &mut dyn KeyedStateStore,
    ) -> Result<()> {
        let mut writer = StoredListWriter::new(self.buffer_bytes());
        writer.compact_list(head_key, self.ttl_cutoffs_s()[input], store)?;
        self.count_unmatched_retractions(input, writer.unmatched_retractions);
        Ok(())
    }

    /// Evicts lists within a batch, whose slots stay valid.
    pub(super) fn unload_lists(&mut self, input: usize, slots: &[u32], store: &mut dyn KeyedStateStore) -> Result<()> {
        let mut changes = Vec::new();
        self.collect_dirty_segments(input, &mut changes);
        self.write_changes(changes, store)?;

        for slot in slots {
            self.evicted.insert(&self.build_store_key(input, *slot, HEAD_SEGMENT));
            self.sides[input].unload_list(*slot);
            self.residency[input].settle_list(*slot, false);
        }
        Ok(())
    }

    /// Writes all changes, and frees at least half of the memory.
    pub(super) fn evict_cold_lists(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        let limit_bytes = self.memory_bytes().min(self.memory_share);
        self.is_short_of_memory = true;
        self.write_to_store(store)?;

        if !self.keys.may_have_keys_only_on_disk() {
            self.evicted = EvictedListFilter::with_size(limit_bytes / 8);
        } else if self.evicted.memory_bytes() > self.memory_share / 2 {
            self.evicted = EvictedListFilter::default();
        }
        self.add_loaded_lists_to_filter();
        let hot_lists = self.take_hot_lists((limit_bytes / 2).saturating_sub(self.evicted.memory_bytes()));

        self.sides.iter_mut().for_each(JoinSideState::clear);
        self.residency = Default::default();
        self.keys.clear()?;
        self.reinsert_hot_lists(hot_lists)
    }

    fn add_loaded_lists_to_filter(&mut self) {
        let mut head_key = Vec::new();
        for side in &self.sides {
            for slot in (0..self.keys.slot_bound() as u32).filter(|slot| !side.rows_for_key(*slot).is_empty()) {
                head_key.clear();
                side.encode_store_key(&self.keys, slot, HEAD_SEGMENT, &mut head_key);
                self.evicted.insert(&head_key);
            }
        }
    }

    /// Removes and returns the most probed lists that fit in `free_bytes`.
    fn take_hot_lists(&mut self, mut free_bytes: usize) -> Vec<HotList> {
        let mut candidates = Vec::new();
        for (input, side) in self.sides.iter().enumerate() {
            for (status, slot) in self.residency[input].status_by_slot.iter().zip(0u32..) {
                if status.probe_count >= HOT_PROBES_MIN && !side.rows_for_key(slot).is_empty() {
                    candidates.push((Reverse(status.probe_count), side.measure_list_bytes(slot), input, slot));
                }
            }
        }
        candidates.sort_unstable();

        let mut hot_lists = Vec::new();
        for (Reverse(probe_count), bytes, input, slot) in candidates {
            let head_key = self.build_store_key(input, slot, HEAD_SEGMENT);
            let Some(remaining_bytes) = free_bytes.checked_sub(bytes + head_key.len() + SLOT_BYTES) else { continue };
            free_bytes = remaining_bytes;

            let (rows, log_segment_count) = self.sides[input].unload_list(slot);
            hot_lists.push(HotList { input, head_key, probe_count, rows, log_segment_count });
        }
        hot_lists
    }

    fn reinsert_hot_lists(&mut self, mut hot_lists: Vec<HotList>) -> Result<()> {
        for chunk in hot_lists.chunks_mut(BATCH_ROWS) {
            let slots = self.assign_slots_to_store_keys(chunk.iter().map(|list| list.head_key.as_slice()))?;
            for (list, slot) in chunk.iter_mut().zip(slots) {
                self.sides[list.input].load_list(slot, std::mem::take(&mut list.rows));
                if let Some(segment_count) = list.log_segment_count {
                    self.sides[list.input].note_loaded_log(slot, segment_count, false);
                }

                // The list stays for as long as it is probed between any two spills.
                let status = &mut self.residency[list.input].status_by_slot[slot as usize];
                status.is_loaded = true;
                status.probe_count = (list.probe_count / 16).max(HOT_PROBES_MIN - 1);
            }
        }
        Ok(())
    }

    /// Runs one step of the scan for expired rows. It deletes a list of one segment when all its rows have expired, and
    /// compacts a longer one when a row of its first segment has.
    pub(super) fn sweep_stored_lists(&mut self, ttl_ms: u64, store: &mut dyn KeyedStateStore) -> Result<()> {
        let cutoffs_s = self.ttl_cutoffs_s();
        let keys_to_compact = RefCell::new(Vec::new());
        self.keys.sweep_expired_entries(self.now_ms, ttl_ms, store, &|key, value| {
            let SegmentKey { input, number, .. } = SegmentKey::parse(key)?;
            let segment = JoinSegment::parse(value)?;
            if !matches!(number, HEAD_SEGMENT | FIRST_LOG_SEGMENT) || segment.log_totals.is_some() {
                return Ok(false);
            }

            let rows = segment.list_rows()?;
            let expired_count = rows.iter().filter(|row| row.arrival_s() < cutoffs_s[input]).count();
            if segment.segment_count > 1 && expired_count > 0 {
                keys_to_compact.borrow_mut().push(key.to_vec());
            }
            Ok(segment.segment_count <= 1 && expired_count == rows.len())
        })?;

        for key in keys_to_compact.into_inner() {
            let input = SegmentKey::parse(&key)?.input;
            let slots = self.assign_slots_to_store_keys([key.as_slice()].into_iter())?;
            // A loaded list expires in memory, and relies on its stored segments being unchanged.
            if !self.residency[input].is_loaded(slots[0]) {
                self.keys.apply_pending_deletes(store)?;
                self.compact_list(input, &self.build_store_key(input, slots[0], HEAD_SEGMENT), store)?;
            }
            self.remove_empty_keys(slots);
        }
        Ok(())
    }
}
