//! Evicts the keys that are rarely used to a disk store.
//!
//! Tables do not shrink when keys leave them. So a spill drops all tables, and loads the frequently used ("hot") keys
//! into new ones.

use super::{AnyKeyedState, HAS_VALUE, KeyedState, KeyedValues, ONE_USE, STORED};
use crate::error::Result;
use crate::frame::BATCH_ROWS;
use crate::operator::value_bytes::{put_with_length, take_slice};
use crate::state::KeyedStateStore;

/// A key that was used only once since it was loaded is not hot.
const HOT_USES_MIN: u8 = 2;
const USES_MAX: u8 = u8::MAX / ONE_USE;

/// Keys that stay in memory across a spill.
#[derive(Default)]
struct RetainedKeys {
    /// Each key and its stored value, both with their lengths.
    encoded: Vec<u8>,
    use_counts: Vec<u8>,
}

impl<V: KeyedValues> KeyedState<V> {
    pub(super) fn count_uses(&mut self, slots: &[u32]) {
        for slot in slots {
            let flags = &mut self.flags[*slot as usize];
            *flags = flags.checked_add(ONE_USE).unwrap_or(*flags);
        }
    }

    /// Forgets a key without deleting its stored value. It must not be looked up before
    /// [`Self::delete_all_stored_values`].
    pub fn remove_from_memory(&mut self, slot: u32) {
        self.flags[slot as usize] &= !STORED;
        self.remove(slot);
    }

    /// Empties the store when no key has state any more. Only for the final watermark, because it slows later reads.
    pub fn delete_all_stored_values(&self, store: &mut dyn KeyedStateStore) -> Result<()> {
        store.delete_range(&u16::MIN.to_be_bytes(), &u16::MAX.to_be_bytes())
    }

    /// Spills if the state exceeds its memory limit. For calls that load many keys, such as a large watermark jump.
    pub fn spill_if_over_limit(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        if self.keys.is_on_disk() && self.memory_bytes() > self.memory_limit {
            self.remove_empty_keys();
            self.spill_cold_keys(store)?;
        }
        Ok(())
    }

    /// Frees at least half of the memory. Up to a quarter of the keys stay, the most used first.
    pub(super) fn spill_cold_keys(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        let full_bytes = self.memory_bytes();
        let mut hot_keys = RetainedKeys::default();
        for slot in self.list_hot_slots(self.keys.len() / 4) {
            if hot_keys.encoded.len() >= full_bytes / 8 {
                break;
            }
            self.retain_key(slot, &mut hot_keys);
        }

        self.spill_all_keys(store)?;
        self.load_retained_keys(&hot_keys)?;
        // A value can be much larger in memory than in its stored form.
        if self.keys.len() > 0 && self.memory_bytes() > full_bytes / 2 {
            self.spill_all_keys(store)?;
        }
        Ok(())
    }

    fn spill_all_keys(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        self.write_to_store(store)?;
        self.values.spill_timers(&self.keys, store)?;

        self.values.clear(&self.keys)?;
        self.keys.clear()?;
        self.flags = Vec::new();
        self.changed_ms = Vec::new();
        self.maybe_empty_slots = Vec::new();
        Ok(())
    }

    /// The most used keys first. Among equals, the higher slots come first, whose keys tend to be newer.
    fn list_hot_slots(&self, count_max: usize) -> Vec<u32> {
        let mut slots_by_uses = vec![Vec::new(); usize::from(USES_MAX) + 1];
        for (slot, flags) in (0..).zip(&self.flags) {
            if flags & HAS_VALUE != 0 && flags / ONE_USE >= HOT_USES_MIN {
                slots_by_uses[usize::from(flags / ONE_USE)].push(slot);
            }
        }
        slots_by_uses.into_iter().flatten().rev().take(count_max).collect()
    }

    fn retain_key(&self, slot: u32, retained: &mut RetainedKeys) {
        put_with_length(&mut retained.encoded, |out| self.keys.encode_key(slot, out));
        put_with_length(&mut retained.encoded, |out| self.encode_stored_value(slot, out));
        // Halving the count lets a key cool down that is no longer used.
        retained.use_counts.push(self.flags[slot as usize] / ONE_USE / 2);
    }

    fn load_retained_keys(&mut self, retained: &RetainedKeys) -> Result<()> {
        let mut encoded = retained.encoded.as_slice();
        for use_counts in retained.use_counts.chunks(BATCH_ROWS) {
            let mut keys = Vec::with_capacity(use_counts.len());
            let mut values = Vec::with_capacity(use_counts.len());
            for _ in use_counts {
                keys.push(take_slice(&mut encoded)?);
                values.push(take_slice(&mut encoded)?);
            }

            let slots = self.keys.assign_slots_to_encoded(&keys)?;
            self.allocate_slots();
            for ((slot, value), uses) in slots.into_iter().zip(values).zip(use_counts) {
                self.load_stored_value(slot, value)?;
                self.flags[slot as usize] |= uses * ONE_USE;
            }
            self.remove_empty_keys();
        }
        Ok(())
    }
}
