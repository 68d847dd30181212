//! A store that operators treat like RocksDB, so that they spill and read back in a build without it.

use ef_worker::error::Result;
use ef_worker::state::{KeyedStateStore, StagedSnapshot, StateStoreKind, StoreVisitor};
use std::collections::BTreeMap;

pub struct SimulatedDiskStore {
    entries: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The memory backend's store, which writes the snapshots.
    snapshots: Box<dyn KeyedStateStore>,
}

impl SimulatedDiskStore {
    pub fn load(mut restored: Box<dyn KeyedStateStore>) -> Result<SimulatedDiskStore> {
        let mut entries = BTreeMap::new();
        restored.scan(&[], &[0xff; 32], &mut |key, value| {
            entries.insert(key.to_vec(), value.to_vec());
            Ok(true)
        })?;
        Ok(SimulatedDiskStore { entries, snapshots: restored })
    }
}

impl KeyedStateStore for SimulatedDiskStore {
    fn kind(&self) -> StateStoreKind {
        StateStoreKind::Disk
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.entries.insert(key.to_vec(), value.to_vec());
        Ok(())
    }

    fn delete(&mut self, key: &[u8]) -> Result<()> {
        self.entries.remove(key);
        Ok(())
    }

    fn delete_range(&mut self, from: &[u8], to: &[u8]) -> Result<()> {
        self.entries.retain(|key, _| !(from..to).contains(&key.as_slice()));
        Ok(())
    }

    fn get_many(&mut self, keys: &[&[u8]], each: &mut dyn FnMut(usize, Option<&[u8]>) -> Result<()>) -> Result<()> {
        keys.iter().enumerate().try_for_each(|(index, key)| each(index, self.entries.get(*key).map(Vec::as_slice)))
    }

    fn scan(&mut self, from: &[u8], to: &[u8], visit: StoreVisitor<'_>) -> Result<()> {
        for (key, value) in self.entries.range(from.to_vec()..) {
            if key.as_slice() >= to || !visit(key, value)? {
                break;
            }
        }
        Ok(())
    }

    fn snapshot(&mut self) -> Result<StagedSnapshot> {
        self.entries.iter().try_for_each(|(key, value)| self.snapshots.put(key, value))?;
        self.snapshots.snapshot()
    }

    fn confirm_snapshot(&mut self, _sequence: u64) {}
}
