//! Keyed state with one entry per key.
//!
//! An entry may be due at an event time, like a timer: the operator then processes it even if no row has arrived for
//! its key. Store key: key group (u16 BE), the key's bytes. Value: last change (i64), due time (i64; the maximum means
//! never), then the entry.

use super::state::{KeySlots, KeyedState, KeyedValues, StateTtl};
use crate::error::{Error, Result};
use crate::frame::BATCH_ROWS;
use crate::keys::prefetch;
use crate::state::KeyedStateStore;
use bytes::Buf;
use std::collections::{BTreeMap, BTreeSet};

/// The state that an operator keeps for one key, which may be due at an event time like a timer.
pub trait KeyedStateEntry: Default {
    /// The operator's name for error messages; see [`KeyedValues::OWNER`].
    const OWNER: &'static str;
    /// See [`KeyedValues::PREFIX`].
    const PREFIX: &'static [u8] = &[];

    fn put(&self, out: &mut Vec<u8>);
    fn get(bytes: &mut &[u8]) -> Result<Self>;
    /// Whether the entry holds no state and can be removed.
    fn is_empty(&self) -> bool;
    fn heap_bytes(&self) -> usize;
    fn due_ms(&self) -> Option<i64>;

    /// The number of rows in the entry, for state statistics.
    fn rows(&self) -> usize {
        0
    }
}

/// Keyed state with one entry of type `E` per key, and event-time timers.
pub type KeyedEntryState<E> = KeyedState<KeyedEntries<E>>;

#[derive(Default)]
struct EntrySlot<E> {
    entry: E,
    heap: usize,
    due_ms: Option<i64>,
}

/// The in-memory state of each of an operator's keys, with an index of their event-time timers.
#[derive(Default)]
pub struct KeyedEntries<E> {
    slots: Vec<EntrySlot<E>>,
    /// The indexes of the keys in memory that have a timer, by the event time at which it is due.
    due: BTreeSet<(i64, u32)>,
    /// The keys of state entries that were spilled to disk, by the event time at which their timers are due. An entry
    /// may have been reloaded since.
    cold_due: BTreeMap<i64, Vec<Box<[u8]>>>,
    heap: usize,
}

impl<E: KeyedStateEntry> KeyedValues for KeyedEntries<E> {
    const OWNER: &'static str = E::OWNER;
    const PREFIX: &'static [u8] = E::PREFIX;
    const NEEDED: bool = true;

    fn resize(&mut self, slots: usize) {
        self.slots.resize_with(slots, EntrySlot::default);
    }

    fn put(&self, slot: u32, changed_ms: i64, out: &mut Vec<u8>) {
        let EntrySlot { entry, due_ms, .. } = &self.slots[slot as usize];
        out.extend_from_slice(&changed_ms.to_le_bytes());
        out.extend_from_slice(&due_ms.unwrap_or(NEVER).to_le_bytes());
        entry.put(out);
    }

    fn load(&mut self, slot: u32, value: &[u8]) -> Result<()> {
        self.slots[slot as usize].entry = decode_entry(value)?;
        self.measure(slot);
        Ok(())
    }

    fn is_over(&self, value: &[u8], lifetime: &StateTtl) -> Result<bool> {
        Ok(due_ms(value)? == NEVER && lifetime.is_over(Self::changed_ms(value)?))
    }

    fn may_expire(&self, slot: u32) -> bool {
        self.slots[slot as usize].due_ms.is_none()
    }

    /// Called on restore for each stored entry. Records when its timer is due and returns false, because no entry needs
    /// to be loaded into memory yet.
    fn is_needed(&mut self, key: &[u8], value: &[u8]) -> Result<bool> {
        let due_ms = due_ms(value)?;
        if due_ms != NEVER {
            self.cold_due.entry(due_ms).or_default().push(key.into());
        }
        Ok(false)
    }

    fn is_empty(&self, slot: u32) -> bool {
        self.slots[slot as usize].entry.is_empty()
    }

    fn reset(&mut self, slot: u32) {
        self.slots[slot as usize].entry = E::default();
        self.measure(slot);
    }

    fn clear(&mut self, keys: &KeySlots) -> Result<()> {
        for (due_ms, slot) in std::mem::take(&mut self.due) {
            let mut key = Vec::new();
            keys.encode(slot, &mut key);
            self.cold_due.entry(due_ms).or_default().push(key.into());
        }
        (self.slots, self.heap) = Default::default();
        Ok(())
    }

    fn rows(&self) -> usize {
        self.slots.iter().map(|slot| slot.entry.rows()).sum()
    }

    fn memory_bytes(&self) -> usize {
        self.heap + self.slots.capacity() * size_of::<EntrySlot<E>>()
    }
}

impl<E: KeyedStateEntry> KeyedEntries<E> {
    /// Updates the recorded heap size and timer of a key whose state has changed.
    fn measure(&mut self, slot: u32) {
        let at = &mut self.slots[slot as usize];
        let heap = at.entry.heap_bytes();
        let due_ms = at.entry.due_ms();
        self.heap = self.heap + heap - std::mem::replace(&mut at.heap, heap);

        let before = std::mem::replace(&mut at.due_ms, due_ms);
        if before == due_ms {
            return;
        }

        match before {
            // Most timers are removed because they are due, which needs no search.
            Some(before) if self.due.first() == Some(&(before, slot)) => _ = self.due.pop_first(),
            Some(before) => _ = self.due.remove(&(before, slot)),
            None => {}
        }

        if let Some(due_ms) = due_ms {
            self.due.insert((due_ms, slot));
        }
    }

    /// Removes and returns up to one batch of keys that were spilled to disk with a timer due by `until_ms`.
    fn take_cold_due(&mut self, until_ms: i64) -> Vec<Box<[u8]>> {
        let mut keys = Vec::new();
        while keys.len() < BATCH_ROWS
            && let Some(mut first) = self.cold_due.first_entry()
            && *first.key() <= until_ms
        {
            let from = first.get().len().saturating_sub(BATCH_ROWS - keys.len());
            keys.extend(first.get_mut().drain(from..));
            if first.get().is_empty() {
                first.remove();
            }
        }

        keys.sort_unstable();
        keys.dedup();
        keys
    }
}

impl<E: KeyedStateEntry> KeyedState<KeyedEntries<E>> {
    pub fn entry(&self, slot: u32) -> &E {
        &self.values.slots[slot as usize].entry
    }

    /// Prefetches the entry that a loop over `slots` will need soon after the one at `at`.
    #[inline]
    pub fn prefetch_after(&self, slots: &[u32], at: usize) {
        if let Some(slot) = slots.get(at + AHEAD) {
            prefetch(&self.values.slots[*slot as usize]);
        }
    }

    #[inline]
    pub fn change<R>(&mut self, slot: u32, change: impl FnOnce(&mut E) -> R) -> R {
        let made = change(&mut self.values.slots[slot as usize].entry);
        self.changed(slot);
        self.values.measure(slot);
        made
    }

    /// The event time of the earliest timer of any key.
    pub fn first_due_ms(&self) -> Option<i64> {
        self.values
            .due
            .first()
            .map(|(due_ms, _)| due_ms)
            .into_iter()
            .chain(self.values.cold_due.keys().next())
            .copied()
            .min()
    }

    /// Returns the next chunk of keys whose timers are due by `until_ms`, so that state larger than memory is processed
    /// in chunks. Before calling again, the operator must postpone each of these timers and call `settle`, which
    /// removes empty keys. When no more are due, this calls `settle` itself and returns None.
    pub fn due(&mut self, until_ms: i64, store: &mut dyn KeyedStateStore) -> Result<Option<Vec<u32>>> {
        loop {
            let slots = self.values.due.range(..=(until_ms, u32::MAX)).map(|(_, slot)| *slot);
            let slots: Vec<u32> = slots.take(BATCH_ROWS).collect();
            if !slots.is_empty() {
                return Ok(Some(slots));
            }
            let keys = self.values.take_cold_due(until_ms);
            if keys.is_empty() {
                self.settle();
                return Ok(None);
            }
            let keys: Vec<&[u8]> = keys.iter().map(|key| &**key).collect();
            self.find_stored(&keys, store)?;
        }
    }

    /// Removes the entries that are due by `until_ms`.
    #[cfg(feature = "vision")]
    pub fn remove_due(&mut self, until_ms: i64, store: &mut dyn KeyedStateStore) -> Result<()> {
        while let Some(slots) = self.due(until_ms, store)? {
            slots.into_iter().for_each(|slot| self.change(slot, |entry| *entry = E::default()));
            self.settle();
        }
        Ok(())
    }

    /// Like [`due`](Self::due), but returns the earliest keys first, with a time before which no other key is due. An
    /// operator that handles these keys only up to that time handles all timers in order.
    pub fn due_in_order(&mut self, until_ms: i64, store: &mut dyn KeyedStateStore) -> Result<Option<(Vec<u32>, i64)>> {
        loop {
            let due = self.values.due.range(..=(until_ms, u32::MAX));
            let (times, slots): (Vec<i64>, Vec<u32>) = due.copied().take(BATCH_ROWS).unzip();
            let until_ms = times.get(BATCH_ROWS - 1).copied().unwrap_or(until_ms);
            let is_cold_first = self.values.cold_due.keys().next().is_some_and(|cold_ms| *cold_ms < until_ms);
            if !slots.is_empty() && !is_cold_first {
                return Ok(Some((slots, until_ms)));
            }

            let keys = self.values.take_cold_due(until_ms);
            if keys.is_empty() {
                self.settle();
                return Ok(None);
            }

            let keys: Vec<&[u8]> = keys.iter().map(|key| &**key).collect();
            self.find_stored(&keys, store)?;
        }
    }
}

/// The size of a stored value's header, which holds the time of the last change and the time of the key's timer.
const HEAD: usize = 16;

/// How many keys ahead an entry is prefetched.
const AHEAD: usize = 16;

const NEVER: i64 = i64::MAX;

/// Decodes the entry in a stored value.
pub fn decode_entry<E: KeyedStateEntry>(value: &[u8]) -> Result<E> {
    E::get(&mut value.get(HEAD..).ok_or_else(damaged)?)
}

/// Reads the time of the key's timer from its stored value.
fn due_ms(value: &[u8]) -> Result<i64> {
    take_i64(&mut value.get(8..).ok_or_else(damaged)?)
}

/// Appends length-prefixed bytes.
pub fn put_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
    out.extend_from_slice(bytes);
}

pub fn take_bytes(from: &mut &[u8]) -> Result<Box<[u8]>> {
    take_slice(from).map(Box::from)
}

pub fn take_slice<'a>(from: &mut &'a [u8]) -> Result<&'a [u8]> {
    let length = take_u32(from)? as usize;
    from.split_off(..length).ok_or_else(damaged)
}

pub fn take_u32(from: &mut &[u8]) -> Result<u32> {
    from.try_get_u32_le().map_err(|_| damaged())
}

pub fn take_i64(from: &mut &[u8]) -> Result<i64> {
    from.try_get_i64_le().map_err(|_| damaged())
}

fn damaged() -> Error {
    Error::corrupt("a value of an operator's state is cut short")
}
