//! Splits a batch by the subtask that owns each row's key group. Keeps its index buffers between batches.

use crate::error::{ErrorContext, Result};
use crate::keys::hash_rows;
use arrow_array::{RecordBatch, UInt32Array};
use arrow_buffer::ScalarBuffer;
use ef_columns::select::take_record_batch;
use ef_proto::keys::{key_group, owner_of};

/// Splits a subtask's output batches by key group, into one batch for each receiving subtask.
pub struct KeyGroupPartitioner {
    keys: Vec<usize>,
    parallelism: u32,
    max_parallelism: u16,
    hashes: Vec<u64>,
    rows: Vec<Vec<u32>>,
}

impl KeyGroupPartitioner {
    pub fn new(keys: Vec<usize>, parallelism: u32, max_parallelism: u16) -> KeyGroupPartitioner {
        let rows = (0..parallelism).map(|_| Vec::new()).collect();
        KeyGroupPartitioner { keys, parallelism, max_parallelism, hashes: Vec::new(), rows }
    }

    /// Calls `each(subtask, rows)` for every subtask that gets rows, in order of subtasks; row order is kept.
    pub fn partition_batch(
        &mut self,
        batch: &RecordBatch,
        each: &mut dyn FnMut(usize, RecordBatch) -> Result<()>,
    ) -> Result<()> {
        let columns: Vec<_> = self.keys.iter().map(|key| batch.column(*key).clone()).collect();
        hash_rows(&columns, &mut self.hashes)?;
        self.rows.iter_mut().for_each(Vec::clear);
        for (row, hash) in self.hashes.iter().enumerate() {
            let owner = owner_of(key_group(*hash, self.max_parallelism), self.parallelism, self.max_parallelism);
            self.rows[owner as usize].push(row as u32);
        }

        for (subtask, rows) in self.rows.iter_mut().enumerate() {
            if rows.is_empty() {
                continue;
            }
            if rows.len() == batch.num_rows() {
                each(subtask, batch.clone())?;
                continue;
            }
            let indices = UInt32Array::new(ScalarBuffer::from(rows.clone()), None);
            let part = take_record_batch(batch, &indices).internal(|| "partitioning a batch".into())?;
            each(subtask, part)?;
        }
        Ok(())
    }
}
