//! Writes the changed values to a disk store in key order, which the store turns into a file directly.
//!
//! Reading values in key order would miss the CPU's caches in each of their columns. So they are encoded in slot order,
//! into a buffer per key group. Each pass handles only some key groups, so that this takes little memory.

use super::{AnyKeyedState, DIRTY, HAS_VALUE, KeyedState, KeyedValues, STORED};
use crate::error::Result;
use crate::operator::store_keys::SortedStoreKeys;
use crate::state::KeyedStateStore;

const PASSES: usize = 16;
/// Copying larger values once more would cost more than their cache misses.
const BUFFERED_BYTES_PER_KEY_MAX: usize = 256;

/// The changed entries of one key group, in slot order.
#[derive(Default)]
struct KeyGroupBuffer {
    /// The id of a key is its index in `slots`.
    keys: SortedStoreKeys,
    slots: Vec<u32>,
    /// The values of the first slots, as many as memory allows.
    values: Vec<u8>,
    value_ends: Vec<usize>,
}

impl KeyGroupBuffer {
    fn find_value(&self, index: usize) -> Option<&[u8]> {
        let end = *self.value_ends.get(index)?;
        let start = index.checked_sub(1).map_or(0, |previous| self.value_ends[previous]);
        Some(&self.values[start..end])
    }

    fn clear(&mut self) {
        self.keys.clear();
        self.slots.clear();
        self.values.clear();
        self.value_ends.clear();
    }
}

impl<V: KeyedValues> KeyedState<V> {
    pub(super) fn write_changed_values(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        let slots: Vec<u32> =
            (0..).zip(&self.flags).filter(|(_, flags)| is_changed(**flags)).map(|(slot, _)| slot).collect();
        let key_groups: Vec<u16> = slots.iter().map(|slot| self.keys.compute_key_group(*slot)).collect();
        let Some(lowest) = key_groups.iter().copied().min() else { return Ok(()) };
        let highest = key_groups.iter().copied().fold(lowest, Ord::max);

        let group_count = usize::from(highest - lowest) + 1;
        let groups_per_pass = group_count.div_ceil(PASSES);
        let value_bytes_max = (self.memory_bytes() / PASSES / groups_per_pass)
            .min(slots.len() / group_count * BUFFERED_BYTES_PER_KEY_MAX);
        let mut buffers = Vec::new();
        buffers.resize_with(groups_per_pass, KeyGroupBuffer::default);

        for first_group in (lowest..=highest).step_by(groups_per_pass) {
            for (slot, key_group) in slots.iter().zip(&key_groups) {
                if let Some(buffer) = buffers.get_mut(usize::from(*key_group).wrapping_sub(first_group.into())) {
                    self.buffer_entry(*slot, *key_group, value_bytes_max, buffer);
                }
            }
            buffers.iter_mut().try_for_each(|buffer| self.drain_buffer(buffer, store))?;
        }

        for slot in slots {
            self.flags[slot as usize] = self.flags[slot as usize] & !DIRTY | STORED;
        }
        Ok(())
    }

    fn buffer_entry(&self, slot: u32, key_group: u16, value_bytes_max: usize, buffer: &mut KeyGroupBuffer) {
        buffer.keys.push(buffer.slots.len() as u32, |out| self.keys.encode_store_key_in_group(key_group, slot, out));
        buffer.slots.push(slot);
        if buffer.values.len() < value_bytes_max {
            self.encode_stored_value(slot, &mut buffer.values);
            buffer.value_ends.push(buffer.values.len());
        }
    }

    fn drain_buffer(&self, buffer: &mut KeyGroupBuffer, store: &mut dyn KeyedStateStore) -> Result<()> {
        buffer.keys.sort();

        let mut unbuffered_value = Vec::new();
        for (key, index) in buffer.keys.iter() {
            if let Some(value) = buffer.find_value(index as usize) {
                store.put(key, value)?;
            } else {
                unbuffered_value.clear();
                self.encode_stored_value(buffer.slots[index as usize], &mut unbuffered_value);
                store.put(key, &unbuffered_value)?;
            }
        }

        buffer.clear();
        Ok(())
    }
}

fn is_changed(flags: u8) -> bool {
    flags & (HAS_VALUE | DIRTY) == HAS_VALUE | DIRTY
}
