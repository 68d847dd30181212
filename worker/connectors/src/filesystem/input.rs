//! One input file of a source subtask: its remaining chunks, and the checksums that identify it.

use super::content::{self, RangeChecksum};
use super::identity::{ContentMatch, ScannedFile};
use super::listing::{self, FileCodec, HEAD_BYTES, ListedFile};
use super::position::FilePosition;
use super::prescan;
use super::reader::{FileChunkReader, count_lines};
use super::splits::{FileChunk, OPEN_END};
use crate::error::{Error, ErrorContext, Result};
use crate::format::CsvLayout;
use crate::format::DetectedFileFormat;
use std::collections::VecDeque;
use std::fs;
use std::sync::Arc;

/// One file that a source subtask reads: its remaining chunks, and the checksums that identify it.
pub(super) struct InputFile {
    pub file: ListedFile,
    /// Length and crc32 of the file's first bytes. For a monitored file these are the bytes read so far, up to a kilobyte.
    pub head: (u64, u32),
    /// The chunks (byte ranges) that are left to read, in order. A monitored file has one unbounded chunk.
    pub chunks: VecDeque<FileChunk>,
    pub partition: Option<FilePartition>,
    /// The open file handle. A monitored file stays open even while idle, so that rows appended before a rename or
    /// deletion can still be read.
    pub handle: Option<Arc<fs::File>>,
    /// The sequence number of the poll that last read the file, used to close the least recently read file.
    pub used: u64,
    /// For a monitored file: the offset up to which it was read, including an incomplete last line.
    pub seen: u64,
    /// For a monitored file: the number of consecutive scans that did not find it.
    pub missing: u32,
    /// For a monitored file: the checksum of its first row, which is the same for all copies.
    pub row: Option<u32>,
    /// For a monitored file: the checksum of the last bytes that were read.
    pub tail: Option<RangeChecksum>,
    /// For a monitored file: whether it was moved out of the monitored path. It may still be written to.
    pub away: bool,
    /// For a monitored file: when it last grew.
    pub grown_at: i64,
    /// When a scan found the file. None: it is known since the start or the checkpoint.
    pub found_at: Option<i64>,
    /// For a monitored file: set if its compressed data is truncated.
    pub cut: Option<TruncatedArchive>,
    pub lines: LineCounter,
    /// The encoding and layout of the file, once they were detected from its first bytes.
    pub form: Option<Arc<DetectedFileFormat>>,
    /// The offset up to which the file was searched for further CSV headers, and the layout of the last header found.
    pub headers: (u64, Option<Box<CsvLayout>>),
    pub seeks: bool,
    /// For a file with out-of-order rows that must be read front to back: pairs of an offset and the minimum event time
    /// of all rows after it.
    pub least: Vec<(u64, i64)>,
    /// The file's watermark at the last checkpoint.
    pub reached: Option<i64>,
}

/// Records that a file's compressed data was truncated at the last attempt to read it.
pub(super) struct TruncatedArchive {
    pub error: Error,
    pub since: i64,
    pub reported: bool,
}

/// The open source partition of one file, which has its own watermark.
pub(super) struct FilePartition {
    pub number: usize,
    pub reader: Option<FileChunkReader>,
    /// For a monitored file: the time since which it has had nothing to read.
    pub quiet_since: Option<i64>,
    /// Whether this file is skipped until the other files have been read, because it is an empty pipe or a very long
    /// row is being discarded.
    pub rests: bool,
    pub done: bool,
}

impl InputFile {
    pub fn new(file: ListedFile, head: (u64, u32), chunks: Vec<FileChunk>) -> InputFile {
        let seen = match file.codec {
            FileCodec::Plain => chunks[0].at.unwrap_or(0),
            // The compressed file was already read to its end.
            _ if chunks[0].end != OPEN_END => file.size,
            _ => 0,
        };

        InputFile {
            file,
            head,
            chunks: chunks.into(),
            partition: None,
            handle: None,
            used: 0,
            seen,
            missing: 0,
            row: None,
            tail: None,
            away: false,
            grown_at: 0,
            found_at: None,
            cut: None,
            lines: LineCounter::default(),
            form: None,
            headers: (0, None),
            seeks: false,
            least: Vec::new(),
            reached: None,
        }
    }

    /// Applies the result of scanning this file in advance for the event-time order of its rows.
    pub fn expect(&mut self, found: prescan::PrescanResult) {
        match found {
            prescan::PrescanResult::Ordered => {}
            prescan::PrescanResult::Parts(parts) => self.chunks = parts.into(),
            prescan::PrescanResult::Least(least) => self.least = least,
        }
    }

    /// The minimum event time of the file's unread rows; known only if the whole file was scanned in advance.
    pub fn least_ahead(&self) -> Option<i64> {
        let at = self.chunks.front()?.at.unwrap_or(0);
        match self.least.partition_point(|(from, _)| *from <= at) {
            0 => self.chunks.iter().map(|chunk| chunk.least).min().flatten(),
            behind => Some(self.least[behind - 1].1),
        }
    }

    /// Whether rows can be appended to the file.
    pub fn grows(&self) -> bool {
        self.file.regular && self.file.codec == FileCodec::Plain
    }

    /// Bytes of the file that have been read.
    fn read_bytes(&self) -> u64 {
        match (self.file.codec, self.chunks.front(), &self.partition) {
            (FileCodec::Plain, Some(chunk), _) => chunk.at.unwrap_or(0),
            (_, _, Some(FilePartition { reader: Some(reader), .. })) => self.seen.max(reader.raw_bytes()),
            _ => self.seen,
        }
    }

    /// Saves checksums of the first and the last bytes read from a monitored file, by which it is recognised later.
    pub fn remember(&mut self) -> Result<()> {
        let at = self.read_to();
        if let Some(FilePartition { reader: Some(reader), .. }) = &self.partition
            && reader.offset == at
            && self.tail.is_none_or(|tail| tail.from + tail.length != at)
        {
            self.tail = reader.last_read().or(self.tail);
        }

        let length = self.read_bytes().min(HEAD_BYTES);
        if length > self.head.0
            && self.file.regular
            && let Some(handle) = &self.handle
        {
            // Checksum the file's first bytes. This gives nothing if it was truncated meanwhile, as its content then
            // differs from what was read.
            let head = RangeChecksum::read(handle, 0, length).invalid(|| format!("file \"{}\"", self.file.path))?;
            self.head = head.map_or(self.head, |head| (head.length, head.crc32));
        }
        Ok(())
    }

    /// Bytes of decompressed content that were read.
    pub fn read_to(&self) -> u64 {
        self.chunks.front().and_then(|chunk| chunk.at).unwrap_or(0)
    }

    /// Bytes of the file that were not read yet, by its last known size.
    pub fn unread(&self) -> u64 {
        match (self.file.codec, self.chunks.front()) {
            (FileCodec::Plain, Some(chunk)) => self.file.size.saturating_sub(chunk.at.unwrap_or(0)),
            (_, Some(chunk)) if chunk.end == OPEN_END => self.file.size.saturating_sub(self.seen),
            _ => 0,
        }
    }

    /// Bytes that this subtask has left to read.
    pub fn left(&self) -> u64 {
        let left = |chunk: &FileChunk| chunk.end.min(self.file.size).saturating_sub(chunk.at.unwrap_or(chunk.start));
        if self.file.codec == FileCodec::Plain { self.chunks.iter().map(left).sum() } else { self.unread() }
    }

    /// The offset of the next row in the decompressed content.
    pub fn next_offset(&self) -> u64 {
        self.chunks.front().map_or(self.end_offset(), |chunk| chunk.at.unwrap_or(chunk.start))
    }

    /// The length of the decompressed content, or an upper bound of it.
    pub fn end_offset(&self) -> u64 {
        if self.file.codec == FileCodec::Plain { self.file.size } else { u64::MAX }
    }

    /// Compares the content of `found` with what was read of this file.
    pub fn compare(&self, found: &ScannedFile) -> ContentMatch {
        let file = &found.file;
        let is_same = file.id == self.file.id;
        if !file.regular || !self.file.regular {
            return if is_same { ContentMatch::Continues } else { ContentMatch::Other };
        }
        if is_same && (file.size, file.modified_ms) == (self.file.size, self.file.modified_ms) {
            return ContentMatch::Continues;
        }

        match (self.row, found.row) {
            (Some(mine), row) if row != Some(mine) => return ContentMatch::Other,
            _ => {}
        }

        let Ok(handle) = listing::open(&file.path) else { return ContentMatch::Other };
        let ends = || self.tail.is_none_or(|tail| tail.is_in(&handle));
        match (self.file.codec, file.codec) {
            (FileCodec::Plain, FileCodec::Plain) if file.size < self.head.0 => ContentMatch::Shorter { much: false },
            (FileCodec::Plain, FileCodec::Plain) => {
                let begins = listing::head(&handle, self.head.0).is_ok_and(|head| head == self.head);
                let much = begins && self.head.0 >= HEAD_BYTES;
                match file.size >= self.read_to() {
                    true if begins && ends() => ContentMatch::Continues,
                    false if begins && (is_same || self.has_in_its_place(&handle, file.size)) => {
                        ContentMatch::Shorter { much }
                    }
                    _ => ContentMatch::Changed { much },
                }
            }
            (FileCodec::Plain, _) => match content::unpacks_to(file, self.head) {
                Some(true) => ContentMatch::Continues,
                Some(false) => ContentMatch::Changed { much: false },
                None => ContentMatch::Shorter { much: false },
            },
            // The tracked file was compressed when it was read, and the scanned file is uncompressed.
            (_, FileCodec::Plain) if file.size < self.read_to() => ContentMatch::Shorter { much: false },
            (_, FileCodec::Plain) if self.row.is_some() && ends() => ContentMatch::Continues,
            (_, FileCodec::Plain) => ContentMatch::Changed { much: false },
            // Both files are compressed and have the same first row, so assume a match; the reader verifies it while it
            // decompresses.
            _ if self.is_appended(file) || (self.row.is_some() && self.tail.is_some()) => ContentMatch::Continues,
            _ => ContentMatch::Other,
        }
    }

    /// Whether `file` begins with the bytes that were read, without decompression.
    fn is_appended(&self, file: &ListedFile) -> bool {
        file.size >= self.read_bytes() && file.head(Some(self.head.0)).is_ok_and(|head| head == self.head)
    }

    /// Whether this file has the same bytes as `copy` just before offset `length`.
    fn has_in_its_place(&self, copy: &fs::File, length: u64) -> bool {
        let Ok(Some(last)) = RangeChecksum::before(copy, length) else { return false };
        let Ok(original) = listing::open(&self.file.path) else { return true };
        match original.metadata() {
            Ok(meta) if listing::id(&meta) == self.file.id && meta.len() >= length => last.is_in(&original),
            _ => true,
        }
    }

    /// Continues reading this file's rows in `found`, which is the same file after it grew, was renamed, or was copied.
    pub fn continue_in(&mut self, found: &ScannedFile, now: i64) {
        let file = &found.file;
        if (file.id, file.size) != (self.file.id, self.file.size) {
            self.grown_at = now;
        }

        self.row = self.row.or(found.row);
        (self.missing, self.away) = (0, !found.followed);
        // Compare the compression too: a compressed copy may have reused the inode of its deleted original.
        let is_same = (file.id, file.codec) == (self.file.id, self.file.codec);
        if !file.regular || (is_same && (file.codec == FileCodec::Plain || self.is_appended(file))) {
            self.file = file.clone();
            return;
        }

        let at = self.read_to();
        let length = if file.codec == FileCodec::Plain { at } else { file.size };
        // If the file was deleted meanwhile, the next scan looks for it again.
        let Ok(head) = file.head(Some(length.min(HEAD_BYTES))) else { return };
        self.close();

        let is_whole = file.codec != FileCodec::Plain && content::has_content_length(file, at);
        (self.seen, self.chunks[0].end) = match file.codec {
            FileCodec::Plain => (at, OPEN_END),
            _ if is_whole => (file.size, at),
            _ => (0, OPEN_END),
        };
        (self.head, self.file) = (head, file.clone());
    }

    /// Resets the read position to the start, because this file turned out not to be the one whose rows were read so far.
    pub fn reset(&mut self) {
        self.close();
        (self.seen, self.head, self.tail) = (0, (0, 0), None);
        self.chunks = [FileChunk::new(0, OPEN_END)].into();
    }

    /// Closes the file handle; the file's source partition stays open.
    pub fn close(&mut self) {
        self.handle = None;
        if let Some(partition) = &mut self.partition {
            partition.reader = None;
        }
    }

    pub fn position(&self, followed: bool) -> FilePosition {
        FilePosition {
            path: self.file.path.clone(),
            size: self.file.size.max(if self.file.regular { self.read_bytes() } else { 0 }),
            head: self.head,
            inode: Some(self.file.id.1),
            reached: self.reached,
            chunks: self.chunks.iter().cloned().collect(),
            row: self.row,
            tail: self.tail,
            codec: followed.then_some(self.file.codec),
        }
    }
}

/// Counts the line ends of a file, for line numbers in error messages.
#[derive(Default)]
pub(super) struct LineCounter {
    upto: u64,
    count: u64,
}

impl LineCounter {
    /// The number of the line that begins at `offset`.
    pub fn at(&mut self, offset: u64, path: &str) -> Result<u64> {
        if self.upto > offset {
            *self = LineCounter::default();
        }
        self.count += count_lines(path, self.upto, offset)?;
        self.upto = offset;
        Ok(self.count + 1)
    }
}
