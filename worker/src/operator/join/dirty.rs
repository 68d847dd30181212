//! The segments of one join input that have changed since they were last written.

use super::segments::HEAD_SEGMENT;
use foldhash::fast::RandomState;
use hashbrown::HashSet;

const WORD_BITS: u32 = u64::BITS;

/// A set of (slot, segment) pairs.
#[derive(Default)]
pub struct DirtySegments {
    /// One bit for each slot. Most lists have only a head, and a hash set would cost a cache miss for each row.
    heads: Vec<u64>,
    others: HashSet<(u32, u32), RandomState>,
}

impl DirtySegments {
    #[inline]
    pub fn insert(&mut self, slot: u32, segment: u32) {
        if segment != HEAD_SEGMENT {
            self.others.insert((slot, segment));
            return;
        }

        let index = (slot / WORD_BITS) as usize;
        if self.heads.len() <= index {
            self.heads.resize(index + 1, 0);
        }
        self.heads[index] |= 1 << (slot % WORD_BITS);
    }

    /// Returns whether the segment was in the set.
    pub fn remove(&mut self, slot: u32, segment: u32) -> bool {
        if segment != HEAD_SEGMENT {
            return self.others.remove(&(slot, segment));
        }

        let Some(word) = self.heads.get_mut((slot / WORD_BITS) as usize) else { return false };
        let bit = *word & (1 << (slot % WORD_BITS));
        *word ^= bit;
        bit != 0
    }

    pub fn into_pairs(self) -> impl Iterator<Item = (u32, u32)> {
        let words = self.heads.into_iter().zip(0u32..).filter(|(word, _)| *word != 0);
        let slots = words.flat_map(|(word, index)| {
            (0..WORD_BITS).filter(move |bit| (word >> bit) & 1 == 1).map(move |bit| index * WORD_BITS + bit)
        });
        slots.map(|slot| (slot, HEAD_SEGMENT)).chain(self.others)
    }

    pub fn memory_bytes(&self) -> usize {
        self.heads.capacity() * size_of::<u64>() + self.others.allocation_size()
    }
}
