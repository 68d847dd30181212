//! Keyed state with one entry and at most one event-time timer per key, like Flink's ValueState with a timer service.
//!
//! Operators do not register timers: after each update, the entry is asked when it is next due. A slot is the small
//! integer that identifies a key while its state is in memory. When entries are spilled to disk, so are their
//! timers.
//!
//! Store key: key group (u16 BE), the key's bytes. Value: last change (i64), due time (i64, or `NEVER`), the entry.

mod discards;

use super::state::{KeySlots, KeyedState, KeyedValues, SpilledTimers, StateTtl};
use super::timer_queue::TimerQueue;
use super::value_bytes::truncated_value_error;
pub use super::value_bytes::{put_bytes, take_bytes, take_i64, take_slice, take_u32};
use crate::error::Result;
use crate::frame::{BATCH_ROWS, END_OF_TIME};
use crate::keys::prefetch;
use crate::state::{HAS_DISK_STORES, KeyedStateStore};
use discards::DiscardSweep;

/// The state that an operator keeps for one key, which may be due at an event time like a timer.
pub trait KeyedStateEntry: Default {
    /// The operator's name for error messages; see [`KeyedValues::OWNER`].
    const OWNER: &'static str;
    /// See [`KeyedValues::PREFIX`].
    const PREFIX: &'static [u8] = &[];

    fn encode_entry(&self, out: &mut Vec<u8>);
    fn decode_entry(bytes: &mut &[u8]) -> Result<Self>;
    /// Whether the entry holds no state and can be removed.
    fn is_empty(&self) -> bool;
    fn heap_bytes(&self) -> usize;
    /// The event time of the entry's timer, if it has one.
    fn next_timer_ms(&self) -> Option<i64>;

    /// The time by which the entry's timers will have emptied it, if that is all they do. None if it has children.
    /// Used only after [`KeyedState::discard_spilled_entries_lazily`].
    fn obsolete_from_ms(&self) -> Option<i64> {
        None
    }

    /// The number of rows in the entry, for state statistics.
    fn buffered_row_count(&self) -> usize {
        0
    }

    /// See [`KeyedValues::has_children`]. An entry with children must have a timer, so that it never expires.
    fn has_children(&self) -> bool {
        false
    }
}

/// Keyed state with one entry of type `E` per key, and event-time timers.
pub type KeyedEntryState<E> = KeyedState<KeyedEntries<E>>;

/// An entry, with the size and the timer that it reported after its last update.
#[derive(Default)]
struct EntrySlot<E> {
    entry: E,
    heap_bytes: usize,
    due_ms: Option<i64>,
}

/// The in-memory state of each of an operator's keys, with an index of their event-time timers.
#[derive(Default)]
pub struct KeyedEntries<E> {
    slots: Vec<EntrySlot<E>>,
    /// The (due time, slot) of each key in memory that has a timer.
    timers: TimerQueue,
    /// The timers of the entries that were spilled to disk. An entry may have been reloaded since.
    spilled_timers: SpilledTimers,
    /// If set, it replaces the timers of spilled entries that only become obsolete.
    discards: Option<Box<DiscardSweep>>,
    heap_bytes: usize,
}

impl<E: KeyedStateEntry> KeyedValues for KeyedEntries<E> {
    const OWNER: &'static str = E::OWNER;
    const PREFIX: &'static [u8] = E::PREFIX;
    const SCANS_ON_RESTORE: bool = true;

    fn resize(&mut self, slots: usize) {
        self.slots.resize_with(slots, EntrySlot::default);
    }

    fn encode_slot_value(&self, slot: u32, changed_ms: i64, out: &mut Vec<u8>) {
        let EntrySlot { entry, due_ms, .. } = &self.slots[slot as usize];
        out.extend_from_slice(&changed_ms.to_le_bytes());
        out.extend_from_slice(&due_ms.unwrap_or(NEVER).to_le_bytes());
        entry.encode_entry(out);
    }

    fn load_slot_value(&mut self, slot: u32, value: &[u8]) -> Result<()> {
        self.slots[slot as usize].entry = decode_entry(value)?;
        self.refresh_size_and_timer(slot);
        Ok(())
    }

    fn is_stored_value_expired(&self, value: &[u8], ttl: &StateTtl) -> Result<bool> {
        let has_timer = decode_due_ms(value)? != NEVER;
        Ok(!has_timer && ttl.is_expired(Self::decode_last_change_ms(value)?))
    }

    fn may_expire(&self, slot: u32) -> bool {
        self.slots[slot as usize].due_ms.is_none()
    }

    fn has_children(&self, slot: u32) -> bool {
        self.slots[slot as usize].entry.has_children()
    }

    /// Called on restore for each stored entry. Records when its timer is due and returns false, because no entry needs
    /// to be loaded into memory yet.
    fn must_load_on_restore(&mut self, key: &[u8], value: &[u8]) -> Result<bool> {
        let due_ms = decode_due_ms(value)?;
        if due_ms != NEVER {
            self.spilled_timers.push(due_ms, |out| out.extend_from_slice(key));
        }
        Ok(false)
    }

    fn is_empty(&self, slot: u32) -> bool {
        self.slots[slot as usize].entry.is_empty()
    }

    fn reset_slot(&mut self, slot: u32) {
        self.slots[slot as usize].entry = E::default();
        self.refresh_size_and_timer(slot);
    }

    fn spill_timers(&mut self, keys: &KeySlots, store: &mut dyn KeyedStateStore) -> Result<()> {
        let mut obsolete_times_ms = Vec::new();
        for (due_ms, slot) in std::mem::take(&mut self.timers).iter_due(i64::MAX) {
            if self.discards.is_some()
                && let Some(time_ms) = self.slots[slot as usize].entry.obsolete_from_ms()
            {
                obsolete_times_ms.push(time_ms);
                continue;
            }

            self.spilled_timers.push(due_ms, |out| keys.encode_key(slot, out));
            self.spilled_timers.flush_if_full(store)?;
        }

        if let Some(discards) = &mut self.discards {
            discards.add_entries(obsolete_times_ms, store)?;
        }
        self.spilled_timers.flush(store)
    }

    fn flush_restored_timers(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        if HAS_DISK_STORES { self.spilled_timers.flush(store) } else { Ok(()) }
    }

    fn clear(&mut self, _keys: &KeySlots) -> Result<()> {
        self.slots = Vec::new();
        self.heap_bytes = 0;
        Ok(())
    }

    fn buffered_row_count(&self) -> usize {
        self.slots.iter().map(|slot| slot.entry.buffered_row_count()).sum()
    }

    fn memory_bytes(&self) -> usize {
        let discard_bytes = self.discards.as_deref().filter(|_| HAS_DISK_STORES).map_or(0, DiscardSweep::memory_bytes);
        let timer_bytes = self.timers.memory_bytes() + self.spilled_timers.memory_bytes() + discard_bytes;
        self.heap_bytes + self.slots.capacity() * size_of::<EntrySlot<E>>() + timer_bytes
    }
}

impl<E: KeyedStateEntry> KeyedEntries<E> {
    /// Updates the recorded heap size and timer of a key whose state has changed.
    fn refresh_size_and_timer(&mut self, slot: u32) {
        let entry_slot = &mut self.slots[slot as usize];
        let heap_bytes = entry_slot.entry.heap_bytes();
        let due_ms = entry_slot.entry.next_timer_ms();
        self.heap_bytes = self.heap_bytes + heap_bytes - entry_slot.heap_bytes;
        entry_slot.heap_bytes = heap_bytes;

        let previous_ms = std::mem::replace(&mut entry_slot.due_ms, due_ms);
        if previous_ms == due_ms {
            return;
        }

        if let Some(previous_ms) = previous_ms {
            self.timers.remove((previous_ms, slot));
        }
        if let Some(due_ms) = due_ms {
            self.timers.insert((due_ms, slot));
        }
    }

    /// Whether a key that was spilled to disk may be due by `until_ms`.
    fn is_spilled_timer_due(&self, until_ms: i64) -> bool {
        HAS_DISK_STORES && self.spilled_timers.earliest_ms().is_some_and(|due_ms| due_ms <= until_ms)
    }
}

impl<E: KeyedStateEntry> KeyedState<KeyedEntries<E>> {
    pub fn entry(&self, slot: u32) -> &E {
        &self.values.slots[slot as usize].entry
    }

    /// Prefetches the entry that a loop over `slots` will need soon after the one at `index`.
    #[inline]
    pub fn prefetch_upcoming_entry(&self, slots: &[u32], index: usize) {
        if let Some(slot) = slots.get(index + PREFETCH_DISTANCE) {
            prefetch(&self.values.slots[*slot as usize]);
        }
    }

    #[inline]
    pub fn update_entry<R>(&mut self, slot: u32, update: impl FnOnce(&mut E) -> R) -> R {
        let result = update(&mut self.values.slots[slot as usize].entry);
        self.mark_changed(slot);
        self.values.refresh_size_and_timer(slot);
        result
    }

    /// The event time of the earliest timer of any key.
    pub fn earliest_timer_ms(&self) -> Option<i64> {
        let in_memory_ms = self.values.timers.earliest_ms();
        in_memory_ms.into_iter().chain(self.values.spilled_timers.earliest_ms()).min()
    }

    /// Returns the next chunk of keys whose timers are due by `until_ms`, so that state larger than memory is processed
    /// in chunks. Before calling again, the operator must postpone each of these timers and call `remove_empty_keys`.
    /// When no more are due, this removes the empty keys itself and returns None. Earlier slots become invalid.
    pub fn next_due_slots(&mut self, until_ms: i64, store: &mut dyn KeyedStateStore) -> Result<Option<Vec<u32>>> {
        loop {
            let due = self.values.timers.iter_due(until_ms);
            let slots: Vec<u32> = due.map(|(_, slot)| slot).take(BATCH_ROWS).collect();
            if !slots.is_empty() {
                return Ok(Some(slots));
            }
            self.spill_before_loading_due_keys(until_ms, store)?;

            // Loading a spilled key puts its timer into `timers`, where the next round finds it.
            let has_loaded_keys = self.load_spilled_due_keys(until_ms, store)?;
            if !has_loaded_keys {
                self.remove_empty_keys();
                return Ok(None);
            }
        }
    }

    /// Spills entries without their timers if they have a [`KeyedStateEntry::obsolete_from_ms`]. The operator must
    /// catch up on an entry's overdue timer when it loads it, and call [`Self::discard_obsolete_entries`].
    pub fn discard_spilled_entries_lazily(&mut self) {
        self.values.discards = Some(Box::default());
    }

    /// Whether a lookup may load an entry whose timer has passed.
    pub fn may_load_overdue_entries(&self) -> bool {
        self.keys().may_have_keys_only_on_disk() && self.values.discards.is_some()
    }

    /// Deletes some obsolete entries from the store. All timers up to `until_ms` must have been handled, so that a key
    /// in memory whose stored entry is obsolete has changed, and is written again.
    pub fn discard_obsolete_entries(&mut self, until_ms: i64, store: &mut dyn KeyedStateStore) -> Result<()> {
        let Some(discards) = self.values.discards.as_deref_mut().filter(|discards| discards.is_needed()) else {
            return Ok(());
        };
        if until_ms == END_OF_TIME && discards.has_many_entries() {
            *discards = DiscardSweep::default();
            return self.delete_all_stored_values(store);
        }

        discards.delete_obsolete_entries(
            until_ms,
            self.values.spilled_timers.earliest_ms().is_some(),
            &|value| is_stored_entry_obsolete::<E>(value, until_ms),
            store,
        )
    }

    /// Removes the entries that are due by `until_ms`.
    #[cfg(feature = "vision")]
    pub fn remove_due_entries(&mut self, until_ms: i64, store: &mut dyn KeyedStateStore) -> Result<()> {
        while let Some(slots) = self.next_due_slots(until_ms, store)? {
            for slot in slots {
                self.update_entry(slot, |entry| *entry = E::default());
            }
            self.remove_empty_keys();
        }
        Ok(())
    }

    /// Like [`Self::next_due_slots`], but returns the earliest keys first, with a time before which no other key is
    /// due. An operator that handles these keys only up to that time handles all timers in order.
    pub fn next_due_slots_in_order(
        &mut self,
        until_ms: i64,
        store: &mut dyn KeyedStateStore,
    ) -> Result<Option<(Vec<u32>, i64)>> {
        self.spill_before_loading_due_keys(until_ms, store)?;
        loop {
            let due = self.values.timers.iter_due(until_ms);
            let (times, slots): (Vec<i64>, Vec<u32>) = due.take(BATCH_ROWS).unzip();
            // If the chunk is full, more keys may be due from its last timer on, so it covers only the time until then.
            let until_ms = times.get(BATCH_ROWS - 1).copied().unwrap_or(until_ms);
            let is_spilled_key_earlier =
                self.values.spilled_timers.earliest_ms().is_some_and(|spilled_ms| spilled_ms < until_ms);
            if !slots.is_empty() && !is_spilled_key_earlier {
                return Ok(Some((slots, until_ms)));
            }
            // Spilling the due keys that were just loaded would never end.
            if slots.is_empty() {
                self.spill_before_loading_due_keys(until_ms, store)?;
            }

            // Loading a spilled key puts its timer into `timers`, where the next round finds it.
            let has_loaded_keys = self.load_spilled_due_keys(until_ms, store)?;
            if !has_loaded_keys {
                self.remove_empty_keys();
                return Ok(None);
            }
        }
    }

    /// Keys may stay after their timers have fired, so one watermark could otherwise load the whole state.
    fn spill_before_loading_due_keys(&mut self, until_ms: i64, store: &mut dyn KeyedStateStore) -> Result<()> {
        if self.values.is_spilled_timer_due(until_ms) { self.spill_if_over_limit(store) } else { Ok(()) }
    }

    /// Loads up to one batch of spilled keys whose timers are due by `until_ms`. Returns false if there are none.
    fn load_spilled_due_keys(&mut self, until_ms: i64, store: &mut dyn KeyedStateStore) -> Result<bool> {
        if !self.values.is_spilled_timer_due(until_ms) {
            return Ok(false);
        }

        let due_keys = self.values.spilled_timers.take_due_keys(until_ms, BATCH_ROWS)?;
        let keys: Vec<&[u8]> = due_keys.iter().map(|key| &**key).collect();
        self.find_or_load_encoded_keys(&keys, store)?;
        Ok(true)
    }
}

/// The size of a stored value's header, which holds the time of the last change and the time of the key's timer.
const HEADER_BYTES: usize = 16;
const DUE_TIME_OFFSET: usize = 8;

/// How many keys ahead an entry is prefetched.
const PREFETCH_DISTANCE: usize = 16;

/// The stored due time of an entry without a timer.
const NEVER: i64 = i64::MAX;

/// Decodes the entry in a stored value.
pub fn decode_entry<E: KeyedStateEntry>(value: &[u8]) -> Result<E> {
    E::decode_entry(&mut value.get(HEADER_BYTES..).ok_or_else(truncated_value_error)?)
}

fn is_stored_entry_obsolete<E: KeyedStateEntry>(value: &[u8], until_ms: i64) -> Result<bool> {
    Ok(decode_due_ms(value)? <= until_ms
        && decode_entry::<E>(value)?.obsolete_from_ms().is_some_and(|time_ms| time_ms <= until_ms))
}

/// Reads the time of the key's timer from its stored value.
fn decode_due_ms(value: &[u8]) -> Result<i64> {
    take_i64(&mut value.get(DUE_TIME_OFFSET..).ok_or_else(truncated_value_error)?)
}
