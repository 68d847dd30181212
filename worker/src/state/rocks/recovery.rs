//! Restores a RocksDB store from a checkpoint, also at another parallelism, and reuses as many uploaded files as possible.
//!
//! The database of the checkpointed subtask with most of the wanted key groups is opened as it is, and the other key groups
//! are deleted from it. After scaling out, several subtasks therefore refer to the same objects in the checkpoint store.
//! After scaling in, the entries of the remaining subtasks are rewritten into new files.

use super::options::{RocksSharedMemory, SST_BYTES, options};
use super::{RocksStore, by_name};
use crate::error::{ErrorContext, Result};
use crate::state::{DownloadedState, KeyedStateStore, restore};
use ef_proto::checkpoint::KeyedStateLayout;
use rocksdb::{IngestExternalFileOptions, SstFileWriter};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

impl RocksStore {
    /// Restores a store from the state of the checkpointed subtasks (`parents`), limited to `key_groups`.
    pub fn restore(
        directory: PathBuf,
        db_uid: String,
        key_groups: Range<u16>,
        shared: Arc<RocksSharedMemory>,
        parents: &[DownloadedState],
    ) -> Result<RocksStore> {
        let mut parents: Vec<&DownloadedState> =
            parents.iter().filter(|parent| !parent.state.keyed.is_empty()).collect();
        // The parents hold disjoint key groups, so sorting them yields sorted entries.
        parents.sort_by_key(|parent| parent.state.key_groups.start);
        if parents.iter().any(|parent| parent.state.layout != KeyedStateLayout::RocksDb) {
            let mut store = RocksStore::open(directory, db_uid, key_groups.clone(), shared)?;
            for parent in parents {
                restore::entries(parent, &key_groups, &mut |key, value| store.put(key, value).map(|()| true))?;
            }
            return Ok(store);
        }

        let overlap = |of: &Range<u16>| of.end.min(key_groups.end).saturating_sub(of.start.max(key_groups.start));
        let Some(base) = (0..parents.len()).max_by_key(|at| overlap(&parents[*at].state.key_groups)) else {
            return RocksStore::open(directory, db_uid, key_groups, shared);
        };

        let base = parents.remove(base);
        link_files(base, &directory.join("db"))?;
        let mut store = RocksStore::open(directory, db_uid, key_groups.clone(), shared)?;
        store.confirmed = by_name(base.state.keyed.clone());
        store.delete_key_groups(base.state.key_groups.start..key_groups.start)?;
        store.delete_key_groups(key_groups.end..base.state.key_groups.end)?;
        store.flush_batch()?;
        store.ingest(&parents, &key_groups)?;
        Ok(store)
    }

    /// Drops the files that hold only these key groups, and hides their entries in the other files.
    fn delete_key_groups(&mut self, key_groups: Range<u16>) -> Result<()> {
        if key_groups.is_empty() {
            return Ok(());
        }
        let from = key_groups.start.to_be_bytes();
        // RocksDB includes the upper bound here, and the two bytes of a key group alone may be a key of the next group.
        let last = [&(key_groups.end - 1).to_be_bytes()[..], &[u8::MAX; 16]].concat();
        let dropped = self.db.delete_file_in_range(&from[..], &last[..]);
        dropped.unavailable(|| "cannot delete the state of other subtasks".into())?;
        self.delete_range(&from, &key_groups.end.to_be_bytes())
    }

    /// Writes sorted entries straight into SSTs: no memtable, no compaction.
    fn ingest(&mut self, parents: &[&DownloadedState], key_groups: &Range<u16>) -> Result<()> {
        let options = options(&self.shared);
        let failed = || "cannot rewrite restored state".to_string();
        let mut paths: Vec<PathBuf> = Vec::new();
        for parent in parents {
            // Start a new file for each previous subtask. A file that spans two would overlap the key groups between them, so
            // RocksDB could not add it to the bottom level.
            let mut writer: Option<SstFileWriter<'_>> = None;
            restore::entries(parent, key_groups, &mut |key, value| {
                if writer.as_ref().is_some_and(|writer| writer.file_size() >= SST_BYTES) {
                    writer.take().map_or(Ok(()), |mut full| full.finish()).unavailable(failed)?;
                }
                if writer.is_none() {
                    paths.push(self.directory.path().join(format!("{:06}.ingest", paths.len())));
                    let next = SstFileWriter::create(&options);
                    next.open(paths.last().expect("just pushed")).unavailable(failed)?;
                    writer = Some(next);
                }
                writer.as_mut().expect("just opened").put(key, value).unavailable(failed)?;
                Ok(true)
            })?;
            writer.map_or(Ok(()), |mut last| last.finish()).unavailable(failed)?;
        }

        if paths.is_empty() {
            return Ok(());
        }

        let mut ingestion = IngestExternalFileOptions::default();
        ingestion.set_move_files(true);
        self.db.ingest_external_file_opts(&ingestion, paths).unavailable(failed)
    }
}

/// Moves downloaded files into the database directory: SSTs are immutable and hard-linked, other files are copied.
fn link_files(parent: &DownloadedState, db: &Path) -> Result<()> {
    let failed = || format!("cannot restore RocksDB's files to `{}`", db.display());
    std::fs::create_dir_all(db).unavailable(failed)?;
    for file in &parent.state.keyed {
        let from = parent.directory.path().join(&file.name);
        let to = db.join(&file.name);
        if !(file.is_sst() && std::fs::hard_link(&from, &to).is_ok()) {
            std::fs::copy(&from, &to).unavailable(failed)?;
        }
    }
    Ok(())
}
