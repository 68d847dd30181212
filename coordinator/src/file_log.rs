//! A device's decision log: one file, one writer, no replication.
//!
//! The file is a sequence of records, each with the length and CRC-32 of the rest, a kind, a number, and data. It
//! begins with a snapshot or is empty. Each record is synced before it is passed to the leader, so a crash can tear
//! only the last record, which is then truncated. Compaction writes a new file and renames it.
//!
//! Each synced record is also written to a mirror file, which is not synced. Records that the disk has damaged or cut off
//! are taken from there.

use crate::log::{DecisionLog, LogOutput};
use bytes::Bytes;
use ef_proto::error::{Error, ErrorCode};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::mpsc;

/// Capacity of the queue of entries waiting to be written to the coordinator's log. The leader buffers those that do not fit.
const QUEUE: usize = 64;
/// Delay before a failed write is retried.
const AGAIN: Duration = Duration::from_millis(200);
/// Size of a record's header: the length and the checksum.
const FRAME: usize = 8;
/// The extension of the mirror file.
const MIRROR: &str = "mirror";

#[derive(Clone, Debug, PartialEq)]
enum Record {
    /// A snapshot of the leader's state as of this log index.
    Snapshot(u64, Bytes),
    /// A new leader term, written at each start of the process.
    Term(u64),
    Entry(u64, Bytes),
}

impl Record {
    fn encode(&self) -> Vec<u8> {
        let (kind, number, data) = match self {
            Record::Snapshot(index, data) => (b'S', index, &data[..]),
            Record::Term(term) => (b'T', term, &[][..]),
            Record::Entry(index, data) => (b'E', index, &data[..]),
        };
        let body = [&[kind], &number.to_le_bytes()[..], data].concat();
        [&(body.len() as u32).to_le_bytes(), &crc32fast::hash(&body).to_le_bytes(), &body[..]].concat()
    }

    /// Decodes the record at the start of `bytes`. Returns it with its encoded length.
    fn decode(bytes: &[u8]) -> Option<(Record, usize)> {
        let (length, rest) = bytes.split_first_chunk()?;
        let (sum, rest) = rest.split_first_chunk()?;
        let body = rest.get(..u32::from_le_bytes(*length) as usize)?;
        let (kind, rest) = body.split_first().filter(|(kind, _)| b"STE".contains(kind))?;
        let (number, data) = rest.split_first_chunk().filter(|_| crc32fast::hash(body) == u32::from_le_bytes(*sum))?;
        let number = u64::from_le_bytes(*number);
        let data = Bytes::copy_from_slice(data);
        let record = match kind {
            b'S' => Record::Snapshot(number, data),
            b'T' => Record::Term(number),
            _ => Record::Entry(number, data),
        };
        Some((record, FRAME + body.len()))
    }
}

/// Decodes all complete records, each from the log or else from its mirror, and returns them with their total length.
/// Fails with the offset of any corruption other than a torn last record.
fn records(bytes: &[u8], mirror: &[u8]) -> Result<(Vec<Record>, usize), usize> {
    let mut found = Vec::new();
    let mut at = 0;
    let decode = |file: &[u8], at: usize| Record::decode(file.get(at..)?);
    while let Some((record, length)) = decode(bytes, at).or_else(|| decode(mirror, at)) {
        // An earlier release may have compacted the log without its mirror.
        if decode(mirror, at).is_some_and(|(mirrored, _)| mirrored != record) {
            return records(bytes, &[]);
        }
        found.push(record);
        at += length;
    }
    if (at + 1..bytes.len()).any(|later| Record::decode(&bytes[later..]).is_some()) { Err(at) } else { Ok((found, at)) }
}

fn encode_records(records: &[Record]) -> Vec<u8> {
    records.iter().flat_map(Record::encode).collect()
}

fn read_mirror(path: &Path) -> Vec<u8> {
    fs::read(path.with_extension(MIRROR)).unwrap_or_default()
}

/// Errors are ignored, because the log works without its mirror.
fn write_mirror(path: &Path, at: u64, bytes: &[u8]) {
    let file = ef_store::write_privately().create(true).truncate(false).open(path.with_extension(MIRROR));
    let _ = file.and_then(|file| file.write_all_at(bytes, at).and_then(|()| file.set_len(at + bytes.len() as u64)));
}

enum WriterRequest {
    Propose(Bytes),
    Compact(u64, Bytes),
}

/// An edge device's write-ahead log of coordinator decisions, stored in a single file without replication.
pub struct FileLog(mpsc::Sender<WriterRequest>);

impl FileLog {
    /// Opens the log and starts its writer thread. The caller must hold the directory's lock.
    pub fn open(path: &Path) -> Result<(FileLog, mpsc::Receiver<LogOutput>), Error> {
        let failed = |e: io::Error| Error::new(ErrorCode::Unavailable, format!("cannot use `{}`: {e}", path.display()));
        let file = ef_store::write_privately().create(true).truncate(false).open(path).map_err(failed)?;
        ef_store::sync_directory(path.parent().unwrap_or(Path::new(""))).map_err(failed)?;
        let stored = fs::read(path).map_err(failed)?;
        let (found, length) = records(&stored, &read_mirror(path)).map_err(|at| {
            Error::corrupt(format!("`{}` is damaged at byte {at}; restore the directory from a copy", path.display()))
        })?;

        let intact = encode_records(&found);
        if !stored.starts_with(&intact) {
            tracing::warn!("`{}` was damaged, and is repaired from its mirror", path.display());
            file.write_all_at(&intact, 0).map_err(failed)?;
        }

        // Sync the log file on opening, because the previous process may have crashed between a write and its fsync.
        file.set_len(length as u64).and_then(|()| file.sync_all()).map_err(failed)?;
        write_mirror(path, 0, &intact);

        let (orders, ordered) = mpsc::channel(QUEUE);
        let (outputs, put_out) = mpsc::channel(QUEUE);
        let writer = Writer { path: path.into(), file, length: length as u64, term: 0, index: 0, outputs };

        // The log's writer thread is not joined: it exits when the leader is dropped.
        let thread = std::thread::Builder::new().name("decisions".into()).spawn(move || writer.run(found, ordered));
        thread.map_err(failed)?;
        Ok((FileLog(orders), put_out))
    }
}

impl DecisionLog for FileLog {
    fn propose(&self, _term: u64, data: Bytes) -> Result<(), Error> {
        self.0.try_send(WriterRequest::Propose(data)).map_err(|_| {
            Error::new(ErrorCode::Unavailable, "too many state changes are queued for the coordinator's log")
        })
    }

    fn compact(&self, index: u64, state: Bytes) {
        // If the queue is full, skip this compaction; the next one covers it.
        let _ = self.0.try_send(WriterRequest::Compact(index, state));
    }
}

struct Writer {
    path: PathBuf,
    file: File,
    length: u64,
    term: u64,
    index: u64,
    outputs: mpsc::Sender<LogOutput>,
}

impl Writer {
    fn run(mut self, found: Vec<Record>, mut orders: mpsc::Receiver<WriterRequest>) -> Option<()> {
        found.into_iter().try_for_each(|record| self.apply(record))?;
        self.append(Record::Term(self.term + 1))?;
        self.put_out(LogOutput::Leader { term: self.term })?;
        loop {
            match orders.blocking_recv()? {
                WriterRequest::Propose(data) => self.append(Record::Entry(self.index + 1, data))?,
                WriterRequest::Compact(index, state) => {
                    if let Err(error) = self.compact(index, state) {
                        tracing::warn!(%error, "cannot compact `{}` yet", self.path.display());
                    }
                }
            }
        }
    }

    fn put_out(&self, output: LogOutput) -> Option<()> {
        self.outputs.blocking_send(output).ok()
    }

    fn apply(&mut self, record: Record) -> Option<()> {
        let (index, output) = match record {
            Record::Term(term) => {
                self.term = term;
                return Some(());
            }
            Record::Snapshot(index, data) => (index, LogOutput::Restored { index, data }),
            Record::Entry(index, data) => (index, LogOutput::Applied { index, term: self.term, data }),
        };
        self.index = index;
        self.put_out(output)
    }

    /// Appends and syncs a record, retrying until the write succeeds. Each attempt writes the same bytes at the same offset.
    fn append(&mut self, record: Record) -> Option<()> {
        let bytes = record.encode();
        let mut waits = false;
        while let Err(error) = self.file.write_all_at(&bytes, self.length).and_then(|()| self.file.sync_data()) {
            if !std::mem::replace(&mut waits, true) {
                tracing::warn!(%error, "the coordinator cannot change its state until its log `{}` can be written", self.path.display());
                self.put_out(LogOutput::Full(true))?;
            }
            if self.outputs.is_closed() {
                return None;
            }
            std::thread::sleep(AGAIN);
        }

        if waits {
            self.put_out(LogOutput::Full(false))?;
        }

        write_mirror(&self.path, self.length, &bytes);
        self.length += bytes.len() as u64;
        self.apply(record)
    }

    fn compact(&mut self, index: u64, state: Bytes) -> io::Result<()> {
        let stored = records(&fs::read(&self.path)?, &read_mirror(&self.path));
        let (mut kept, _) = stored.map_err(|_| io::ErrorKind::InvalidData)?;
        kept.retain(|record| matches!(record, Record::Entry(at, _) if *at > index));
        kept.splice(..0, [Record::Snapshot(index, state), Record::Term(self.term)]);
        let bytes = encode_records(&kept);

        // After a power loss, the old mirror must not continue the new log.
        if let Ok(mirror) = File::options().write(true).truncate(true).open(self.path.with_extension(MIRROR)) {
            mirror.sync_all()?;
        }

        let new = self.path.with_extension("new");
        let file = ef_store::write_privately().create(true).truncate(true).open(&new)?;
        ef_store::write_and_rename(&file, &new, &self.path, &bytes)?;
        (self.file, self.length) = (file, bytes.len() as u64);
        ef_store::sync_directory(self.path.parent().unwrap_or(Path::new("")))?;
        write_mirror(&self.path, 0, &bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Opens the log and collects the entries that it replays, until it reports that this process is the leader.
    fn open(path: &Path) -> (FileLog, mpsc::Receiver<LogOutput>, Vec<LogOutput>) {
        let (log, mut outputs) = FileLog::open(path).expect("it opens");
        let mut first = Vec::new();
        while !matches!(first.last(), Some(LogOutput::Leader { .. })) {
            first.push(outputs.blocking_recv().expect("it leads"));
        }
        (log, outputs, first)
    }

    fn applied(index: u64, term: u64, data: &'static str) -> LogOutput {
        LogOutput::Applied { index, term, data: data.into() }
    }

    #[test]
    fn entries_after_the_snapshot_are_replayed_in_a_higher_term() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("decisions");
        let (log, mut outputs, first) = open(&path);
        assert_eq!(first, [LogOutput::Leader { term: 1 }]);
        log.propose(1, "a".into()).and_then(|()| log.propose(1, "b".into())).expect("there is room");
        log.compact(1, "after a".into());
        log.propose(1, "c".into()).expect("there is room");
        let all = [applied(1, 1, "a"), applied(2, 1, "b"), applied(3, 1, "c")];
        assert_eq!([(); 3].map(|()| outputs.blocking_recv().expect("it is recorded")), all);
        drop((log, outputs));
        let [_, b, c] = all;
        let restored = LogOutput::Restored { index: 1, data: "after a".into() };
        assert_eq!(open(&path).2, [restored, b, c, LogOutput::Leader { term: 2 }]);
    }

    #[test]
    fn torn_tail_is_truncated_and_earlier_damage_is_an_error() {
        let all = [Record::Term(1), Record::Entry(1, "first".into()), Record::Entry(2, "second".into())];
        let bytes: Vec<u8> = all.iter().flat_map(Record::encode).collect();
        let whole = bytes.len() - all[2].encode().len();
        for (end, zeros) in (whole..bytes.len()).flat_map(|end| [(end, 0), (end, 100)]) {
            assert_eq!(records(&[&bytes[..end], &vec![0; zeros]].concat(), &[]), Ok((all[..2].to_vec(), whole)));
        }
        for at in 0..whole {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x40;
            assert!(records(&damaged, &[]).is_err(), "byte {at}");
        }
    }

    #[test]
    fn damage_of_the_log_or_of_its_mirror_loses_no_entry() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("decisions");
        let (log, mut outputs, _) = open(&path);
        log.propose(1, "a".into()).expect("there is room");
        log.compact(1, "after a".into());
        log.propose(1, "b".into()).expect("there is room");
        assert_eq!([(); 2].map(|()| outputs.blocking_recv()), [Some(applied(1, 1, "a")), Some(applied(2, 1, "b"))]);
        drop((log, outputs));

        let bytes = fs::read(&path).expect("it exists");
        assert_eq!(read_mirror(&path), bytes);
        let intact = records(&bytes, &[]);
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 0x40;
            for damaged in [&flipped, &bytes[..at]] {
                assert_eq!((&records(damaged, &bytes), &records(&bytes, damaged)), (&intact, &intact), "byte {at}");
            }
        }

        fs::write(&path, &bytes[..5]).expect("writable");
        assert_eq!(open(&path).2[1], applied(2, 1, "b"));
        assert!(fs::read(&path).expect("it exists").starts_with(&bytes));
    }

    #[test]
    fn mirror_of_an_older_log_is_ignored() {
        let old = encode_records(&[Record::Term(1), Record::Entry(1, "a".into())]);
        assert_eq!(records(&Record::Term(2).encode(), &old).map(|(found, _)| found), Ok(vec![Record::Term(2)]));
    }
}
