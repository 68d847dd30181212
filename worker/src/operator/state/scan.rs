//! Reads a state store in chunks, so that restoring a large state needs little extra memory.

use crate::error::Result;
use crate::frame::BATCH_ROWS;
use crate::state::KeyedStateStore;

/// Reads a key range of a state store in chunks, so that the operator can use the store between them.
pub struct ChunkedStoreScan {
    from: Vec<u8>,
    to: Vec<u8>,
}

/// A chunk of key-value entries read from a state store.
type StoreChunk = Vec<(Vec<u8>, Vec<u8>)>;

impl ChunkedStoreScan {
    pub fn new(from: Vec<u8>, to: Vec<u8>) -> ChunkedStoreScan {
        ChunkedStoreScan { from, to }
    }

    pub fn over_all_keys() -> ChunkedStoreScan {
        // The upper bound sorts after every store key.
        ChunkedStoreScan::new(Vec::new(), vec![0xff; 32])
    }

    /// Returns the next chunk of entries that `is_wanted` accepts, or None at the end.
    pub fn next_chunk(
        &mut self,
        store: &mut dyn KeyedStateStore,
        mut is_wanted: impl FnMut(&[u8], &[u8]) -> Result<bool>,
    ) -> Result<Option<StoreChunk>> {
        let mut entries = StoreChunk::new();
        store.scan(&self.from, &self.to, &mut |key, value| {
            if is_wanted(key, value)? {
                entries.push((key.to_vec(), value.to_vec()));
            }
            Ok(entries.len() < BATCH_ROWS)
        })?;

        self.from = match entries.last() {
            // Resume at the smallest key after the last one.
            Some((last, _)) if entries.len() == BATCH_ROWS => [last, &[0][..]].concat(),
            // The scan has reached the end, so leave an empty range for the next call.
            _ => self.to.clone(),
        };
        Ok((!entries.is_empty()).then_some(entries))
    }
}
