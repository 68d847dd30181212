//! Finds the column of a key. Keys are expected in the order of the last object; new ones are looked up and
//! remembered.

use std::collections::HashMap;

/// Maximum number of JSON keys without a column that are remembered, so that they can be skipped quickly.
const LEARNED_MAX: usize = 1024;
const LEARNED_KEY_BYTES: usize = 256;

/// A JSON object key as it appears in the input (`"name":`), with its first 16 bytes stored as integers and masks for
/// fast comparison.
#[derive(Debug)]
struct Key {
    text: Box<[u8]>,
    words: [u64; 2],
    masks: [u64; 2],
    is_seen: bool,
}

impl Key {
    fn new(name: &[u8]) -> Key {
        let text = [b"\"", name, b"\":"].concat();
        let mut bytes = [0; 16];
        let mut mask = [0; 16];
        for (at, byte) in text.iter().take(16).enumerate() {
            (bytes[at], mask[at]) = (*byte, 0xff);
        }
        let words = |b: [u8; 16]| {
            let wide = u128::from_le_bytes(b);
            [wide as u64, (wide >> 64) as u64]
        };
        Key { text: text.into(), words: words(bytes), masks: words(mask), is_seen: false }
    }

    fn name(&self) -> &[u8] {
        &self.text[1..self.text.len() - 2]
    }

    #[inline(always)]
    fn starts_at(&self, input: &[u8], offset: usize) -> bool {
        let Some(window) = input.get(offset..offset + 16) else {
            return input[offset..].starts_with(&self.text);
        };
        let low = u64::from_le_bytes(window[..8].try_into().expect("eight bytes"));
        let high = u64::from_le_bytes(window[8..].try_into().expect("eight bytes"));
        let same = (low & self.masks[0]) ^ self.words[0] | (high & self.masks[1]) ^ self.words[1];
        same == 0 && (self.text.len() <= 16 || input[offset + 16..].starts_with(&self.text[16..]))
    }
}

/// Maps the keys of a JSON object to table columns. It lists the columns' keys first, then keys without a column that
/// were seen before.
#[derive(Debug, Default)]
pub(crate) struct JsonKeyIndex {
    columns: usize,
    keys: Vec<Key>,
    lookup: HashMap<Box<[u8]>, usize, foldhash::fast::FixedState>,
    /// For each key of the last JSON object, in order: its index in the list of known keys.
    order: Vec<usize>,
    /// The buffer in which a key with escapes is decoded.
    pub scratch: Vec<u8>,
}

impl JsonKeyIndex {
    pub fn new<'a>(names: impl Iterator<Item = &'a str>) -> JsonKeyIndex {
        let mut this = JsonKeyIndex::default();
        for name in names {
            // A name that needs escapes in JSON never matches the fast byte comparison, and is always found through the hash map.
            this.lookup.entry(name.as_bytes().into()).or_insert(this.columns);
            this.keys.push(Key::new(name.as_bytes()));
            this.columns += 1;
        }
        this
    }

    /// The index of the column with this name.
    pub fn column(&self, name: &[u8]) -> Option<usize> {
        self.lookup.get(name).copied().filter(|index| *index < self.columns)
    }

    /// Like [`JsonKeyIndex::column`], and remembers that the input has this key.
    #[inline]
    pub fn record_key(&mut self, name: &[u8]) -> Option<usize> {
        self.learn_key(name).filter(|index| *index < self.columns)
    }

    /// The index of a key among the known ones. None: it is not remembered.
    #[inline]
    pub fn learn_key(&mut self, name: &[u8]) -> Option<usize> {
        let index = self.lookup.get(name).copied().or_else(|| self.add_key(name))?;
        self.keys[index].is_seen = true;
        Some(index)
    }

    #[cold]
    fn add_key(&mut self, name: &[u8]) -> Option<usize> {
        let index = self.keys.len();
        if index >= self.columns + LEARNED_MAX || name.len() > LEARNED_KEY_BYTES {
            return None;
        }

        self.lookup.insert(name.into(), index);
        self.keys.push(Key::new(name));
        Some(index)
    }

    /// Whether a column is filled by name, and the input has not had its key.
    pub fn is_unmatched(&self, column: usize) -> bool {
        column < self.columns && !self.keys[column].is_seen && !self.keys[column].name().is_empty()
    }

    pub fn list_seen(&self) -> impl Iterator<Item = &[u8]> {
        self.keys.iter().filter(|key| key.is_seen).map(Key::name)
    }

    /// Tests whether the key that the last object had at `position` starts at `offset`. If so, returns its length in the input
    /// and its column.
    #[inline(always)]
    pub fn match_expected_key(&self, input: &[u8], offset: usize, position: usize) -> Option<(usize, Option<usize>)> {
        let index = *self.order.get(position)?;
        let key = &self.keys[index];
        if !key.starts_at(input, offset) {
            return None;
        }
        Some((key.text.len(), (index < self.columns).then_some(index)))
    }

    /// Expects the known key `index` at `position` from now on, and returns its column.
    pub fn expect_key(&mut self, index: usize, position: usize) -> Option<usize> {
        if position < self.order.len() {
            self.order[position] = index;
        } else if position == self.order.len() && position < self.columns + LEARNED_MAX {
            self.order.push(index);
        }
        (index < self.columns).then_some(index)
    }
}
