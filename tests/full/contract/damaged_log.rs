//! The log that a connector keeps on its job's disk, as the clauses for damage see it.

use crate::full::damage::{Damage, has_extension, list_files};
use anyhow::{Context, Result, ensure};
use ef_worker::journal::ChunkHeader;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The job's only log, which is short enough to have a single file.
pub struct StoredLog {
    path: PathBuf,
    /// The offset and header of each chunk with records.
    chunks: Vec<(usize, ChunkHeader)>,
}

impl StoredLog {
    /// `directory`: the job's working directory.
    pub fn read(directory: &Path) -> Result<StoredLog> {
        let durable = directory.join("state/.edgeflow-durable");
        ensure!(durable.exists(), "the job has no log");
        let path =
            list_files(&durable).into_iter().find(|path| has_extension(path, "log")).context("the log has no file")?;

        let bytes = std::fs::read(&path)?;
        let chunks = (0..bytes.len()).filter_map(|at| Some((at, ChunkHeader::read(&bytes[at..])?)));
        Ok(StoredLog { chunks: chunks.filter(|(_, header)| header.count > 0).collect(), path })
    }

    /// The number after the last record.
    pub fn end(&self) -> u64 {
        self.chunks.last().map_or(0, |(_, header)| header.end())
    }

    /// Flips one bit in each chunk of these records.
    pub fn damage(&self, records: &Range<u64>) {
        for (at, header) in self.chunks.iter().filter(|(_, header)| records.contains(&header.first)) {
            Damage::FlipBit { at: at + header.bytes - 1, bit: 0 }.apply(&self.path);
        }
    }
}
