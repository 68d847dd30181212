//! Reads the log's files from any record on, chunk by chunk, while the [`DurableLog`](super::DurableLog) writes them.

use super::bad_sectors;
use super::chunk::{self, CHUNK_HEAD, ChunkHeader};
use super::damage::LogDamage;
use super::disk;
use super::segment::{SEGMENT_FRONT, SegmentHead, first_of, name_of};
use super::walk::{RecordPlace, SegmentFile};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

/// The length in a header is compared with that of the file only above this, which saves a call for most chunks.
const UNCHECKED_BYTES_MAX: usize = 1 << 20;

/// Reads chunks of records from the files of an append-only log, possibly on another thread than the writer.
#[derive(Debug)]
pub struct JournalReader {
    directory: PathBuf,
    open: Option<OpenSegment>,
}

#[derive(Debug)]
struct OpenSegment {
    file: File,
    /// The number of the file's first record.
    first: u64,
    /// The offset of the next chunk, and the number of its first record.
    at: u64,
    next: u64,
}

impl JournalReader {
    pub fn new(directory: PathBuf) -> JournalReader {
        JournalReader { directory, open: None }
    }

    /// The chunk with record `next`. The caller makes sure that it is durable, and not removed by a rewind meanwhile.
    /// After an error with the code `Corrupt`, [`Self::skip_damage`] finds the next record that can be read.
    pub fn read_chunk(&mut self, next: u64) -> Result<Vec<u8>> {
        let chunk = self.find_chunk(next).unavailable(|| self.describe_log())?;
        chunk.ok_or_else(|| Error::corrupt(format!("{}: record {next} is damaged or missing", self.describe_log())))
    }

    /// Finds the end of the damage that has destroyed record `next`, and keeps the damaged bytes aside. `durable`: the
    /// end of the log, which must be after `next`.
    pub fn skip_damage(&mut self, next: u64, durable: u64) -> Result<LogDamage> {
        let (end, bytes) = self.read_damage(next).unavailable(|| self.describe_log())?;
        if end <= next {
            let message = format!("{}: record {next} could not be read at first", self.describe_log());
            return Err(Error::new(ErrorCode::Unavailable, message));
        }

        let end = end.min(durable).max(next + 1);
        LogDamage::keep_aside(&self.directory, next, end, &bytes).unavailable(|| self.describe_log())
    }

    fn describe_log(&self) -> String {
        format!("log `{}`", self.directory.display())
    }

    fn find_chunk(&mut self, next: u64) -> io::Result<Option<Vec<u8>>> {
        // Prefer another file that begins with this record: the end of the open file may be left over from a failed
        // write, or a rewind may have deleted that file.
        let is_elsewhere = |open: &OpenSegment| {
            open.next > next
                || open.file.metadata().is_ok_and(|file| file.nlink() == 0)
                || (open.next == next && open.first != next && self.directory.join(name_of(next)).exists())
        };
        if let Some(open) = self.open.as_mut().filter(|open| !is_elsewhere(open))
            && let Some(chunk) = open.read_chunk(next)?
        {
            return Ok(Some(chunk));
        }

        self.seek(next)?;
        let Some(open) = &mut self.open else { return Ok(None) };
        if let Some(chunk) = open.read_chunk(next)? {
            return Ok(Some(chunk));
        }

        // The record may be intact behind damaged ones.
        let Some((at, head)) = open.locate_record(next)?.chunk.filter(|(_, head)| head.first <= next) else {
            return Ok(None);
        };
        open.at = at;
        open.next = head.first;
        open.read_chunk(next)
    }

    /// Returns the first intact record after `next`, or `u64::MAX`, and the bytes in the place of the lost ones.
    fn read_damage(&mut self, next: u64) -> io::Result<(u64, Vec<u8>)> {
        let following_file = self.seek(next)?;
        let Some(open) = &self.open else { return Ok((following_file, Vec::new())) };

        let place = open.locate_record(next)?;
        let (end_bytes, end) = match place.chunk {
            Some((at, head)) => (at, head.first),
            None => (open.file.metadata()?.len(), u64::MAX),
        };
        let bytes =
            bad_sectors::read(&open.file, place.intact_bytes, end_bytes.saturating_sub(place.intact_bytes) as usize)?;
        Ok((end.min(following_file), bytes))
    }

    /// Opens the file that should have record `next`, if it exists. Returns the first record of the file after it, or
    /// `u64::MAX`.
    fn seek(&mut self, next: u64) -> io::Result<u64> {
        self.open = None;
        let mut holder = None;
        let mut following = u64::MAX;
        for first in disk::list(&self.directory)?.iter().filter_map(|name| first_of(name)) {
            if first <= next {
                holder = holder.max(Some(first));
            } else {
                following = following.min(first);
            }
        }

        if let Some(first) = holder {
            let file = File::open(self.directory.join(name_of(first)))?;
            let at = SegmentHead::read(&bad_sectors::read(&file, 0, SEGMENT_FRONT)?).map_or(0, |(_, length)| length);
            self.open = Some(OpenSegment { file, first, at, next: first });
        }
        Ok(following)
    }
}

impl OpenSegment {
    /// Follows the headers to the chunk with this record. None: the file ends before it, or is damaged on the way.
    fn read_chunk(&mut self, record: u64) -> io::Result<Option<Vec<u8>>> {
        while let Some(head) = ChunkHeader::read(&bad_sectors::read(&self.file, self.at, CHUNK_HEAD)?)
            && head.first == self.next
        {
            let mut chunk = None;
            if head.end() > record {
                if head.bytes > UNCHECKED_BYTES_MAX && head.bytes as u64 > self.file.metadata()?.len() {
                    break;
                }
                if !chunk::is_whole(chunk.insert(bad_sectors::read(&self.file, self.at, head.bytes)?)) {
                    break;
                }
            }

            self.at += head.bytes as u64;
            self.next = head.end();
            if chunk.is_some() {
                return Ok(chunk);
            }
        }
        Ok(None)
    }

    fn locate_record(&self, record: u64) -> io::Result<RecordPlace> {
        let length = self.file.metadata()?.len();
        SegmentFile { first: self.first, length, read: &|at, bytes| bad_sectors::read(&self.file, at, bytes) }
            .locate_record(record)
    }
}
