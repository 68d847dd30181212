//! Lists the files that a path matches, sorted by name, with the metadata that identifies each.

use crate::error::{Error, ErrorContext, Result};
use crate::journal::read_at;
use ef_proto::compact::CompactSort;
use ef_proto::connector::FileCompression;
use ef_proto::error::ErrorCode;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::UNIX_EPOCH;

/// Number of bytes at the beginning of a file that identify it.
pub(super) const HEAD_BYTES: u64 = 1024;

/// The identity of a file in the file system: its device and inode numbers.
pub(super) type InodeId = (u64, u64);

/// The compression format of an input file: none, gzip or zstd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum FileCodec {
    Plain,
    Gzip,
    Zstd,
}

impl FileCodec {
    pub fn of(path: &str, compression: FileCompression) -> FileCodec {
        match compression {
            FileCompression::None => FileCodec::Plain,
            FileCompression::Gzip => FileCodec::Gzip,
            FileCompression::Zstd => FileCodec::Zstd,
            FileCompression::Auto => match Path::new(path).extension().and_then(|ending| ending.to_str()) {
                Some("gz" | "gzip") => FileCodec::Gzip,
                Some("zst" | "zstd") => FileCodec::Zstd,
                _ => FileCodec::Plain,
            },
        }
    }
}

/// A file that matches a source's path, with its metadata at the time of the listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ListedFile {
    pub path: String,
    pub size: u64,
    pub modified_ms: i64,
    /// Device and inode. Links to the file have the same id, and it may be reused after the file is deleted.
    pub id: InodeId,
    /// False for pipes and devices, which have no size and cannot be read twice.
    pub regular: bool,
    pub codec: FileCodec,
}

impl ListedFile {
    pub fn stat(path: &str, compression: FileCompression) -> Result<ListedFile> {
        Self::look(path, compression).invalid(|| format!("file \"{path}\""))
    }

    pub fn look(path: &str, compression: FileCompression) -> io::Result<ListedFile> {
        let meta = fs::metadata(path)?;
        let modified = meta.modified().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Ok(ListedFile {
            path: path.to_string(),
            size: meta.len(),
            modified_ms: modified.map_or(0, |age| age.as_millis() as i64),
            id: id(&meta),
            regular: meta.is_file(),
            codec: FileCodec::of(path, compression),
        })
    }

    /// The value of a METADATA column, as text.
    pub fn metadata(&self, key: &str) -> String {
        match key {
            "file.path" => self.path.clone(),
            "file.name" => self.path.rsplit('/').next().unwrap_or_default().into(),
            "file.size" => self.size.to_string(),
            _ => self.modified_ms.to_string(),
        }
    }

    /// Length and crc32 of the first kilobyte, or of `length` bytes, to recognise the file later.
    pub fn head(&self, length: Option<u64>) -> Result<(u64, u32)> {
        if !self.regular {
            return Ok((0, 0));
        }
        let shown = || format!("file \"{}\"", self.path);
        let file = open(&self.path).invalid(shown)?;
        head(&file, length.unwrap_or(self.size.min(HEAD_BYTES))).invalid(shown)
    }
}

pub(super) fn id(meta: &fs::Metadata) -> InodeId {
    (meta.dev(), meta.ino())
}

/// Opens a file for reading, without blocking on a pipe that has no writer.
pub(super) fn open(path: &str) -> io::Result<fs::File> {
    fs::File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path)
}

/// Length and crc32 of the first `length` bytes. Does not move the read position.
pub(super) fn head(file: &fs::File, length: u64) -> io::Result<(u64, u32)> {
    Ok((length, crc32fast::hash(&read_at(file, 0, length as usize)?)))
}

/// Whether a missing file is an error when the file source lists its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MissingFilePolicy {
    /// For a bounded source: a missing file is an error, and so is an empty listing.
    Refused,
    /// For a monitoring source: files may be missing, but the monitored directory must exist.
    Below,
    /// Missing files are no error, even if the monitored path itself is missing, as a single log file is for a moment
    /// during rotation.
    Anywhere,
}

/// The paths of the regular files that match `path`. It is an error if nothing matches.
#[cfg(feature = "vision")]
pub(crate) fn list_paths(path: &str) -> Result<Vec<String>> {
    let files = list(path, FileCompression::None, MissingFilePolicy::Refused)?;
    Ok(files.into_iter().filter(|file| file.regular).map(|file| file.path).collect())
}

/// All files that match `path`, sorted.
pub(super) fn list(path: &str, compression: FileCompression, gone: MissingFilePolicy) -> Result<Vec<ListedFile>> {
    let is_glob = path.contains(['*', '?', '[']) && !Path::new(path).exists();
    let mut paths = Vec::new();
    if is_glob {
        let options = glob::MatchOptions { require_literal_leading_dot: true, ..Default::default() };
        let expand = |pattern: &str| {
            glob::glob_with(pattern, options).invalid(|| format!("path \"{path}\" is not a valid glob"))
        };
        let matches = expand(path)?;
        // A final `**` matches only subdirectories, so the files beside them need a pattern of their own.
        let top_matches = path.strip_suffix("**").map(|parent| expand(&format!("{parent}[!_]*"))).transpose()?;

        for found in matches.chain(top_matches.into_iter().flatten()) {
            match found {
                Err(error) if gone != MissingFilePolicy::Refused && error.error().kind() == ErrorKind::NotFound => {}
                found => walk(
                    &found.invalid(|| format!("path \"{path}\""))?,
                    gone,
                    gone != MissingFilePolicy::Refused,
                    &mut paths,
                )?,
            }
        }
    } else {
        walk(Path::new(path), gone, gone == MissingFilePolicy::Anywhere, &mut paths)?;
    }

    if paths.is_empty() && gone == MissingFilePolicy::Refused {
        let what = if is_glob { "no file matches" } else { "the directory holds no files" };
        return Err(Error::new(ErrorCode::NotFound, format!("path \"{path}\": {what}")));
    }

    paths.compact_sort();
    paths.dedup();
    let mut files = Vec::with_capacity(paths.len());
    for path in paths {
        match ListedFile::look(&path, compression) {
            Err(error) if gone != MissingFilePolicy::Refused && error.kind() == ErrorKind::NotFound => {}
            found => files.push(found.invalid(|| format!("file \"{path}\""))?),
        }
    }
    Ok(files)
}

/// Collects the file itself, or recursively the files in a directory whose names begin with neither `.` nor `_`.
/// `may_go`: a missing file or a broken link is ignored.
fn walk(path: &Path, gone: MissingFilePolicy, may_go: bool, into: &mut Vec<String>) -> Result<()> {
    let shown = || format!("path \"{}\"", path.display());
    let missing = |error: &io::Error| may_go && error.kind() == ErrorKind::NotFound;
    let meta = match fs::metadata(path) {
        Err(error) if missing(&error) => return Ok(()),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            return Err(Error::new(ErrorCode::NotFound, format!("{}: {error}", shown())));
        }
        meta => meta.invalid(shown)?,
    };
    if !meta.is_dir() {
        let text = path.to_str().ok_or("the file's name is not UTF-8").invalid(shown)?;
        into.push(text.to_string());
        return Ok(());
    }

    let entries = match fs::read_dir(path) {
        Err(error) if missing(&error) => return Ok(()),
        entries => entries.invalid(shown)?,
    };

    for entry in entries {
        let entry = entry.invalid(shown)?;
        let name = entry.file_name();
        let name = name.as_encoded_bytes();
        if !name.starts_with(b".") && !name.starts_with(b"_") {
            walk(&entry.path(), gone, gone != MissingFilePolicy::Refused, into)?;
        }
    }
    Ok(())
}
