//! Timers for session windows that were spilled to the state store, so that they fire although they are not in memory.
//! The store has two kinds of entries, distinguished by a tag byte:
//!
//! Sessions: the key is key group (u16 BE), tag 0, grouping key. The value is the session count (u32), the times of
//! each session's first and last row (i64), and their accumulators.
//!
//! Timers: the key is key group, tag 1, due time (i64 BE, sign flipped), grouping key. The value is empty.
//!
//! A session gets a stored timer when it is spilled, and keeps it when it is reloaded, so a timer may be stale. Memory
//! holds only the due times and their key groups. Due times are rounded to 1/32 of the session gap, so they are few.

use crate::error::{Error, Result};
use crate::operator::group_set::KeyGroupSet;
use crate::state::KeyedStateStore;
use std::collections::BTreeMap;
use std::ops::Range;

/// The offset of the grouping key in a timer's store key.
const TIMER_PREFIX_BYTES: usize = 11;
/// The offset of the grouping key in the store key of its sessions.
const SESSIONS_PREFIX_BYTES: usize = 3;

pub const SESSIONS: u8 = 0;
const TIMERS: u8 = 1;

/// The range of store keys that holds a key group's sessions.
pub fn session_store_key_range(key_group: u16) -> (Vec<u8>, Vec<u8>) {
    let [high, low] = key_group.to_be_bytes();
    (vec![high, low, SESSIONS], vec![high, low, TIMERS])
}

/// Extracts the grouping key from a sessions entry's store key; None for a timer entry.
pub fn extract_grouping_key(store_key: &[u8]) -> Result<Option<&[u8]>> {
    match store_key {
        [_, _, SESSIONS, grouping_key @ ..] => Ok(Some(grouping_key)),
        [_, _, TIMERS, ..] => Ok(None),
        _ => Err(Error::corrupt("a key of a session window's state is cut short")),
    }
}

fn write_timer_key_prefix(key_group: u16, due: i64, out: &mut Vec<u8>) {
    out.clear();
    out.extend_from_slice(&key_group.to_be_bytes());
    out.push(TIMERS);
    out.extend_from_slice(&((due as u64) ^ (1 << 63)).to_be_bytes());
}

/// The due times of session windows that were spilled to the store, each with the key groups that have such a timer.
#[derive(Default)]
pub struct SpilledSessionTimers {
    key_groups_by_due_time: BTreeMap<i64, KeyGroupSet>,
    key_buffer: Vec<u8>,
}

impl SpilledSessionTimers {
    /// Whether no session is spilled.
    pub fn is_empty(&self) -> bool {
        self.key_groups_by_due_time.is_empty()
    }

    pub fn find_first_timer(&self) -> Option<i64> {
        self.key_groups_by_due_time.keys().next().copied()
    }

    /// Stores a timer for a session that is being spilled. `key` is the store key of its sessions entry.
    pub fn set_timer(&mut self, key: &[u8], due: i64, store: &mut dyn KeyedStateStore) -> Result<()> {
        let key_group = key.first_chunk().map_or(0, |group| u16::from_be_bytes(*group));
        self.key_groups_by_due_time.entry(due).or_default().insert(key_group);
        write_timer_key_prefix(key_group, due, &mut self.key_buffer);
        self.key_buffer.extend_from_slice(&key[SESSIONS_PREFIX_BYTES..]);
        store.put(&self.key_buffer, &[])
    }

    /// Deletes timers due by `timer_limit` and returns their keys, one key group at a time until there are at least
    /// `min_keys`. Empty if no timer is due.
    pub fn take_due_keys(
        &mut self,
        timer_limit: i64,
        min_keys: usize,
        store: &mut dyn KeyedStateStore,
    ) -> Result<Vec<Vec<u8>>> {
        let mut keys = Vec::new();
        while keys.len() < min_keys
            && let Some(mut entry) = self.key_groups_by_due_time.first_entry()
            && *entry.key() <= timer_limit
        {
            let due = *entry.key();
            if let Some(key_group) = entry.get_mut().pop() {
                self.drain_timers_of_key_group(key_group, due, &mut keys, store)?;
            } else {
                entry.remove();
            }
        }
        Ok(keys)
    }

    /// Deletes the key group's stored timers with this due time, and appends their grouping keys to `keys`.
    fn drain_timers_of_key_group(
        &mut self,
        key_group: u16,
        due: i64,
        keys: &mut Vec<Vec<u8>>,
        store: &mut dyn KeyedStateStore,
    ) -> Result<()> {
        // The scan ends at the next due time or, if there is none, after all timers of the key group.
        write_timer_key_prefix(key_group, due, &mut self.key_buffer);
        let [high, low] = key_group.to_be_bytes();
        let mut scan_end = vec![high, low, TIMERS + 1];
        if let Some(next_due) = due.checked_add(1) {
            write_timer_key_prefix(key_group, next_due, &mut scan_end);
        }

        let first_new_key = keys.len();
        store.scan(&self.key_buffer, &scan_end, &mut |key, _| {
            keys.push(key.to_vec());
            let should_continue = true;
            Ok(should_continue)
        })?;

        for key in &mut keys[first_new_key..] {
            store.delete(key)?;
            key.drain(..TIMER_PREFIX_BYTES);
        }
        Ok(())
    }

    /// Deletes the session timers that the job stored before its restart. They are incomplete, because sessions that
    /// were in memory had no stored timer.
    pub fn delete_stored_timers(key_groups: Range<u16>, store: &mut dyn KeyedStateStore) -> Result<()> {
        for group in key_groups {
            let [high, low] = group.to_be_bytes();
            let mut keys: Vec<Vec<u8>> = Vec::new();
            store.scan(&[high, low, TIMERS], &[high, low, TIMERS + 1], &mut |key, _| {
                keys.push(key.to_vec());
                let should_continue = true;
                Ok(should_continue)
            })?;
            keys.iter().try_for_each(|key| store.delete(key))?;
        }
        Ok(())
    }

    pub fn memory_bytes(&self) -> usize {
        self.key_groups_by_due_time.values().map(|groups| groups.words().len() * 8 + 64).sum()
    }
}
