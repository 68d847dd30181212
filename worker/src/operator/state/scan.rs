//! Reads a state store in chunks, so that restoring a large state needs little extra memory.

use crate::error::Result;
use crate::frame::BATCH_ROWS;
use crate::state::KeyedStateStore;

/// Reads a key range of a state store in chunks, so that the operator can use the store between them.
pub struct ChunkedStoreScan {
    from: Vec<u8>,
    to: Vec<u8>,
}

/// The bytes of entries, wanted or not, after which a chunk ends.
const VISITED_BYTES_MAX: usize = 2 << 20;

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

    /// Returns the next chunk of entries that `is_wanted` accepts, or None at the end. A chunk may be empty.
    pub fn next_chunk(
        &mut self,
        store: &mut dyn KeyedStateStore,
        mut is_wanted: impl FnMut(&[u8], &[u8]) -> Result<bool>,
    ) -> Result<Option<StoreChunk>> {
        let mut entries = StoreChunk::new();
        let mut visited_bytes = 0;
        let mut next_key = None;
        store.scan(&self.from, &self.to, &mut |key, value| {
            if entries.len() == BATCH_ROWS || visited_bytes >= VISITED_BYTES_MAX {
                next_key = Some(key.to_vec());
                return Ok(false);
            }

            visited_bytes += key.len() + value.len();
            if is_wanted(key, value)? {
                entries.push((key.to_vec(), value.to_vec()));
            }
            Ok(true)
        })?;

        let is_finished = next_key.is_none() && entries.is_empty();
        // At the end, leave an empty range for the next call.
        self.from = next_key.unwrap_or_else(|| self.to.clone());
        Ok((!is_finished).then_some(entries))
    }
}
