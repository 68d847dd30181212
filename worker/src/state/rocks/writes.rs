//! Buffers a store's writes until the next read, and passes them to RocksDB in key order.
//!
//! A few writes go to the memtable. Many, as in a spill or a checkpoint, are written straight into one file that RocksDB
//! ingests. Through small memtables they would become many files, which a compaction would have to merge again.

use crate::error::{Error, ErrorContext, Result};
use rocksdb::{DB, IngestExternalFileOptions, Options, SstFileWriter, WriteBatch, WriteOptions, properties};
use std::path::{Path, PathBuf};

/// The bytes of writes from which they get a file of their own.
const FILE_BYTES_MIN: usize = 1 << 20;
/// The size at which the next file is started. Each is a sorted run of its own.
const FILE_BYTES_MAX: u64 = 256 << 20;
/// From this many uncompacted files on, writes go to the memtable, where RocksDB slows them down. Ingestion never waits.
const UNCOMPACTED_FILES_MAX: u64 = 28;

/// A put or a delete. Its key and value follow each other in the buffer.
struct BufferedWrite {
    offset: usize,
    key_len: u32,
    /// [`DELETED`] for a delete.
    value_len: u32,
}

const DELETED: u32 = u32::MAX;

impl BufferedWrite {
    fn key<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        &bytes[self.offset..][..self.key_len as usize]
    }

    fn value<'a>(&self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        (self.value_len != DELETED).then(|| &bytes[self.offset + self.key_len as usize..][..self.value_len as usize])
    }
}

/// A file that can take more writes with higher keys.
struct OpenFile {
    writer: SstFileWriter<'static>,
    last_key: Vec<u8>,
}

/// The writes that RocksDB does not have yet. Those in the file are older than those in the buffer.
pub(super) struct PendingWrites {
    bytes: Vec<u8>,
    writes: Vec<BufferedWrite>,
    is_ascending: bool,
    unsorted_bytes_max: usize,
    file: Option<OpenFile>,
    file_path: PathBuf,
    pub(super) file_options: &'static Options,
    write_options: WriteOptions,
    failure: Option<Error>,
    /// The bytes that were passed to RocksDB. The store resets this count.
    pub(super) written_bytes: usize,
}

impl PendingWrites {
    pub(super) fn new(directory: &Path, file_options: &'static Options, unsorted_bytes_max: usize) -> PendingWrites {
        let mut write_options = WriteOptions::default();
        write_options.disable_wal(true);
        PendingWrites {
            bytes: Vec::new(),
            writes: Vec::new(),
            is_ascending: true,
            unsorted_bytes_max,
            file: None,
            file_path: directory.join("writes.ingest"),
            file_options,
            write_options,
            failure: None,
            written_bytes: 0,
        }
    }

    /// Adds a put, or a delete if there is no value.
    pub(super) fn push(&mut self, db: &DB, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        let value_len = match value {
            Some(value) => i32::try_from(value.len()).invalid(|| "the state of one key exceeds 2 GiB".into())? as u32,
            None => DELETED,
        };
        self.is_ascending = self.is_ascending && self.writes.last().is_none_or(|last| last.key(&self.bytes) < key);
        self.writes.push(BufferedWrite { offset: self.bytes.len(), key_len: key.len() as u32, value_len });
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value.unwrap_or_default());

        let bytes_max = if self.is_ascending { FILE_BYTES_MIN } else { self.unsorted_bytes_max };
        if self.buffered_bytes() >= bytes_max {
            self.write_unless_failed(|writes| writes.drain_buffer(db))
        } else {
            Ok(())
        }
    }

    pub(super) fn delete_range(&mut self, db: &DB, from: &[u8], to: &[u8]) -> Result<()> {
        self.flush(db)?;

        let mut batch = WriteBatch::default();
        batch.delete_range(from, to);
        self.write_unless_failed(|writes| db.write_opt(batch, &writes.write_options).unavailable(describe_failure))
    }

    /// Makes all writes visible to reads, and frees the buffer.
    pub(super) fn flush(&mut self, db: &DB) -> Result<()> {
        self.write_unless_failed(|writes| writes.drain_buffer(db))?;
        self.bytes = Vec::new();
        self.writes = Vec::new();
        self.write_unless_failed(|writes| writes.ingest_file(db))
    }

    /// A failure can lose writes that were accepted earlier, so no later read or snapshot may succeed.
    fn write_unless_failed(&mut self, write: impl FnOnce(&mut PendingWrites) -> Result<()>) -> Result<()> {
        if self.failure.is_none() {
            self.failure = write(self).err();
        }
        self.failure.clone().map_or(Ok(()), Err)
    }

    fn buffered_bytes(&self) -> usize {
        self.bytes.len() + self.writes.len() * size_of::<BufferedWrite>()
    }

    fn drain_buffer(&mut self, db: &DB) -> Result<()> {
        let is_large = self.buffered_bytes() >= FILE_BYTES_MIN;
        self.sort_buffer();
        let Some(first) = self.writes.first() else { return Ok(()) };

        let continues_file = self.file.as_ref().is_some_and(|file| {
            file.last_key.as_slice() < first.key(&self.bytes) && file.writer.file_size() < FILE_BYTES_MAX
        });
        if !continues_file {
            self.ingest_file(db)?;
            if is_large && !is_compaction_behind(db) {
                let writer = SstFileWriter::create(self.file_options);
                writer.open(&self.file_path).unavailable(describe_failure)?;
                self.file = Some(OpenFile { writer, last_key: Vec::new() });
            }
        }

        self.write_sorted_buffer(db).unavailable(describe_failure)?;
        self.written_bytes += self.bytes.len();
        self.bytes.clear();
        self.writes.clear();
        Ok(())
    }

    /// Sorts the writes by key, and keeps the last one of each key.
    fn sort_buffer(&mut self) {
        if !std::mem::replace(&mut self.is_ascending, true) {
            let bytes = &self.bytes;
            // This sort merges runs that are already sorted, such as the deletes and the puts of a spill.
            self.writes.sort_by(|a, b| a.key(bytes).cmp(b.key(bytes)).then(b.offset.cmp(&a.offset)));
            self.writes.dedup_by(|older, newer| older.key(bytes) == newer.key(bytes));
        }
    }

    fn write_sorted_buffer(&mut self, db: &DB) -> std::result::Result<(), rocksdb::Error> {
        let bytes = &self.bytes;
        let Some(file) = &mut self.file else {
            let mut batch = WriteBatch::default();
            for write in &self.writes {
                match write.value(bytes) {
                    Some(value) => batch.put(write.key(bytes), value),
                    None => batch.delete(write.key(bytes)),
                }
            }
            return db.write_opt(batch, &self.write_options);
        };

        for write in &self.writes {
            match write.value(bytes) {
                Some(value) => file.writer.put(write.key(bytes), value)?,
                None => file.writer.delete(write.key(bytes))?,
            }
        }
        if let Some(last) = self.writes.last() {
            last.key(bytes).clone_into(&mut file.last_key);
        }
        Ok(())
    }

    fn ingest_file(&mut self, db: &DB) -> Result<()> {
        let Some(mut file) = self.file.take() else { return Ok(()) };
        file.writer.finish().unavailable(describe_failure)?;
        load_into_page_cache(&self.file_path).unavailable(describe_failure)?;

        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        db.ingest_external_file_opts(&options, vec![&self.file_path]).unavailable(describe_failure)?;

        // RocksDB links the file and tries to remove this name. If it stayed, the next file would overwrite live state.
        match std::fs::remove_file(&self.file_path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            removed => removed.unavailable(describe_failure),
        }
    }
}

fn is_compaction_behind(db: &DB) -> bool {
    let files = db.property_int_value(properties::num_files_at_level(0));
    !matches!(files, Ok(Some(files)) if files < UNCOMPACTED_FILES_MAX)
}

/// RocksDB's file writer evicts what it has written from the page cache. One sequential read costs less than the
/// random ones of the next lookups.
fn load_into_page_cache(path: &Path) -> std::io::Result<u64> {
    let mut reader = std::io::BufReader::with_capacity(256 << 10, std::fs::File::open(path)?);
    std::io::copy(&mut reader, &mut std::io::sink())
}

fn describe_failure() -> String {
    "cannot write state to RocksDB".into()
}
