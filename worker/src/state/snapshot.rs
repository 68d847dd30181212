//! The format of `KeyedStateLayout::Entries`: key-value entries in compressed, checked blocks.
//!
//! `EFST`, version, then blocks: raw bytes, stored bytes, entries (u32 each), crc32 of these and of the stored bytes,
//! then the stored bytes (zstd). A raw block is a run of (key length, value length: u32, key, value). A block without
//! entries ends the file; its raw bytes hold the number of all entries, so that a missing block is noticed. All
//! numbers are little endian. Entries keep the order in which they were written.

use super::StoreVisitor;
use crate::error::{Error, ErrorContext, Result};
use bytes::{Buf, Bytes};
use std::io::{ErrorKind, Read};

const MAGIC: &[u8; 5] = b"EFST\x01";
/// The size of a compression block: small enough for a reader's memory, and large enough for zstd.
const BLOCK_BYTES: usize = 256 << 10;
/// A block's header has three counts, which the checksum covers, and then the checksum.
const HEADER_COUNTS_BYTES: usize = 3 * size_of::<u32>();
const HEADER_BYTES: usize = HEADER_COUNTS_BYTES + size_of::<u32>();
/// The size limit of a snapshot file, so that it can be uploaded in a single part.
const FILE_BYTES_MAX: usize = 48 << 20;
/// The maximum entry size. It bounds the size of a valid block, which protects the reader from a corrupt length.
const ENTRY_BYTES_MAX: usize = 256 << 20;

/// Writes state entries into compressed in-memory files of bounded size.
pub struct SnapshotFileWriter {
    files: Vec<Bytes>,
    file: Vec<u8>,
    block: Vec<u8>,
    block_entries: u32,
    file_entries: u64,
    compressor: zstd::bulk::Compressor<'static>,
}

impl SnapshotFileWriter {
    pub fn new() -> Result<SnapshotFileWriter> {
        let compressor = zstd::bulk::Compressor::new(1).internal(|| "cannot set up zstd".into())?;
        Ok(SnapshotFileWriter {
            files: Vec::new(),
            file: Vec::new(),
            block: Vec::new(),
            block_entries: 0,
            file_entries: 0,
            compressor,
        })
    }

    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        if key.len() + value.len() > ENTRY_BYTES_MAX {
            return Err(Error::invalid(format!(
                "a state entry of {} bytes is too large; at most {ENTRY_BYTES_MAX} bytes are possible",
                key.len() + value.len()
            )));
        }

        self.block.extend_from_slice(&(key.len() as u32).to_le_bytes());
        self.block.extend_from_slice(&(value.len() as u32).to_le_bytes());
        self.block.extend_from_slice(key);
        self.block.extend_from_slice(value);
        self.block_entries += 1;
        if self.block.len() >= BLOCK_BYTES {
            self.end_block()?;
            if self.file.len() >= FILE_BYTES_MAX {
                self.end_file()?;
            }
        }
        Ok(())
    }

    /// Returns the written files; none if there were no entries.
    pub fn finish(mut self) -> Result<Vec<Bytes>> {
        self.end_block()?;
        self.end_file()?;
        Ok(self.files)
    }

    /// Bytes of memory held.
    pub fn memory_bytes(&self) -> usize {
        self.files.iter().map(Bytes::len).sum::<usize>() + self.file.capacity() + self.block.capacity()
    }

    fn end_block(&mut self) -> Result<()> {
        if self.block_entries > 0 {
            self.write_block(self.block_entries)?;
            self.file_entries += u64::from(self.block_entries);
            self.block_entries = 0;
        }
        Ok(())
    }

    fn end_file(&mut self) -> Result<()> {
        if self.file_entries > 0 {
            // The end marker is a block of 0 entries that holds the file's entry count.
            self.block.extend_from_slice(&self.file_entries.to_le_bytes());
            self.write_block(0)?;
            self.file_entries = 0;
            self.files.push(Bytes::from(std::mem::take(&mut self.file)));
        }
        Ok(())
    }

    /// Compresses `block` to the end of `file` and empties it.
    fn write_block(&mut self, entries: u32) -> Result<()> {
        if self.file.is_empty() {
            self.file.extend_from_slice(MAGIC);
        }

        let stored = self.compressor.compress(&self.block).internal(|| "cannot compress a block of state".into())?;
        let header = encode_block_header(self.block.len() as u32, stored.len() as u32, entries);
        let crc = compute_block_crc32(&header, &stored);

        self.file.extend_from_slice(&header);
        self.file.extend_from_slice(&crc.to_le_bytes());
        self.file.extend_from_slice(&stored);
        self.block.clear();
        Ok(())
    }
}

fn encode_block_header(raw_bytes: u32, stored_bytes: u32, entries: u32) -> [u8; HEADER_COUNTS_BYTES] {
    let mut header = [0; HEADER_COUNTS_BYTES];
    header[..4].copy_from_slice(&raw_bytes.to_le_bytes());
    header[4..8].copy_from_slice(&stored_bytes.to_le_bytes());
    header[8..].copy_from_slice(&entries.to_le_bytes());
    header
}

fn compute_block_crc32(header: &[u8], stored: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(header);
    crc.update(stored);
    crc.finalize()
}

/// Reads one file entry by entry, and returns false if the visitor stopped early. `name` is used in error messages.
pub fn read_entries(mut file: impl Read, name: &str, visit: StoreVisitor<'_>) -> Result<bool> {
    let mut magic = [0; MAGIC.len()];
    read_exact(&mut file, name, &mut magic)?;
    if &magic != MAGIC {
        return Err(damaged_file_error(name, "the file does not start with `EFST` and version 1"));
    }

    let mut compressed = Vec::new();
    let mut block = Vec::new();
    let mut entries_read = 0u64;
    loop {
        let entry_count = read_block(&mut file, name, entries_read, &mut compressed, &mut block)?;
        if entry_count == 0 {
            // The last block holds the number of entries that were written.
            if block == entries_read.to_le_bytes() {
                return Ok(true);
            }
            let reason =
                format!("the file holds {entries_read} entries, which differs from the number that was written");
            return Err(damaged_file_error(name, &reason));
        }

        let mut rest = block.as_slice();
        for _ in 0..entry_count {
            let Some((key, value)) = split_off_key_and_value(&mut rest) else {
                return Err(damaged_file_error(name, "a key-value entry is cut short"));
            };
            if !visit(key, value)? {
                return Ok(false);
            }
        }
        entries_read += u64::from(entry_count);
    }
}

/// Reads and verifies the next block, and decompresses it into `block`. Returns the number of its entries.
fn read_block(
    file: &mut dyn Read,
    name: &str,
    entries_read: u64,
    compressed: &mut Vec<u8>,
    block: &mut Vec<u8>,
) -> Result<u32> {
    const BLOCK_BYTES_MAX: usize = ENTRY_BYTES_MAX + 2 * BLOCK_BYTES;

    let mut header = [0; HEADER_BYTES];
    read_exact(file, name, &mut header)?;
    let mut fields: &[u8] = &header;
    let raw_bytes = fields.get_u32_le();
    let stored_bytes = fields.get_u32_le();
    let entry_count = fields.get_u32_le();
    let checksum = fields.get_u32_le();
    if raw_bytes as usize > BLOCK_BYTES_MAX || stored_bytes as usize > BLOCK_BYTES_MAX {
        let reason = format!("a block's header declares {raw_bytes} bytes, more than a valid block can have");
        return Err(damaged_file_error(name, &reason));
    }

    compressed.resize(stored_bytes as usize, 0);
    read_exact(file, name, compressed)?;
    if compute_block_crc32(&header[..HEADER_COUNTS_BYTES], compressed) != checksum {
        let reason = format!("the crc32 of the block after entry {entries_read} does not match");
        return Err(damaged_file_error(name, &reason));
    }

    block.clear();
    block.reserve(raw_bytes as usize);
    zstd::bulk::Decompressor::new()
        .and_then(|mut zstd| zstd.decompress_to_buffer(compressed, block))
        .map_err(|e| damaged_file_error(name, &e.to_string()))?;
    Ok(entry_count)
}

fn read_exact(file: &mut dyn Read, name: &str, buffer: &mut [u8]) -> Result<()> {
    file.read_exact(buffer).map_err(|e| match e.kind() {
        ErrorKind::UnexpectedEof => damaged_file_error(name, "the file is cut short"),
        _ => Error::new(crate::error::ErrorCode::Unavailable, format!("cannot read state file `{name}`: {e}")),
    })
}

fn damaged_file_error(name: &str, reason: &str) -> Error {
    Error::corrupt(format!("state file `{name}` is damaged: {reason}"))
}

fn split_off_key_and_value<'a>(rest: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let (key_bytes, tail) = rest.split_first_chunk()?;
    let (value_bytes, tail) = tail.split_first_chunk()?;
    let (key, tail) = tail.split_at_checked(u32::from_le_bytes(*key_bytes) as usize)?;
    let (value, tail) = tail.split_at_checked(u32::from_le_bytes(*value_bytes) as usize)?;
    *rest = tail;
    Some((key, value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    type Entries = Vec<(Vec<u8>, Vec<u8>)>;

    fn write(entries: &Entries) -> Vec<Bytes> {
        let mut writer = SnapshotFileWriter::new().expect("zstd is there");
        entries.iter().for_each(|(key, value)| writer.put(key, value).expect("memory only"));
        writer.finish().expect("memory only")
    }

    fn read_all(files: &[impl AsRef<[u8]>]) -> Result<Entries> {
        let mut found = Vec::new();
        for file in files {
            read_entries(file.as_ref(), "test", &mut |key, value| {
                found.push((key.to_vec(), value.to_vec()));
                Ok(true)
            })?;
        }
        Ok(found)
    }

    fn entries() -> impl Strategy<Value = Entries> {
        let bytes = || prop::collection::vec(any::<u8>(), 0..20);
        prop::collection::vec((bytes(), bytes()), 0..12)
    }

    proptest! {
        #[test]
        fn entries_read_back_in_order(entries in entries()) {
            prop_assert_eq!(read_all(&write(&entries)), Ok(entries));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(crate::testing::count_seeds(256) as u32))]

        #[test]
        fn every_flipped_or_missing_byte_is_detected(entries in entries(), flip in 1..=255u8) {
            for file in write(&entries) {
                let mut file = file.to_vec();
                for at in 0..file.len() {
                    file[at] ^= flip;
                    prop_assert!(read_all(&[&file]).is_err(), "byte {at}");
                    file[at] ^= flip;
                    prop_assert!(read_all(&[&file[..at]]).is_err(), "cut at {at}");
                }
            }
        }
    }

    #[test]
    fn many_blocks_read_back() {
        let entries: Entries = (0..50_000u32).map(|i| (i.to_be_bytes().into(), vec![i as u8; 40])).collect();
        assert!(read_all(&write(&entries)).expect("just written") == entries);
    }

    #[test]
    fn missing_block_is_detected() {
        let entries: Entries = (0..50_000u32).map(|i| (i.to_be_bytes().into(), vec![i as u8; 40])).collect();
        let file = write(&entries).remove(0);
        let stored = u32::from_le_bytes([file[9], file[10], file[11], file[12]]) as usize;
        let without_first = [MAGIC, &file[MAGIC.len() + HEADER_BYTES + stored..]].concat();
        let error = read_all(&[without_first]).expect_err("a block is missing");
        assert!(error.message.contains("differs from the number that was written"), "{error}");
    }
}
