//! Opens the files of a log: finds its id and its end, and removes an incomplete write.
//!
//! Unreadable bytes at the end are an incomplete write if nothing proves that their records were durable: neither the
//! log's [extent](super::extent), nor a later chunk. Otherwise they are damage, and stay in the log with their numbers,
//! so that its reader counts them.

use super::disk::JournalStorage;
use super::extent::{self, LogExtent};
use super::segment::{self, name_of, numbers};
use super::segment_index::JournalSegment;
use super::walk::SegmentFile;
use crate::error::{Error, ErrorContext, Result};
use std::io;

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
    /// The state that the connector which owns the log has stored in the file header. An empty one follows damage,
    /// after which that state is unknown.
    Head(&'a [u8]),
    Chunk(&'a [u8]),
}

/// Statistics from opening a log: truncated bytes and number of files.
#[derive(Debug, PartialEq, Eq)]
pub struct JournalOpenReport {
    /// Number of bytes of an incomplete write that were removed from the end of the log.
    pub cut: u64,
    pub files: usize,
    /// The log has files, but damage has destroyed its id; see [`DurableLog::restore_id`](super::DurableLog::restore_id).
    pub has_lost_id: bool,
}

/// Returns the log's files, and its id if one of them has it.
pub fn open<D: JournalStorage>(
    disk: &mut D,
    syncs: JournalSyncMode,
    found: &mut dyn FnMut(RecoveredItem),
) -> Result<(Vec<JournalSegment>, Option<u64>, JournalOpenReport)> {
    let failed = || "log".to_string();
    let mut segments: Vec<JournalSegment> = Vec::new();
    let mut id = None;
    let mut owner = Vec::new();

    for first in numbers(disk).unavailable(failed)? {
        let name = name_of(first);
        let head = segment::read_head(disk, first).unavailable(failed)?;
        if head.as_ref().is_some_and(|head| *id.get_or_insert(head.log) != head.log) {
            return Err(Error::corrupt(format!("log: file `{name}` belongs to another log than the files before it")));
        }

        owner = head.map_or_else(Vec::new, |head| head.owner);
        if let Some(previous) = segments.last_mut() {
            previous.end = first;
        }
        segments.push(JournalSegment { first, end: first, bytes: disk.length(&name).unavailable(failed)? });
    }

    let extent = match disk.read(extent::FILE, 0, extent::BYTES) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        bytes => LogExtent::decode(&bytes.unavailable(failed)?).filter(|extent| id.is_none_or(|id| id == extent.log)),
    };

    let mut cut = 0;
    if let Some(last) = segments.last_mut() {
        found(RecoveredItem::Head(&owner));
        let name = name_of(last.first);
        let file =
            SegmentFile { first: last.first, length: last.bytes, read: &|at, bytes| disk.read(&name, at, bytes) };
        *last = scan(&file, extent.map_or(0, |extent| extent.end), syncs, found).unavailable(failed)?;
        cut = file.length - last.bytes;

        // Truncating also syncs the file, even if no byte is removed, so records that a killed process has written
        // become durable.
        disk.cut(&name, last.bytes).unavailable(failed)?;
    }

    if let Some(extent) = extent {
        id = Some(extent.log);
        // Missing files at the front count as one empty file, in which the reader finds no record.
        let end = segments.first().map_or(extent.end, |oldest| oldest.first);
        if extent.first < end {
            segments.insert(0, JournalSegment { first: extent.first, end, bytes: 0 });
        }
    }

    let report = JournalOpenReport { cut, files: segments.len(), has_lost_id: id.is_none() && !segments.is_empty() };
    Ok((segments, id, report))
}

/// Finds the end of the newest file. The records before `durable` are known to have been synced.
fn scan(
    file: &SegmentFile<'_>,
    durable: u64,
    syncs: JournalSyncMode,
    found: &mut dyn FnMut(RecoveredItem),
) -> io::Result<JournalSegment> {
    let mut intact = JournalSegment { first: file.first, end: file.first, bytes: 0 };
    // The part before the first unreadable bytes that may never have been durable.
    let mut before_torn_write = None;

    let header_bytes = file.visit_intact_chunks(&mut |at, head, chunk| {
        let lacks_records = head.first > intact.end;
        let lacks_mark = intact.bytes > 0 && at > intact.bytes;
        if lacks_records {
            found(RecoveredItem::Head(&[]));
        }
        if (lacks_records || lacks_mark) && intact.end >= durable {
            before_torn_write.get_or_insert(intact);
        }
        if syncs == JournalSyncMode::Each || head.count == 0 {
            before_torn_write = None;
        }
        if head.count > 0 {
            found(RecoveredItem::Chunk(chunk));
        }
        intact.end = head.end();
        intact.bytes = at + head.bytes as u64;
    })?;

    let kept = before_torn_write.unwrap_or(intact);
    if kept.end < durable {
        found(RecoveredItem::Head(&[]));
        return Ok(JournalSegment { end: durable, bytes: file.length, ..kept });
    }
    Ok(JournalSegment { bytes: kept.bytes.max(header_bytes), ..kept })
}
