//! Identifies a file by its content, whatever its name, its inode and its compression.
//!
//! Three pieces are compared, so that the cost does not depend on the length of the file: the first row, the first
//! kilobyte, and the bytes just before the read position.

use super::bytes::DecompressingReader;
use super::listing::{self, FileCodec, ListedFile};
use super::reader;
use ef_proto::connector::TableFormat;
use ef_proto::schema::Field;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

/// Maximum number of bytes of a file's first row that are used to recognise the file.
const ROW_BYTES: usize = 64 << 10;

/// Number of bytes just before the read position that are checksummed to recognise a file.
const TAIL_BYTES: u64 = 256;

/// Placeholder checksum for the first row of a file that cannot be read or decompressed. The reader reports the error.
const UNREADABLE: u32 = 0;

/// The position and checksum of a short byte range of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RangeChecksum {
    pub from: u64,
    pub length: u64,
    pub crc32: u32,
}

impl RangeChecksum {
    /// Computes the checksum of a range; None if the file ends before `from + length`.
    pub fn read(file: &fs::File, from: u64, length: u64) -> io::Result<Option<RangeChecksum>> {
        let mut bytes = vec![0; length as usize];
        match file.read_exact_at(&mut bytes, from) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(None),
            read => read.map(|()| Some(RangeChecksum { from, length, crc32: crc32fast::hash(&bytes) })),
        }
    }

    /// Computes the checksum of the last `TAIL_BYTES` before `end`.
    pub fn before(file: &fs::File, end: u64) -> io::Result<Option<RangeChecksum>> {
        let length = end.min(TAIL_BYTES);
        RangeChecksum::read(file, end - length, length)
    }

    pub fn is_in(&self, file: &fs::File) -> bool {
        RangeChecksum::read(file, self.from, self.length).is_ok_and(|piece| piece == Some(*self))
    }
}

/// Describes what may precede the first row of a CSV file: lines to skip, and a header.
pub(super) struct FilePreamble {
    pub lines: usize,
    /// The table's column names. The first line after the skipped lines is a header if it contains one of these names.
    pub names: Vec<String>,
}

impl FilePreamble {
    pub fn new(format: &TableFormat, fields: &[Field]) -> FilePreamble {
        let TableFormat::Csv(csv) = format else { return FilePreamble { lines: 0, names: vec![] } };
        let names = fields.iter().filter(|_| csv.reading.find_header && !csv.header).map(|field| field.name.clone());
        FilePreamble { lines: csv.reading.skip_lines as usize + csv.header as usize, names: names.collect() }
    }

    fn is_header(&self, line: &[u8]) -> bool {
        let line = String::from_utf8_lossy(line);
        let is_mark = |c: char| "\u{feff}\" \r".contains(c);
        let mut fields = line.split(|c: char| ",;\t|".contains(c)).map(|field| field.trim_matches(is_mark));
        !self.names.is_empty() && fields.any(|field| self.names.iter().any(|name| name.eq_ignore_ascii_case(field)))
    }

    /// The offset at which the first row ends.
    fn row_end(&self, text: &[u8]) -> Option<usize> {
        let mut line_ends = memchr::memchr_iter(b'\n', text);
        let end = line_ends.nth(self.lines)?;
        let start = memchr::memrchr(b'\n', &text[..end]).map_or(0, |at| at + 1);
        if self.is_header(&text[start..end]) { line_ends.next() } else { Some(end) }
    }
}

/// The crc32 of a regular file up to the end of its first row, after decompression. It is the same for all copies of a
/// file, and appending does not change it. None if the first row is not complete yet.
pub(super) fn first_row(file: &ListedFile, top: &FilePreamble) -> Option<u32> {
    let Ok(handle) = listing::open(&file.path) else { return Some(UNREADABLE) };
    let Ok(mut input) = DecompressingReader::open(Arc::new(handle), true, file.codec, 0) else {
        return Some(UNREADABLE);
    };

    let mut text = Vec::new();
    loop {
        let before = text.len();
        text.resize(before + 4096, 0);
        let read = input.read(&mut text[before..]);
        text.truncate(before + *read.as_ref().unwrap_or(&0));
        if let Some(end) = top.row_end(&text[..text.len().min(ROW_BYTES)]) {
            return Some(crc32fast::hash(&text[..end]));
        }
        if text.len() >= ROW_BYTES {
            return Some(crc32fast::hash(&text[..ROW_BYTES]));
        }

        match read {
            // A plain file may still grow. Compressed data has a known end, so its last row needs no newline.
            Ok(0) if file.codec == FileCodec::Plain => return None,
            Ok(0) => {
                let whole = text.len();
                text.push(b'\n');
                let is_row = whole > 0 && text[whole - 1] != b'\n' && top.row_end(&text) == Some(whole);
                return is_row.then(|| crc32fast::hash(&text[..whole]));
            }
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return None,
            Err(_) => return Some(UNREADABLE),
        }
    }
}

/// Whether the decompressed content of a file begins with `length` bytes of this crc32. None: the content is still
/// shorter.
pub(super) fn unpacks_to(file: &ListedFile, (length, crc32): (u64, u32)) -> Option<bool> {
    let (bytes, _) = reader::head(file, Arc::new(listing::open(&file.path).ok()?), length as usize);
    (bytes.len() as u64 == length).then(|| crc32fast::hash(&bytes) == crc32)
}

/// Whether a file's size, gzip trailer or zstd header confirms that its uncompressed content has `length` bytes.
/// Concatenated gzip or zstd streams do not record their total.
pub(super) fn has_content_length(file: &ListedFile, length: u64) -> bool {
    let recorded = || -> io::Result<bool> {
        let mut handle = listing::open(&file.path)?;
        match file.codec {
            FileCodec::Plain => Ok(file.size == length),
            // The last four bytes of a gzip file are its uncompressed length, modulo 2^32.
            FileCodec::Gzip => {
                let mut recorded = [0; 4];
                handle.read_exact_at(&mut recorded, file.size.saturating_sub(4))?;
                Ok(u32::from_le_bytes(recorded) == length as u32)
            }
            FileCodec::Zstd => {
                let mut header = Vec::new();
                handle.by_ref().take(18).read_to_end(&mut header)?;
                Ok(zstd::zstd_safe::get_frame_content_size(&header).is_ok_and(|recorded| recorded == Some(length)))
            }
        }
    };
    recorded().unwrap_or(false)
}

/// Detects the compression from the file's magic bytes, for a compressed file that was renamed.
pub(super) fn packing(file: &ListedFile) -> FileCodec {
    let mut magic = [0; 4];
    let read = listing::open(&file.path).and_then(|handle| handle.read_at(&mut magic, 0));
    match (read, magic) {
        (Ok(4), [0x1f, 0x8b, 8, _]) => FileCodec::Gzip,
        (Ok(4), [0x28, 0xb5, 0x2f, 0xfd]) => FileCodec::Zstd,
        _ => FileCodec::Plain,
    }
}
