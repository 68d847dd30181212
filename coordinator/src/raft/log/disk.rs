//! A node's directory: `lock`, and in `log` a small RocksDB with a write-ahead log. A synced write survives a power
//! loss, and is atomic.
//!
//! The database is created under a temporary name and renamed when complete, and is never created where one should
//! already exist: a log with missing parts is rejected, not started from scratch.
//!
//! A damaged write-ahead log is also rejected, unless the damage is in the unsynced tail: a power loss may leave an
//! unfinished record or garbage there, and those writes were never acknowledged. The file `SYNCED` distinguishes the
//! two cases by recording how far the log was synced. It is written after each sync but not synced itself, so after a
//! power loss it may be a few seconds old, but is never too high. Without it, as in logs of earlier versions, only an
//! unfinished record at the very end is accepted.

use ef_proto::error::{Error, ErrorCode};
use ef_store::FileLock;
use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamily, ColumnFamilyDescriptor, DB, DBCompressionType, DBRecoveryMode, ErrorKind,
    LogLevel, Options, ReadOptions, WriteBatch, WriteOptions,
};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

pub const LOG: &str = "raft_log";
pub const META: &str = "raft_meta";

/// The log's memory budget for memtables and the block cache. It is small because the log is read only once, at startup.
const MEMTABLE_BYTES: usize = 2 << 20;
const CACHE_BYTES: usize = 1 << 20;
/// Write-ahead logs beyond this size are flushed, which bounds the replay at startup.
const WAL_BYTES: u64 = 8 << 20;
/// On a disk smaller than this, the memtable and write-ahead log limits are reduced to a quarter.
const DISK_BYTES: u64 = 512 << 20;
/// Space preallocated for RocksDB's MANIFEST file.
const MANIFEST_BYTES: usize = 64 << 10;

/// The file that holds the sequence number of the last synced write and its CRC-32, both big endian.
const SYNCED: &str = "SYNCED";

/// The RocksDB database that stores a Raft node's log, with the lock on its directory.
pub struct RaftDatabase {
    // The database is declared before the directory lock, so that it is closed before the lock is released.
    db: DB,
    note: File,
    directory: PathBuf,
    synced: WriteOptions,
    unsynced: WriteOptions,
    _lock: FileLock,
}

impl RaftDatabase {
    /// Locks the directory and opens the database. A new database starts with `first` in its meta column family.
    pub fn open(directory: &Path, first: &[(&[u8], Vec<u8>)]) -> Result<RaftDatabase, Error> {
        let failed = |e: &dyn std::fmt::Display| {
            Error::new(ErrorCode::Unavailable, format!("cannot use the raft log in `{}`: {e}", directory.display()))
        };
        ef_store::create_directory(directory).map_err(|e| failed(&e))?;

        let lock = FileLock::take_at_start(&directory.join("lock")).map_err(|e| failed(&e))?;
        let lock = lock.ok_or_else(|| {
            let message = format!(
                "another process uses the raft log in `{}`: only one process may use the log at a time",
                directory.display()
            );
            Error::new(ErrorCode::Conflict, message)
        })?;

        let log = directory.join("log");
        if !log.try_exists().map_err(|e| failed(&e))? {
            create(directory, &log, first).map_err(|e| failed(&e))?;
        }

        let db = match open_db(&log, DBRecoveryMode::TolerateCorruptedTailRecords, false) {
            Err(e) if e.kind() == ErrorKind::Corruption && is_whole_as_synced(&log) => {
                tracing::warn!("the raft log in `{}` ends in writes that were never synced: {e}", directory.display());
                open_db(&log, DBRecoveryMode::PointInTime, false)
            }
            opened => opened,
        };

        let db = db.map_err(|e| match e.kind() {
            ErrorKind::IOError if !e.to_string().contains("No such file") => failed(&e),
            _ => damaged(directory, &e),
        })?;
        // RocksDB takes a truncated write-ahead log for an unfinished write.
        if read_note(&log.join(SYNCED)).is_some_and(|synced| synced > db.latest_sequence_number()) {
            return Err(damaged(directory, &"its end is missing, although it was synced"));
        }

        let note = File::options().create(true).truncate(false).write(true).open(log.join(SYNCED));
        let note = note.map_err(|e| failed(&e))?;
        let mut synced = WriteOptions::default();
        synced.set_sync(true);

        let unsynced = WriteOptions::default();
        let disk = RaftDatabase { db, note, directory: directory.to_path_buf(), synced, unsynced, _lock: lock };
        disk.note_synced();
        Ok(disk)
    }

    /// Stores RocksDB's current sequence number in the file `SYNCED`, to record that all writes so far are durable.
    /// Called after opening and after each synced write.
    fn note_synced(&self) {
        let number = self.db.latest_sequence_number().to_be_bytes();
        let content = [&number[..], &crc32fast::hash(&number).to_be_bytes()].concat();
        // Ignore errors: an older sequence number in the `SYNCED` file is still correct, and only detects slightly less damage.
        let _ = self.note.write_all_at(&content, 0);
    }

    pub fn log(&self) -> &ColumnFamily {
        self.db.cf_handle(LOG).expect("opened by name")
    }

    pub fn meta(&self) -> &ColumnFamily {
        self.db.cf_handle(META).expect("opened by name")
    }

    /// Writes a batch atomically.
    pub fn write(&self, batch: WriteBatch, sync: bool) -> Result<(), Error> {
        let options = if sync { &self.synced } else { &self.unsynced };
        self.db.write_opt(batch, options).map_err(|e| {
            Error::new(
                ErrorCode::Unavailable,
                format!("cannot write the raft log in `{}`: {e}", self.directory.display()),
            )
        })?;
        if sync {
            self.note_synced();
        }
        Ok(())
    }

    /// Reads a required value from the meta column family.
    pub fn read(&self, key: &[u8]) -> Result<Vec<u8>, Error> {
        let value = self.db.get_cf(self.meta(), key).map_err(|e| self.damaged(e))?;
        value.ok_or_else(|| self.damaged(format!("`{}` is missing", key.escape_ascii())))
    }

    /// Visits the entries from `key` onwards in order, until `visit` returns false.
    pub fn scan(&self, key: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> Result<bool, Error>) -> Result<(), Error> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        let mut entries = self.db.raw_iterator_cf_opt(self.log(), options);
        entries.seek(key);
        while let Some((key, value)) = entries.item() {
            if !visit(key, value)? {
                return Ok(());
            }
            entries.next();
        }
        entries.status().map_err(|e| self.damaged(e))
    }

    /// The error for corrupt data in this log.
    pub fn damaged(&self, what: impl std::fmt::Display) -> Error {
        damaged(&self.directory, &what)
    }

    /// Adds the log's directory to an error.
    pub fn locate(&self, error: Error) -> Error {
        match error.code {
            ErrorCode::Corrupt => self.damaged(error),
            code => Error::new(code, format!("cannot use the raft log in `{}`: {error}", self.directory.display())),
        }
    }
}

fn damaged(directory: &Path, what: &dyn std::fmt::Display) -> Error {
    Error::corrupt(format!(
        "the raft log in `{}` is damaged: {what}; restore the directory from a backup, or move it aside to \
         begin with an empty log",
        directory.display()
    ))
}

/// Whether a damaged write-ahead log still contains every write known to have been synced. Read-only.
fn is_whole_as_synced(log: &Path) -> bool {
    let Some(synced) = read_note(&log.join(SYNCED)) else { return false };
    let (options, families) = options(log, DBRecoveryMode::PointInTime, false);
    let found = DB::open_cf_descriptors_read_only(&options, log, families, false);
    found.is_ok_and(|db| db.latest_sequence_number() >= synced)
}

/// Reads the sequence number of the last synced write from the file `SYNCED`. None if the file is missing or corrupt.
fn read_note(path: &Path) -> Option<u64> {
    let content = std::fs::read(path).ok()?;
    let (number, crc32) = content.split_first_chunk()?;
    (crc32 == crc32fast::hash(number).to_be_bytes()).then_some(u64::from_be_bytes(*number))
}

fn create(directory: &Path, log: &Path, first: &[(&[u8], Vec<u8>)]) -> Result<(), Box<dyn std::error::Error>> {
    let aside = directory.join("log.new");
    if aside.exists() {
        // Remove the temporary database left by a crash during an earlier attempt to create the log.
        std::fs::remove_dir_all(&aside)?;
    }

    let db = open_db(&aside, DBRecoveryMode::TolerateCorruptedTailRecords, true)?;
    let mut batch = WriteBatch::default();
    let meta = db.cf_handle(META).expect("opened by name");
    first.iter().for_each(|(key, value)| batch.put_cf(meta, key, value));

    let mut synced = WriteOptions::default();
    synced.set_sync(true);
    db.write_opt(batch, &synced)?;
    drop(db);
    std::fs::rename(&aside, log)?;
    ef_store::sync_directory(directory)?;
    Ok(())
}

fn open_db(path: &Path, recovery: DBRecoveryMode, create: bool) -> Result<DB, rocksdb::Error> {
    let (options, families) = options(path, recovery, create);
    DB::open_cf_descriptors(&options, path, families)
}

fn options(path: &Path, recovery: DBRecoveryMode, create: bool) -> (Options, [ColumnFamilyDescriptor; 3]) {
    // Measure the disk's size at the parent directory, because the database directory may not exist yet.
    let is_small = path.parent().and_then(ef_store::space).is_some_and(|disk| disk.total < DISK_BYTES);
    let part = if is_small { 4 } else { 1 };
    let memtable_bytes = MEMTABLE_BYTES / part;
    let mut options = Options::default();
    options.create_if_missing(create);
    options.create_missing_column_families(create);
    options.set_wal_recovery_mode(recovery);
    options.set_track_and_verify_wals_in_manifest(true);
    options.set_max_total_wal_size(WAL_BYTES / part as u64);
    options.set_manifest_preallocation_size(MANIFEST_BYTES);
    options.set_max_background_jobs(2);
    options.set_max_open_files(64);
    options.set_keep_log_file_num(1);
    options.set_log_level(LogLevel::Warn);
    options.set_stats_dump_period_sec(0);

    let cache = Cache::new_lru_cache(CACHE_BYTES);
    let mut tables = BlockBasedOptions::default();
    tables.set_block_cache(&cache);
    tables.set_format_version(6);
    let mut columns = Options::default();
    columns.set_block_based_table_factory(&tables);
    columns.set_write_buffer_size(memtable_bytes);
    columns.set_max_write_buffer_number(2);
    columns.set_target_file_size_base(memtable_bytes as u64);
    columns.set_max_bytes_for_level_base(4 * memtable_bytes as u64);
    columns.set_compression_type(DBCompressionType::None);
    let families = [rocksdb::DEFAULT_COLUMN_FAMILY_NAME, LOG, META];
    (options, families.map(|name| ColumnFamilyDescriptor::new(name, columns.clone())))
}
