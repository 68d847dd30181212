//! Pending files, which are written but not yet visible: how a barrier records them in the checkpoint, and how they are
//! published.
//!
//! A file is closed and durable (fsync of the file and of its directory) before a checkpoint references it. It is
//! renamed only after that checkpoint is recorded, and every restore repeats the rename until it is done. A file that
//! exists under only its final name has been published. A file that exists under neither name was published and
//! consumed if its subtask's `marker` covers its epoch; otherwise rows are lost and the job must fail.

use super::file::cannot;
use crate::error::{Error, ErrorContext, Result};
use ef_proto::error::ErrorCode;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

/// A sink file that is complete but not yet published, and so still has its hidden name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PendingFile {
    /// The checkpoint epoch whose rows the file holds.
    pub epoch: u64,
    pub hidden: String,
    pub name: String,
    pub bytes: u64,
    pub crc32: u32,
}

/// The checkpointed state of one subtask of the file sink.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileSinkState {
    /// The sink's path as written in the SQL. None in checkpoints of older EdgeFlow versions.
    #[serde(default)]
    pub path: Option<String>,
    /// See `rewind`. None in checkpoints of older EdgeFlow versions.
    #[serde(default)]
    pub lineage: Option<String>,
    pub pending: Vec<PendingFile>,
}

/// The facts about a restored file sink's earlier commits that show whether a missing pending file was published or lost.
pub(super) struct PublishHistory<'a> {
    /// The newest checkpoint epoch whose output was published by the subtask that wrote this file.
    pub published: Option<u64>,
    /// The sink's path in the checkpoint, if it has changed since.
    pub moved_from: Option<&'a str>,
}

impl FileSinkState {
    pub fn encode(&self) -> Result<Vec<u8>> {
        serde_json::to_vec(self).internal(|| "cannot serialize the list of a sink's pending files".to_owned())
    }

    pub fn decode(bytes: &[u8]) -> Result<FileSinkState> {
        serde_json::from_slice(bytes).corrupt(|| "cannot parse the checkpoint's list of pending sink files".to_owned())
    }
}

impl PendingFile {
    /// The subtask that wrote the file.
    pub fn subtask(&self) -> Option<u32> {
        self.name.strip_prefix("part-")?.split('-').nth(2)?.parse().ok()
    }

    /// The digest of the job and operator that wrote the file.
    pub fn job(&self) -> Option<&str> {
        self.name.split('-').nth(1)
    }

    /// Renames the file to its final name. Idempotent.
    pub fn publish(&self, directory: &Path, known: &PublishHistory) -> Result<()> {
        let hidden = directory.join(&self.hidden);
        let visible = directory.join(&self.name);
        let there = |path: &Path| path.try_exists().map_err(|e| cannot("look for", path, &e));
        match (there(&hidden)?, there(&visible)?) {
            (true, false) => fs::rename(&hidden, &visible).map_err(|e| cannot("rename", &hidden, &e)),
            (false, true) => Ok(()),
            (true, true) => Err(Error::new(
                ErrorCode::Conflict,
                format!("cannot publish `{}`: `{}` exists already", hidden.display(), visible.display()),
            )),
            (false, false) if known.published >= Some(self.epoch) => Ok(()),
            (false, false) => match known.moved_from {
                Some(before) => Err(Error::invalid(format!(
                    "the sink's path changed from `{before}` to `{}` since the checkpoint of epoch {}, whose \
                     file `{}` is in the old directory, which is gone; restore that directory, or start fresh",
                    directory.display(),
                    self.epoch,
                    self.name
                ))),
                None => Err(Error::corrupt(format!(
                    "lost pending file: neither `{}` nor `{}` exists, and the checkpoint of epoch {} needs \
                     it; either the sink's path now refers to another directory, or files were removed \
                     before they were published",
                    hidden.display(),
                    visible.display(),
                    self.epoch
                ))),
            },
        }
    }

    /// Checks that this unpublished file, if it still exists, has the bytes that were written: after a crash the disk
    /// may have lost some. Returns true if it is damaged. It then has another hidden name, and must not be published.
    pub fn keep_aside_if_damaged(&self, directory: &Path) -> Result<bool> {
        let path = directory.join(&self.hidden);
        let aside = directory.join(format!(".damaged-{}", self.name));
        let mut file = match File::open(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(aside.exists()),
            opened => opened.map_err(|e| cannot("read", &path, &e))?,
        };
        let mut buffer = vec![0; 64 << 10];
        let mut crc = crc32fast::Hasher::new();
        let mut bytes = 0;

        loop {
            let read = file.read(&mut buffer).map_err(|e| cannot("read", &path, &e))?;
            if read == 0 {
                break;
            }
            crc.update(&buffer[..read]);
            bytes += read as u64;
        }

        if (bytes, crc.finalize()) == (self.bytes, self.crc32) {
            return Ok(false);
        }

        fs::rename(&path, &aside).map_err(|e| cannot("rename", &path, &e))?;
        tracing::warn!(
            "the sink's file `{}` is damaged and not published; it is kept as `{}`",
            self.name,
            aside.display()
        );
        Ok(true)
    }
}

/// Syncs a directory, so that renames and new files survive a power loss.
pub(super) fn sync_directory(directory: &Path) -> Result<()> {
    ef_store::sync_directory(directory).map_err(|e| cannot("sync", directory, &e))
}
