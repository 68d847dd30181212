//! The RocksDB state backend: one database per subtask, with memory shared by all databases of a worker.
//!
//! There is no write-ahead log: after a crash, data is replayed from the last checkpoint. A directory is never reopened
//! after a crash, because background flushes may have persisted data that no checkpoint contains. A snapshot is a flush
//! plus hard links. An SST is uploaded once and reused by later checkpoints, but only if its snapshot was confirmed.
//!
//! A snapshot is *confirmed* when its checkpoint has completed.

use super::{
    DiskSyncStatus, DownloadedState, KeyedStateStore, ScratchFile, StagedContent, StagedFile, StagedSnapshot,
    StateStoreKind, StoreVisitor, tempdir,
};
use crate::error::{Error, ErrorContext, Result};
use ef_proto::checkpoint::{KeyedStateLayout, StateFile};
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{DB, Options, ReadOptions};
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

mod bloom;
mod compression;
mod key_filter;
mod memory;
mod options;
mod recovery;
mod scratch;
#[cfg(test)]
mod tests;
mod workload;
mod writes;

use compression::CompressionSampler;
use key_filter::{FileTotals, KeyFilter};
use memory::CacheReservation;
pub use memory::RocksSharedMemory;
use options::{
    build_database_options, estimate_metadata_bytes, partition_metadata, select_file_options, set_compaction_mode,
    set_compression,
};
use scratch::NamedScratchFile;
use workload::{CompactionMode, Workload};
use writes::PendingWrites;

/// The bytes of writes after which the database's files are counted again.
const RECOUNT_BYTES: usize = 1 << 20;
/// One in this many lookups of a large batch adds its blocks to the cache. If all did, one batch's data blocks would
/// evict the filters that the next batch needs. The number is prime, so that all key ranges get their turn.
const CACHED_LOOKUP_PERIOD: u64 = 31;
/// The number of keys per multi-get, which bounds the number of pinned blocks.
const KEYS_PER_LOOKUP: usize = 128;

/// One subtask's keyed state in its own RocksDB database.
pub struct RocksStore {
    // Declared before `directory`, so that the database is closed before its directory is removed.
    db: Arc<DB>,
    directory: tempdir::OwnedTempDir,
    /// Distinguishes this database's files in the checkpoint store from those of the job's other runs.
    db_uid: String,
    key_groups: Range<u16>,
    shared_memory: Arc<RocksSharedMemory>,
    cache_reservation: CacheReservation,
    is_metadata_partitioned: bool,
    /// As of the last count.
    files: FileTotals,
    key_filter: KeyFilter,
    workload: Workload,
    compression: CompressionSampler,
    compaction_mode: CompactionMode,
    writes: PendingWrites,
    lookup_count: u64,
    scratch_file_count: u64,
    snapshot_count: u64,
    /// The SST files of the last snapshot whose checkpoint completed, by name. Later snapshots reuse them.
    confirmed_ssts: HashMap<String, StateFile>,
    /// The SST files of uploaded snapshots whose checkpoints have not completed yet, by snapshot sequence number.
    unconfirmed_files: BTreeMap<u64, Vec<StateFile>>,
    /// Records whether an upload has failed to sync files to disk. Later snapshots then fail too.
    sync_status: DiskSyncStatus,
}

impl RocksStore {
    /// Opens an empty store in `directory`, which must not exist and is removed with the store. `db_uid` must not have
    /// been used before.
    pub fn open(
        directory: PathBuf,
        db_uid: String,
        key_groups: Range<u16>,
        shared_memory: Arc<RocksSharedMemory>,
    ) -> Result<RocksStore> {
        RocksStore::open_in_mode(directory, db_uid, key_groups, shared_memory, CompactionMode::Eager)
    }

    fn open_in_mode(
        directory: PathBuf,
        db_uid: String,
        key_groups: Range<u16>,
        shared_memory: Arc<RocksSharedMemory>,
        compaction_mode: CompactionMode,
    ) -> Result<RocksStore> {
        std::fs::create_dir_all(&directory)
            .unavailable(|| format!("cannot create the state directory `{}`", directory.display()))?;
        let directory = tempdir::OwnedTempDir::new(directory);
        let error_context = || format!("cannot open RocksDB in `{}`", directory.path().display());

        let options = build_database_options(&shared_memory, compaction_mode).internal(error_context)?;
        // Open the default column family by name, which is the only way to get its handle for batched lookups.
        let column_family = [(rocksdb::DEFAULT_COLUMN_FAMILY_NAME, options.clone())];
        let db =
            DB::open_cf_with_opts(&options, directory.path().join("db"), column_family).unavailable(error_context)?;

        Ok(RocksStore {
            db: Arc::new(db),
            cache_reservation: CacheReservation::new(shared_memory.clone()),
            writes: PendingWrites::new(
                directory.path(),
                select_file_options(false, false),
                shared_memory.memtable_bytes,
            ),
            is_metadata_partitioned: false,
            files: FileTotals::default(),
            key_filter: KeyFilter::default(),
            workload: Workload::default(),
            compression: CompressionSampler::default(),
            compaction_mode,
            lookup_count: 0,
            scratch_file_count: 0,
            directory,
            db_uid,
            key_groups,
            shared_memory,

            snapshot_count: 0,
            confirmed_ssts: HashMap::new(),
            unconfirmed_files: BTreeMap::new(),
            sync_status: DiskSyncStatus::default(),
        })
    }

    fn flush_writes(&mut self) -> Result<()> {
        self.writes.flush(&self.db)?;
        if self.writes.written_bytes >= RECOUNT_BYTES {
            self.writes.written_bytes = 0;
            self.recount_files()?;
        }

        if let Some(mode) = self.workload.choose_mode(self.files.entries)
            && mode != self.compaction_mode
        {
            set_compaction_mode(&self.db, mode).unavailable(|| "cannot change RocksDB's options".into())?;
            self.compaction_mode = mode;
        }
        Ok(())
    }

    fn sample_compression(&mut self, value: &[u8]) -> Result<()> {
        if !self.compression.record_sample(value, self.files.bytes) {
            return Ok(());
        }

        let should_compress = self.compression.should_compress;
        self.writes.file_options = select_file_options(self.is_metadata_partitioned, should_compress);
        set_compression(&self.db, should_compress).unavailable(|| "cannot change RocksDB's options".into())
    }

    fn recount_files(&mut self) -> Result<()> {
        let files = self.db.live_files().unavailable(|| "cannot list RocksDB's files".into())?;
        self.files = FileTotals {
            bytes: files.iter().map(|file| file.size as u64).sum(),
            entries: files.iter().map(|file| file.num_entries).sum(),
            deletions: files.iter().map(|file| file.num_deletions).sum(),
        };

        let fits_in_cache = self.cache_reservation.resize_metadata(files.iter().map(estimate_metadata_bytes).sum());
        if !fits_in_cache && !self.is_metadata_partitioned {
            self.writes.file_options = select_file_options(true, self.compression.should_compress);
            partition_metadata(&self.db).unavailable(|| "cannot change RocksDB's options".into())?;
            self.is_metadata_partitioned = true;
        }
        self.key_filter.release_excess_memory(&mut self.cache_reservation);
        Ok(())
    }
}

impl KeyedStateStore for RocksStore {
    fn kind(&self) -> StateStoreKind {
        StateStoreKind::Disk
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        let is_sampled = self.workload.record_put();
        if is_sampled && self.db.get_pinned(key).unavailable(describe_read_failure)?.is_some() {
            self.workload.record_sampled_overwrite();
        }
        if is_sampled {
            self.sample_compression(value)?;
        }

        self.key_filter.record_put(key);
        self.writes.push(&self.db, key, Some(value))
    }

    fn delete(&mut self, key: &[u8]) -> Result<()> {
        self.workload.record_delete();
        self.writes.push(&self.db, key, None)
    }

    fn delete_range(&mut self, from: &[u8], to: &[u8]) -> Result<()> {
        if from >= to {
            return Ok(());
        }
        self.workload.record_range_delete();
        self.writes.delete_range(&self.db, from, to)
    }

    fn get_many(&mut self, keys: &[&[u8]], visit: &mut dyn FnMut(usize, Option<&[u8]>) -> Result<()>) -> Result<()> {
        self.flush_writes()?;
        let Some(column_family) = self.db.cf_handle(rocksdb::DEFAULT_COLUMN_FAMILY_NAME) else {
            return Err(Error::new(crate::error::ErrorCode::Internal, "RocksDB lacks the column family for the state"));
        };

        self.key_filter.rebuild_if_due(self.files, &mut self.cache_reservation);
        self.key_filter.advance_scan(keys.len(), |from, visit| scan_range(&self.db, from, None, visit))?;
        let candidates = self.key_filter.select_candidates(keys);
        self.workload.record_lookups(candidates.len());

        let mut options = ReadOptions::default();
        let mut next_index = 0;
        for indexes in candidates.chunks(KEYS_PER_LOOKUP) {
            self.lookup_count += 1;
            let is_sampled = self.lookup_count.is_multiple_of(CACHED_LOOKUP_PERIOD);
            options.fill_cache(is_sampled || keys.len() < KEYS_PER_LOOKUP);
            if is_sampled {
                self.shared_memory.report_cache_usage();
            }

            let chunk = indexes.iter().map(|index| keys[*index]);
            let results = self.db.batched_multi_get_cf_opt(&column_family, chunk.clone(), chunk.is_sorted(), &options);
            for (index, result) in indexes.iter().zip(results) {
                let Some(value) = result.unavailable(describe_read_failure)? else {
                    self.key_filter.record_miss();
                    continue;
                };
                (next_index..*index).try_for_each(|absent| visit(absent, None))?;
                visit(*index, Some(&value))?;
                next_index = index + 1;
            }
        }
        (next_index..keys.len()).try_for_each(|absent| visit(absent, None))
    }

    fn scan(&mut self, from: &[u8], to: &[u8], visit: StoreVisitor<'_>) -> Result<()> {
        if from >= to {
            return Ok(());
        }
        self.flush_writes()?;
        self.workload.record_scan();
        scan_range(&self.db, from, Some(to), visit)
    }

    fn create_scratch_file(&mut self) -> std::io::Result<Box<dyn ScratchFile>> {
        self.scratch_file_count += 1;
        let path = self.directory.path().join(format!("scratch-{}", self.scratch_file_count));
        Ok(Box::new(NamedScratchFile::create(path)?))
    }

    fn snapshot(&mut self) -> Result<StagedSnapshot> {
        self.sync_status.check()?;
        self.flush_writes()?;

        self.snapshot_count += 1;
        let sequence = self.snapshot_count;
        let path = self.directory.path().join(format!("chk-{sequence}"));
        let error_context = || format!("cannot snapshot RocksDB to `{}`", path.display());
        let directory = tempdir::OwnedTempDir::new(path.clone());

        // Creating a checkpoint always flushes, because there is no write-ahead log.
        Checkpoint::new(&*self.db).and_then(|db| db.create_checkpoint(&path)).unavailable(error_context)?;
        // A store that is rarely written must also notice that others need its memory.
        self.recount_files()?;

        let mut files = Vec::new();
        for entry in std::fs::read_dir(&path).unavailable(error_context)? {
            let entry = entry.unavailable(error_context)?;
            let name = entry.file_name().to_string_lossy().into_owned();
            // Skip the log files: they are empty without a write-ahead log, and RocksDB does not need them.
            if name.ends_with(".log") {
                continue;
            }
            let content = StagedContent::File(entry.path()).or_reuse(self.confirmed_ssts.get(&name).cloned());
            files.push(StagedFile { name, content });
        }

        files.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(StagedSnapshot {
            sequence,
            db_uid: self.db_uid.clone(),
            layout: KeyedStateLayout::RocksDb,
            key_groups: self.key_groups.clone(),
            files,
            directory: Some(directory),
            synced: self.sync_status.clone(),
        })
    }

    fn record_uploaded_files(&mut self, sequence: u64, files: Vec<StateFile>) {
        self.unconfirmed_files.insert(sequence, files);
    }

    fn confirm_snapshot(&mut self, sequence: u64) {
        // Forget the files of earlier snapshots: their checkpoints never completed.
        let later_snapshots = self.unconfirmed_files.split_off(&(sequence + 1));
        if let Some(files) = self.unconfirmed_files.remove(&sequence) {
            self.confirmed_ssts = index_ssts_by_name(files);
        }
        self.unconfirmed_files = later_snapshots;
    }

    /// Returns a callback that cancels compactions, which releases a writer that is blocked in a RocksDB write stall.
    fn interrupt_callback(&self) -> Option<Box<dyn FnOnce() + Send>> {
        let db = Arc::downgrade(&self.db);
        Some(Box::new(move || {
            if let Some(db) = db.upgrade() {
                db.cancel_all_background_work(false);
            }
        }))
    }
}

/// Indexes the reusable files by name. Only SSTs are immutable; MANIFEST and CURRENT keep changing.
fn index_ssts_by_name(files: Vec<StateFile>) -> HashMap<String, StateFile> {
    files.into_iter().filter(StateFile::is_sst).map(|file| (file.name.clone(), file)).collect()
}

/// Visits the entries of a downloaded RocksDB that belong to `key_groups`, in key order.
pub(super) fn scan_downloaded_database(
    downloaded: &DownloadedState,
    key_groups: &Range<u16>,
    visit: StoreVisitor<'_>,
) -> Result<()> {
    let db = DB::open_for_read_only(&Options::default(), downloaded.directory.path(), false)
        .corrupt(|| format!("cannot open the restored state of subtask {}", downloaded.state.index))?;
    scan_range(&db, &key_groups.start.to_be_bytes(), Some(&key_groups.end.to_be_bytes()), visit)
}

fn describe_read_failure() -> String {
    "cannot read state from RocksDB".into()
}

fn scan_range(db: &DB, from: &[u8], to: Option<&[u8]>, visit: StoreVisitor<'_>) -> Result<()> {
    let mut options = ReadOptions::default();
    if let Some(to) = to {
        options.set_iterate_upper_bound(to);
    }
    // Scanned blocks are rarely read again, so keep the cache for point lookups.
    options.fill_cache(false);

    let mut entries = db.raw_iterator_opt(options);
    entries.seek(from);
    while let Some((key, value)) = entries.item() {
        if !visit(key, value)? {
            break;
        }
        entries.next();
    }
    entries.status().unavailable(|| "cannot scan state in RocksDB".into())
}
