//! Child entries: parts of one key's state that a disk store holds apart from the key's main value, so that an operator
//! can read or write one part of a large state. Examples are a segment of buffered rows and one DISTINCT value.
//!
//! Store key: key group (u16 BE), `0xFE`, the key's length (one byte, or `0xFF` and u32 BE), the key's bytes, and a
//! suffix that the operator chooses. No encoded key starts with `0xFE`, so these never collide with main values.

use super::scan::ChunkedStoreScan;
use crate::error::{Error, Result};
use crate::state::KeyedStateStore;

const KEY_GROUP_BYTES: usize = 2;
const CHILD_MARKER: u8 = 0xFE;
const LONG_KEY_MARKER: u8 = 0xFF;

/// The parts of a child entry's store key.
pub struct ChildKey<'a> {
    /// The encoded key that the entry belongs to.
    pub parent: &'a [u8],
    pub suffix: &'a [u8],
}

pub fn is_child_key(store_key: &[u8]) -> bool {
    store_key.get(KEY_GROUP_BYTES) == Some(&CHILD_MARKER)
}

/// Splits the store key of a child entry. None for any other entry.
pub fn parse_child_key(store_key: &[u8]) -> Result<Option<ChildKey<'_>>> {
    let parts = match store_key {
        [_, _, CHILD_MARKER, LONG_KEY_MARKER, rest @ ..] => rest
            .split_first_chunk()
            .and_then(|(length, rest)| rest.split_at_checked(u32::from_be_bytes(*length) as usize)),
        [_, _, CHILD_MARKER, length, rest @ ..] => rest.split_at_checked(usize::from(*length)),
        _ => return Ok(None),
    };

    let (parent, suffix) = parts.ok_or_else(|| Error::corrupt("a key of an operator's state is cut short"))?;
    Ok(Some(ChildKey { parent, suffix }))
}

/// Appends the bytes that the store keys of all children of one key start with.
pub(super) fn encode_prefix(key_group: u16, encode_parent: impl FnOnce(&mut Vec<u8>), out: &mut Vec<u8>) {
    out.extend_from_slice(&key_group.to_be_bytes());
    out.extend_from_slice(&[CHILD_MARKER, LONG_KEY_MARKER]);

    let parent_start = out.len();
    encode_parent(out);
    let length = out.len() - parent_start;
    if length < usize::from(LONG_KEY_MARKER) {
        out[parent_start - 1] = length as u8;
    } else {
        out.extend_from_slice(&(length as u32).to_be_bytes());
        out[parent_start..].rotate_right(size_of::<u32>());
    }
}

/// Returns the smallest store key after all those that start with `prefix`.
pub fn end_of_prefix(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while end.pop_if(|byte| *byte == u8::MAX).is_some() {}
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end
}

/// Deletes all entries that start with `prefix`, one by one: RocksDB's reads slow down with every range tombstone.
pub(super) fn delete_all(prefix: &[u8], store: &mut dyn KeyedStateStore) -> Result<()> {
    let mut scan = ChunkedStoreScan::new(prefix.to_vec(), end_of_prefix(prefix));
    while let Some(entries) = scan.next_chunk(store, |_, _| Ok(true))? {
        entries.iter().try_for_each(|(key, _)| store.delete(key))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn children_are_within_the_range_of_their_own_key_only() {
        let parents = [0, 1, 2, 254, 255, 256, 70_000].map(|length| vec![0xFF; length]);
        let prefixes = parents.each_ref().map(|parent| {
            let mut prefix = Vec::new();
            encode_prefix(7, |out| out.extend_from_slice(parent), &mut prefix);
            prefix
        });

        for (parent, prefix) in parents.iter().zip(&prefixes) {
            let store_key = [prefix, &[0xFF, 0xFF][..]].concat();
            let child = parse_child_key(&store_key).unwrap().unwrap();
            assert_eq!((child.parent, child.suffix), (&parent[..], &[0xFF, 0xFF][..]));

            let owners = prefixes.iter().filter(|other| **other <= store_key && store_key < end_of_prefix(other));
            assert!(owners.eq([prefix]));
        }
    }
}
