//! Non-blocking byte input of a file reader, with decompression and a count of the bytes read.

use super::listing::FileCodec;
use crate::resources;
use flate2::bufread::GzDecoder;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::fs;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, OnceLock};

/// Reads a file from offset `at` and counts the bytes. Regular files use positional reads, so that several readers can
/// share a handle; a pipe or a device returns the bytes that are available.
pub(super) struct CountingFileReader {
    file: Arc<fs::File>,
    regular: bool,
    at: u64,
    bytes: u64,
}

impl CountingFileReader {
    /// Whether reading the pipe would return at once: with bytes, or because all writers have closed it. A pipe that no
    /// writer has opened yet counts as not ready, although a read would report its end.
    fn ready(&self) -> io::Result<bool> {
        let mut descriptors = [PollFd::new(&self.file, PollFlags::IN)];
        Ok(poll(&mut descriptors, Some(&Timespec::default()))? > 0)
    }
}

impl Read for CountingFileReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = match self.regular {
            true => self.file.read_at(into, self.at)?,
            false if !self.ready()? => return Err(ErrorKind::WouldBlock.into()),
            false => (&*self.file).read(into)?,
        };
        self.at += count as u64;
        self.bytes += count as u64;
        Ok(count)
    }
}

/// Decodes the members (concatenated streams) of a gzip file. Zeros between and after them are padding, as in GNU gzip.
pub(super) struct GzipMembersReader(Option<Member>);

/// The state of a gzip reader: inside one of the file's concatenated streams (members), or between two.
enum Member {
    Inside(Box<GzDecoder<BufReader<CountingFileReader>>>),
    Between(BufReader<CountingFileReader>),
}

impl GzipMembersReader {
    fn new(packed: BufReader<CountingFileReader>) -> GzipMembersReader {
        GzipMembersReader(Some(Member::Inside(Box::new(GzDecoder::new(packed)))))
    }

    fn bytes(&self) -> u64 {
        match self.0.as_ref().expect("only empty within a call") {
            Member::Inside(decoder) => decoder.get_ref().get_ref().bytes,
            Member::Between(packed) => packed.get_ref().bytes,
        }
    }

    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.0.as_mut().expect("only empty within a call") {
                Member::Inside(decoder) => match decoder.read(into)? {
                    0 if !into.is_empty() => {}
                    count => return Ok(count),
                },
                Member::Between(packed) => loop {
                    let have = packed.fill_buf()?;
                    if have.is_empty() {
                        return Ok(0);
                    }
                    let zeros = have.iter().take_while(|byte| **byte == 0).count();
                    let all = zeros == have.len();
                    packed.consume(zeros);
                    if !all {
                        break;
                    }
                },
            }

            self.0 = self.0.take().map(|member| match member {
                Member::Inside(decoder) => Member::Between(decoder.into_inner()),
                Member::Between(packed) => Member::Inside(Box::new(GzDecoder::new(packed))),
            });
        }
    }
}

/// Log2 of the largest accepted `zstd --long` window: a quarter of the memory available to this process, but at least
/// the 2^27 bytes that every zstd accepts.
pub(super) fn window_log_max() -> u32 {
    static LOG: OnceLock<u32> = OnceLock::new();
    let most = if cfg!(target_pointer_width = "64") { 31 } else { 30 };
    *LOG.get_or_init(|| (resources::machine_memory_bytes() / 4).max(1).ilog2().clamp(27, most))
}

/// Reads the content of a plain, gzip or zstd file.
pub(super) enum DecompressingReader {
    Plain(CountingFileReader),
    Gzip(GzipMembersReader),
    Zstd(Box<zstd::stream::read::Decoder<'static, BufReader<CountingFileReader>>>),
}

impl DecompressingReader {
    /// Opens a plain file at offset `at`. Compressed files are read from their beginning.
    pub fn open(file: Arc<fs::File>, regular: bool, codec: FileCodec, at: u64) -> io::Result<DecompressingReader> {
        let counted = |at| CountingFileReader { file, regular, at, bytes: 0 };
        let packed = |counted| BufReader::with_capacity(64 << 10, counted);
        Ok(match codec {
            FileCodec::Plain => DecompressingReader::Plain(counted(at)),
            FileCodec::Gzip => DecompressingReader::Gzip(GzipMembersReader::new(packed(counted(0)))),
            FileCodec::Zstd => {
                let mut decoder = zstd::stream::read::Decoder::with_buffer(packed(counted(0)))?;
                decoder.window_log_max(window_log_max())?;
                DecompressingReader::Zstd(Box::new(decoder))
            }
        })
    }

    /// Reads decompressed bytes. Fails with `WouldBlock` if none are available yet.
    pub fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = match self {
                DecompressingReader::Plain(file) => file.read(into),
                DecompressingReader::Gzip(members) => members.read(into),
                DecompressingReader::Zstd(decoder) => decoder.read(into),
            };
            match count {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                other => return other,
            }
        }
    }

    /// Bytes of the file that have been read, before decompression.
    pub fn count(&self) -> u64 {
        match self {
            DecompressingReader::Plain(file) => file.bytes,
            DecompressingReader::Gzip(members) => members.bytes(),
            DecompressingReader::Zstd(decoder) => decoder.get_ref().get_ref().bytes,
        }
    }
}
