//! Keyed state of one operator's subtask: one trait for the memory and RocksDB backends.
//!
//! Keys start with the key group as u16 big endian, so that a range of key groups is a range of keys. State is only
//! ever rebuilt from a completed checkpoint, never from a live directory.

mod download;
pub mod durable;
mod local_copies;
pub mod memory;
pub mod packs;
pub mod restore;
mod reuse;
mod rewrite;
#[cfg(feature = "rocksdb")]
pub mod rocks;
pub mod snapshot;
mod stores;
mod unchanged;
pub mod upload;

pub use download::{download, prefetch_missing_files};
pub use ef_connectors::staged::{DiskSyncStatus, DownloadedState, StagedContent, StagedFile, StagedSnapshot, tempdir};
pub use ef_store::StoreRoot;
pub use local_copies::{JobStateCopies, LocalStateCopies};
pub use memory::MemoryStore;
pub use rewrite::{EntryConsumer, EntrySplitter, rewrite_entries};
pub use stores::{StateStoreFactory, WorkerMemory};
pub use unchanged::UnchangedFiles;
pub use upload::{UploadOrigin, upload};

use crate::error::Result;
use std::io;

/// Whether a state store holds the operator's state on disk, or only writes snapshots of state kept in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateStoreKind {
    /// The operator keeps the state in memory, and the store holds nothing between snapshots: `put` appends to the
    /// snapshot in progress, and `scan` sees only restored entries, until [`KeyedStateStore::forget_restored`].
    Memory,
    /// The store itself holds the state, on disk, and reads see all earlier writes.
    Disk,
}

/// Whether this binary can have a disk store: RocksDB, or the job simulator's. Without one, the compiler removes the
/// code that spills.
pub const HAS_DISK_STORES: bool = cfg!(feature = "rocksdb") || ef_proto::features::CLUSTER;

impl StateStoreKind {
    #[inline(always)]
    pub fn is_disk(self) -> bool {
        HAS_DISK_STORES && self == StateStoreKind::Disk
    }
}

/// A callback that gets the key and value of each entry in a state store scan; it returns false to stop the scan.
pub type StoreVisitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<bool>;

/// What a [`StoreVisitor`] returns to get the next entry.
pub const CONTINUE_SCAN: bool = true;

/// A temporary file that is deleted when it is dropped.
pub trait ScratchFile: io::Read + io::Write + io::Seek + Send {}

impl<F: io::Read + io::Write + io::Seek + Send> ScratchFile for F {}

/// The store for one subtask's keyed state: a sorted map from bytes to bytes.
pub trait KeyedStateStore: Send {
    fn kind(&self) -> StateStoreKind;

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()>;

    /// Deletes a key. A no-op for the memory store.
    fn delete(&mut self, key: &[u8]) -> Result<()>;

    /// Deletes `from..to`.
    fn delete_range(&mut self, from: &[u8], to: &[u8]) -> Result<()>;

    /// Looks up many keys at once (sorted keys are faster); calls `visit(index, value)` for each key in order.
    fn get_many(&mut self, keys: &[&[u8]], visit: &mut dyn FnMut(usize, Option<&[u8]>) -> Result<()>) -> Result<()>;

    /// Visits the entries in `from..to` in key order.
    fn scan(&mut self, from: &[u8], to: &[u8], visit: StoreVisitor<'_>) -> Result<()>;

    /// Creates a file for data that a restore can rebuild. No checkpoint contains it.
    fn create_scratch_file(&mut self) -> io::Result<Box<dyn ScratchFile>> {
        if HAS_DISK_STORES { Ok(Box::new(io::Cursor::new(Vec::new()))) } else { Err(io::ErrorKind::Unsupported.into()) }
    }

    /// Lets a memory store free the restored entries once the operator has loaded them.
    fn forget_restored(&mut self) {}

    /// The fast, synchronous part of a checkpoint. The result is not affected by later writes.
    fn snapshot(&mut self) -> Result<StagedSnapshot>;

    /// Records that snapshot `sequence` was uploaded as these files. Later snapshots reuse them only once its
    /// checkpoint has completed.
    fn record_uploaded_files(&mut self, _sequence: u64, _files: Vec<ef_proto::checkpoint::StateFile>) {}

    /// Records that the checkpoint of snapshot `sequence` (see `StagedSnapshot`) has completed, so later snapshots may
    /// reuse its files.
    fn confirm_snapshot(&mut self, sequence: u64);

    /// Returns a callback that makes a call blocked in the store fail soon. Nothing is written after that.
    fn interrupt_callback(&self) -> Option<Box<dyn FnOnce() + Send>> {
        None
    }
}
