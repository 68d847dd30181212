//! A Bloom filter that keeps the three bits of a key in one word, so that a key costs one cache miss.
//!
//! Keys are hashed in one loop and their words are accessed in another, which lets the cache misses overlap.

use foldhash::quality::FixedState;
use std::hash::BuildHasher;

const PENDING_HASHES_MAX: usize = 256;

/// A superset of the keys that were inserted.
pub(super) struct BloomFilter {
    words: Vec<u64>,
    /// The inserted keys whose bits are not set yet.
    pending_hashes: Vec<u64>,
    key_count: usize,
}

impl BloomFilter {
    pub(super) fn with_size(bytes: usize) -> BloomFilter {
        BloomFilter { words: vec![0; bytes / size_of::<u64>()], pending_hashes: Vec::new(), key_count: 0 }
    }

    pub(super) fn insert(&mut self, key: &[u8]) {
        self.pending_hashes.push(hash_key(key));
        if self.pending_hashes.len() == PENDING_HASHES_MAX {
            self.set_pending_bits();
        }
    }

    /// Returns for each key whether it may have been inserted.
    pub(super) fn probe_keys(&mut self, keys: &[&[u8]]) -> Vec<bool> {
        self.set_pending_bits();
        let positions: Vec<_> = keys.iter().map(|key| locate_bits(hash_key(key), self.words.len())).collect();
        positions.iter().map(|(index, bits)| self.words[*index] & bits == *bits).collect()
    }

    /// Merges each two neighbouring words, which keeps all keys. None if the number of words is odd.
    pub(super) fn halve(self) -> Option<BloomFilter> {
        let (pairs, []) = self.words.as_chunks() else { return None };
        Some(BloomFilter { words: pairs.iter().map(|[first, second]| first | second).collect(), ..self })
    }

    pub(super) fn size_bytes(&self) -> usize {
        size_of_val(&self.words[..])
    }

    /// An estimate, which does not count the keys that were false positives when they were inserted.
    pub(super) fn bits_per_key(&self) -> usize {
        self.size_bytes().saturating_mul(8) / self.key_count.max(1)
    }

    fn set_pending_bits(&mut self) {
        for hash in self.pending_hashes.drain(..) {
            let (index, bits) = locate_bits(hash, self.words.len());
            self.key_count += usize::from(self.words[index] & bits != bits);
            self.words[index] |= bits;
        }
    }
}

fn hash_key(key: &[u8]) -> u64 {
    FixedState::default().hash_one(key)
}

/// Returns the index of a word and a mask. With half as many words, the index is half as large.
fn locate_bits(hash: u64, word_count: usize) -> (usize, u64) {
    let index = (u128::from(hash) * word_count as u128) >> 64;
    (index as usize, (1 << (hash & 63)) | (1 << ((hash >> 6) & 63)) | (1 << ((hash >> 12) & 63)))
}
