//! RocksDB's settings: table format, threads, and a compaction style that keeps checkpoints incremental.

use super::memory::RocksSharedMemory;
use super::workload::CompactionMode;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, DB, DBCompactionStyle, DBCompressionType, Env, LiveFile, LogLevel, Options,
    UniversalCompactOptions,
};
use std::sync::OnceLock;

/// The target SST size: small enough for a single-part upload, with a margin for what compaction adds.
pub(super) const SST_BYTES: u64 = 32 << 20;

/// When a database is compacted.
struct CompactionTriggers {
    /// The number of sorted runs at which some are merged. More runs mean fewer uploads, and more filters to check per
    /// lookup.
    sorted_runs: i32,
    /// The oldest run is rewritten once the newer ones reach this percentage of its size. That bounds the space that
    /// obsolete entries take, on disk and in checkpoints.
    changed_percent_max: i32,
}

fn choose_triggers(mode: CompactionMode) -> CompactionTriggers {
    match mode {
        CompactionMode::Eager => CompactionTriggers { sorted_runs: 8, changed_percent_max: 50 },
        // In effect, only runs of similar sizes are merged.
        CompactionMode::Lazy => CompactionTriggers { sorted_runs: 16, changed_percent_max: 10_000 },
    }
}

/// The numbers of sorted runs at which RocksDB delays and stops writes. The inputs of a running compaction count too.
const SLOWDOWN_RUNS: i32 = 36;
const STOP_RUNS: i32 = 48;

/// Enough for 128 GB. A batch of lookups visits all files in turn, so with more files it has to open most of them.
const OPEN_FILES_MAX: i32 = 4096;

const BLOCK_BYTES: usize = 4 << 10;
/// The size of a partition of a filter or an index.
const PARTITION_BYTES: usize = 16 << 10;
const FILTER_BITS_PER_KEY: usize = 10;
/// A typical entry of a file's index, which has one for each block.
const INDEX_ENTRY_BYTES: usize = 24;

/// The size of a file's filter and index.
pub(super) fn estimate_metadata_bytes(file: &LiveFile) -> usize {
    file.num_entries as usize * FILTER_BITS_PER_KEY / 8 + file.size / BLOCK_BYTES * INDEX_ENTRY_BYTES
}

fn build_table_options() -> BlockBasedOptions {
    let mut tables = BlockBasedOptions::default();
    // An uncached lookup reads and searches one block, so use small blocks, as long as their index fits in the cache.
    tables.set_block_size(BLOCK_BYTES);
    tables.set_metadata_block_size(PARTITION_BYTES);
    tables.set_format_version(6);
    tables.set_bloom_filter(FILTER_BITS_PER_KEY as f64, false);
    tables.set_optimize_filters_for_memory(true);

    tables
}

/// The options of files that are written outside a database.
pub(super) fn select_file_options(is_partitioned: bool, is_compressed: bool) -> &'static Options {
    static OPTIONS: [[OnceLock<Options>; 2]; 2] = [const { [const { OnceLock::new() }; 2] }; 2];

    OPTIONS[usize::from(is_partitioned)][usize::from(is_compressed)].get_or_init(|| {
        let mut tables = build_table_options();
        tables.disable_cache();
        if is_partitioned {
            tables.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
            tables.set_partition_filters(true);
        }

        let mut options = Options::default();
        options.set_block_based_table_factory(&tables);
        options.set_compression_type(if is_compressed { DBCompressionType::Lz4 } else { DBCompressionType::None });
        options
    })
}

pub(super) fn set_compression(db: &DB, is_compressed: bool) -> Result<(), rocksdb::Error> {
    db.set_options(&[("compression", if is_compressed { "kLZ4Compression" } else { "kNoCompression" })])
}

/// Makes the database partition the filters and indexes of its new files. A lookup that misses the cache then reads
/// kilobytes instead of megabytes, but one that hits it takes about twice as long.
pub(super) fn partition_metadata(db: &DB) -> Result<(), rocksdb::Error> {
    db.set_options(&[("block_based_table_factory", "{index_type=kTwoLevelIndexSearch;partition_filters=true}")])
}

pub(super) fn set_compaction_mode(db: &DB, mode: CompactionMode) -> Result<(), rocksdb::Error> {
    let CompactionTriggers { sorted_runs, changed_percent_max } = choose_triggers(mode);
    db.set_options(&[
        ("level0_file_num_compaction_trigger", &sorted_runs.to_string()),
        ("compaction_options_universal", &format!("{{max_size_amplification_percent={changed_percent_max}}}")),
    ])
}

pub(super) fn build_database_options(
    shared: &RocksSharedMemory,
    mode: CompactionMode,
) -> Result<Options, rocksdb::Error> {
    let mut tables = build_table_options();
    tables.set_block_cache(&shared.cache);
    tables.set_cache_index_and_filter_blocks(true);
    tables.set_cache_index_and_filter_blocks_with_high_priority(true);

    let mut options = Options::default();
    options.create_if_missing(true);
    options.set_block_based_table_factory(&tables);
    options.set_write_buffer_manager(&shared.buffers);
    options.set_write_buffer_size(shared.memtable_bytes);
    options.set_max_write_buffer_number(4);
    options.set_memtable_prefix_bloom_ratio(0.02);
    // A job may have hundreds of nearly empty memtables.
    options.set_arena_block_size(64 << 10);
    options.set_memtable_whole_key_filtering(true);
    // Only one thread writes to each database.
    options.set_allow_concurrent_memtable_write(false);

    // One flush and two compactions, so that small runs are merged while the oldest is rewritten.
    options.set_max_background_jobs(3);
    // The threads serve all databases of the process.
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as i32);
    let mut threads = Env::new()?;
    threads.set_low_priority_background_threads((cores / 2).max(2));
    threads.set_high_priority_background_threads((cores / 4).max(1));
    // Rewriting a whole database takes minutes, and its size again in disk space. With their own threads, few such
    // compactions run at once, and they do not delay the small ones that writers wait for.
    threads.set_bottom_priority_background_threads((cores / 4).max(1));

    // Every SST that a compaction writes is uploaded with the next checkpoint. Leveled compaction rewrites a whole
    // level for a twentieth of its size in changes; universal compaction merges small runs among themselves first.
    options.set_compaction_style(DBCompactionStyle::Universal);
    let triggers = choose_triggers(mode);
    options.set_level_zero_file_num_compaction_trigger(triggers.sorted_runs);
    options.set_level_zero_slowdown_writes_trigger(SLOWDOWN_RUNS);
    options.set_level_zero_stop_writes_trigger(STOP_RUNS);
    let mut universal = UniversalCompactOptions::default();
    universal.set_max_size_amplification_percent(triggers.changed_percent_max);
    options.set_universal_compaction_options(&universal);

    // Every checkpoint uploads the whole MANIFEST, which grows with each flush until RocksDB starts a new one.
    options.set_max_manifest_file_size(32 << 10);
    options.set_manifest_preallocation_size(32 << 10);
    options.set_target_file_size_base(SST_BYTES);
    options.set_compression_type(DBCompressionType::None);
    options.set_max_open_files(OPEN_FILES_MAX);
    options.set_keep_log_file_num(1);
    options.set_log_level(LogLevel::Warn);
    options.set_stats_dump_period_sec(0);

    // A store that is dropped is never read again, so closing it need not flush. The metadata of deleted files leaves
    // the cache at once.
    options.get_options_from_string("avoid_flush_during_shutdown=true;uncache_aggressiveness=1000")
}
