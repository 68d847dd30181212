//! An operator's keyed state: one value per key, in memory and in a state store that may hold more.
//!
//! With a memory store all values are in memory, and each checkpoint writes all of them. With a disk store the values
//! in memory are a write-back cache: a checkpoint writes the changed ones, a spill evicts the cold ones, and keys
//! that are not in memory are read from it.
//!
//! An operator looks up the indexes ("slots") of a batch's keys, updates their values and calls `remove_empty_keys`. If
//! a value spans several store entries, as in joins, the operator manages its values itself and uses only [`KeySlots`].

pub mod children;
mod keys;
mod scan;
mod spill;
mod sweep;
#[cfg(test)]
mod tests;
mod timers;
mod values;
mod write_back;

pub use keys::KeySlots;
pub use scan::ChunkedStoreScan;
pub use timers::SpilledTimers;
pub use values::{KeyedValues, StateTtl};

use super::store_keys::SortedStoreKeys;
use crate::error::{Error, Result};
use crate::keys::RowSelection;
use crate::state::{HAS_DISK_STORES, KeyedStateStore};
use arrow_array::ArrayRef;
use ef_proto::checkpoint::StateSummary;
use ef_proto::schema::DataType;
use std::cell::RefCell;

/// The operations on an operator's keyed state that do not depend on its value type: expiry, checkpoints and spilling
/// to disk.
pub trait AnyKeyedState {
    /// Forgets the keys that have expired.
    fn on_clock(&mut self, now_ms: i64, store: &mut dyn KeyedStateStore) -> Result<()>;

    /// Whether [`AnyKeyedState::on_clock`] has anything to do.
    fn needs_clock_ticks(&self) -> bool;

    /// Writes the values that the store does not have yet.
    fn write_to_store(&mut self, store: &mut dyn KeyedStateStore) -> Result<()>;

    /// Restores the state before the first row. `is_fresh_start` means that the job has no state yet.
    fn restore(&mut self, store: &mut dyn KeyedStateStore, is_fresh_start: bool) -> Result<()>;

    /// Writes all values to the store, and evicts all but the most used. The slots of the remaining keys change.
    fn spill(&mut self, store: &mut dyn KeyedStateStore) -> Result<()>;

    /// Sets the size above which [`KeyedState::spill_if_over_limit`] spills.
    fn set_memory_limit(&mut self, bytes: usize);

    fn state_summary(&self) -> StateSummary;

    fn memory_bytes(&self) -> usize;

    /// Returns the error for a checkpoint blob that the operator cannot read.
    fn unknown_format_error(&self) -> Error;
}

/// Slot flag: the slot is assigned to a key.
const HAS_KEY: u8 = 1;
/// Slot flag: the key has a value. A key that was only looked up has none.
const HAS_VALUE: u8 = 2;
/// Slot flag: the value has changed since it was last written to the store.
const DIRTY: u8 = 4;
/// Slot flag: the disk store has an entry for the key, which must be deleted with the key.
const STORED: u8 = 8;
/// The upper bits of the flags count how often the key was looked up, once some keys are only on disk.
const ONE_USE: u8 = 16;

/// An operator's keyed state: one value per key, held in memory and backed by a state store.
pub struct KeyedState<V> {
    pub values: V,
    keys: KeySlots,
    /// The flags of each slot; 0 for a free one.
    flags: Vec<u8>,
    /// The time at which each key's value last changed. Empty if the times are not needed.
    changed_ms: Vec<i64>,
    /// The slots to check for removal after the batch: their keys are new, or their values may have become empty.
    maybe_empty_slots: Vec<u32>,
    /// The store key prefixes of the child entries of removed keys, to delete before a key is added again.
    orphaned_prefixes: Vec<Vec<u8>>,
    ttl: StateTtl,
    next_expiry_ms: i64,
    memory_limit: usize,
}

impl<V: KeyedValues + Default> KeyedState<V> {
    pub fn new(key_types: Vec<DataType>, max_parallelism: u16, ttl_ms: Option<u64>) -> Result<KeyedState<V>> {
        KeyedState::with_values(V::default(), key_types, max_parallelism, ttl_ms)
    }
}

impl<V: KeyedValues> KeyedState<V> {
    pub fn with_values(
        values: V,
        key_types: Vec<DataType>,
        max_parallelism: u16,
        ttl_ms: Option<u64>,
    ) -> Result<KeyedState<V>> {
        Ok(KeyedState {
            values,
            keys: KeySlots::new(key_types, V::PREFIX, max_parallelism)?,
            flags: Vec::new(),
            changed_ms: Vec::new(),
            maybe_empty_slots: Vec::new(),
            orphaned_prefixes: Vec::new(),
            ttl: StateTtl { ttl_ms, started_ms: 0, now_ms: 0 },
            next_expiry_ms: 0,
            memory_limit: usize::MAX,
        })
    }

    /// Returns the slot (index in the key table) of each row's key. Keys that are not in memory get a new slot and are
    /// loaded from the store.
    pub fn find_or_load_slots(
        &mut self,
        keys: &[ArrayRef],
        rows: RowSelection<'_>,
        store: &mut dyn KeyedStateStore,
    ) -> Result<Vec<u32>> {
        let mut slots = Vec::new();
        self.find_or_load_slots_into(keys, rows, &mut slots, store)?;
        Ok(slots)
    }

    /// Returns the slot of the single value of an operator that has no key columns.
    #[inline]
    pub fn find_or_load_unkeyed_slot(&mut self, store: &mut dyn KeyedStateStore) -> Result<u32> {
        let slots = self.find_or_load_slots(&[], RowSelection::All(1), store)?;
        Ok(slots[0])
    }

    /// Like [`Self::find_or_load_slots`], but writes the slots into a reusable buffer.
    pub fn find_or_load_slots_into(
        &mut self,
        keys: &[ArrayRef],
        rows: RowSelection<'_>,
        slots: &mut Vec<u32>,
        store: &mut dyn KeyedStateStore,
    ) -> Result<()> {
        self.keys.assign_slots(keys, rows, slots)?;
        self.load_new_keys_from_store(store)?;
        if self.keys.may_have_keys_only_on_disk() {
            self.count_uses(slots);
        }
        Ok(())
    }

    /// Like [`Self::find_or_load_slots`], for keys that were encoded by [`KeySlots::encode_key`].
    pub fn find_or_load_encoded_keys(&mut self, keys: &[&[u8]], store: &mut dyn KeyedStateStore) -> Result<Vec<u32>> {
        let slots = self.keys.assign_slots_to_encoded(keys)?;
        self.load_new_keys_from_store(store)?;
        Ok(slots)
    }

    /// Loads encoded keys that are not in memory from exact copies of their stored values.
    pub fn load_copied_values(&mut self, keys: &[&[u8]], values: &[&[u8]]) -> Result<()> {
        let slots = self.keys.assign_slots_to_encoded(keys)?;
        assert_eq!(self.keys.newly_added_slots().len(), keys.len(), "a key in memory must not be loaded again");
        self.allocate_slots();
        slots.iter().zip(values).try_for_each(|(slot, value)| self.load_stored_value(*slot, value))
    }

    /// Loads from the state store the values of the keys that the last lookup added in memory.
    fn load_new_keys_from_store(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        self.allocate_slots();
        self.delete_orphaned_children(store)?;
        if self.values.are_all_keys_in_memory() || !self.keys.prepare_store_lookup(store)? {
            return Ok(());
        }

        let mut sorted = SortedStoreKeys::default();
        for slot in self.keys.newly_added_slots() {
            sorted.push(slot, |out| self.keys.encode_store_key(slot, out));
        }
        sorted.sort();

        let (keys, slots): (Vec<&[u8]>, Vec<u32>) = sorted.iter().unzip();
        store.get_many(&keys, &mut |index, value| match value {
            Some(value) => self.load_stored_value(slots[index], value),
            None => Ok(()),
        })?;
        self.delete_orphaned_children(store)
    }

    fn orphan_children(&mut self, slot: u32) {
        let mut prefix = Vec::new();
        self.keys.encode_child_key_prefix(slot, &mut prefix);
        self.orphaned_prefixes.push(prefix);
    }

    fn delete_orphaned_children(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        while self.keys.is_on_disk()
            && let Some(prefix) = self.orphaned_prefixes.pop()
        {
            children::delete_all(&prefix, store)?;
        }
        Ok(())
    }

    /// Allocates storage for the values of the keys that the last lookup added.
    fn allocate_slots(&mut self) {
        let bound = self.keys.slot_bound();
        if self.flags.len() < bound {
            self.values.resize(bound);
            self.flags.resize(bound, 0);
            if V::ALWAYS_RECORDS_CHANGE_TIME || self.ttl.ttl_ms.is_some() {
                self.changed_ms.resize(bound, 0);
            }
        }
        for slot in self.keys.newly_added_slots() {
            self.flags[slot as usize] = HAS_KEY;
            self.maybe_empty_slots.push(slot);
        }
    }

    fn load_stored_value(&mut self, slot: u32, value: &[u8]) -> Result<()> {
        let index = slot as usize;
        if self.keys.is_on_disk() {
            self.flags[index] |= STORED;
        }
        // An expired value is not loaded. Unless the key gets a new one, `remove_empty_keys` deletes it.
        if self.values.is_stored_value_expired(value, &self.ttl)? {
            if self.keys.is_on_disk() && self.values.stored_value_has_children(value)? {
                self.orphan_children(slot);
            }
            return Ok(());
        }

        self.flags[index] |= HAS_VALUE;
        if let Some(changed_ms) = self.changed_ms.get_mut(index) {
            *changed_ms = V::decode_last_change_ms(value)?;
        }
        self.values.load_slot_value(slot, value)
    }

    /// Marks the value of the key in `slot` as new or changed.
    #[inline]
    pub fn mark_changed(&mut self, slot: u32) {
        self.flags[slot as usize] |= HAS_VALUE | DIRTY;
        if let Some(changed_ms) = self.changed_ms.get_mut(slot as usize) {
            *changed_ms = self.ttl.now_ms;
        }
    }

    /// Notes that the value of the key in `slot` may have become empty, so that `remove_empty_keys` checks it.
    pub fn mark_maybe_empty(&mut self, slot: u32) {
        self.maybe_empty_slots.push(slot);
    }

    /// Forgets a key.
    pub fn remove(&mut self, slot: u32) {
        let old_flags = std::mem::take(&mut self.flags[slot as usize]);
        if self.keys.is_on_disk() && self.values.has_children(slot) {
            self.orphan_children(slot);
        }
        if self.keys.is_on_disk() && old_flags & STORED != 0 {
            let mut key = Vec::new();
            self.keys.encode_store_key(slot, &mut key);
            self.keys.schedule_delete(key);
        }
        self.values.reset_slot(slot);
        self.keys.remove(slot);
    }

    /// Removes the keys that got no value or whose value became empty. Must be called after each batch and watermark.
    pub fn remove_empty_keys(&mut self) {
        while let Some(slot) = self.maybe_empty_slots.pop() {
            let flags = self.flags[slot as usize];
            // A slot may be listed twice, so its key may already have been removed.
            let is_empty_key = if flags & HAS_VALUE != 0 { self.values.is_empty(slot) } else { flags & HAS_KEY != 0 };
            if is_empty_key {
                self.remove(slot);
            }
        }
    }

    /// Advances the TTL clock. Must be called before rows are processed, so that expired state is not visible.
    pub fn advance_ttl_clock(&mut self, now_ms: i64) {
        self.ttl.now_ms = self.ttl.now_ms.max(now_ms);
        let is_first_call = self.ttl.started_ms == 0;
        if is_first_call {
            self.ttl.started_ms = self.ttl.now_ms;
        }
    }

    /// Runs one step of the scan that deletes expired keys from the store.
    pub fn sweep_expired_entries(&mut self, ttl_ms: u64, store: &mut dyn KeyedStateStore) -> Result<()> {
        if !self.keys.may_have_keys_only_on_disk() {
            return Ok(());
        }

        let expired_parents = RefCell::new(Vec::new());
        self.keys.sweep_expired_entries(self.ttl.now_ms, ttl_ms, store, &|store_key, value| {
            if children::is_child_key(store_key) || !self.values.is_stored_value_expired(value, &self.ttl)? {
                return Ok(false);
            }

            let has_children = self.values.stored_value_has_children(value)?;
            if has_children {
                expired_parents.borrow_mut().push(store_key.to_vec());
            }
            Ok(!has_children)
        })?;

        // Such a key may be in memory with a newer value that still needs the children. A lookup finds that out, and
        // deletes the children otherwise.
        for store_key in expired_parents.into_inner() {
            if let Some(key) = self.keys.strip_store_key_prefix(&store_key)? {
                self.find_or_load_encoded_keys(&[key], store)?;
                self.remove_empty_keys();
            }
        }
        Ok(())
    }

    #[inline]
    pub fn has_value(&self, slot: u32) -> bool {
        self.flags[slot as usize] & HAS_VALUE != 0
    }

    pub fn iter_slots_with_values(&self) -> impl Iterator<Item = u32> {
        (0..self.flags.len() as u32).filter(|slot| self.has_value(*slot))
    }

    /// Whether the value has changed since it was last written to the store.
    pub fn is_dirty(&self, slot: u32) -> bool {
        self.flags[slot as usize] & DIRTY != 0
    }

    /// Marks a value whose stored form has changed, without restarting its TTL.
    pub fn mark_dirty(&mut self, slot: u32) {
        self.flags[slot as usize] |= DIRTY;
    }

    fn encode_stored_value(&self, slot: u32, out: &mut Vec<u8>) {
        self.values.encode_slot_value(slot, self.changed_ms.get(slot as usize).copied().unwrap_or(0), out);
    }

    fn load_store_entries(&mut self, entries: &[(Vec<u8>, Vec<u8>)]) -> Result<()> {
        let keys = entries.iter().filter_map(|(key, _)| self.keys.strip_store_key_prefix(key).transpose());
        let slots = self.keys.assign_slots_to_encoded(&keys.collect::<Result<Vec<_>>>()?)?;
        self.allocate_slots();
        for (slot, (_, value)) in slots.iter().zip(entries) {
            self.load_stored_value(*slot, value)?;
        }
        self.remove_empty_keys();
        Ok(())
    }

    fn write_all_values(&self, store: &mut dyn KeyedStateStore) -> Result<()> {
        let mut key = Vec::new();
        let mut value = Vec::new();
        for slot in self.iter_slots_with_values() {
            key.clear();
            value.clear();
            self.keys.encode_store_key(slot, &mut key);
            self.encode_stored_value(slot, &mut value);
            store.put(&key, &value)?;
        }
        Ok(())
    }

    /// The first step of [`AnyKeyedState::restore`]. After it, an operator with a memory store loads its child entries,
    /// and calls [`KeyedStateStore::forget_restored`].
    pub fn restore_main_values(&mut self, store: &mut dyn KeyedStateStore, is_fresh_start: bool) -> Result<()> {
        self.keys.init_for_store(store, is_fresh_start);
        // From a disk store, a key is normally loaded only when a row arrives for it.
        if self.keys.is_on_disk() && (is_fresh_start || !V::SCANS_ON_RESTORE) {
            return Ok(());
        }

        let mut scan = ChunkedStoreScan::over_all_keys();
        while let Some(entries) = scan.next_chunk(store, |key, value| self.should_restore_entry(key, value))? {
            self.load_store_entries(&entries)?;
            self.values.flush_restored_timers(store)?;
        }
        self.values.flush_restored_timers(store)
    }

    fn should_restore_entry(&mut self, store_key: &[u8], value: &[u8]) -> Result<bool> {
        if children::is_child_key(store_key) {
            return Ok(false);
        }

        let Some(key) = self.keys.strip_store_key_prefix(store_key)? else { return Ok(false) };
        Ok(!self.keys.is_on_disk() || self.values.must_load_on_restore(key, value)?)
    }

    pub fn keys(&self) -> &KeySlots {
        &self.keys
    }

    pub fn keys_and_values_mut(&mut self) -> (&KeySlots, &mut V) {
        (&self.keys, &mut self.values)
    }

    pub fn now_ms(&self) -> i64 {
        self.ttl.now_ms
    }
}

impl<V: KeyedValues> AnyKeyedState for KeyedState<V> {
    fn on_clock(&mut self, now_ms: i64, store: &mut dyn KeyedStateStore) -> Result<()> {
        self.advance_ttl_clock(now_ms);
        let StateTtl { ttl_ms: Some(ttl_ms), now_ms, .. } = self.ttl else { return Ok(()) };
        // This visits all keys in memory, so it runs only four times per TTL, and at most once a second.
        if now_ms >= self.next_expiry_ms {
            for slot in 0..self.flags.len() as u32 {
                let is_expired = self.has_value(slot) && self.ttl.is_expired(self.changed_ms[slot as usize]);
                if is_expired && self.values.may_expire(slot) {
                    self.remove(slot);
                }
            }
            self.next_expiry_ms = now_ms.saturating_add_unsigned((ttl_ms / 4).max(1000));
        }
        self.sweep_expired_entries(ttl_ms, store)
    }

    fn needs_clock_ticks(&self) -> bool {
        self.ttl.ttl_ms.is_some()
    }

    fn write_to_store(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        if !self.keys.is_on_disk() {
            return self.write_all_values(store);
        }

        self.delete_orphaned_children(store)?;
        self.keys.apply_pending_deletes(store)?;
        self.write_changed_values(store)
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, is_fresh_start: bool) -> Result<()> {
        self.restore_main_values(store, is_fresh_start)?;
        store.forget_restored();
        Ok(())
    }

    fn spill(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        if HAS_DISK_STORES { self.spill_cold_keys(store) } else { Ok(()) }
    }

    fn set_memory_limit(&mut self, bytes: usize) {
        self.memory_limit = bytes;
    }

    fn state_summary(&self) -> StateSummary {
        let keys = self.keys.len() as u64;
        let rows = self.values.buffered_row_count() as u64;
        StateSummary { windows: 0, keys, rows, at_least: self.keys.may_have_keys_only_on_disk() }
    }

    fn memory_bytes(&self) -> usize {
        self.keys.memory_bytes()
            + self.values.memory_bytes()
            + self.flags.capacity()
            + self.changed_ms.capacity() * size_of::<i64>()
    }

    fn unknown_format_error(&self) -> Error {
        Error::corrupt(format!("the state of {} has an unknown format", V::OWNER))
    }
}
