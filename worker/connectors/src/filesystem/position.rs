//! The checkpointed state of a filesystem source: for each file, how to recognise it and its unfinished chunks.
//!
//! A bounded source drops finished chunks, so the union over all subtasks is exactly the remaining work, at any
//! parallelism. A monitoring source retains every file, which it would otherwise mistake for a new one.

use super::content::RangeChecksum;
use super::listing::{FileCodec, ListedFile};
use super::splits::FileChunk;
use crate::check_version;
use crate::error::{Error, ErrorContext, Result};
use ef_proto::compact::CompactSort;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const VERSION: u32 = 1;

/// The checkpointed state of one source file: how to recognise it, and which chunks are left to read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FilePosition {
    pub path: String,
    pub size: u64,
    /// Length and crc32 of the file's first bytes, by which it is recognised.
    pub head: (u64, u32),
    /// The file's inode number; None in checkpoints of older builds.
    #[serde(default)]
    pub inode: Option<u64>,
    /// The file's own watermark; stored only if late rows are determined per file rather than by the job's watermark.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reached: Option<i64>,
    pub chunks: Vec<FileChunk>,
    /// The checksum of a monitored file's first row. None in checkpoints of older builds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub row: Option<u32>,
    /// The checksum of the last bytes read from a monitored file. None in checkpoints of older builds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tail: Option<RangeChecksum>,
    /// The compression of a monitored file, which its present name may not show.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub codec: Option<FileCodec>,
}

impl FilePosition {
    /// Checks that the file at the path is the same, and has not become shorter.
    pub fn check(&self, file: &ListedFile) -> Result<()> {
        if !file.regular {
            let what = format!("file \"{}\" is not a regular file and cannot be read again", self.path);
            return Err(Error::invalid(what));
        }

        let other = match file.size < self.size {
            true => "",
            false if file.head(Some(self.head.0))? != self.head => ", and begins differently",
            false => return Ok(()),
        };
        Err(Error::invalid(format!(
            "file \"{}\" is not the one that the checkpoint was made with: it had {} bytes, now {}{other}",
            self.path, self.size, file.size
        )))
    }
}

/// The checkpointed state of one subtask of a file source.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct FilesystemSourceState {
    version: u32,
    monitoring: bool,
    files: Vec<FilePosition>,
}

pub(super) fn write(monitoring: bool, files: Vec<FilePosition>) -> Result<Vec<u8>> {
    serde_json::to_vec(&FilesystemSourceState { version: VERSION, monitoring, files })
        .internal(|| "source position".into())
}

/// Merges the checkpointed file positions of all subtasks by path, with each file's unread byte ranges in order. A
/// monitored path may have several entries: the current file and those rotated out.
pub(super) fn union(blobs: &[Vec<u8>], monitoring: bool) -> Result<Vec<FilePosition>> {
    let mut files: BTreeMap<String, FilePosition> = BTreeMap::new();
    let mut followed = Vec::new();
    for blob in blobs {
        let position: FilesystemSourceState = serde_json::from_slice(blob)
            .corrupt(|| "cannot parse the checkpointed position of a filesystem source".into())?;
        check_version("a filesystem source", position.version, VERSION)?;
        if position.monitoring != monitoring {
            return Err(Error::invalid(
                "'source.monitor-interval' was added or removed since the checkpoint; start fresh, or set \
                 the option as it was before",
            ));
        }

        for file in position.files {
            if monitoring {
                followed.push(file);
                continue;
            }

            let key = file.path.clone();
            match files.get_mut(&key) {
                None => drop(files.insert(key, file)),
                Some(known) if known.head == file.head => {
                    known.chunks.extend(file.chunks);
                    known.reached = known.reached.max(file.reached);
                }
                Some(_) => {
                    return Err(Error::invalid(format!("file \"{}\" was replaced while the job read it", file.path)));
                }
            }
        }
    }

    let mut files: Vec<_> = files.into_values().chain(followed).collect();
    files.iter_mut().for_each(|file| file.chunks.compact_sort_by_key(|chunk| chunk.start));
    Ok(files)
}
