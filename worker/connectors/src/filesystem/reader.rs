//! Reads one chunk (byte range) of a file with large sequential reads through one buffer: seeks or decompresses up to a
//! position, finds the chunk's first line, and exposes the lines that belong to it.

use super::bytes::{DecompressingReader, window_log_max};
use super::content::RangeChecksum;
use super::listing::{FileCodec, ListedFile};
use super::splits::{FileChunk, OPEN_END};
use crate::error::{Error, ErrorContext, Result};
use crate::format::FileHead;
use crate::format::decode::{HEAD_BYTES, LINE_BYTES, RAW_BYTES};
use std::fs;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::sync::Arc;

/// Number of most recently read bytes that are kept, to verify later that a file still has the same content before the
/// read position.
const LAST_BYTES: usize = 256;

/// The result of reading more bytes of a file into the read buffer.
pub(super) enum BufferFillResult {
    More,
    /// The end of the file was reached, although the file may still grow.
    End,
    /// The pipe has no bytes yet.
    Later,
    /// Compressed data ends in the middle. This is an error, unless the file is still being written.
    Cut(Error),
    /// The buffer has a single incomplete row longer than [`LINE_BYTES`].
    TooLong,
}

/// A buffered reader of the lines in one chunk (byte range) of a file.
pub(super) struct FileChunkReader {
    path: String,
    codec: FileCodec,
    size: u64,
    input: DecompressingReader,
    /// A read error, which is returned once the bytes buffered before it have been consumed.
    failed: Option<io::Error>,
    buffer: Vec<u8>,
    /// The unread bytes are `buffer[head..tail]`.
    head: usize,
    tail: usize,
    /// Offset of `buffer[head]` in the decompressed content.
    pub offset: u64,
    end: u64,
    pub ended: bool,
    /// Number of compressed bytes that were already reported to the caller as read.
    reported: u64,
    /// The beginning of a row that is too long and is being skipped.
    discarded: Option<Vec<u8>>,
    /// The offset to resume from: compressed data before it is decompressed and skipped.
    from: u64,
}

impl FileChunkReader {
    /// Opens the file at the next row of the byte range `chunk`. If `chunk.at` is None, it is set to the first line
    /// that starts in that range.
    pub fn open(
        file: &ListedFile,
        handle: Arc<fs::File>,
        chunk: &mut FileChunk,
        buffer_bytes: usize,
    ) -> Result<FileChunkReader> {
        let from = chunk.at.unwrap_or(chunk.start.saturating_sub(1));
        let input = DecompressingReader::open(handle, file.regular, file.codec, from);
        let mut reader = FileChunkReader {
            path: file.path.clone(),
            codec: file.codec,
            size: file.size,
            input: input.invalid(|| format!("file \"{}\"", file.path))?,
            failed: None,
            buffer: vec![0; buffer_bytes],
            head: 0,
            tail: 0,
            offset: if file.codec == FileCodec::Plain { from } else { 0 },
            end: chunk.end,
            ended: false,
            reported: 0,
            discarded: None,
            from,
        };

        if chunk.at.is_none() {
            if chunk.start > 0 {
                reader.find_first_line()?;
            }
            chunk.at = Some(reader.offset);
        }
        Ok(reader)
    }

    /// Decompresses and skips some of the content that was already read before the file was reopened. True: there is
    /// more to skip.
    pub fn catch_up(&mut self) -> bool {
        let step = self.from.saturating_sub(self.offset).min((self.tail - self.head) as u64);
        self.consume(step as usize);
        self.offset < self.from
    }

    /// The error for a file that is shorter than its read position.
    pub fn too_short(&self) -> Error {
        Error::invalid(format!(
            "file \"{}\" ends at byte {} after decompression, but had been read up to {}",
            self.path, self.offset, self.from
        ))
    }

    /// The checksum of the bytes just before the read position. None: no bytes were consumed since the file was opened.
    pub fn last_read(&self) -> Option<RangeChecksum> {
        let bytes = &self.buffer[self.head.saturating_sub(LAST_BYTES)..self.head];
        let length = bytes.len() as u64;
        (length > 0).then(|| RangeChecksum { from: self.offset - length, length, crc32: crc32fast::hash(bytes) })
    }

    /// Whether the checksummed range `piece` ends at the read position, and the bytes just read do not match its checksum.
    pub fn differs(&self, piece: &RangeChecksum) -> bool {
        let from = self.head.saturating_sub(piece.length as usize);
        self.offset == piece.from + piece.length && crc32fast::hash(&self.buffer[from..self.head]) != piece.crc32
    }

    /// Finds the first line that starts in this reader's byte range. The search begins one byte earlier, in case a line
    /// starts exactly at the range's start.
    fn find_first_line(&mut self) -> Result<()> {
        loop {
            let have = &self.buffer[self.head..self.tail];
            if let Some(line_end) = memchr::memchr(b'\n', have) {
                self.consume(line_end + 1);
                return Ok(());
            }
            self.consume(have.len());
            if !matches!(self.fill()?, BufferFillResult::More) {
                return Ok(());
            }
        }
    }

    /// The buffered, unread bytes of this reader's byte range, and whether the range ends with them.
    pub fn window(&self) -> (&[u8], bool) {
        let have = &self.buffer[self.head..self.tail];
        if self.offset >= self.end {
            return (&[], true);
        }
        let from_last = self.end - 1 - self.offset;
        if from_last < have.len() as u64
            && let Some(run) = memchr::memchr(b'\n', &have[from_last as usize..])
        {
            return (&have[..from_last as usize + run + 1], true);
        }
        (have, self.ended)
    }

    pub fn consume(&mut self, bytes: usize) {
        self.head += bytes;
        self.offset += bytes as u64;
    }

    /// Calls `look` with the first bytes of the file. For a file that cannot be read twice, that is the buffered bytes.
    /// `grows`: more may be appended.
    pub fn with_head<T>(
        &self,
        file: &ListedFile,
        handle: &Arc<fs::File>,
        grows: bool,
        look: impl FnOnce(FileHead) -> T,
    ) -> T {
        let ended = self.ended && !grows;
        if !file.regular {
            let bytes = &self.buffer[self.head..self.tail];
            let bytes = &bytes[..bytes.len().min(HEAD_BYTES)];
            return look(FileHead { bytes, whole: ended, last: ended || bytes.len() == HEAD_BYTES });
        }
        let (bytes, whole) = head(file, handle.clone(), HEAD_BYTES);
        let whole = whole && !grows;
        // Read errors are ignored while inspecting the file's first bytes; they are reported when its rows are read.
        look(FileHead { bytes: &bytes, whole, last: whole || ended || bytes.len() == HEAD_BYTES })
    }

    /// Whether the last consumed byte was a line end.
    pub fn behind_line(&self) -> bool {
        self.head > 0 && self.buffer[self.head - 1] == b'\n'
    }

    /// Whether all lines of the chunk have been consumed, or the file has ended.
    pub fn finished(&self) -> bool {
        self.offset >= self.end || (self.ended && self.head == self.tail)
    }

    /// Extends this reader's byte range up to `end`, to read the adjacent range without reopening the file.
    pub fn extend_to(&mut self, end: u64) -> Result<()> {
        self.end = end;
        self.check_end()
    }

    /// Checks that a plain file still has all the bytes that it had when it was listed: else rows would be missing.
    fn check_end(&self) -> Result<()> {
        let found = self.offset + (self.tail - self.head) as u64;
        if self.codec != FileCodec::Plain || self.end == OPEN_END || !self.ended || found >= self.end {
            return Ok(());
        }
        Err(Error::invalid(format!(
            "file \"{}\" shrank from {} to {found} bytes while it was read",
            self.path, self.size
        )))
    }

    /// Reads more bytes into the buffer. Call this when its complete rows have been consumed.
    pub fn fill(&mut self) -> Result<BufferFillResult> {
        let consumed = self.head.saturating_sub(LAST_BYTES);
        if consumed > 0 {
            self.buffer.copy_within(consumed..self.tail, 0);
            (self.head, self.tail) = (self.head - consumed, self.tail - consumed);
        }

        if self.tail == self.buffer.len() {
            if self.tail - self.head > LINE_BYTES {
                return Ok(BufferFillResult::TooLong);
            }
            self.buffer.resize((self.tail * 2).min(self.head + LINE_BYTES + 1), 0);
        }

        let before = self.tail;
        let part = self.tail - self.head;
        self.ended = false;

        // Read enough to grow the buffered bytes by half: an incomplete row is parsed again after each call, and this
        // keeps a long row linear in time.
        while self.tail < self.buffer.len() && (self.tail == before || (self.tail - before) * 2 < part) {
            let read = match self.failed.take() {
                Some(error) => Err(error),
                None => self.input.read(&mut self.buffer[self.tail..]),
            };

            match read {
                Ok(0) => {
                    self.ended = true;
                    self.check_end()?;
                    break;
                }
                Ok(count) => self.tail += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if self.tail > before => {
                    self.failed = Some(error);
                    break;
                }
                Err(error) => return self.broken(&error),
            }
        }

        Ok(match self.tail > before {
            true => BufferFillResult::More,
            false if self.ended => BufferFillResult::End,
            false => BufferFillResult::Later,
        })
    }

    #[cold]
    fn broken(&self, error: &io::Error) -> Result<BufferFillResult> {
        let behind = self.offset + self.tail as u64;
        let name = match self.codec {
            FileCodec::Plain => {
                let what = format!("file \"{}\" cannot be read at byte {behind}: {error}", self.path);
                return Err(Error::invalid(what));
            }
            FileCodec::Gzip => "gzip",
            FileCodec::Zstd => "zstd",
        };

        if self.codec == FileCodec::Zstd && error.to_string().contains("too much memory") {
            return Err(Error::invalid(format!(
                "file \"{}\" was made by zstd --long with a window of more than {} MiB, a quarter of this \
                 process's available memory; compress it again without --long",
                self.path,
                (1u64 << window_log_max()) >> 20
            )));
        }

        let cut = error.kind() == ErrorKind::UnexpectedEof;
        let what = if cut { "is cut off".to_string() } else { format!("is damaged ({error})") };
        let error = Error::invalid(format!(
            "file \"{}\": the {name} data {what} after {behind} bytes of content (byte {} of the file)",
            self.path,
            self.input.count()
        ));
        if cut { Ok(BufferFillResult::Cut(error)) } else { Err(error) }
    }

    /// Starts to skip a row that is too long. If an unclosed quote has joined many lines, only the first of them is
    /// skipped.
    pub fn discard(&mut self) {
        let have = &self.buffer[self.head..self.tail];
        self.discarded = Some(have[..have.len().min(RAW_BYTES)].to_vec());
    }

    pub fn is_discarding(&self) -> bool {
        self.discarded.is_some()
    }

    /// Skips buffered bytes of an overlong row. Once its end is reached, returns the row's beginning and whether a
    /// newline ended it. `at_once`: return without waiting for the row's end.
    pub fn skip_long_row(&mut self, grows: bool, at_once: bool) -> Option<(Vec<u8>, bool)> {
        let have = &self.buffer[self.head..self.tail];
        let line_end = memchr::memchr(b'\n', have);
        self.consume(line_end.map_or(have.len(), |at| at + 1));
        let over = at_once || line_end.is_some() || (self.ended && !grows);
        let row = self.discarded.take_if(|_| over)?;
        let length = memchr::memchr(b'\n', &row).unwrap_or(row.len());
        Some((row[..length].to_vec(), line_end.is_some()))
    }

    /// Bytes of the file that have been read, before decompression.
    pub fn raw_bytes(&self) -> u64 {
        self.input.count()
    }

    /// Compressed bytes read from the file since the last call.
    pub fn take_bytes(&mut self) -> u64 {
        let bytes = self.input.count();
        bytes - std::mem::replace(&mut self.reported, bytes)
    }
}

/// At most the first `length` bytes of a regular file after decompression, and whether the file has no more for now.
pub(super) fn head(file: &ListedFile, handle: Arc<fs::File>, length: usize) -> (Vec<u8>, bool) {
    let mut bytes = vec![0; length];
    let mut have = 0;
    let Ok(mut input) = DecompressingReader::open(handle, true, file.codec, 0) else { return (vec![], false) };
    let mut whole = false;
    while have < bytes.len() && !whole {
        match input.read(&mut bytes[have..]) {
            Ok(0) => whole = true,
            Ok(count) => have += count,
            Err(_) => break,
        }
    }

    bytes.truncate(have);
    (bytes, whole)
}

/// Counts the newlines of a plain file in `from..to`, for line numbers in error messages.
pub(super) fn count_lines(path: &str, from: u64, to: u64) -> Result<u64> {
    let shown = || format!("file \"{path}\"");
    let mut file = fs::File::open(path).invalid(shown)?;
    file.seek(SeekFrom::Start(from)).invalid(shown)?;
    let mut rest = file.take(to.saturating_sub(from));
    let mut buffer = vec![0; 256 << 10];
    let mut lines = 0;
    loop {
        match rest.read(&mut buffer).invalid(shown)? {
            0 => return Ok(lines),
            count => lines += memchr::memchr_iter(b'\n', &buffer[..count]).count() as u64,
        }
    }
}
