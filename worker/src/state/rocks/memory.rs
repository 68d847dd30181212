//! The memory that all RocksDB databases of a worker share: one block cache, to which the memtables are also charged.
//!
//! Operators cache values themselves, and the operating system caches files. So the block cache is mainly for filters
//! and indexes ("metadata"), and grows with them, up to half of the memory. The rest is left to the operators.

use crate::memory_pool::{MemoryAccount, MemoryPool, Reclaim};
use rocksdb::{Cache, LruCacheOptions, WriteBufferManager};
use std::sync::{Arc, Mutex, PoisonError};

/// A block that is larger than its shard is never cached, and a file's filter can have many megabytes.
const SHARD_BYTES_MIN: usize = 64 << 20;
const SHARD_BITS_MAX: u32 = 6;

/// The block cache and the memtable budget of a worker.
pub struct RocksSharedMemory {
    pub(super) cache: Cache,
    pub(super) buffers: WriteBufferManager,
    /// The size of one memtable, and of the unsorted writes that one store buffers.
    pub(super) memtable_bytes: usize,
    /// The cache's capacity for memtables and data blocks.
    base_bytes: usize,
    /// The metadata of all databases.
    metadata_bytes: Mutex<usize>,
    pool: MemoryPool,
    account: MemoryAccount,
}

impl RocksSharedMemory {
    pub fn new(pool: &MemoryPool) -> RocksSharedMemory {
        let base_bytes = pool.capacity_bytes() / 8;
        let mut options = LruCacheOptions::default();
        options.set_capacity(base_bytes);
        options.set_num_shard_bits((base_bytes / SHARD_BYTES_MIN).max(1).ilog2().min(SHARD_BITS_MAX) as i32);
        let cache = Cache::new_lru_cache_opts(&options);

        let allow_stall = false;
        let buffer_bytes = (base_bytes / 4 * 3).max(1 << 20);
        RocksSharedMemory {
            buffers: WriteBufferManager::new_write_buffer_manager_with_cache(buffer_bytes, allow_stall, cache.clone()),
            cache,
            memtable_bytes: (base_bytes / 3).clamp(1 << 20, 16 << 20),
            base_bytes,
            metadata_bytes: Mutex::new(0),
            pool: pool.clone(),
            account: pool.open_account(0, Reclaim::Never),
        }
    }

    /// Also reserves memory for what spills and compactions hold briefly: sorted keys, buffers and new filters.
    pub(super) fn report_cache_usage(&self) {
        self.account.report_usage(self.cache.get_usage() + self.base_bytes);
    }
}

/// The part of the block cache that one database needs for its metadata. Dropping it shrinks the cache.
pub(super) struct MetadataReservation {
    shared: Arc<RocksSharedMemory>,
    bytes: usize,
}

impl MetadataReservation {
    pub(super) fn new(shared: Arc<RocksSharedMemory>) -> MetadataReservation {
        shared.report_cache_usage();
        MetadataReservation { shared, bytes: 0 }
    }

    /// Returns whether the cache can hold the metadata of all databases even after it has grown by half. By then,
    /// compactions have rewritten today's files.
    pub(super) fn resize(&mut self, bytes: usize) -> bool {
        let shared = &self.shared;
        let mut metadata_bytes = shared.metadata_bytes.lock().unwrap_or_else(PoisonError::into_inner);
        *metadata_bytes = *metadata_bytes - self.bytes + bytes;
        self.bytes = bytes;

        let capacity_max = shared.pool.spillable_capacity_bytes() / 2;
        shared.cache.clone().set_capacity((shared.base_bytes + *metadata_bytes).min(capacity_max));
        shared.report_cache_usage();
        shared.base_bytes + *metadata_bytes / 2 * 3 <= capacity_max
    }
}

impl Drop for MetadataReservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}
