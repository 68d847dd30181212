//! Restores a RocksDB store from a checkpoint, also at another parallelism, and reuses as many uploaded files as
//! possible.
//!
//! The database of the checkpointed subtask with most of the wanted key groups is opened as it is, and the other key
//! groups are deleted from it. After scaling out, several subtasks therefore refer to the same objects in the
//! checkpoint store. After scaling in, the entries of the remaining subtasks are rewritten into new files.

use super::options::SST_BYTES;
use super::workload::CompactionMode;
use super::{RocksSharedMemory, RocksStore, index_ssts_by_name};
use crate::error::{ErrorContext, Result};
use crate::state::{CONTINUE_SCAN, DownloadedState, KeyedStateStore, restore};
use ef_proto::checkpoint::KeyedStateLayout;
use rocksdb::{IngestExternalFileOptions, SstFileWriter};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A larger database starts with lazy compaction. It may have many sorted runs, and rewriting them at once would slow a
/// job that has to catch up.
const EAGER_BYTES_MAX: u64 = 64 << 20;

impl RocksStore {
    /// Restores a store from the state of the checkpointed subtasks (`downloads`), limited to `key_groups`.
    pub fn restore(
        directory: PathBuf,
        db_uid: String,
        key_groups: Range<u16>,
        shared_memory: Arc<RocksSharedMemory>,
        downloads: &[DownloadedState],
    ) -> Result<RocksStore> {
        let mut downloads: Vec<&DownloadedState> =
            downloads.iter().filter(|downloaded| !downloaded.state.keyed.is_empty()).collect();
        // The checkpointed subtasks hold disjoint key groups, so sorting them yields sorted entries.
        downloads.sort_by_key(|downloaded| downloaded.state.key_groups.start);
        // Files in another layout, such as the memory backend's, cannot be opened as a database: insert each entry.
        if downloads.iter().any(|downloaded| downloaded.state.layout != KeyedStateLayout::RocksDb) {
            let mut store = RocksStore::open(directory, db_uid, key_groups.clone(), shared_memory)?;
            store.insert_entries(&downloads, &key_groups)?;
            return Ok(store);
        }

        // The base is the database that is opened as it is.
        let Some(base_index) = (0..downloads.len())
            .max_by_key(|index| count_shared_key_groups(&downloads[*index].state.key_groups, &key_groups))
        else {
            return RocksStore::open(directory, db_uid, key_groups, shared_memory);
        };

        let base = downloads.remove(base_index);
        link_or_copy_files(base, &directory.join("db"))?;
        let base_bytes: u64 = base.state.keyed.iter().map(|file| file.bytes).sum();
        let mode = if base_bytes > EAGER_BYTES_MAX { CompactionMode::Lazy } else { CompactionMode::Eager };
        let mut store = RocksStore::open_in_mode(directory, db_uid, key_groups.clone(), shared_memory, mode)?;
        // These files belong to a completed checkpoint, so the next one need not upload them.
        store.confirmed_ssts = index_ssts_by_name(base.state.keyed.clone());

        store.trim_key_groups(&base.state.key_groups, &key_groups)?;
        store.recount_files()?;
        store.ingest_entries_as_ssts(&downloads, &key_groups)?;
        store.recount_files()?;
        store.workload.record_restore(store.files.entries);
        Ok(store)
    }

    fn insert_entries(&mut self, downloads: &[&DownloadedState], key_groups: &Range<u16>) -> Result<()> {
        for downloaded in downloads {
            restore::visit_entries(downloaded, key_groups, &mut |key, value| {
                self.put(key, value).map(|()| CONTINUE_SCAN)
            })?;
        }
        Ok(())
    }

    /// Deletes the key groups below and above the wanted range.
    fn trim_key_groups(&mut self, stored: &Range<u16>, wanted: &Range<u16>) -> Result<()> {
        self.delete_key_groups(stored.start..wanted.start)?;
        self.delete_key_groups(wanted.end..stored.end)
    }

    /// Drops the files that hold only these key groups, and hides their entries in the other files.
    fn delete_key_groups(&mut self, key_groups: Range<u16>) -> Result<()> {
        if key_groups.is_empty() {
            return Ok(());
        }

        let from = key_groups.start.to_be_bytes();
        // A key starts with the two bytes of its key group. This call includes its upper bound, and the next group's
        // two bytes alone may be a key. So the bound is a very high key of the last group to delete.
        let last = [&(key_groups.end - 1).to_be_bytes()[..], &[u8::MAX; 16]].concat();
        self.db
            .delete_file_in_range(&from[..], &last[..])
            .unavailable(|| "cannot delete the state of other subtasks".into())?;
        self.writes.delete_range(&self.db, &from, &key_groups.end.to_be_bytes())
    }

    /// Writes sorted entries straight into SSTs: no memtable, no compaction. This bypasses the key filter, so it must
    /// precede the first lookup.
    fn ingest_entries_as_ssts(&mut self, downloads: &[&DownloadedState], key_groups: &Range<u16>) -> Result<()> {
        let error_context = || "cannot rewrite restored state".to_string();
        let mut paths: Vec<PathBuf> = Vec::new();
        for downloaded in downloads {
            // Start a new file for each previous subtask. A file that spans two would overlap the key groups between
            // them, so RocksDB could not add it to the bottom level.
            let mut writer: Option<SstFileWriter<'_>> = None;
            restore::visit_entries(downloaded, key_groups, &mut |key, value| {
                if let Some(mut full_writer) = writer.take_if(|writer| writer.file_size() >= SST_BYTES) {
                    full_writer.finish().unavailable(error_context)?;
                }
                if writer.is_none() {
                    paths.push(self.directory.path().join(format!("{:06}.ingest", paths.len())));
                    let next = SstFileWriter::create(self.writes.file_options);
                    next.open(paths.last().expect("just pushed")).unavailable(error_context)?;
                    writer = Some(next);
                }
                writer.as_mut().expect("just opened").put(key, value).unavailable(error_context)?;
                Ok(CONTINUE_SCAN)
            })?;

            if let Some(mut last_writer) = writer {
                last_writer.finish().unavailable(error_context)?;
            }
        }

        if paths.is_empty() {
            return Ok(());
        }

        let mut ingestion = IngestExternalFileOptions::default();
        ingestion.set_move_files(true);
        self.db.ingest_external_file_opts(&ingestion, paths).unavailable(error_context)
    }
}

/// Moves downloaded files into the database directory: SSTs are immutable and hard-linked, other files are copied.
fn link_or_copy_files(downloaded: &DownloadedState, db_directory: &Path) -> Result<()> {
    let error_context = || format!("cannot restore RocksDB's files to `{}`", db_directory.display());
    std::fs::create_dir_all(db_directory).unavailable(error_context)?;
    for file in &downloaded.state.keyed {
        let from = downloaded.directory.path().join(&file.name);
        let to = db_directory.join(&file.name);
        let is_linked = file.is_sst() && std::fs::hard_link(&from, &to).is_ok();
        if !is_linked {
            std::fs::copy(&from, &to).unavailable(error_context)?;
        }
    }
    Ok(())
}

fn count_shared_key_groups(left: &Range<u16>, right: &Range<u16>) -> u16 {
    left.end.min(right.end).saturating_sub(left.start.max(right.start))
}
