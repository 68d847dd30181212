//! Snapshots that are uploaded to or downloaded from the checkpoint store: those of keyed state, and of sinks that
//! store rows in files.

use ef_columns::error::{Error, ErrorCode, Result};
use ef_proto::checkpoint::KeyedStateLayout;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The state of one subtask, downloaded from a checkpoint for a restore. Its files are in `directory`, which is deleted
/// with this value; a state store moves the files that it needs.
#[derive(Debug)]
pub struct DownloadedState {
    pub state: ef_proto::checkpoint::SubtaskState,
    pub directory: tempdir::OwnedTempDir,
}

/// A snapshot of an operator's state on local disk or in memory, ready for upload to the checkpoint store. Dropping it
/// removes the local files.
#[derive(Debug)]
pub struct StagedSnapshot {
    /// Sequence number of this snapshot among those of its state store or sink.
    pub sequence: u64,
    /// Identifies this instance of the state store or sink; part of the paths of uploaded files.
    pub db_uid: String,
    pub layout: KeyedStateLayout,
    pub key_groups: Range<u16>,
    pub files: Vec<StagedFile>,
    /// The local directory of the files, deleted with its content when the snapshot is dropped.
    pub directory: Option<tempdir::OwnedTempDir>,
    pub synced: DiskSyncStatus,
}

/// Whether all files that a state store wrote were synced to disk. After a failed sync the store must not be used: the
/// kernel marks the pages as clean and reports no error again, so the next checkpoint would seem complete.
#[derive(Clone, Debug, Default)]
pub struct DiskSyncStatus {
    failed: Arc<AtomicBool>,
}

impl DiskSyncStatus {
    pub fn fail(&self) {
        self.failed.store(true, Ordering::Relaxed);
    }

    /// Called before a snapshot. An error fails the task, and its state is rebuilt from the last checkpoint.
    pub fn check(&self) -> Result<()> {
        if !self.failed.load(Ordering::Relaxed) {
            return Ok(());
        }
        let message = "the operator's state could not be synced to disk, so no further checkpoint of it can be taken; the \
         job resumes from the last checkpoint";
        Err(Error::new(ErrorCode::Unavailable, message))
    }
}

/// One file of a snapshot that is ready for upload to the checkpoint store.
#[derive(Debug)]
pub struct StagedFile {
    /// The file's name in the store's directory.
    pub name: String,
    pub content: StagedContent,
}

/// Where the content of a snapshot's file is: in memory, on local disk, or already in the checkpoint store.
#[derive(Debug)]
pub enum StagedContent {
    /// The file is new since the last completed checkpoint, and these bytes are uploaded.
    Bytes(bytes::Bytes),
    File(PathBuf),
    /// The file was already uploaded with an earlier, completed checkpoint. Its content is uploaded again if that object
    /// turns out to be missing or damaged.
    Reused(ef_proto::checkpoint::StateFile, Box<StagedContent>),
}

impl StagedContent {
    /// Reuses the object that has this content, if there is one.
    pub fn or_reuse(self, object: Option<ef_proto::checkpoint::StateFile>) -> StagedContent {
        match object {
            Some(object) => StagedContent::Reused(object, Box::new(self)),
            None => self,
        }
    }
}

/// A directory that is removed on drop.
pub mod tempdir {
    use std::path::{Path, PathBuf};

    /// A temporary directory that is deleted, with its content, when this value is dropped.
    #[derive(Debug)]
    pub struct OwnedTempDir(PathBuf);

    impl OwnedTempDir {
        pub fn new(path: PathBuf) -> OwnedTempDir {
            OwnedTempDir(path)
        }

        pub fn path(&self) -> &Path {
            &self.0
        }
    }

    impl Drop for OwnedTempDir {
        fn drop(&mut self) {
            // If this fails, the next start deletes the directory: the whole working directory belongs to this worker.
            let _ = std::fs::remove_dir_all(&self.0);
        }
    }
}
