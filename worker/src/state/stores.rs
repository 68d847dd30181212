//! Opens the stores of a job's subtasks in the worker's scratch directory.

#[cfg(feature = "rocksdb")]
use super::rocks::{RocksSharedMemory, RocksStore};
use super::{DownloadedState, KeyedStateStore, MemoryStore};
use crate::config::StateBackendKind;
use crate::error::Result;
use crate::memory_pool::MemoryPool;
use ef_proto::ids::{Incarnation, SubtaskId};
use std::ops::Range;
use std::path::{Path, PathBuf};
#[cfg(feature = "rocksdb")]
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// The memory that all jobs of a worker share.
#[derive(Clone)]
pub struct WorkerMemory {
    pub pool: MemoryPool,
    /// RocksDB's cache, for as long as a job uses it.
    #[cfg(feature = "rocksdb")]
    rocks: Arc<Mutex<Weak<RocksSharedMemory>>>,
}

impl WorkerMemory {
    pub fn new(memory_bytes: u64) -> WorkerMemory {
        WorkerMemory {
            pool: MemoryPool::new(usize::try_from(memory_bytes).unwrap_or(usize::MAX)),
            #[cfg(feature = "rocksdb")]
            rocks: Arc::default(),
        }
    }

    #[cfg(feature = "rocksdb")]
    fn open_rocks_memory(&self) -> Arc<RocksSharedMemory> {
        let mut rocks = self.rocks.lock().unwrap_or_else(PoisonError::into_inner);
        let shared = rocks.upgrade().unwrap_or_else(|| Arc::new(RocksSharedMemory::new(&self.pool)));
        *rocks = Arc::downgrade(&shared);
        shared
    }
}

/// Opens the state stores of a job's subtasks on this worker, with the job's state backend.
pub struct StateStoreFactory {
    backend: StateBackendKind,
    #[cfg_attr(not(feature = "rocksdb"), expect(dead_code, reason = "only RocksDB needs a work directory"))]
    work_dir: PathBuf,
    /// An id for the state stores of this run of the job. It is unique because it contains the job's restart count.
    db_uid: String,
    #[cfg(feature = "rocksdb")]
    shared: Option<Arc<RocksSharedMemory>>,
}

impl StateStoreFactory {
    pub fn open(
        backend: StateBackendKind,
        work_dir: &Path,
        memory: &WorkerMemory,
        incarnation: Incarnation,
    ) -> StateStoreFactory {
        #[cfg(feature = "rocksdb")]
        let shared = (backend == StateBackendKind::RocksDb).then(|| memory.open_rocks_memory());
        #[cfg(not(feature = "rocksdb"))]
        let _ = memory;
        StateStoreFactory {
            backend,
            work_dir: work_dir.to_path_buf(),
            db_uid: format!("i{incarnation}"),
            #[cfg(feature = "rocksdb")]
            shared,
        }
    }

    /// The part of a job's share of the memory that is guaranteed to its operators' in-memory tables.
    pub fn operator_memory_bytes(&self, memory_bytes: u64) -> u64 {
        match self.backend {
            StateBackendKind::Memory => memory_bytes,
            // The block cache may take half of the memory, and key filters and channels an eighth each.
            StateBackendKind::RocksDb => memory_bytes / 3,
        }
    }

    /// Returns an empty store for an operator without keyed state.
    pub fn create_empty_store(&self) -> Box<dyn KeyedStateStore> {
        Box::new(MemoryStore::new(String::new(), 0..0))
    }

    pub fn create_store(
        &self,
        subtask: SubtaskId,
        key_groups: Range<u16>,
        restored: Vec<DownloadedState>,
    ) -> Result<Box<dyn KeyedStateStore>> {
        match self.backend {
            StateBackendKind::Memory => Ok(Box::new(MemoryStore::restore(self.db_uid.clone(), key_groups, &restored)?)),
            #[cfg(feature = "rocksdb")]
            StateBackendKind::RocksDb => {
                let directory = self.work_dir.join(format!("db-{}-{}", subtask.operator, subtask.index));
                let shared = self.shared.clone().expect("made when the backend is RocksDB");
                Ok(Box::new(RocksStore::restore(directory, self.db_uid.clone(), key_groups, shared, &restored)?))
            }
            #[cfg(not(feature = "rocksdb"))]
            StateBackendKind::RocksDb => {
                let _ = subtask;
                Err(crate::error::Error::not_built("RocksDB"))
            }
        }
    }
}
