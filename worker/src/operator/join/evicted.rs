//! A Bloom filter of the lists that a join has evicted, which saves the store lookups for new keys.
//!
//! It has a fixed size and forgets nothing, so it saves less as it fills. It is not checkpointed: a restored join has
//! none, and looks up every key.

use crate::error::Result;
use crate::state::KeyedStateStore;
use foldhash::quality::FixedState;
use std::hash::BuildHasher;

/// A superset of the head keys of the lists that are stored but not loaded. The default contains every key.
#[derive(Default)]
pub struct EvictedListFilter {
    words: Vec<u64>,
}

impl EvictedListFilter {
    pub fn with_size(bytes: usize) -> EvictedListFilter {
        EvictedListFilter { words: vec![0; bytes / size_of::<u64>()] }
    }

    pub fn insert(&mut self, head_key: &[u8]) {
        let (index, bits) = self.locate_bits(head_key);
        if let Some(word) = self.words.get_mut(index) {
            *word |= bits;
        }
    }

    /// Calls `visit` with the index and the value of each of these heads that the store has, in order.
    pub fn read_heads(
        &self,
        head_keys: &[&[u8]],
        store: &mut dyn KeyedStateStore,
        visit: &mut dyn FnMut(usize, &[u8]) -> Result<()>,
    ) -> Result<()> {
        // Without hashing or branches between them, the cache misses of the words overlap.
        let locations: Vec<(usize, u64)> = head_keys.iter().map(|key| self.locate_bits(key)).collect();
        let may_be_stored: Vec<bool> = locations.into_iter().map(|location| self.has_bits(location)).collect();
        let (indexes, keys): (Vec<usize>, Vec<&[u8]>) =
            head_keys.iter().copied().enumerate().filter(|(index, _)| may_be_stored[*index]).unzip();
        if keys.is_empty() {
            return Ok(());
        }
        store.get_many(&keys, &mut |index, value| value.map_or(Ok(()), |value| visit(indexes[index], value)))
    }

    fn has_bits(&self, (index, bits): (usize, u64)) -> bool {
        self.words.get(index).is_none_or(|word| word & bits == bits)
    }

    /// A key's three bits are in one word, so that it costs one cache miss.
    fn locate_bits(&self, head_key: &[u8]) -> (usize, u64) {
        let hash = FixedState::default().hash_one(head_key);
        let index = (u128::from(hash) * self.words.len() as u128) >> 64;
        (index as usize, (1 << (hash & 63)) | (1 << ((hash >> 6) & 63)) | (1 << ((hash >> 12) & 63)))
    }

    pub fn memory_bytes(&self) -> usize {
        size_of_val(&self.words[..])
    }
}
