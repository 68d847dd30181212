//! A state store for operator tests, backed by a sorted map.
//!
//! As a disk store, it keeps its entries across checkpoints. As a memory store, it only collects the entries of the
//! next checkpoint, and a scan reads those that were restored.

use crate::error::Result;
use crate::state::{KeyedStateStore, StagedSnapshot, StateStoreKind, StoreVisitor};
use std::collections::BTreeMap;

/// A test store that behaves like either the memory or the disk backend.
pub struct SortedMapStore {
    kind: StateStoreKind,
    entries: BTreeMap<Vec<u8>, Vec<u8>>,
    restored: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl SortedMapStore {
    pub fn new(kind: StateStoreKind, restored: BTreeMap<Vec<u8>, Vec<u8>>) -> SortedMapStore {
        match kind {
            StateStoreKind::Memory => SortedMapStore { kind, entries: BTreeMap::new(), restored },
            StateStoreKind::Disk => SortedMapStore { kind, entries: restored, restored: BTreeMap::new() },
        }
    }

    /// Returns the entries that a checkpoint would contain.
    pub fn take_checkpoint_entries(&mut self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        match self.kind {
            StateStoreKind::Memory => std::mem::take(&mut self.entries),
            StateStoreKind::Disk => self.entries.clone(),
        }
    }
}

impl KeyedStateStore for SortedMapStore {
    fn kind(&self) -> StateStoreKind {
        self.kind
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        assert!(
            self.entries.insert(key.to_vec(), value.to_vec()).is_none(),
            "a stored chunk must never be overwritten"
        );
        Ok(())
    }

    fn delete(&mut self, key: &[u8]) -> Result<()> {
        self.entries.remove(key);
        Ok(())
    }

    fn delete_range(&mut self, from: &[u8], to: &[u8]) -> Result<()> {
        self.entries.retain(|key, _| key.as_slice() < from || key.as_slice() >= to);
        Ok(())
    }

    fn get_many(&mut self, keys: &[&[u8]], visit: &mut dyn FnMut(usize, Option<&[u8]>) -> Result<()>) -> Result<()> {
        keys.iter().enumerate().try_for_each(|(index, key)| visit(index, self.entries.get(*key).map(Vec::as_slice)))
    }

    fn scan(&mut self, from: &[u8], to: &[u8], visit: StoreVisitor<'_>) -> Result<()> {
        let entries = if self.kind == StateStoreKind::Memory { &self.restored } else { &self.entries };
        for (key, value) in entries.range(from.to_vec()..to.to_vec()) {
            let should_continue = visit(key, value)?;
            if !should_continue {
                break;
            }
        }
        Ok(())
    }

    fn forget_restored(&mut self) {
        self.restored.clear();
    }

    fn snapshot(&mut self) -> Result<StagedSnapshot> {
        unreachable!("the task's business")
    }

    fn confirm_snapshot(&mut self, _sequence: u64) {}
}
