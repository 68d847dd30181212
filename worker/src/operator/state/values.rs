//! The interface through which keyed state stores, loads and expires an operator's values.

use super::keys::KeySlots;
use crate::error::{Error, Result};
use crate::state::KeyedStateStore;

/// An operator's in-memory state values, one per key. A key is identified by its slot, a small integer index.
pub trait KeyedValues {
    /// The operator's name for error messages, such as `a Top-N`.
    const OWNER: &'static str;

    /// The prefix of the store keys, after the key group.
    const PREFIX: &'static [u8] = &[];

    /// Whether stored values always record the time of their last change. If false, they record it only when a state
    /// TTL is set, and 0 otherwise.
    const ALWAYS_RECORDS_CHANGE_TIME: bool = true;

    /// Whether some values must be loaded from disk when the job is restored, which needs a scan; see
    /// [`KeyedValues::must_load_on_restore`].
    const SCANS_ON_RESTORE: bool = false;

    /// Grows the storage to hold the values of `slots` keys.
    fn resize(&mut self, slots: usize);

    /// Appends the encoded value of the key in `slot` to `out`. `changed_ms` is the time of its last change.
    fn encode_slot_value(&self, slot: u32, changed_ms: i64, out: &mut Vec<u8>);

    /// Loads a stored value for the key in `slot`, which has no value in memory yet.
    fn load_slot_value(&mut self, slot: u32, value: &[u8]) -> Result<()>;

    /// Reads the time of the last change from a stored value.
    fn decode_last_change_ms(value: &[u8]) -> Result<i64> {
        let time = value.first_chunk().ok_or_else(|| Error::corrupt("a value of an operator's state is cut short"))?;
        Ok(i64::from_le_bytes(*time))
    }

    /// Whether a stored value has expired.
    fn is_stored_value_expired(&self, value: &[u8], ttl: &StateTtl) -> Result<bool> {
        Ok(ttl.is_expired(Self::decode_last_change_ms(value)?))
    }

    /// Whether the state TTL may remove this key. It may not while the key has rows that wait for the watermark.
    fn may_expire(&self, _slot: u32) -> bool {
        true
    }

    /// Whether the key in `slot` may have [child entries](super::children). They are deleted when the key is removed.
    fn has_children(&self, _slot: u32) -> bool {
        false
    }

    /// Whether the key of this stored value may have child entries. They are deleted when the value expires.
    fn stored_value_has_children(&self, _value: &[u8]) -> Result<bool> {
        Ok(false)
    }

    /// Whether this value must be loaded when the job is restored with a disk store.
    fn must_load_on_restore(&mut self, _key: &[u8], _value: &[u8]) -> Result<bool> {
        Ok(false)
    }

    /// Whether all keys with a value are in memory, so that the store need not be read.
    fn are_all_keys_in_memory(&self) -> bool {
        false
    }

    /// Whether the value of the key in this slot is empty, so that the key can be removed.
    fn is_empty(&self, _slot: u32) -> bool {
        false
    }

    /// Clears the value of the key in `slot`, so that another key can reuse the slot.
    fn reset_slot(&mut self, slot: u32);

    /// Moves the timers of all keys in memory to disk, before [`KeyedValues::clear`].
    fn spill_timers(&mut self, _keys: &KeySlots, _store: &mut dyn KeyedStateStore) -> Result<()> {
        Ok(())
    }

    /// Moves to disk the timers that [`KeyedValues::must_load_on_restore`] has collected so far.
    fn flush_restored_timers(&mut self, _store: &mut dyn KeyedStateStore) -> Result<()> {
        Ok(())
    }

    /// Drops all values and frees their memory after they were written to the store. `keys` maps the values' slots to
    /// their keys.
    fn clear(&mut self, keys: &KeySlots) -> Result<()>;

    /// The number of rows in memory, for state statistics.
    fn buffered_row_count(&self) -> usize {
        0
    }

    fn memory_bytes(&self) -> usize;
}

/// State TTL: a key expires a fixed processing time after its last change.
#[derive(Clone, Copy)]
pub struct StateTtl {
    pub(super) ttl_ms: Option<u64>,
    /// The processing time at which the operator was started or last restored.
    pub(super) started_ms: i64,
    pub(super) now_ms: i64,
}

impl StateTtl {
    /// Whether a key has expired. A key written without a TTL has `changed_ms` 0, and its TTL counts from when the
    /// operator was started or last restored.
    pub fn is_expired(&self, changed_ms: i64) -> bool {
        let since_ms = if changed_ms == 0 { self.started_ms } else { changed_ms };
        self.ttl_ms.is_some_and(|ttl_ms| since_ms.saturating_add_unsigned(ttl_ms) <= self.now_ms)
    }
}
