//! Lets the sink keep thousands of files open: it buffers their rows together, and holds no descriptors for them.

use crate::error::{ErrorContext, Result};
use arrow_array::RecordBatch;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;

/// A file that is open only during each write.
pub struct ReopenedFile(pub PathBuf);

impl Write for ReopenedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        File::options().append(true).open(&self.0)?.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The rows of the partitions that have no encoders of their own, which would take far more memory.
#[derive(Default)]
pub struct PartitionSpool {
    batches: Vec<RecordBatch>,
    /// The batch and the row of each partition's rows, by its folders.
    pub partitions: BTreeMap<String, Vec<(usize, usize)>>,
    pub bytes: usize,
}

impl PartitionSpool {
    pub fn add(&mut self, batch: &RecordBatch, partitions: Vec<(String, Vec<u32>)>) {
        if partitions.is_empty() {
            return;
        }

        for (folders, rows) in partitions {
            self.bytes += rows.len() * size_of::<(usize, usize)>();
            self.partitions
                .entry(folders)
                .or_default()
                .extend(rows.into_iter().map(|row| (self.batches.len(), row as usize)));
        }
        self.bytes += batch.get_array_memory_size();
        self.batches.push(batch.clone());
    }

    pub fn gather_rows(&self, rows: &[(usize, usize)]) -> Result<RecordBatch> {
        // Only the batches with rows are passed, because each costs time.
        let mut batches = Vec::new();
        let mut indices = Vec::with_capacity(rows.len());
        for run in rows.chunk_by(|a, b| a.0 == b.0) {
            indices.extend(run.iter().map(|(_, row)| (batches.len(), *row)));
            batches.push(&self.batches[run[0].0]);
        }
        arrow_select::interleave::interleave_record_batch(&batches, &indices)
            .internal(|| "cannot select the rows of a partition".into())
    }
}
