//! A scratch file with the rows of one join input, partitioned by the hash of their keys. It exists only while a window
//! fires, and consists of chunks like those in the state store.

use crate::error::{ErrorContext, Result};
use crate::operator::value_bytes::{put_bytes, take_slice};
use crate::state::{KeyedStateStore, ScratchFile};
use ef_proto::keys::hash_u64;
use std::io::{Read, Seek, SeekFrom, Write};

pub const PARTITION_COUNT: usize = 16;

/// Partitioned rows. All are appended before the first is read.
pub struct PartitionFile {
    file: Box<dyn ScratchFile>,
    file_bytes: u64,
    partitions: [PartitionIndex; PARTITION_COUNT],
}

#[derive(Default)]
struct PartitionIndex {
    /// The offset and length of each chunk.
    chunks: Vec<(u64, usize)>,
    first_hash: Option<u64>,
    has_several_hashes: bool,
}

impl PartitionFile {
    pub fn create(store: &mut dyn KeyedStateStore) -> Result<PartitionFile> {
        let file = store.create_scratch_file().unavailable(describe_failure)?;
        Ok(PartitionFile { file, file_bytes: 0, partitions: Default::default() })
    }

    /// Appends encoded rows, given the hash of each. Another `seed` partitions them differently.
    pub fn append_rows(&mut self, mut rows: &[u8], hashes: &[u64], seed: u64) -> Result<()> {
        let mut chunks: [Vec<u8>; PARTITION_COUNT] = Default::default();
        for hash in hashes {
            let index = hash_u64(hash.wrapping_add(seed)) as usize % PARTITION_COUNT;
            put_bytes(take_slice(&mut rows)?, &mut chunks[index]);

            let partition = &mut self.partitions[index];
            partition.has_several_hashes |= *partition.first_hash.get_or_insert(*hash) != *hash;
        }
        assert!(rows.is_empty(), "each row has a hash");

        for (partition, chunk) in self.partitions.iter_mut().zip(chunks).filter(|(_, chunk)| !chunk.is_empty()) {
            self.file.write_all(&chunk).unavailable(describe_failure)?;
            partition.chunks.push((self.file_bytes, chunk.len()));
            self.file_bytes += chunk.len() as u64;
        }
        Ok(())
    }

    pub fn has_rows(&self, index: usize) -> bool {
        !self.partitions[index].chunks.is_empty()
    }

    /// Whether all rows of a partition, in both files, have one hash. Then no split can separate them.
    pub fn has_same_sole_hash(&self, other: &PartitionFile, index: usize) -> bool {
        let ours = &self.partitions[index];
        let theirs = &other.partitions[index];
        !ours.has_several_hashes && !theirs.has_several_hashes && ours.first_hash == theirs.first_hash
    }

    /// Reads a partition's chunks until `block` exceeds `block_bytes`. Returns the next chunk, if there is one.
    pub fn read_block(
        &mut self,
        index: usize,
        first_chunk: u64,
        block_bytes: usize,
        block: &mut Vec<u8>,
    ) -> Result<Option<u64>> {
        for (&(offset, length), chunk) in
            self.partitions[index].chunks[first_chunk as usize..].iter().zip(first_chunk..)
        {
            let start = block.len();
            if start > block_bytes {
                return Ok(Some(chunk));
            }

            block.resize(start + length, 0);
            self.file.seek(SeekFrom::Start(offset)).unavailable(describe_failure)?;
            self.file.read_exact(&mut block[start..]).unavailable(describe_failure)?;
        }
        Ok(None)
    }
}

fn describe_failure() -> String {
    "cannot keep the rows of a window join in the worker's scratch directory".into()
}
