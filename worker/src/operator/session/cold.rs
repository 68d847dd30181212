//! Session windows that were spilled to the state store, and the timers that fire them.
//!
//! Store key: key group (u16 BE), tag 0, grouping key. Value: the session count (u32), the times of each session's
//! first and last row (i64), and their accumulators. Restored state may also have timer entries with tag 1. They are
//! deleted, because every restore rebuilds the timers from the sessions.
//!
//! A spilled key has one timer, in a scratch file, at the last millisecond of its earliest session. The timer has a
//! copy of a small value, so that firing needs no store lookup. A copy must never be stale, so loading a key for any
//! other reason adds a record that cancels its timer. Of the records with the same time and key, the newest decides.
//!
//! A record (big endian) is the key's length (u32), the key, an inverted sequence number (u64), the value's length
//! (u32, 0 to cancel) and the copy, if any.

use crate::error::{Error, Result};
use crate::frame::BATCH_ROWS;
use crate::operator::state::{KeySlots, SpilledTimers};
use crate::state::{HAS_DISK_STORES, KeyedStateStore};
use bytes::Buf;

pub const SESSIONS: u8 = 0;
const TIMERS: u8 = 1;

/// Writing and merging a larger copy would cost more than looking the value up.
const COPY_BYTES_MAX: usize = 512;

/// Extracts the grouping key from a sessions entry's store key; None for a timer entry.
pub fn extract_grouping_key(store_key: &[u8]) -> Result<Option<&[u8]>> {
    match store_key {
        [_, _, SESSIONS, grouping_key @ ..] => Ok(Some(grouping_key)),
        [_, _, TIMERS, ..] => Ok(None),
        _ => Err(Error::corrupt("a key of a session window's state is cut short")),
    }
}

/// The timers of the keys whose sessions are only in the store.
#[derive(Default)]
pub struct SpilledSessionTimers {
    queue: SpilledTimers,
    last_sequence: u64,
    /// The number of records in the queue, and of those that cancel a timer.
    pub record_count: u64,
    cancel_count: u64,
    /// The earliest time of the records that the queue may not show yet.
    earliest_unflushed_ms: Option<i64>,
    /// The slot and the timer's time of each key that was loaded, and whose timer is not cancelled yet.
    loaded_keys: Vec<(u32, i64)>,
    /// Set while keys are loaded whose timers were taken.
    pub is_loading_due_keys: bool,
}

impl SpilledSessionTimers {
    /// If true, no session is only in the store.
    #[inline]
    pub fn is_empty(&self) -> bool {
        !HAS_DISK_STORES || (self.find_first_timer().is_none() && !self.is_loading_due_keys)
    }

    /// The time of the earliest timer, which may have been cancelled.
    pub fn find_first_timer(&self) -> Option<i64> {
        if !HAS_DISK_STORES {
            return None;
        }
        self.queue.earliest_ms().into_iter().chain(self.earliest_unflushed_ms).min()
    }

    /// Sets the timer of an encoded key that leaves memory with this stored value. An empty value cancels it.
    pub fn set_timer(&mut self, key: &[u8], due_ms: i64, value: &[u8], store: &mut dyn KeyedStateStore) -> Result<()> {
        self.last_sequence += 1;
        self.record_count += 1;
        self.cancel_count += u64::from(value.is_empty());

        self.earliest_unflushed_ms = Some(self.earliest_unflushed_ms.map_or(due_ms, |earliest| earliest.min(due_ms)));
        self.queue.push(due_ms, |out| {
            out.extend_from_slice(&(key.len() as u32).to_be_bytes());
            out.extend_from_slice(key);
            out.extend_from_slice(&(!self.last_sequence).to_be_bytes());
            out.extend_from_slice(&(value.len() as u32).to_be_bytes());
            if value.len() <= COPY_BYTES_MAX {
                out.extend_from_slice(value);
            }
        });
        self.queue.flush_if_full(store)
    }

    pub fn flush(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        self.earliest_unflushed_ms = None;
        self.queue.flush(store)
    }

    pub fn note_loaded_key(&mut self, slot: u32, due_ms: i64) {
        if !self.is_loading_due_keys {
            self.loaded_keys.push((slot, due_ms));
        }
    }

    /// Must follow every call that may load keys, while their slots are valid.
    pub fn cancel_timers_of_loaded_keys(&mut self, keys: &KeySlots, store: &mut dyn KeyedStateStore) -> Result<()> {
        let mut key = Vec::new();
        for (slot, due_ms) in std::mem::take(&mut self.loaded_keys) {
            key.clear();
            keys.encode_key(slot, &mut key);
            self.set_timer(&key, due_ms, &[], store)?;
        }
        Ok(())
    }

    /// Rewrites the queue once two thirds of it are obsolete. Otherwise it would grow with every spill for as long as
    /// no timer is due.
    pub fn drop_cancelled_timers(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        // Each cancellation makes two records obsolete.
        if self.cancel_count * 3 <= self.record_count {
            return Ok(());
        }

        self.flush(store)?;
        let mut live_timers = SpilledTimers::default();
        let mut live_count = 0;
        let mut record = Vec::new();
        while let Some((due_ms, _)) = self.take_next_timer(i64::MAX, &mut record)? {
            live_timers.push(due_ms, |out| out.append(&mut record));
            live_timers.flush_if_full(store)?;
            live_count += 1;
        }

        self.queue = live_timers;
        self.record_count = live_count;
        self.flush(store)
    }

    /// Removes the earliest timer that is due by `time` and not cancelled, and appends its record to `out`. Returns its
    /// time and the size of its value.
    fn take_next_timer(&mut self, time: i64, out: &mut Vec<u8>) -> Result<Option<(i64, usize)>> {
        let start = out.len();
        while let Some((due_ms, encoded)) = self.queue.peek_earliest()
            && due_ms <= time
        {
            out.extend_from_slice(encoded);
            let newest = TimerRecord::take_from(&mut &out[start..]).ok_or_else(truncated_record_error)?;
            self.remove_earliest_records(due_ms, newest.key)?;
            if newest.value_bytes > 0 {
                return Ok(Some((due_ms, newest.value_bytes)));
            }
            out.truncate(start);
        }
        Ok(None)
    }

    /// Removes all records with this time and key from the front of the queue.
    fn remove_earliest_records(&mut self, due_ms: i64, key: &[u8]) -> Result<()> {
        while let Some((record_ms, mut encoded)) = self.queue.peek_earliest() {
            let record = TimerRecord::take_from(&mut encoded).ok_or_else(truncated_record_error)?;
            if record_ms != due_ms || record.key != key {
                break;
            }

            self.record_count -= 1;
            self.cancel_count -= u64::from(record.value_bytes == 0);
            self.queue.remove_earliest()?;
        }
        Ok(())
    }

    /// Removes the earliest timers that are due by `time`, until their values fill a batch or exceed `bytes_max`.
    /// Returns their records, for [`DueKeys::parse`]; none if no timer is due.
    pub fn take_due_records(
        &mut self,
        time: i64,
        bytes_max: usize,
        store: &mut dyn KeyedStateStore,
    ) -> Result<Vec<u8>> {
        if self.earliest_unflushed_ms.is_some_and(|earliest| earliest <= time) {
            self.flush(store)?;
        }

        let mut records = Vec::new();
        let mut key_count = 0;
        let mut value_bytes = 0;
        while key_count < BATCH_ROWS
            && value_bytes <= bytes_max
            && let Some((_, bytes)) = self.take_next_timer(time, &mut records)?
        {
            key_count += 1;
            value_bytes += bytes;
        }
        Ok(records)
    }

    pub fn memory_bytes(&self) -> usize {
        if HAS_DISK_STORES { self.queue.memory_bytes() } else { 0 }
    }
}

struct TimerRecord<'a> {
    key: &'a [u8],
    value_bytes: usize,
    copy: Option<&'a [u8]>,
}

impl<'a> TimerRecord<'a> {
    fn take_from(records: &mut &'a [u8]) -> Option<TimerRecord<'a>> {
        let key_bytes = records.try_get_u32().ok()? as usize;
        let key = records.split_off(..key_bytes)?;
        let _sequence = records.try_get_u64().ok()?;
        let value_bytes = records.try_get_u32().ok()? as usize;
        let copy = if value_bytes <= COPY_BYTES_MAX { Some(records.split_off(..value_bytes)?) } else { None };
        Some(TimerRecord { key, value_bytes, copy })
    }
}

/// Encoded keys that are not in memory and have a session to fire.
#[derive(Default)]
pub struct DueKeys<'a> {
    pub keys_with_copy: Vec<&'a [u8]>,
    pub copies: Vec<&'a [u8]>,
    pub keys_to_look_up: Vec<&'a [u8]>,
}

impl DueKeys<'_> {
    pub fn parse(mut records: &[u8]) -> Result<DueKeys<'_>> {
        let mut due = DueKeys::default();
        while !records.is_empty() {
            let record = TimerRecord::take_from(&mut records).ok_or_else(truncated_record_error)?;
            if let Some(copy) = record.copy {
                due.keys_with_copy.push(record.key);
                due.copies.push(copy);
            } else {
                due.keys_to_look_up.push(record.key);
            }
        }
        Ok(due)
    }
}

fn truncated_record_error() -> Error {
    Error::corrupt("a timer of a session window is cut short")
}
