//! Writes one plain, gzip or zstd file, and tracks the length and crc of the bytes on disk.

use crate::error::{Error, Result};
use ef_proto::connector::FileCompression;
use ef_proto::error::{ErrorCode, ErrorKind};
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// Builds an error that names the operation and the path. A full disk can be retried; a missing permission cannot.
pub(super) fn cannot(what: &str, path: &Path, error: &io::Error) -> Error {
    use io::ErrorKind::{IsADirectory, NotADirectory, PermissionDenied, ReadOnlyFilesystem};
    let ours = matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem | NotADirectory | IsADirectory);
    let code = if ours { ErrorCode::Invalid } else { ErrorCode::Unavailable };
    Error { kind: ErrorKind::of(error), ..Error::new(code, format!("cannot {what} `{}`: {error}", path.display())) }
}

/// Writes one output file of the file sink, optionally compressed, and tracks its length and crc.
pub(super) struct PartFileWriter {
    path: PathBuf,
    body: Body,
}

/// The writer of an output file's content: plain, or through a gzip or zstd compressor.
enum Body {
    Plain(Counted),
    Gzip(flate2::write::GzEncoder<Counted>),
    Zstd(zstd::stream::write::Encoder<'static, Counted>),
}

/// An output file that counts the bytes written to it.
struct Counted {
    file: File,
    bytes: u64,
    crc: crc32fast::Hasher,
}

impl Write for Counted {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        self.crc.update(&bytes[..written]);
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl PartFileWriter {
    /// Creates the file; None if a file with this name exists.
    pub fn create(path: PathBuf, compression: FileCompression) -> Result<Option<PartFileWriter>> {
        let file = match File::options().write(true).create_new(true).open(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(None),
            opened => opened.map_err(|e| cannot("create", &path, &e))?,
        };
        let file = Counted { file, bytes: 0, crc: crc32fast::Hasher::new() };
        let body = match compression {
            FileCompression::Auto | FileCompression::None => Body::Plain(file),
            FileCompression::Gzip => Body::Gzip(flate2::write::GzEncoder::new(file, flate2::Compression::new(4))),
            FileCompression::Zstd => {
                Body::Zstd(zstd::stream::write::Encoder::new(file, 3).map_err(|e| cannot("write", &path, &e))?)
            }
        };
        Ok(Some(PartFileWriter { path, body }))
    }

    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        let written = match &mut self.body {
            Body::Plain(file) => file.write_all(bytes),
            Body::Gzip(file) => file.write_all(bytes),
            Body::Zstd(file) => file.write_all(bytes),
        };
        written.map_err(|e| cannot("write", &self.path, &e))
    }

    /// Bytes in the file so far, without those in the compressor's buffer.
    pub fn bytes(&self) -> u64 {
        match &self.body {
            Body::Plain(file) => file.bytes,
            Body::Gzip(file) => file.get_ref().bytes,
            Body::Zstd(file) => file.get_ref().bytes,
        }
    }

    /// Closes the file after syncing it to disk, and returns its length and crc.
    pub fn close(self) -> Result<(u64, u32)> {
        let ended = match self.body {
            Body::Plain(file) => Ok(file),
            Body::Gzip(file) => file.finish(),
            Body::Zstd(file) => file.finish(),
        };
        let ended = ended.map_err(|e| cannot("write", &self.path, &e))?;
        ended.file.sync_all().map_err(|e| cannot("sync", &self.path, &e))?;
        Ok((ended.bytes, ended.crc.finalize()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disk_is_reported_with_its_kind() {
        let convert = |errno| cannot("write", Path::new("part-0"), &io::Error::from_raw_os_error(errno));

        assert_eq!(convert(libc::ENOSPC).kind, Some(ErrorKind::DiskFull));
        assert_eq!(convert(libc::ENOSPC).code, ErrorCode::Unavailable);
        assert_eq!(convert(libc::EACCES).kind, None);
    }
}
