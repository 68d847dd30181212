//! Sorts many store keys: they share one buffer and are compared by a 16-byte prefix, which nearly always decides the
//! order.

use std::ops::Range;

#[derive(Clone, Copy)]
struct StoreKeyEntry {
    /// The first 16 bytes of the key, without those that all keys have in common.
    prefix: u128,
    /// The key's position in the shared buffer.
    offset: usize,
    len: u32,
    id: u32,
}

/// A list of state store keys in one shared buffer, which can be sorted quickly.
#[derive(Default)]
pub struct SortedStoreKeys {
    bytes: Vec<u8>,
    entries: Vec<StoreKeyEntry>,
    /// The byte range that is equal in all keys and therefore left out of the compared prefix.
    common: Range<usize>,
}

impl SortedStoreKeys {
    /// Creates a list for keys that all have the same bytes in the range `common`.
    pub fn with_common_byte_range(common: Range<usize>) -> SortedStoreKeys {
        SortedStoreKeys { common, ..SortedStoreKeys::default() }
    }

    /// Adds the key that `write_key` appends. `id` is any number by which the caller recognizes the key after sorting.
    #[inline]
    pub fn push(&mut self, id: u32, write_key: impl FnOnce(&mut Vec<u8>)) {
        let offset = self.bytes.len();
        write_key(&mut self.bytes);
        let key = &self.bytes[offset..];

        // The prefix is the first 16 bytes outside the common range, padded with zeros.
        let before_common = &key[..self.common.start];
        let after_common = &key[self.common.end..];
        let after_len = after_common.len().min(16 - before_common.len());
        let mut prefix = [0; 16];
        prefix[..before_common.len()].copy_from_slice(before_common);
        prefix[before_common.len()..before_common.len() + after_len].copy_from_slice(&after_common[..after_len]);

        self.entries.push(StoreKeyEntry { prefix: u128::from_be_bytes(prefix), offset, len: key.len() as u32, id });
    }

    pub fn sort(&mut self) {
        let bytes = &self.bytes;
        self.entries.sort_unstable_by(|a, b| {
            a.prefix.cmp(&b.prefix).then_with(|| key_bytes(bytes, a).cmp(key_bytes(bytes, b)))
        });
    }

    pub fn clear(&mut self) {
        self.bytes.clear();
        self.entries.clear();
    }

    /// The memory that the keys take, without spare capacity.
    pub fn used_bytes(&self) -> usize {
        self.bytes.len() + self.entries.len() * size_of::<StoreKeyEntry>()
    }

    /// Iterates over the store keys, each with the id that it was added with.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], u32)> {
        self.entries.iter().map(|entry| (key_bytes(&self.bytes, entry), entry.id))
    }
}

#[inline(always)]
fn key_bytes<'a>(bytes: &'a [u8], entry: &StoreKeyEntry) -> &'a [u8] {
    &bytes[entry.offset..entry.offset + entry.len as usize]
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn keys_are_sorted_as_bytes() {
        for seed in 0..50 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let common = if seed % 2 == 0 { 0..0 } else { 2..18 };
            let mut keys = SortedStoreKeys::with_common_byte_range(common.clone());
            let mut plain: Vec<(Vec<u8>, u32)> = Vec::new();
            for group in 0..200 {
                let mut key: Vec<u8> = vec![0, rng.random_range(0..3)];
                key.resize(2 + common.len(), 7);
                // Use few distinct bytes, including zero, to get long common prefixes and keys that are prefixes of
                // others.
                key.extend((0..rng.random_range(0..24)).map(|_| rng.random_range(0..2u8)));
                keys.push(group, |out| out.extend_from_slice(&key));
                plain.push((key, group));
            }
            keys.sort();
            plain.sort();
            let sorted: Vec<&[u8]> = keys.iter().map(|(key, _)| key).collect();
            assert!(sorted.iter().zip(&plain).all(|(key, (same, _))| key == same), "seed {seed}");
            let at_home = |(key, group): (&[u8], u32)| plain.contains(&(key.to_vec(), group));
            assert!(keys.iter().all(at_home), "seed {seed}: a key has lost its group");
        }
    }
}
