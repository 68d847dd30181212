//! The memory state backend: the operator keeps the state in its own tables, and this store only writes snapshots and
//! provides restored entries.
//!
//! Every snapshot is full, but an unchanged file is not uploaded again.
//! Restored entries are held in sorted order until the operator has loaded them.

use super::{
    CONTINUE_SCAN, DiskSyncStatus, DownloadedState, KeyedStateStore, StagedContent, StagedFile, StagedSnapshot,
    StateStoreKind, StoreVisitor, UnchangedFiles, restore, snapshot::SnapshotFileWriter,
};
use crate::error::Result;
use ef_proto::checkpoint::{KeyedStateLayout, StateFile};
use std::ops::Range;

/// The memory backend's state store, which only writes snapshots and provides restored entries.
pub struct MemoryStore {
    db_uid: String,
    key_groups: Range<u16>,
    /// The restored entries sorted by key, with only the newest value of each.
    restored: Vec<(Box<[u8]>, Box<[u8]>)>,
    writer: Option<SnapshotFileWriter>,
    snapshot_count: u64,
    unchanged: UnchangedFiles,
}

impl MemoryStore {
    pub fn new(db_uid: String, key_groups: Range<u16>) -> MemoryStore {
        MemoryStore {
            db_uid,
            key_groups,
            restored: Vec::new(),
            writer: None,
            snapshot_count: 0,
            unchanged: UnchangedFiles::default(),
        }
    }

    /// Creates a store with the entries of `downloads` (the checkpointed subtasks' state) that belong to `key_groups`.
    pub fn restore(db_uid: String, key_groups: Range<u16>, downloads: &[DownloadedState]) -> Result<MemoryStore> {
        let mut restored: Vec<(Box<[u8]>, Box<[u8]>)> = Vec::new();
        for downloaded in downloads {
            restore::visit_entries(downloaded, &key_groups, &mut |key, value| {
                restored.push((key.into(), value.into()));
                Ok(CONTINUE_SCAN)
            })?;
        }

        // The sort is stable, so the last of equal keys has the newest value. `dedup_by` keeps the first, hence the
        // swap.
        restored.sort_by(|(left_key, _), (right_key, _)| left_key.cmp(right_key));
        restored.dedup_by(|(later_key, later_value), (earlier_key, earlier_value)| {
            let is_same_key = later_key == earlier_key;
            if is_same_key {
                std::mem::swap(later_value, earlier_value);
            }
            is_same_key
        });
        Ok(MemoryStore { restored, ..MemoryStore::new(db_uid, key_groups) })
    }
}

impl KeyedStateStore for MemoryStore {
    fn kind(&self) -> StateStoreKind {
        StateStoreKind::Memory
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        let writer = match &mut self.writer {
            Some(writer) => writer,
            none => none.insert(SnapshotFileWriter::new()?),
        };
        writer.put(key, value)
    }

    fn delete(&mut self, _key: &[u8]) -> Result<()> {
        Ok(())
    }

    fn delete_range(&mut self, _from: &[u8], _to: &[u8]) -> Result<()> {
        Ok(())
    }

    fn get_many(&mut self, keys: &[&[u8]], visit: &mut dyn FnMut(usize, Option<&[u8]>) -> Result<()>) -> Result<()> {
        for (i, key) in keys.iter().enumerate() {
            let found = self.restored.binary_search_by(|(restored_key, _)| restored_key.as_ref().cmp(key));
            let entry = found.ok().map(|position| &self.restored[position]);
            visit(i, entry.map(|(_, value)| value.as_ref()))?;
        }
        Ok(())
    }

    fn scan(&mut self, from: &[u8], to: &[u8], visit: StoreVisitor<'_>) -> Result<()> {
        let start = self.restored.partition_point(|(key, _)| key.as_ref() < from);
        for (key, value) in self.restored[start..].iter().take_while(|(key, _)| key.as_ref() < to) {
            if !visit(key, value)? {
                break;
            }
        }
        Ok(())
    }

    fn forget_restored(&mut self) {
        self.restored = Vec::new();
    }

    fn snapshot(&mut self) -> Result<StagedSnapshot> {
        let mut files = Vec::new();
        if let Some(writer) = self.writer.take() {
            for (index, bytes) in writer.finish()?.into_iter().enumerate() {
                files.push(StagedFile { name: format!("{index:06}.entries"), content: StagedContent::Bytes(bytes) });
            }
        }

        self.snapshot_count += 1;
        self.unchanged.reuse_unchanged_files(self.snapshot_count, &mut files);

        Ok(StagedSnapshot {
            sequence: self.snapshot_count,
            db_uid: self.db_uid.clone(),
            layout: KeyedStateLayout::Entries,
            key_groups: self.key_groups.clone(),
            files,
            directory: None,
            // Each snapshot is written from scratch, so it does not matter whether earlier files were synced to disk.
            synced: DiskSyncStatus::default(),
        })
    }

    fn record_uploaded_files(&mut self, sequence: u64, files: Vec<StateFile>) {
        self.unchanged.record_upload(sequence, files);
    }

    fn confirm_snapshot(&mut self, sequence: u64) {
        self.unchanged.confirm_snapshot(sequence);
    }
}
