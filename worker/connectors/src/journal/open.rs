//! Opens the files of a log: checks the newest one, and removes an incomplete end.
//!
//! Damage at the end is an incomplete write if nothing after it proves that the records were durable. Otherwise
//! records are lost that the log had promised to keep, which is an error with their numbers.

use super::chunk::{self, CHUNK_HEAD, ChunkHeader};
use super::disk::JournalStorage;
use super::segment::{self, SegmentHead, name_of, numbers};
use super::segment_index::JournalSegment;
use crate::error::{Error, ErrorCode, ErrorContext, Result};

/// Whether a log is synced to disk after each chunk of records, or after several. This determines how recovery detects
/// that a chunk was durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JournalSyncMode {
    /// Each chunk of records is synced before the next is written, so finding a chunk proves that the earlier ones were durable.
    Each,
    /// Several chunks of records are synced together. A marker written after each sync proves that the earlier ones were durable.
    Many,
}

/// A file header or chunk of records that is read from a log's newest file when the log is opened.
pub enum RecoveredItem<'a> {
    /// The state that the connector which owns the log has stored in the file header.
    Head(&'a [u8]),
    Chunk(&'a [u8]),
}

/// Statistics from opening a log: truncated bytes and number of files.
#[derive(Debug, PartialEq, Eq)]
pub struct JournalOpenReport {
    /// Number of bytes of an incomplete write that were removed from the end of the log.
    pub cut: u64,
    pub files: usize,
}

/// Returns the log's files, and its id if there are any.
pub fn open<D: JournalStorage>(
    disk: &mut D,
    syncs: JournalSyncMode,
    found: &mut dyn FnMut(RecoveredItem),
) -> Result<(Vec<JournalSegment>, Option<u64>, JournalOpenReport)> {
    let failed = || "log".to_string();
    let mut firsts = numbers(disk).unavailable(failed)?;
    let mut cut = 0;
    let mut heads: Vec<(SegmentHead, u64)> = Vec::with_capacity(firsts.len());

    for (at, first) in firsts.iter().copied().enumerate() {
        match segment::head(disk, first) {
            Ok(head) => heads.push(head),
            // The header of the last file was never written, so none of its records was durable.
            Err(error) if error.code == ErrorCode::Corrupt && at + 1 == firsts.len() => {
                cut += disk.length(&name_of(first)).unavailable(failed)?;
                disk.delete(&name_of(first)).unavailable(failed)?;
            }
            Err(error) => return Err(error),
        }
    }

    firsts.truncate(heads.len());
    if let Some(other) = heads.windows(2).find(|pair| pair[0].0.log != pair[1].0.log) {
        let name = name_of(other[1].0.first);
        return Err(Error::corrupt(format!("log: file `{name}` belongs to another log than the files before it")));
    }

    let mut segments = Vec::with_capacity(heads.len());
    for (at, first) in firsts.iter().copied().enumerate() {
        let length = disk.length(&name_of(first)).unavailable(failed)?;
        segments.push(JournalSegment { first, end: firsts.get(at + 1).copied().unwrap_or(first), bytes: length });
    }

    if let (Some(last), Some((head, start))) = (segments.last_mut(), heads.last()) {
        found(RecoveredItem::Head(&head.owner));
        let length = last.bytes;
        scan(disk, last, *start, syncs, found)?;
        cut += length - last.bytes;
        // Truncating also syncs the file, even if no byte is removed, so records that a killed process has written
        // become durable.
        disk.cut(&name_of(last.first), last.bytes).unavailable(failed)?;
    }

    let id = heads.first().map(|(head, _)| head.log);
    Ok((segments, id, JournalOpenReport { cut, files: heads.len() }))
}

/// Scans the newest file for the end of its last complete chunk, and sets the end of `last` to it.
fn scan<D: JournalStorage>(
    disk: &D,
    last: &mut JournalSegment,
    mut at: u64,
    syncs: JournalSyncMode,
    found: &mut dyn FnMut(RecoveredItem),
) -> Result<()> {
    let name = name_of(last.first);
    let failed = || format!("log, file `{name}`");
    let length = last.bytes;
    while at < length {
        let head = ChunkHeader::read(&disk.read(&name, at, CHUNK_HEAD).unavailable(failed)?);
        let chunk = match head.filter(|head| head.first == last.end && at + head.bytes as u64 <= length) {
            Some(head) => disk.read(&name, at, head.bytes).unavailable(failed)?,
            None => Vec::new(),
        };

        let Some(head) = head.filter(|_| chunk::is_whole(&chunk)) else {
            let rest = disk.read(&name, at, (length - at) as usize).unavailable(failed)?;
            let Some(durable) = durable_in(&rest, last.end, syncs) else { break };
            return Err(Error::corrupt(format!(
                "{}: damaged at byte {at}, ahead of an intact chunk; records {} to {} were durable and \
                 cannot be read",
                failed(),
                last.end,
                durable - 1
            )));
        };

        if head.count > 0 {
            found(RecoveredItem::Chunk(&chunk));
        }
        (at, last.end) = (at + chunk.len() as u64, head.end());
    }

    last.bytes = at;
    Ok(())
}

/// Searches the bytes after a damaged chunk for a complete chunk that proves that records from `expected` on were
/// durable. Returns the end of those records.
fn durable_in(bytes: &[u8], expected: u64, syncs: JournalSyncMode) -> Option<u64> {
    memchr::memmem::find_iter(bytes, chunk::MAGIC).find_map(|at| {
        let head = ChunkHeader::read(&bytes[at..])?;
        let chunk = bytes.get(at..at.checked_add(head.bytes)?)?;
        let shows = head.first > expected && (syncs == JournalSyncMode::Each || head.count == 0);
        (shows && chunk::is_whole(chunk)).then_some(head.first)
    })
}
