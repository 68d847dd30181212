//! An operator's key table. Each key in memory has a slot, a small integer that indexes its value. A disk store may
//! hold more keys.
//!
//! A store key is the key group (u16 BE), the operator's prefix and the key's bytes.

use super::children;
use super::sweep::StoreSweep;
use crate::error::{Error, Result};
use crate::keys::{KeyTable, RowSelection, hash_rows};
use crate::state::{HAS_DISK_STORES, KeyedStateStore};
use arrow_array::ArrayRef;
use ef_proto::keys::key_group;
use ef_proto::schema::DataType;

/// The memory of a scheduled deletion with a typical key.
const PENDING_DELETE_BYTES: usize = 64;

/// An operator's key table, which gives each key in memory a slot: a small integer that indexes its value.
pub struct KeySlots {
    types: Vec<DataType>,
    prefix: &'static [u8],
    max_parallelism: u16,
    table: KeyTable,
    is_on_disk: bool,
    /// Whether the state store may hold keys that are not in the in-memory key table.
    has_keys_only_on_disk: bool,
    /// The keys to delete from the state store before it is next read or written.
    pending_deletes: Vec<Vec<u8>>,
    sweep: StoreSweep,
    hashes: Vec<u64>,
}

impl KeySlots {
    pub fn new(types: Vec<DataType>, prefix: &'static [u8], max_parallelism: u16) -> Result<KeySlots> {
        Ok(KeySlots {
            table: KeyTable::new(&types)?,
            types,
            prefix,
            max_parallelism,
            is_on_disk: false,
            has_keys_only_on_disk: false,
            pending_deletes: Vec::new(),
            sweep: StoreSweep::default(),
            hashes: Vec::new(),
        })
    }

    /// Writes the slot of each row's key to `slots`. A new key gets a free slot.
    pub fn assign_slots(&mut self, keys: &[ArrayRef], rows: RowSelection<'_>, slots: &mut Vec<u32>) -> Result<()> {
        hash_rows(keys, &mut self.hashes)?;
        self.table.intern(keys, &self.hashes, rows, slots)
    }

    /// Like [`KeySlots::assign_slots`], for keys that were encoded by [`KeySlots::encode_key`].
    pub fn assign_slots_to_encoded(&mut self, keys: &[&[u8]]) -> Result<Vec<u32>> {
        self.table.intern_encoded(keys, &mut self.hashes)
    }

    /// The slots of the keys that the last call of `assign_slots` or `assign_slots_to_encoded` added.
    pub fn newly_added_slots(&self) -> impl ExactSizeIterator<Item = u32> {
        self.table.newly_added_keys().iter().map(|(slot, _)| *slot)
    }

    /// An exclusive upper bound on the slots in use.
    pub fn slot_bound(&self) -> usize {
        self.table.group_index_bound()
    }

    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Returns the keys in these slots as columns.
    pub fn export_key_columns(&self, slots: &[u32]) -> Result<Vec<ArrayRef>> {
        self.table.build_key_columns(slots)
    }

    pub fn encode_key(&self, slot: u32, out: &mut Vec<u8>) {
        self.table.encode(slot, out);
    }

    pub fn encode_store_key(&self, slot: u32, out: &mut Vec<u8>) {
        self.encode_store_key_in_group(self.compute_key_group(slot), slot, out);
    }

    /// Like [`KeySlots::encode_store_key`], without hashing the key again.
    #[inline]
    pub fn encode_store_key_in_group(&self, key_group: u16, slot: u32, out: &mut Vec<u8>) {
        out.extend_from_slice(&key_group.to_be_bytes());
        out.extend_from_slice(self.prefix);
        self.table.encode(slot, out);
    }

    #[inline]
    pub fn compute_key_group(&self, slot: u32) -> u16 {
        key_group(self.table.key_hash(slot), self.max_parallelism)
    }

    /// Appends the start of the store keys of this key's child entries; see [`children`].
    pub fn encode_child_key_prefix(&self, slot: u32, out: &mut Vec<u8>) {
        let key_group = self.compute_key_group(slot);
        children::encode_prefix(key_group, |out| self.table.encode(slot, out), out);
    }

    /// Extracts the grouping key from a state store key. None if its prefix shows that the entry is of another kind.
    pub fn strip_store_key_prefix<'a>(&self, key: &'a [u8]) -> Result<Option<&'a [u8]>> {
        const KEY_GROUP_BYTES: usize = 2;

        let key =
            key.get(KEY_GROUP_BYTES..).ok_or_else(|| Error::corrupt("a key of an operator's state is cut short"))?;
        Ok(key.strip_prefix(self.prefix))
    }

    /// Returns whether the store may have values for the newly added keys. If so, makes the store ready to be read.
    pub fn prepare_store_lookup(&mut self, store: &mut dyn KeyedStateStore) -> Result<bool> {
        if !self.may_have_keys_only_on_disk() || self.table.newly_added_keys().is_empty() {
            return Ok(false);
        }
        // Apply pending deletes first, so that removed keys are not read back.
        self.apply_pending_deletes(store)?;
        Ok(true)
    }

    /// Removes a key from the key table. Its slot may be reused for another key.
    pub fn remove(&mut self, slot: u32) {
        self.table.remove(slot);
    }

    /// Schedules the deletion of a store entry.
    pub fn schedule_delete(&mut self, key: Vec<u8>) {
        self.pending_deletes.push(key);
    }

    /// Applies the scheduled deletions. Must be called before writing to the store.
    pub fn apply_pending_deletes(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        std::mem::take(&mut self.pending_deletes).into_iter().try_for_each(|key| store.delete(&key))
    }

    /// Runs one step of the scan that deletes expired entries from a disk store. See [`StoreSweep`] for its pace.
    pub fn sweep_expired_entries(
        &mut self,
        now_ms: i64,
        ttl_ms: u64,
        store: &mut dyn KeyedStateStore,
        is_expired: &dyn Fn(&[u8], &[u8]) -> Result<bool>,
    ) -> Result<()> {
        if !self.may_have_keys_only_on_disk() {
            return Ok(());
        }
        self.apply_pending_deletes(store)?;
        self.sweep.delete_next_expired_entries(now_ms, ttl_ms, store, is_expired)
    }

    /// Initializes the key table before the first row. `is_fresh_start` means that the job has no state yet.
    pub fn init_for_store(&mut self, store: &dyn KeyedStateStore, is_fresh_start: bool) {
        self.is_on_disk = store.kind().is_disk();
        self.has_keys_only_on_disk = self.is_on_disk && !is_fresh_start;
    }

    /// Removes all keys from memory after they were spilled to the disk store.
    pub fn clear(&mut self) -> Result<()> {
        // Allocate a new hash table: the old one's capacity would count as used memory and make the next batch spill
        // again. Regrowing it is cheap compared with the disk lookup that each key now needs.
        self.table = KeyTable::new(&self.types)?;
        self.has_keys_only_on_disk = true;
        Ok(())
    }

    /// Whether the store is on disk and retains its entries. A memory store gets all state again at each checkpoint.
    #[inline(always)]
    pub fn is_on_disk(&self) -> bool {
        HAS_DISK_STORES && self.is_on_disk
    }

    /// Whether the state store may hold keys that are not in memory.
    #[inline(always)]
    pub fn may_have_keys_only_on_disk(&self) -> bool {
        HAS_DISK_STORES && self.has_keys_only_on_disk
    }

    pub fn memory_bytes(&self) -> usize {
        self.table.memory_bytes() + self.pending_deletes.len() * PENDING_DELETE_BYTES
    }
}
