//! The child entries of a split set. A key's suffix is the aggregate's index (u16 BE), the entry's kind, and a value.
//!
//! - Kind 0, one value. The entry has the value's row count (i64 LE), or no bytes if that is 1.
//! - Kind 1, a page. The entry has ascending values, encoded as in a whole set, and the key has the last of them.
//!
//! Numbers in keys are big endian with the sign flipped, and inverted for MAX. Strings are plain for MIN. For MAX they
//! are inverted, with 0 after each `0xFF` and two `0xFF` at the end. So a scan finds the next extreme first. Other
//! functions prefix the length (one byte, or `0xFF` and u32 BE), so that `id-10` follows `id-9`.

use super::rules::SetFunction;
use crate::error::{Error, Result};
use crate::operator::accumulate::value_types::{AccumulatorValue, read_bytes};
use crate::operator::inline_bytes::InlineBytes;
use crate::operator::state::children::end_of_prefix;
use std::cmp::Ordering;

/// The length of the aggregate's index, with which the suffix of each child key starts.
pub const AGGREGATE_INDEX_BYTES: usize = 2;

#[derive(Clone, Copy)]
pub enum EntryKind {
    Single = 0,
    Page = 1,
}

/// Builds and parses the store keys of one set.
pub struct SetKeys {
    buffer: Vec<u8>,
    prefix_bytes: usize,
    function: SetFunction,
}

impl SetKeys {
    pub fn new(mut child_prefix: Vec<u8>, aggregate_index: u16, function: SetFunction) -> SetKeys {
        child_prefix.extend_from_slice(&aggregate_index.to_be_bytes());
        SetKeys { prefix_bytes: child_prefix.len(), buffer: child_prefix, function }
    }

    pub fn encode(&mut self, kind: EntryKind, value: &impl SetValue) -> &[u8] {
        self.buffer.truncate(self.prefix_bytes);
        self.buffer.push(kind as u8);
        value.encode_key(self.function, &mut self.buffer);
        &self.buffer
    }

    pub fn decode<V: SetValue>(&self, store_key: &[u8]) -> Result<V> {
        let value = store_key.get(self.prefix_bytes + 1..).and_then(|bytes| V::decode_key(bytes, self.function));
        value.ok_or_else(|| Error::corrupt("a key of an aggregate's values cannot be decoded"))
    }

    pub fn range_start(&self, kind: EntryKind) -> Vec<u8> {
        [&self.buffer[..self.prefix_bytes], &[kind as u8]].concat()
    }

    pub fn range_end(&self, kind: EntryKind) -> Vec<u8> {
        end_of_prefix(&self.range_start(kind))
    }
}

pub fn decode_row_count(mut entry: &[u8]) -> Result<i64> {
    if entry.is_empty() { Ok(1) } else { read_bytes(&mut entry).map(i64::from_le_bytes) }
}

pub fn decode_page<V: SetValue>(mut page: &[u8]) -> Result<Vec<V>> {
    std::iter::from_fn(|| (!page.is_empty()).then(|| V::decode(&mut page))).collect()
}

/// A value that can be part of a store key.
pub trait SetValue: AccumulatorValue {
    fn encode_key(&self, function: SetFunction, out: &mut Vec<u8>);
    fn decode_key(bytes: &[u8], function: SetFunction) -> Option<Self>;

    /// The order of the keys of all functions but MIN and MAX.
    fn compare_shortest_first(&self, other: &Self) -> Ordering {
        self.as_bytes().map(<[u8]>::len).cmp(&other.as_bytes().map(<[u8]>::len)).then_with(|| self.cmp(other))
    }

    /// About how many values fit between this one and a later one. It affects only speed.
    fn estimate_distance_to(&self, later: &Self) -> f64;

    fn compare_keys(&self, other: &Self, function: SetFunction) -> Ordering {
        match function {
            SetFunction::Min => self.cmp(other),
            SetFunction::Max => other.cmp(self),
            _ => self.compare_shortest_first(other),
        }
    }
}

macro_rules! integer_set_value {
    ($ty:ty) => {
        impl SetValue for $ty {
            fn estimate_distance_to(&self, later: &$ty) -> f64 {
                self.abs_diff(*later) as f64
            }

            fn encode_key(&self, function: SetFunction, out: &mut Vec<u8>) {
                let flipped_bits = if function == SetFunction::Max { <$ty>::MAX } else { <$ty>::MIN };
                out.extend_from_slice(&(self ^ flipped_bits).to_be_bytes());
            }

            fn decode_key(bytes: &[u8], function: SetFunction) -> Option<$ty> {
                let flipped_bits = if function == SetFunction::Max { <$ty>::MAX } else { <$ty>::MIN };
                Some(<$ty>::from_be_bytes(bytes.try_into().ok()?) ^ flipped_bits)
            }
        }
    };
}

integer_set_value!(i64);
integer_set_value!(i128);

impl SetValue for InlineBytes {
    /// Reads the strings as numbers in which digits are decimal, so that `id-199` is next to `id-200`.
    fn estimate_distance_to(&self, later: &InlineBytes) -> f64 {
        if self.len() != later.len() {
            return f64::INFINITY;
        }

        let byte_pairs = self.iter().zip(later.iter()).skip_while(|(own, other)| own == other);
        byte_pairs.fold(0.0, |distance, (own, other)| {
            let radix = if own.is_ascii_digit() && other.is_ascii_digit() { 10.0 } else { 256.0 };
            distance * radix + (f64::from(*other) - f64::from(*own))
        })
    }

    fn encode_key(&self, function: SetFunction, out: &mut Vec<u8>) {
        match function {
            SetFunction::Max => return encode_descending(self, out),
            SetFunction::Min => {}
            _ if self.len() < 0xFF => out.push(self.len() as u8),
            _ => {
                out.push(0xFF);
                out.extend_from_slice(&(self.len() as u32).to_be_bytes());
            }
        }
        out.extend_from_slice(self);
    }

    fn decode_key(bytes: &[u8], function: SetFunction) -> Option<InlineBytes> {
        match (function, bytes) {
            (SetFunction::Max, _) => decode_descending(bytes),
            (SetFunction::Min, value) | (_, [0xFF, _, _, _, _, value @ ..] | [0..=0xFE, value @ ..]) => {
                Some(value.into())
            }
            _ => None,
        }
    }
}

fn encode_descending(value: &[u8], out: &mut Vec<u8>) {
    for byte in value {
        out.push(!byte);
        if *byte == 0 {
            out.push(0);
        }
    }
    out.extend_from_slice(&[0xFF, 0xFF]);
}

fn decode_descending(bytes: &[u8]) -> Option<InlineBytes> {
    let mut value = Vec::new();
    let mut remaining = bytes.strip_suffix(&[0xFF, 0xFF])?.iter();
    while let Some(byte) = remaining.next() {
        value.push(!byte);
        if *byte == 0xFF {
            remaining.next()?;
        }
    }
    Some(value.as_slice().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_keys<V: SetValue>(values: &[V]) {
        for function in [SetFunction::Count, SetFunction::Min, SetFunction::Max] {
            let mut keys = SetKeys::new(vec![7], 255, function);
            for value in values {
                let key = keys.encode(EntryKind::Single, value).to_vec();
                assert!(keys.decode::<V>(&key).unwrap() == *value);
                assert!((keys.range_start(EntryKind::Single)..keys.range_end(EntryKind::Single)).contains(&key));
                for other in values {
                    assert_eq!(key[..].cmp(keys.encode(EntryKind::Single, other)), value.compare_keys(other, function));
                }
            }
        }
    }

    #[test]
    fn keys_sort_as_their_values_and_decode_to_them() {
        check_keys(&[i64::MIN, -1, 0, 1, 256, i64::MAX]);
        check_keys(&[i128::MIN, -1, 0, 1, 256, i128::MAX]);

        let mut strings: Vec<InlineBytes> = vec![[0, 255][..].into(), [255, 0][..].into()];
        for length in [0, 1, 2, 254, 255, 256] {
            strings.extend([0, 1, 255].map(|byte| InlineBytes::from(&vec![byte; length][..])));
        }
        check_keys(&strings);
    }
}
