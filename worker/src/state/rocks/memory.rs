//! The memory that all RocksDB databases of a worker share: one block cache, to which the memtables are also charged.
//!
//! Operators cache values themselves, and the operating system caches files. So the block cache is mainly for filters
//! and indexes ("metadata"), and grows with them, up to half of the memory. The stores' key filters take up to an
//! eighth. The rest is left to the operators.

use crate::memory_pool::{MemoryAccount, MemoryPool, Reclaim};
use rocksdb::{Cache, LruCacheOptions, WriteBufferManager};
use std::sync::atomic::{AtomicUsize, Ordering};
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
    /// The key filters of all stores.
    filter_bytes: AtomicUsize,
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
            filter_bytes: AtomicUsize::new(0),
            pool: pool.clone(),
            account: pool.open_account(0, Reclaim::Never),
        }
    }

    /// Also reserves memory for what spills and compactions hold briefly: sorted keys, buffers and new filters.
    pub(super) fn report_cache_usage(&self) {
        self.account.report_usage(self.cache.get_usage() + self.filter_bytes.load(Ordering::Relaxed) + self.base_bytes);
    }
}

/// The memory that one store needs for its metadata in the block cache, and for its key filter. Dropping it returns both.
pub(super) struct CacheReservation {
    shared: Arc<RocksSharedMemory>,
    metadata_bytes: usize,
    filter_bytes: usize,
}

impl CacheReservation {
    pub(super) fn new(shared: Arc<RocksSharedMemory>) -> CacheReservation {
        shared.report_cache_usage();
        CacheReservation { shared, metadata_bytes: 0, filter_bytes: 0 }
    }

    /// Returns whether the cache can hold the metadata of all databases even after it has grown by half. By then,
    /// compactions have rewritten today's files.
    pub(super) fn resize_metadata(&mut self, bytes: usize) -> bool {
        let shared = &self.shared;
        let mut metadata_bytes = shared.metadata_bytes.lock().unwrap_or_else(PoisonError::into_inner);
        *metadata_bytes = *metadata_bytes - self.metadata_bytes + bytes;
        self.metadata_bytes = bytes;

        let capacity_max = shared.pool.spillable_capacity_bytes() / 2;
        shared.cache.clone().set_capacity((shared.base_bytes + *metadata_bytes).min(capacity_max));
        shared.report_cache_usage();
        shared.base_bytes + *metadata_bytes / 2 * 3 <= capacity_max
    }

    /// The size that this store's key filter may have. Stores share the memory in proportion to their metadata.
    pub(super) fn filter_allowance_bytes(&self) -> usize {
        let shared = &self.shared;
        let budget_bytes = shared.pool.spillable_capacity_bytes() / 8;
        let others_bytes = shared.filter_bytes.load(Ordering::Relaxed) - self.filter_bytes;

        let all_metadata_bytes = *shared.metadata_bytes.lock().unwrap_or_else(PoisonError::into_inner);
        let weight = self.metadata_bytes as f64 / all_metadata_bytes.max(1) as f64;
        ((budget_bytes as f64 * weight) as usize).min(budget_bytes.saturating_sub(others_bytes))
    }

    pub(super) fn resize_filter(&mut self, bytes: usize) {
        self.shared.filter_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.shared.filter_bytes.fetch_sub(std::mem::replace(&mut self.filter_bytes, bytes), Ordering::Relaxed);
        self.shared.report_cache_usage();
    }
}

impl Drop for CacheReservation {
    fn drop(&mut self) {
        self.resize_filter(0);
        self.resize_metadata(0);
    }
}
