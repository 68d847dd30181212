//! RocksDB's settings: memory, table format, and a compaction style that keeps checkpoints incremental.

use rocksdb::{
    BlockBasedOptions, Cache, DBCompactionStyle, DBCompressionType, LogLevel, Options, UniversalCompactOptions,
    WriteBufferManager,
};

/// The target SST size: small enough for a single-part upload, with a margin for what compaction adds.
pub(super) const SST_BYTES: u64 = 32 << 20;

/// The number of sorted runs at which some are merged. More runs mean fewer uploads, and more filters to check per
/// lookup.
const SORTED_RUNS: i32 = 8;

/// The oldest run is rewritten once the newer ones reach this percentage of its size. That bounds the space that
/// obsolete entries take, on disk and in checkpoints.
const CHANGED_PERCENT_MAX: i32 = 50;

/// The memory shared by all RocksDB databases of a worker: one block cache, to which the memtables are also charged.
pub struct RocksSharedMemory {
    cache: Cache,
    buffers: WriteBufferManager,
    memtable_bytes: usize,
}

impl RocksSharedMemory {
    /// `memory_bytes` bounds memtables, blocks, indexes and filters together.
    pub fn new(memory_bytes: usize) -> RocksSharedMemory {
        let cache = Cache::new_lru_cache(memory_bytes);
        let allow_stall = false;
        let buffers =
            WriteBufferManager::new_write_buffer_manager_with_cache(memory_bytes / 2, allow_stall, cache.clone());
        RocksSharedMemory { cache, buffers, memtable_bytes: (memory_bytes / 8).clamp(1 << 20, 64 << 20) }
    }
}

pub(super) fn build_database_options(shared: &RocksSharedMemory) -> Options {
    let mut tables = BlockBasedOptions::default();
    tables.set_block_cache(&shared.cache);
    // An uncached lookup reads and searches one block, so use small blocks, as long as their index fits in the cache.
    tables.set_block_size(4 << 10);
    tables.set_format_version(6);
    tables.set_bloom_filter(10.0, false);
    tables.set_optimize_filters_for_memory(true);
    // Count indexes and filters against the block cache's capacity, and pin those of the newest files.
    tables.set_cache_index_and_filter_blocks(true);
    tables.set_cache_index_and_filter_blocks_with_high_priority(true);
    tables.set_pin_l0_filter_and_index_blocks_in_cache(true);

    let mut options = Options::default();
    options.create_if_missing(true);
    options.set_block_based_table_factory(&tables);
    options.set_write_buffer_manager(&shared.buffers);
    options.set_write_buffer_size(shared.memtable_bytes);
    options.set_max_write_buffer_number(4);
    options.set_memtable_prefix_bloom_ratio(0.05);
    options.set_memtable_whole_key_filtering(true);
    // Only one thread writes to each database.
    options.set_allow_concurrent_memtable_write(false);
    options.set_max_background_jobs(2);

    // Every SST that a compaction writes is uploaded with the next checkpoint. Leveled compaction rewrites a whole
    // level for a twentieth of its size in changes; universal compaction merges small runs among themselves first.
    options.set_compaction_style(DBCompactionStyle::Universal);
    options.set_level_zero_file_num_compaction_trigger(SORTED_RUNS);
    let mut universal = UniversalCompactOptions::default();
    universal.set_max_size_amplification_percent(CHANGED_PERCENT_MAX);
    options.set_universal_compaction_options(&universal);

    // Every checkpoint uploads the whole MANIFEST, which grows with each flush until RocksDB starts a new one.
    options.set_max_manifest_file_size(32 << 10);
    options.set_target_file_size_base(SST_BYTES);
    // Disable compression: keys and counters compress poorly, and each point lookup would have to decompress a block.
    options.set_compression_type(DBCompressionType::None);
    options.set_max_open_files(256);
    options.set_keep_log_file_num(1);
    options.set_log_level(LogLevel::Warn);
    options.set_stats_dump_period_sec(0);
    options
}
