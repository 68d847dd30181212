//! Opens the stores of a job's subtasks in the worker's scratch directory, and divides `worker.memory` between them.

#[cfg(feature = "rocksdb")]
use super::rocks::{RocksShared, RocksStore};
use super::{MemoryStore, DownloadedState, Store};
use crate::config::Backend;
use crate::error::Result;
use ef_proto::ids::{Incarnation, SubtaskId};
use std::ops::Range;
use std::path::{Path, PathBuf};
#[cfg(feature = "rocksdb")]
use std::sync::Arc;

pub struct Stores {
    backend: Backend,
    #[cfg_attr(not(feature = "rocksdb"), expect(dead_code, reason = "only databases need a place"))]
    work_dir: PathBuf,
    /// The id of this deployment's stores. It is unique because each incarnation is used only once.
    db_uid: String,
    #[cfg(feature = "rocksdb")]
    shared: Option<Arc<RocksShared>>,
}

impl Stores {
    /// Creates the store factory. `memory_bytes` is the whole state memory budget (`worker.memory`).
    pub fn open(backend: Backend, work_dir: &Path, memory_bytes: u64, incarnation: Incarnation) -> Stores {
        #[cfg(feature = "rocksdb")]
        let shared = (backend == Backend::RocksDb).then(|| Arc::new(RocksShared::new((memory_bytes / 2) as usize)));
        #[cfg(not(feature = "rocksdb"))]
        let _ = memory_bytes;
        Stores {
            backend,
            work_dir: work_dir.to_path_buf(),
            db_uid: format!("i{incarnation}"),
            #[cfg(feature = "rocksdb")]
            shared,
        }
    }

    /// The memory budget for all operators' in-memory tables; the rest is for the databases.
    pub fn hot_bytes(&self, memory_bytes: u64) -> u64 {
        match self.backend {
            Backend::Memory => memory_bytes,
            // Half is for RocksDB, and a sixth is reserved for sorting during spills and for table growth.
            Backend::RocksDb => memory_bytes / 3,
        }
    }

    /// Returns an empty store for an operator without keyed state.
    pub fn none(&self) -> Box<dyn Store> {
        Box::new(MemoryStore::new(String::new(), 0..0))
    }

    pub fn create(
        &self,
        subtask: SubtaskId,
        key_groups: Range<u16>,
        restored: Vec<DownloadedState>,
    ) -> Result<Box<dyn Store>> {
        match self.backend {
            Backend::Memory => Ok(Box::new(MemoryStore::restore(self.db_uid.clone(), key_groups, &restored)?)),
            #[cfg(feature = "rocksdb")]
            Backend::RocksDb => {
                let directory = self.work_dir.join(format!("db-{}-{}", subtask.operator, subtask.index));
                let shared = self.shared.clone().expect("made when the backend is RocksDB");
                Ok(Box::new(RocksStore::restore(directory, self.db_uid.clone(), key_groups, shared, &restored)?))
            }
            #[cfg(not(feature = "rocksdb"))]
            Backend::RocksDb => {
                let _ = subtask;
                Err(crate::error::Error::not_built("RocksDB"))
            }
        }
    }
}
