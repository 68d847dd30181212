//! The directory of a node: `lock`, and in `log` a small RocksDB with a write-ahead log. A synced write is there
//! after a power loss, whole or not at all.
//!
//! The database is made aside and renamed when it is complete, and never made where one should be: a log of which parts
//! are gone is refused, not begun anew.
//!
//! Likewise a damaged write-ahead log is refused, unless the damage is where nobody had synced: a power loss may leave an
//! unfinished record there, or any garbage, and nobody was told of these writes. The file `SYNCED` tells the two apart: it
//! says how far the log was synced. It is written after each sync and not synced itself, so after a power loss it may be
//! some seconds old, and is never too high. Without it, as earlier versions left their logs, only an unfinished record at
//! the very end is accepted. (A log that was cut exactly between two records cannot be told from one that ends there.)

use ef_proto::error::{Code, Error};
use ef_store::Lock;
use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamily, ColumnFamilyDescriptor, DB, DBCompressionType, DBRecoveryMode, ErrorKind,
    LogLevel, Options, ReadOptions, WriteBatch, WriteOptions,
};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

pub const LOG: &str = "raft_log";
pub const META: &str = "raft_meta";

/// What the log takes in memory: memtables and blocks. It is read once, at the start.
const MEMTABLE_BYTES: usize = 2 << 20;
const CACHE_BYTES: usize = 1 << 20;
/// Write-ahead logs beyond this are retired by flushing, so that a start replays no more.
const WAL_BYTES: u64 = 8 << 20;
/// On a disk that is smaller than this both are a quarter.
const DISK_BYTES: u64 = 512 << 20;
/// Room that is taken in advance for the list of files.
const MANIFEST_BYTES: usize = 64 << 10;

/// Its content is the number of the last synced write and the number's crc32, big endian.
const SYNCED: &str = "SYNCED";

pub struct Disk {
    // Before the lock: closed first.
    db: DB,
    note: File,
    directory: PathBuf,
    synced: WriteOptions,
    unsynced: WriteOptions,
    _lock: Lock,
}

impl Disk {
    /// Takes the directory for this process. If there is nothing in it yet, `first` is what its meta begins with.
    pub fn open(directory: &Path, first: &[(&[u8], Vec<u8>)]) -> Result<Disk, Error> {
        let failed = |e: &dyn std::fmt::Display| {
            Error::new(Code::Unavailable, format!("cannot use the raft log in `{}`: {e}", directory.display()))
        };
        ef_store::create_directory(directory).map_err(|e| failed(&e))?;
        let lock = Lock::take_at_start(&directory.join("lock")).map_err(|e| failed(&e))?;
        let lock = lock.ok_or_else(|| {
            let message = format!("another process uses the raft log in `{}`: one at a time", directory.display());
            Error::new(Code::Conflict, message)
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
        let note = File::options().create(true).truncate(false).write(true).open(log.join(SYNCED));
        let note = note.map_err(|e| failed(&e))?;
        let mut synced = WriteOptions::default();
        synced.set_sync(true);
        let unsynced = WriteOptions::default();
        let disk = Disk { db, note, directory: directory.to_path_buf(), synced, unsynced, _lock: lock };
        disk.note_synced();
        Ok(disk)
    }

    /// What is there after opening, and after a synced write, is on the disk.
    fn note_synced(&self) {
        let number = self.db.latest_sequence_number().to_be_bytes();
        let content = [&number[..], &crc32fast::hash(&number).to_be_bytes()].concat();
        // An older note is as true, and guards a little less.
        let _ = self.note.write_all_at(&content, 0);
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    pub fn log(&self) -> &ColumnFamily {
        self.db.cf_handle(LOG).expect("opened by name")
    }

    pub fn meta(&self) -> &ColumnFamily {
        self.db.cf_handle(META).expect("opened by name")
    }

    /// All of the batch or nothing.
    pub fn write(&self, batch: WriteBatch, sync: bool) -> Result<(), Error> {
        let options = if sync { &self.synced } else { &self.unsynced };
        self.db.write_opt(batch, options).map_err(|e| {
            Error::new(Code::Unavailable, format!("cannot write the raft log in `{}`: {e}", self.directory.display()))
        })?;
        if sync {
            self.note_synced();
        }
        Ok(())
    }

    /// A value of the meta that is always there.
    pub fn read(&self, key: &[u8]) -> Result<Vec<u8>, Error> {
        let value = self.db.get_cf(self.meta(), key).map_err(|e| self.damaged(e))?;
        value.ok_or_else(|| self.damaged(format!("`{}` is missing", key.escape_ascii())))
    }

    /// Visits the entries with keys from `key` on in order, until told to stop.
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

    /// The error for what does not read back.
    pub fn damaged(&self, what: impl std::fmt::Display) -> Error {
        damaged(&self.directory, &what)
    }

    /// Says of an error where it is.
    pub fn locate(&self, error: Error) -> Error {
        match error.code {
            Code::Corrupt => self.damaged(error),
            code => Error::new(code, format!("cannot use the raft log in `{}`: {error}", self.directory.display())),
        }
    }
}

fn damaged(directory: &Path, what: &dyn std::fmt::Display) -> Error {
    Error::corrupt(format!(
        "the raft log in `{}` is damaged: {what}; put back a copy of the directory, or move it away to begin with an \
         empty log",
        directory.display()
    ))
}

/// Whether all that is known to have been synced can be read in spite of damage. Changes nothing.
fn is_whole_as_synced(log: &Path) -> bool {
    let Some(synced) = read_note(&log.join(SYNCED)) else { return false };
    let (options, families) = options(log, DBRecoveryMode::PointInTime, false);
    let found = DB::open_cf_descriptors_read_only(&options, log, families, false);
    found.is_ok_and(|db| db.latest_sequence_number() >= synced)
}

/// None: there is none, or one that is not whole.
fn read_note(path: &Path) -> Option<u64> {
    let content = std::fs::read(path).ok()?;
    let (number, crc32) = content.split_first_chunk()?;
    (crc32 == crc32fast::hash(number).to_be_bytes()).then_some(u64::from_be_bytes(*number))
}

fn create(directory: &Path, log: &Path, first: &[(&[u8], Vec<u8>)]) -> Result<(), Box<dyn std::error::Error>> {
    let aside = directory.join("log.new");
    if aside.exists() {
        // Of a start that did not get to the renaming.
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
    // The database may not be there yet; the directory around it is.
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
