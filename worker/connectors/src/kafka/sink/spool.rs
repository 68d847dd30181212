//! Buffers the rows of one subtask on their way to Kafka: appended as they arrive, sealed at a barrier, and read back
//! when their checkpoint has completed. A few rows stay in memory and are stored in the checkpoint's blob; more are
//! written to a file.
//!
//! The files are this process's working copies: everything that must survive a crash is in the checkpoint. They are
//! never changed once sealed (the store links them), and are deleted when the last reference to their epoch's rows is dropped.

use super::blob::SegmentState;
use super::record::{KafkaProducerRecord, torn};
use crate::error::{Error, ErrorContext, Result};
use bytes::Bytes;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Maximum size of an epoch whose rows are stored in the checkpoint's manifest. Such rows need no separate file in the
/// checkpoint store.
const INLINE_BYTES: usize = 32 << 10;

/// Size of the buffers: for rows in memory before they are written to the file, and for reading the file.
const BUFFER_BYTES: usize = 256 << 10;

/// A shared counter of the bytes of rows that a Kafka sink's subtask has buffered, in memory and in files, and not yet published.
pub type SpooledBytes = Arc<AtomicU64>;

/// Buffers the Kafka records that a subtask writes between two checkpoint barriers, in memory or in a file.
pub struct KafkaSpool {
    directory: PathBuf,
    files: u64,
    buffer: Vec<u8>,
    file: Option<(File, PathBuf)>,
    rows: u64,
    bytes: u64,
    crc: crc32fast::Hasher,
    held: SpooledBytes,
}

/// The Kafka records of one checkpoint epoch, buffered in memory or in a file until they are committed.
#[derive(Debug)]
pub struct SpoolSegment {
    pub epoch: u64,
    /// Distinguishes these rows from those that another run of the job had in the same epoch.
    pub stamp: Option<u64>,
    pub rows: u64,
    pub bytes: u64,
    crc32: u32,
    content: Content,
    held: SpooledBytes,
    /// The epoch's buffered rows were read completely once, and their checksum was right.
    is_intact: AtomicBool,
}

/// Where the buffered Kafka records of one checkpoint epoch are: in memory or in a file.
#[derive(Debug)]
enum Content {
    Inline(Bytes),
    File(PathBuf),
}

impl KafkaSpool {
    pub fn new(directory: PathBuf, held: SpooledBytes) -> KafkaSpool {
        let crc = crc32fast::Hasher::new();
        KafkaSpool { directory, files: 0, buffer: Vec::new(), file: None, rows: 0, bytes: 0, crc, held }
    }

    pub fn append(&mut self, record: KafkaProducerRecord<'_>) -> Result<()> {
        let before = self.buffer.len();
        record.write(&mut self.buffer);
        let added = (self.buffer.len() - before) as u64;
        self.rows += 1;
        self.bytes += added;
        self.held.fetch_add(added, Ordering::Relaxed);
        if self.buffer.len() >= BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        if self.file.is_none() {
            let directory = &self.directory;
            ef_store::create_directory(directory).unavailable(|| {
                format!("cannot create the directory `{}` for the Kafka sink's buffered rows", directory.display())
            })?;
            self.files += 1;
            let path = directory.join(format!("{:08}.rows", self.files));
            let file = ef_store::write_privately().create(true).truncate(true).open(&path).unavailable(|| {
                format!("cannot create the file `{}` for the Kafka sink's buffered rows", path.display())
            })?;
            self.file = Some((file, path));
        }

        let (file, path) = self.file.as_mut().expect("just put there");
        file.write_all(&self.buffer)
            .unavailable(|| format!("cannot write the Kafka sink's buffered rows to `{}`", path.display()))?;
        self.crc.update(&self.buffer);
        self.buffer.clear();
        Ok(())
    }

    /// Closes the buffer, and returns the rows written since the last call as those of this epoch; None: there are
    /// none. `inline`: a few rows may stay in memory.
    pub fn seal(&mut self, epoch: u64, inline: bool) -> Result<Option<SpoolSegment>> {
        if self.rows == 0 {
            return Ok(None);
        }

        let content = if inline && self.file.is_none() && self.buffer.len() <= INLINE_BYTES {
            self.crc.update(&self.buffer);
            Content::Inline(Bytes::copy_from_slice(&self.buffer))
        } else {
            self.flush()?;
            let (_, path) = self.file.take().expect("it has been written to");
            Content::File(path)
        };

        self.buffer.clear();
        let crc32 = std::mem::take(&mut self.crc).finalize();
        let rows = std::mem::take(&mut self.rows);
        let bytes = std::mem::take(&mut self.bytes);
        let held = self.held.clone();
        Ok(Some(SpoolSegment {
            epoch,
            stamp: None,
            rows,
            bytes,
            crc32,
            content,
            held,
            is_intact: AtomicBool::new(false),
        }))
    }
}

impl Drop for KafkaSpool {
    fn drop(&mut self) {
        if let Some((_, path)) = self.file.take() {
            // If this fails, the file is deleted later, with the temporary directory of the job's run.
            let _ = std::fs::remove_file(path);
        }
    }
}

impl SpoolSegment {
    /// Restores the buffered rows of one epoch from a checkpoint. Their file, if there is one, is moved from
    /// `downloaded` to `path`.
    pub fn restore(
        state: SegmentState,
        downloaded: Option<&Path>,
        path: PathBuf,
        held: SpooledBytes,
    ) -> Result<SpoolSegment> {
        let SegmentState { epoch, rows, bytes, crc32, file, inline, stamp } = state;
        let content = if file.is_empty() {
            Content::Inline(inline)
        } else {
            let missing =
                || Error::corrupt(format!("the checkpoint has no file `{file}` for the rows of epoch {epoch}"));
            let from = downloaded.ok_or_else(missing)?.join(&file);
            if !from.exists() {
                return Err(missing());
            }

            if let Some(directory) = path.parent() {
                ef_store::create_directory(directory).unavailable(|| {
                    format!("cannot create the directory `{}` for the Kafka sink's buffered rows", directory.display())
                })?;
            }

            std::fs::rename(&from, &path)
                .unavailable(|| format!("cannot move `{}` to `{}`", from.display(), path.display()))?;
            Content::File(path)
        };

        held.fetch_add(bytes, Ordering::Relaxed);
        Ok(SpoolSegment { epoch, stamp, rows, bytes, crc32, content, held, is_intact: AtomicBool::new(false) })
    }

    /// The epoch's rows in the form that a checkpoint stores. `name`: the name of their file in the checkpoint, if there is one.
    pub fn state(&self, name: &str) -> SegmentState {
        let (file, inline) = match &self.content {
            Content::Inline(bytes) => (String::new(), bytes.clone()),
            Content::File(_) => (name.to_owned(), Bytes::new()),
        };
        SegmentState {
            epoch: self.epoch,
            rows: self.rows,
            bytes: self.bytes,
            crc32: self.crc32,
            file,
            inline,
            stamp: self.stamp,
        }
    }

    /// Bytes of rows that are held in memory, and stored inline in the checkpointed state.
    pub fn inline_bytes(&self) -> usize {
        match &self.content {
            Content::Inline(bytes) => bytes.len(),
            Content::File(_) => 0,
        }
    }

    pub fn file(&self) -> Option<&Path> {
        match &self.content {
            Content::Inline(_) => None,
            Content::File(path) => Some(path),
        }
    }

    /// Calls `f` with every record in order. Also fails at the end, if the checksum is wrong.
    pub fn each(&self, mut f: impl FnMut(KafkaProducerRecord<'_>) -> Result<()>) -> Result<()> {
        let mut rows = 0;
        let mut crc = crc32fast::Hasher::new();
        let counted = |record: KafkaProducerRecord<'_>| {
            rows += 1;
            f(record)
        };
        self.scan(0, u64::MAX, |bytes| crc.update(bytes), counted)?;
        if (rows, crc.finalize()) != (self.rows, self.crc32) {
            return Err(Error::corrupt(format!(
                "the Kafka sink's file with the buffered rows of epoch {} is not what was written",
                self.epoch
            )));
        }

        self.is_intact.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Calls `f` with the records from byte `from` on, until one of them reaches byte `upto`. Returns the end of that
    /// record.
    pub fn part(&self, from: u64, upto: u64, f: impl FnMut(KafkaProducerRecord<'_>) -> Result<()>) -> Result<u64> {
        if from == 0 && upto >= self.bytes {
            return self.each(f).map(|()| self.bytes);
        }
        // The checksum covers only the whole file, so verify it before the first partial read.
        if !self.is_intact.load(Ordering::Relaxed) {
            self.each(|_| Ok(()))?;
        }
        self.scan(from, upto, |_| {}, f)
    }

    fn scan(
        &self,
        from: u64,
        upto: u64,
        mut read: impl FnMut(&[u8]),
        mut f: impl FnMut(KafkaProducerRecord<'_>) -> Result<()>,
    ) -> Result<u64> {
        let mut at = from;
        match &self.content {
            Content::Inline(bytes) => {
                let bytes = &bytes[bytes.len().min(from as usize)..];
                read(bytes);
                at += KafkaProducerRecord::each(bytes, upto.saturating_sub(from), f)? as u64;
            }
            Content::File(path) => {
                let failed = || format!("cannot read the Kafka sink's buffered rows from `{}`", path.display());
                let mut file = File::open(path).unavailable(failed)?;
                file.seek(SeekFrom::Start(from)).unavailable(failed)?;
                let mut buffer = vec![0; BUFFER_BYTES];

                // The unprocessed bytes are `buffer[..tail]`.
                let mut tail = 0;
                while at < upto {
                    if tail == buffer.len() {
                        buffer.resize(tail * 2, 0);
                    }

                    let count = file.read(&mut buffer[tail..]).unavailable(failed)?;
                    if count == 0 {
                        break;
                    }

                    read(&buffer[tail..tail + count]);
                    tail += count;
                    let head = KafkaProducerRecord::each(&buffer[..tail], upto - at, &mut f)?;
                    at += head as u64;
                    buffer.copy_within(head..tail, 0);
                    tail -= head;
                }
            }
        }

        if at < upto.min(self.bytes) {
            return Err(torn());
        }
        Ok(at)
    }
}

impl Drop for SpoolSegment {
    fn drop(&mut self) {
        self.held.fetch_sub(self.bytes, Ordering::Relaxed);
        if let Content::File(path) = &self.content {
            // If this fails, the file is deleted later, with the temporary directory of the job's run.
            let _ = std::fs::remove_file(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(of: &SpoolSegment) -> Vec<(Option<Vec<u8>>, Option<Vec<u8>>)> {
        let mut rows = Vec::new();
        let kept = of.each(|record| {
            rows.push((record.key.map(<[u8]>::to_vec), record.value.map(<[u8]>::to_vec)));
            Ok(())
        });
        kept.expect("reads back");
        rows
    }

    fn fill(spool: &mut KafkaSpool, count: usize, bytes: usize) -> Vec<(Option<Vec<u8>>, Option<Vec<u8>>)> {
        let rows = (0..count).map(|i| (Some(i.to_string().into_bytes()), (i % 7 > 0).then(|| vec![i as u8; bytes])));
        let rows: Vec<_> = rows.collect();
        for (key, value) in &rows {
            spool
                .append(KafkaProducerRecord { key: key.as_deref(), value: value.as_deref() })
                .expect("a writable directory");
        }
        rows
    }

    #[test]
    fn rows_of_any_size_read_back_and_count_until_dropped() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let held = SpooledBytes::default();
        let mut spool = KafkaSpool::new(directory.path().join("spool"), held.clone());
        assert!(spool.seal(1, true).expect("nothing to write").is_none());
        for (epoch, (count, bytes, is_file)) in
            (2..).zip([(3, 10, false), (5000, 100, true), (3, BUFFER_BYTES * 3, true), (1, 0, false)])
        {
            let expected = fill(&mut spool, count, bytes);
            let segment = spool.seal(epoch, true).expect("writable").expect("rows");
            assert_eq!((segment.epoch, segment.file().is_some()), (epoch, is_file));
            assert_eq!(rows(&segment), expected);
            assert_eq!(held.load(Ordering::Relaxed), segment.bytes);
        }
        // The limit for rows stored inline in the checkpoint is reached, so even a few rows go to a file.
        let expected = fill(&mut spool, 3, 10);
        let segment = spool.seal(9, false).expect("writable").expect("rows");
        assert!(segment.file().is_some() && segment.inline_bytes() == 0);
        assert_eq!(rows(&segment), expected);
        drop(segment);
        assert_eq!(held.load(Ordering::Relaxed), 0);
        let left = std::fs::read_dir(directory.path().join("spool")).expect("it was made").count();
        assert_eq!(left, 0, "files go with their segments");
    }

    #[test]
    fn parts_add_up_to_the_segment_and_a_damaged_one_yields_none() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut spool = KafkaSpool::new(directory.path().join("spool"), SpooledBytes::default());
        for (count, bytes) in [(100, 10), (5000, 400)] {
            let expected = fill(&mut spool, count, bytes);
            let segment = spool.seal(7, true).expect("writable").expect("rows");
            for step in [1, 1000, 300_000, segment.bytes] {
                let (mut rows, mut at) = (Vec::new(), 0);
                while at < segment.bytes {
                    let read = segment.part(at, at + step, |record| {
                        rows.push((record.key.map(<[u8]>::to_vec), record.value.map(<[u8]>::to_vec)));
                        Ok(())
                    });
                    let reached = read.expect("reads back");
                    assert!(reached >= (at + step).min(segment.bytes), "from {at} to {reached}");
                    at = reached;
                    // Read one record at a time only at first, to keep the test short.
                    if step == 1 && rows.len() == 50 {
                        break;
                    }
                }
                assert_eq!(rows, expected[..rows.len()]);
                assert!(step == 1 || rows.len() == count);
            }
            assert_eq!(segment.part(5, 5, |_| panic!("nothing is asked for")).expect("it is intact"), 5);
        }
        fill(&mut spool, 5000, 100);
        let segment = spool.seal(8, true).expect("writable").expect("rows");
        let path = segment.file().expect("many rows").to_path_buf();
        let mut bytes = std::fs::read(&path).expect("it is there");
        *bytes.last_mut().expect("some") ^= 1;
        std::fs::write(&path, bytes).expect("ours");
        let error = segment.part(0, 1000, |_| panic!("no row of it is used")).expect_err("damaged");
        assert!(error.message.contains("epoch 8 is not what was written"), "{error}");
    }

    #[test]
    fn restored_segment_is_the_one_that_was_staged_and_a_damaged_one_is_refused() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let held = SpooledBytes::default();
        let mut spool = KafkaSpool::new(directory.path().join("spool"), held.clone());
        for (count, name) in [(3, "inline"), (5000, "file")] {
            let expected = fill(&mut spool, count, 100);
            let segment = spool.seal(7, true).expect("writable").expect("rows");
            let state = segment.state(name);
            if let Some(path) = segment.file() {
                std::fs::copy(path, directory.path().join(name)).expect("as an upload and a download do");
            }
            let restore = |state| {
                let to = directory.path().join("restored").join(name);
                SpoolSegment::restore(state, Some(directory.path()), to, held.clone())
            };
            let restored = restore(state.clone()).expect("whole");
            assert_eq!(rows(&restored), expected);
            if name == "file" {
                drop(restored);
                let error = restore(state.clone()).expect_err("the file is gone");
                assert!(error.message.contains("no file `file`"), "{error}");
                let mut bytes = std::fs::read(segment.file().expect("many rows")).expect("still held");
                *bytes.last_mut().expect("some") ^= 1;
                std::fs::write(directory.path().join(name), bytes).expect("ours");
                let damaged = restore(state).expect("it is there");
                let error = damaged.each(|_| Ok(())).expect_err("damaged");
                assert!(error.message.contains("epoch 7 is not what was written"), "{error}");
            }
        }
    }
}
