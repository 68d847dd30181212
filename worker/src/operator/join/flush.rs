//! Writes the dirty segments and pending rows of both join inputs to a disk store in one pass, in key order.
//!
//! Each ascending run of writes becomes a file that lookups must check and compactions must merge. Store keys are built
//! for one key group or one chunk at a time, because all together would be nearly as large as the state.

use super::RegularJoinOperator;
use super::segments::{ABSENT_HEAD, HEAD_SEGMENT, JoinSegment};
use super::stored_list::StoredListWriter;
use crate::error::Result;
use crate::keys::prefetch;
use crate::operator::store_keys::SortedStoreKeys;
use crate::state::KeyedStateStore;

/// The number of changes whose cache misses overlap, and whose heads are read between checks of their total size.
const CHUNK_CHANGES: usize = 256;
const HEAD_OVERHEAD_BYTES: usize = 32;

/// A dirty segment of a loaded list, or the pending rows of another list.
#[derive(Clone, Copy)]
pub struct ListChange {
    slot: u32,
    segment: u32,
    key_group: u16,
    input: u8,
    has_pending_rows: bool,
}

/// The stored heads that a chunk appends to, each with the index of its change, in order.
type ChunkHeads = Vec<(u32, Box<[u8]>)>;

impl RegularJoinOperator {
    /// Moves an input's dirty segments to `changes`.
    pub(super) fn collect_dirty_segments(&mut self, input: usize, changes: &mut Vec<ListChange>) {
        let segments = self.sides[input].take_all_dirty_segments().into_pairs();
        changes.extend(segments.map(|(slot, segment)| self.describe_change(input, slot, segment)));
    }

    pub(super) fn describe_pending_rows(&self, input: usize, slot: u32) -> ListChange {
        ListChange { has_pending_rows: true, ..self.describe_change(input, slot, HEAD_SEGMENT) }
    }

    fn describe_change(&self, input: usize, slot: u32, segment: u32) -> ListChange {
        let key_group = self.keys.compute_key_group(slot);
        ListChange { slot, segment, key_group, input: input as u8, has_pending_rows: false }
    }

    pub(super) fn write_changes(
        &mut self,
        mut changes: Vec<ListChange>,
        store: &mut dyn KeyedStateStore,
    ) -> Result<()> {
        self.sort_changes(&mut changes);

        let mut lists_to_compact = Vec::new();
        let mut chunks = changes.chunks(CHUNK_CHANGES);
        while chunks.len() > 0 {
            // A read ends the run of writes, so as many heads as fit are read first.
            let mut ready_chunks = Vec::new();
            let mut head_bytes = 0;
            while head_bytes <= self.buffer_bytes()
                && let Some(chunk) = chunks.next()
            {
                let heads = self.read_chunk_heads(chunk, store)?;
                head_bytes += heads.iter().map(|(_, head)| head.len() + HEAD_OVERHEAD_BYTES).sum::<usize>();
                ready_chunks.push((chunk, heads));
            }

            for (chunk, heads) in ready_chunks {
                self.write_chunk(chunk, &heads, &mut lists_to_compact, store)?;
            }
        }

        lists_to_compact.into_iter().try_for_each(|(input, slot)| {
            self.compact_list(input, &self.build_store_key(input, slot, HEAD_SEGMENT), store)
        })
    }

    fn sort_changes(&self, changes: &mut [ListChange]) {
        changes.sort_unstable_by_key(|change| change.key_group);
        for group in changes.chunk_by_mut(|a, b| a.key_group == b.key_group) {
            let mut keys = self.encode_change_keys(group.iter().zip(0..));
            keys.sort();
            let sorted: Vec<ListChange> = keys.iter().map(|(_, index)| group[index as usize]).collect();
            group.copy_from_slice(&sorted);
        }
    }

    /// Returns the store keys of these numbered changes, in the same order.
    fn encode_change_keys<'a>(&self, changes: impl Iterator<Item = (&'a ListChange, u32)>) -> SortedStoreKeys {
        let mut keys = SortedStoreKeys::default();
        for (change, index) in changes {
            keys.push(index, |out| {
                self.keys.encode_store_key_in_group(change.key_group, change.slot, out);
                self.sides[usize::from(change.input)].encode_key_suffix(change.segment, out);
            });
        }
        keys
    }

    fn read_chunk_heads(&self, chunk: &[ListChange], store: &mut dyn KeyedStateStore) -> Result<ChunkHeads> {
        let keys = self.encode_change_keys(chunk.iter().zip(0..).filter(|(change, _)| change.has_pending_rows));
        let (head_keys, indexes): (Vec<&[u8]>, Vec<u32>) = keys.iter().unzip();

        let mut heads = ChunkHeads::new();
        self.evicted.read_heads(&head_keys, store, &mut |position, value| {
            heads.push((indexes[position], value.into()));
            Ok(())
        })?;
        Ok(heads)
    }

    fn write_chunk(
        &mut self,
        chunk: &[ListChange],
        heads: &ChunkHeads,
        lists_to_compact: &mut Vec<(usize, u32)>,
        store: &mut dyn KeyedStateStore,
    ) -> Result<()> {
        let keys = self.encode_change_keys(chunk.iter().zip(0..));
        self.prefetch_changed_rows(chunk);

        let mut writers = [(); 2].map(|()| StoredListWriter::new(self.buffer_bytes()));
        let mut heads = heads.iter().peekable();
        let mut rows = Vec::new();
        let mut value = Vec::new();
        for (change, (key, index)) in chunk.iter().zip(keys.iter()) {
            let input = usize::from(change.input);
            if !change.has_pending_rows {
                self.sides[input].write_segment(key, change.slot, change.segment, &mut value, store)?;
                continue;
            }

            let head = heads.next_if(|(head_index, _)| *head_index == index).map_or(ABSENT_HEAD, |(_, head)| &head[..]);
            self.residency[input].read_pending_rows(change.slot, &mut rows)?;
            if writers[input].append_rows(key, JoinSegment::parse(head)?, &mut rows, store)? {
                lists_to_compact.push((input, change.slot));
            }
        }

        for (change, (key, _)) in chunk.iter().zip(keys.iter()).filter(|(change, _)| change.has_pending_rows) {
            self.evicted.insert(key);
            self.residency[usize::from(change.input)].settle_list(change.slot, false);
        }
        for (input, writer) in writers.iter().enumerate() {
            self.may_have_logs |= writer.has_written_log;
            self.count_unmatched_retractions(input, writer.unmatched_retractions);
        }
        Ok(())
    }

    /// In key order, every list is at a random address.
    fn prefetch_changed_rows(&self, chunk: &[ListChange]) {
        for change in chunk {
            let input = usize::from(change.input);
            if change.has_pending_rows {
                self.residency[input].prefetch_pending_row(change.slot);
            } else if let Some(row) = self.sides[input].rows_for_key(change.slot).first() {
                prefetch(row.bytes.as_ptr());
            }
        }
    }
}
