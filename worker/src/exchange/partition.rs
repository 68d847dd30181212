//! Splits a batch by the subtask that owns each row's key group. Keeps its index buffers between batches.

use crate::error::{ErrorContext, Result};
use crate::frame::BATCH_ROWS;
use crate::keys::hash_rows;
use arrow_array::{RecordBatch, UInt32Array};
use arrow_buffer::ScalarBuffer;
use ef_columns::select::take_record_batch;
use ef_proto::features::CLUSTER;
use ef_proto::keys::{key_group, owner_of};

/// Splits a subtask's output batches by key group, into one batch for each receiving subtask.
pub struct KeyGroupPartitioner {
    keys: Vec<usize>,
    /// The subtask that owns each key group.
    owners: Vec<u32>,
    max_parallelism: u16,
    hashes: Vec<u64>,
    rows: Vec<Vec<u32>>,
}

impl KeyGroupPartitioner {
    pub fn new(keys: Vec<usize>, parallelism: u32, max_parallelism: u16) -> KeyGroupPartitioner {
        let rows = (0..parallelism).map(|_| Vec::new()).collect();
        let owners = (0..max_parallelism).map(|group| owner_of(group, parallelism, max_parallelism)).collect();
        KeyGroupPartitioner { keys, owners, max_parallelism, hashes: Vec::new(), rows }
    }

    /// Calls `each(subtask, rows)` for every subtask that gets rows, in order of subtasks; row order is kept.
    pub fn partition_batch(
        &mut self,
        batch: &RecordBatch,
        each: &mut dyn FnMut(usize, RecordBatch) -> Result<()>,
    ) -> Result<()> {
        self.partition_merged_batch(batch, &[], each)
    }

    /// Partitions the concatenation of batches that start at the rows `starts`. A subtask's rows are cut into batches of
    /// the usual size, but only there, so that the two rows of an update stay together.
    pub fn partition_merged_batch(
        &mut self,
        batch: &RecordBatch,
        starts: &[u32],
        each: &mut dyn FnMut(usize, RecordBatch) -> Result<()>,
    ) -> Result<()> {
        let columns: Vec<_> = self.keys.iter().map(|key| batch.column(*key).clone()).collect();
        hash_rows(&columns, &mut self.hashes)?;
        self.rows.iter_mut().for_each(Vec::clear);
        for (row, hash) in self.hashes.iter().enumerate() {
            let owner = self.owners[usize::from(key_group(*hash, self.max_parallelism))];
            self.rows[owner as usize].push(row as u32);
        }

        for (subtask, rows) in self.rows.iter().enumerate() {
            let mut remaining = rows.as_slice();
            while !remaining.is_empty() {
                let (rows, rest) = remaining.split_at(count_rows_of_next_part(remaining, starts));
                remaining = rest;
                if rows.len() == batch.num_rows() {
                    each(subtask, batch.clone())?;
                    continue;
                }
                let indices = UInt32Array::new(ScalarBuffer::from(rows.to_vec()), None);
                let part = take_record_batch(batch, &indices).internal(|| "partitioning a batch".into())?;
                each(subtask, part)?;
            }
        }
        Ok(())
    }
}

fn count_rows_of_next_part(rows: &[u32], starts: &[u32]) -> usize {
    if CLUSTER
        && let Some(first_excess_row) = rows.get(BATCH_ROWS)
        && let Some(cut) = starts.iter().rfind(|start| rows[0] < **start && *start <= first_excess_row)
    {
        return rows.partition_point(|row| row < cut);
    }
    rows.len()
}
