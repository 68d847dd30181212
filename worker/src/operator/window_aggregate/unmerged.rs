//! Lets the global phase emit a window without a key table, if all its partial results arrive in one batch. That is usual
//! when subtasks read different splits of a file, because each split has its own range of time.
//!
//! A slice that is a whole window keeps its first batch as columns. A second batch, a checkpoint or a spill merges them
//! into the slice's tables, so they are never stored.

use crate::error::{ErrorContext, Result};
use crate::frame::BATCH_ROWS;
use crate::keys::KeyHashIndex;
use arrow_array::{Array, ArrayRef};

/// A batch of partial results with distinct keys.
pub struct UnmergedPartials {
    pub keys: Vec<ArrayRef>,
    pub hashes: Vec<u64>,
    /// The columns that follow the keys.
    pub states: Vec<ArrayRef>,
    pub memory_bytes: usize,
}

impl UnmergedPartials {
    /// Returns None if the rows cannot be emitted as they are. `index` is only a buffer.
    pub fn try_keep_batch(
        keys: &[ArrayRef],
        hashes: &[u64],
        states: &[ArrayRef],
        index: &mut KeyHashIndex,
    ) -> Result<Option<Box<UnmergedPartials>>> {
        if keys.is_empty() || hashes.len() > BATCH_ROWS || has_equal_hashes(hashes, index) {
            return Ok(None);
        }

        // Columns from another worker share one buffer, which must count only once.
        let mut memory_bytes = size_of_val(hashes);
        for column in keys.iter().chain(states) {
            memory_bytes += column.to_data().get_slice_memory_size().internal(|| "measuring partial results".into())?;
        }

        let partials =
            UnmergedPartials { keys: keys.to_vec(), hashes: hashes.to_vec(), states: states.to_vec(), memory_bytes };
        Ok(Some(Box::new(partials)))
    }
}

/// An exchange or a bridge may combine several flushes of a slice into one batch.
fn has_equal_hashes(hashes: &[u64], index: &mut KeyHashIndex) -> bool {
    index.clear();
    for (hash, row) in hashes.iter().zip(0..) {
        if index.find(*hash, |earlier_row| hashes[earlier_row as usize] == *hash).is_some() {
            return true;
        }
        index.insert(*hash, row);
    }
    false
}
