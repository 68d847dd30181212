//! A durable log of numbered records on this worker's disk. A connector stores there the data that it has accepted and
//! not yet passed on.
//!
//! Record numbers are consecutive. Records are written in sealed chunks ([`seal`]), and a chunk is checked as a whole.
//! [`DurableLog`] writes any number of chunks, then syncs them all at once; `segment_index` decides about files, capacity and
//! recovery from a failed write. [`JournalReader`] reads the durable records at its own pace, also from another thread.
//!
//! Damage never keeps a log from opening, and costs only the chunks that it has hit. The reader skips them, and returns
//! a [`LogDamage`] for the connector to count.

mod bad_sectors;
mod chunk;
pub mod covered;
mod damage;
mod disk;
mod extent;
pub mod generations;
mod open;
mod reader;
pub(crate) mod segment;
mod segment_index;
#[cfg(test)]
pub mod sim;
#[cfg(test)]
mod tests;
mod walk;

use crate::error::{Error, ErrorContext, Result};
use extent::LogExtent;
use segment::{SegmentHead, name_of, numbers};
use segment_index::{Action, Event, SegmentIndex};
use std::io;
use walk::SegmentFile;

/// The state machine that tracks a log's files, exported for the fleet simulation, which has its own disks.
pub mod rules {
    pub use super::segment_index::{Action, Event, JournalSegment, SegmentIndex};
}

pub(crate) use bad_sectors::read_strictly as read_at;
pub use chunk::{CHUNK_HEAD, ChunkHeader, is_whole, parse_chunk, seal, seal_filled};
pub use damage::{LogDamage, read_or_keep_aside};
#[cfg(feature = "mqtt")]
pub(crate) use disk::list as list_directory;
pub use disk::{JournalDirectory, JournalStorage};
pub use open::{JournalOpenReport, JournalSyncMode, RecoveredItem};
pub use reader::JournalReader;
pub use segment::id_of;
pub use segment_index::JournalLimits;

/// An append-only log of numbered records, stored in segment files on the worker's disk.
pub struct DurableLog<D> {
    disk: D,
    index: SegmentIndex,
    id: u64,
}

/// The result of writing a chunk to the log.
#[derive(Debug)]
pub enum JournalWriteResult {
    /// The chunk is durable after the next successful sync.
    Ok,
    /// The log is full until [`DurableLog::delete_before`] allows old records to be deleted. Earlier chunks are not affected.
    Full,
    /// The write has failed, and all chunks since the last sync are lost: the log ends at [`DurableLog::durable`] again.
    Failed(io::Error),
}

impl<D: JournalStorage> DurableLog<D> {
    /// Opens the log, or creates one with `id`.
    pub fn open(disk: D, id: u64, size: impl Into<JournalLimits>) -> Result<(DurableLog<D>, JournalOpenReport)> {
        Self::open_with(disk, id, size.into(), JournalSyncMode::Many, &mut |_| {})
    }

    /// Opens or creates the log, and calls `found` with the last file's header and chunks, from which the connector
    /// that owns the log restores its state. That needs [`JournalSyncMode::Each`]: otherwise the last chunks may be cut.
    pub fn open_with(
        mut disk: D,
        id: u64,
        size: JournalLimits,
        syncs: JournalSyncMode,
        found: &mut dyn FnMut(RecoveredItem),
    ) -> Result<(DurableLog<D>, JournalOpenReport)> {
        let (segments, known, opened) = open::open(&mut disk, syncs, found)?;
        let mut log = DurableLog { disk, index: SegmentIndex::new(segments, size, syncs), id: known.unwrap_or(id) };
        if known.is_some() {
            log.store_extent();
        }
        Ok((log, opened))
    }

    /// Gives a log that [has lost its id](JournalOpenReport::has_lost_id) the one that a checkpoint remembers.
    pub fn restore_id(&mut self, id: u64) {
        self.id = id;
        self.store_extent();
    }

    /// An error is ignored: an older extent is still true, and only reveals less damage.
    fn store_extent(&mut self) {
        if self.index.has_settled_files() {
            let extent = LogExtent { log: self.id, first: self.first_record(), end: self.durable() };
            let _ = self.disk.overwrite(extent::FILE, &extent.encode());
        }
    }

    /// The id stored in the log's files, or the id given to `open` if there were no files.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The number of the oldest record, or of the next one to be written if the log is empty.
    pub fn first_record(&self) -> u64 {
        self.index.first()
    }

    /// The number after the last record of the oldest file, if all its records are below `upto` and it is not the only file.
    pub fn oldest_file_end(&self, upto: u64) -> Option<u64> {
        self.index.old(upto)
    }

    /// The number after the last written record.
    pub fn next_record(&self) -> u64 {
        self.index.next()
    }

    /// The number after the last durable record.
    pub fn durable(&self) -> u64 {
        self.index.durable()
    }

    /// Changes the size at which the log is full.
    pub fn set_limit(&mut self, bytes: u64) {
        self.index.set_limit(bytes);
    }

    /// Size of the log's files.
    pub fn size_bytes(&self) -> u64 {
        self.index.bytes()
    }

    /// Writes a `chunk` of records, complete with header and checksum, that begins with record [`Self::next_record`].
    pub fn write(&mut self, chunk: &[u8]) -> JournalWriteResult {
        self.write_with(chunk, &Vec::new)
    }

    /// Writes a checksummed `chunk` of records. If that starts a new file, its header stores the bytes from `owner`:
    /// connector state that must survive the deletion of older files. Their number must be even.
    pub fn write_with(&mut self, chunk: &[u8], owner: &dyn Fn() -> Vec<u8>) -> JournalWriteResult {
        let head = ChunkHeader::read(chunk).filter(|head| head.bytes == chunk.len() && head.count > 0);
        let head = head.expect("the owner seals its chunks, and each has a record");
        assert_eq!(head.first, self.next_record(), "records are numbered without holes");
        let event = Event::Chunk { bytes: chunk.len() as u64 };
        let mut actions = self.index.step(event);
        if actions == [Action::Sync] {
            if let Err(error) = self.sync() {
                return JournalWriteResult::Failed(error);
            }
            actions = self.index.step(event);
        }

        match self.append(&actions, chunk, owner) {
            Ok(None) => JournalWriteResult::Full,
            Ok(Some(bytes)) => {
                self.index.step(Event::Written { count: head.count.into(), bytes });
                JournalWriteResult::Ok
            }
            Err(error) => {
                self.fall_back();
                JournalWriteResult::Failed(error)
            }
        }
    }

    /// Returns the number of written bytes; None: the log is full.
    fn append(&mut self, actions: &[Action], chunk: &[u8], owner: &dyn Fn() -> Vec<u8>) -> io::Result<Option<u64>> {
        let mut written = 0;
        for action in actions {
            let front = match *action {
                Action::Begin { first } => {
                    self.disk.begin(&name_of(first))?;
                    Some(SegmentHead { log: self.id, first, owner: owner() }.write())
                }
                Action::Mark { durable } => Some(chunk::mark(durable)),
                Action::Write => None,
                Action::Full => return Ok(None),
                Action::Refuse => {
                    return Err(io::Error::other(
                        "a rewind of the log has failed: repeat the rewind, or open the log again",
                    ));
                }
                Action::Sync | Action::Cut { .. } | Action::Delete { .. } => {
                    unreachable!("{action:?} is not an action that writes a chunk to the log")
                }
            };

            let bytes = front.as_deref().unwrap_or(chunk);
            self.disk.append(bytes)?;
            written += bytes.len() as u64;
        }
        Ok(Some(written))
    }

    /// Makes everything that was written durable, and returns the sequence number of the next record. On failure,
    /// the records after [`Self::durable`] are discarded.
    pub fn sync(&mut self) -> io::Result<u64> {
        if self.next_record() > self.durable() {
            if let Err(error) = self.disk.sync() {
                self.fall_back();
                return Err(error);
            }
            self.index.step(Event::Synced);
            self.store_extent();
        }
        Ok(self.durable())
    }

    /// Removes the chunks of a failed write. If the removal fails too, the next file begins at their first record
    /// number and supersedes them.
    fn fall_back(&mut self) {
        for action in self.index.step(Event::Failed) {
            let _ = self.shorten(action);
        }
    }

    fn shorten(&mut self, action: Action) -> io::Result<()> {
        match action {
            Action::Delete { segment } => self.disk.delete(&name_of(segment)),
            Action::Cut { segment, bytes } => {
                self.delete_behind(Some(segment))?;
                self.disk.cut(&name_of(segment), bytes)
            }
            _ => unreachable!("{action:?} shortens nothing"),
        }
    }

    /// Deletes all files after `segment`, including those that could not be deleted before. The newest is deleted
    /// first, so that a crash leaves no gap.
    fn delete_behind(&mut self, segment: Option<u64>) -> io::Result<()> {
        let files = numbers(&self.disk)?.into_iter().rev();
        for behind in files.take_while(|first| Some(*first) > segment) {
            self.disk.delete(&name_of(behind))?;
        }
        Ok(())
    }

    /// Deletes record `to`, which must be the first of a chunk, and all later ones. The deletion is durable, and the
    /// next record gets this number. After an error nothing can be written until a rewind succeeds or the log is
    /// opened again.
    pub fn rewind(&mut self, to: u64) -> Result<()> {
        let failed = || format!("log: cannot rewind to record {to}");
        let synced = self.sync();
        if to > self.next_record() {
            synced.unavailable(failed)?;
        }
        if to < self.first_record() || to > self.next_record() {
            let what =
                format!("the log has records {} to {}; cannot rewind to {to}", self.first_record(), self.next_record());
            return Err(Error::corrupt(what));
        }

        let segment = self.index.holder(to);
        let at = segment.map(|segment| self.find_cut(segment, to)).transpose()?;
        // The stored extent must never end after the log.
        self.disk.delete(extent::FILE).unavailable(failed)?;
        let Some(at) = at else { return self.delete_behind(None).unavailable(failed) };
        for action in self.index.step(Event::Rewind { to, at }) {
            self.shorten(action).unavailable(failed)?;
        }

        self.index.step(Event::Rewound { to, at });
        self.store_extent();
        Ok(())
    }

    /// The length that a file has without record `to` and all later ones. Damaged bytes of earlier records stay.
    fn find_cut(&self, segment: u64, to: u64) -> Result<u64> {
        let name = name_of(segment);
        let failed = || format!("log, file `{name}`");
        let length = match self.disk.length(&name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
            length => length.unavailable(failed)?,
        };

        let file = SegmentFile { first: segment, length, read: &|at, bytes| self.disk.read(&name, at, bytes) };
        let place = file.locate_record(to).unavailable(failed)?;
        match place.chunk {
            _ if place.intact_end == to => Ok(place.intact_bytes),
            Some((_, head)) if head.first < to => {
                Err(Error::corrupt(format!("{}: no chunk begins with record {to}", failed())))
            }
            Some((at, _)) => Ok(at),
            None => Ok(length),
        }
    }

    /// Allows the durable records before number `floor` to be deleted. A failed deletion is retried on the next call.
    pub fn delete_before(&mut self, floor: u64) -> io::Result<()> {
        while let [Action::Delete { segment }] = self.index.step(Event::Floor(floor))[..] {
            self.disk.delete(&name_of(segment))?;
            self.index.step(Event::Deleted);
            self.store_extent();
        }
        Ok(())
    }

    /// Continues the record numbering at `next`, because the disk has lost records that a checkpoint knows of.
    pub fn skip_to(&mut self, next: u64) {
        self.index.step(Event::Skip(next));
        self.store_extent();
    }
}
