//! Writes and reads a slice's blocks of deltas. `deltas.rs` describes their bytes.

use super::{DIRTY, SliceState, TimeSpan, parse_store_key, write_store_key_prefix};
use crate::error::Result;
use crate::operator::value_bytes::put_with_length;
use crate::operator::window_aggregate::deltas::{decode_block, is_block, write_block_number, write_delta_header};
use crate::state::{EntryConsumer, KeyedStateStore};
use ef_proto::keys::key_group;

/// A block ends with the delta that exceeds this size.
const BLOCK_BYTES: usize = 32 << 10;

impl SliceState {
    /// Moves the accumulators of the changed keys into new blocks.
    pub(super) fn append_blocks(
        &mut self,
        span: TimeSpan,
        max_parallelism: u16,
        store: &mut dyn KeyedStateStore,
    ) -> Result<()> {
        let dirty_groups: Vec<u32> =
            (0..self.flags.len() as u32).filter(|group| self.flags[*group as usize] & DIRTY != 0).collect();
        let bytes = self.write_blocks(&dirty_groups, self.last_batch_sequence, span, max_parallelism, store)?;
        self.deltas.get_or_insert_default().appended_bytes += bytes;

        for group in dirty_groups {
            self.accumulators.reset(group);
            self.flags[group as usize] = 0;
        }
        Ok(())
    }

    /// Replaces all entries of the loaded key group with blocks that have each key once. Returns their size.
    pub fn rewrite_as_blocks(
        mut self,
        span: TimeSpan,
        max_parallelism: u16,
        store: &mut dyn KeyedStateStore,
    ) -> Result<u64> {
        self.delete_from_store(span, max_parallelism, store)?;
        let all_groups: Vec<u32> = (0..self.keys.group_index_bound() as u32).collect();
        self.write_blocks(&all_groups, 0, span, max_parallelism, store)
    }

    fn write_blocks(
        &mut self,
        groups: &[u32],
        sequence: u64,
        span: TimeSpan,
        max_parallelism: u16,
        store: &mut dyn KeyedStateStore,
    ) -> Result<u64> {
        let mut sorted_groups: Vec<(u16, u32)> =
            groups.iter().map(|group| (key_group(self.keys.key_hash(*group), max_parallelism), *group)).collect();
        sorted_groups.sort_unstable();

        let mut key = Vec::new();
        let mut block = Vec::new();
        let mut block_count = 0;
        let mut written_bytes = 0;
        for (index, &(key_group, group)) in sorted_groups.iter().enumerate() {
            put_with_length(&mut block, |out| self.keys.encode(group, out));
            put_with_length(&mut block, |out| self.accumulators.encode_group(group, out));
            if block.len() < BLOCK_BYTES && sorted_groups.get(index + 1).is_some_and(|(next, _)| *next == key_group) {
                continue;
            }

            key.clear();
            write_store_key_prefix(key_group, span, &mut key);
            write_delta_header(sequence, &mut key);
            write_block_number(block_count, &mut key);
            store.put(&key, &block)?;

            self.stored_key_groups.insert(key_group);
            block_count += 1;
            written_bytes += (key.len() + block.len()) as u64;
            block.clear();
        }
        Ok(written_bytes)
    }

    /// Merges a block into the accumulators. Returns the highest arrival sequence number in it.
    pub fn merge_block(&mut self, block: &[u8]) -> Result<u64> {
        let deltas = decode_block(block)?;
        let keys: Vec<&[u8]> = deltas.iter().map(|(key, _)| *key).collect();
        let groups = self.keys.intern_encoded(&keys, &mut Vec::new())?;
        self.accumulators.resize(self.keys.group_index_bound());
        self.grow_flags();

        let mut max_sequence = 0;
        for (group, (_, mut state)) in groups.into_iter().zip(deltas) {
            max_sequence = max_sequence.max(self.accumulators.merge_encoded_state(group, &mut state)?);
            self.flags[group as usize] |= DIRTY;
        }
        Ok(max_sequence)
    }
}

/// Passes on a block as one delta for each of its keys, and any other entry as it is.
pub fn split_block(store_key: &[u8], value: &[u8], consume: EntryConsumer<'_>) -> Result<()> {
    let (_, suffix) = parse_store_key(store_key)?;
    if !is_block(suffix) {
        return consume(store_key, value);
    }

    let prefix = &store_key[..store_key.len() - suffix.len()];
    decode_block(value)?.into_iter().try_for_each(|(key, state)| consume(&[prefix, key].concat(), state))
}
