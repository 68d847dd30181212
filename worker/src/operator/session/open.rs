//! The open sessions of each key, with their aggregates and timers. [`super::cold`] has their layout in the store.
//!
//! All sessions are in one vector, and those of a key form a linked list of indexes into it. A key is identified by its
//! slot, its index in memory. Each session has one timer, which is not moved when the session grows: it is set again if
//! it fires too early.

use super::cold::{self, SpilledSessionTimers};
use crate::error::{Error, ErrorContext, Result};
use crate::keys::RowSelection;
use crate::operator::accumulate::GroupAccumulators;
use crate::operator::state::{KeySlots, KeyedValues};
use crate::state::KeyedStateStore;
use arrow_array::{Array, ArrayRef, UInt32Array};
use ef_proto::plan::AggregateCall;
use std::collections::BTreeMap;

/// Ends a key's linked list of sessions.
pub const NO_SESSION: u32 = u32::MAX;
/// Timers are rounded up to this many distinct times per session gap, so that sessions share them.
const TIMER_TIMES_PER_GAP: i64 = 32;
/// The stored size of the times of a session's first and last row.
const SESSION_TIMES_BYTES: usize = 16;
/// Rows are only ever added to a session.
const RETRACTS_ROWS: bool = false;

/// An open session window. Its index in the list of sessions is also its group index in the accumulators.
#[derive(Clone, Copy)]
pub struct OpenSessionWindow {
    pub start: i64,
    /// The time of the session's last row; the session ends `gap` later.
    pub last_row_ms: i64,
    pub key: u32,
    /// The next session in the key's unordered linked list.
    pub next: u32,
    /// False once the session window has fired or was merged into another. Its index is freed for reuse when its timer
    /// fires.
    pub is_open: bool,
}

/// The open session windows of all keys in memory, with their accumulators and timers.
pub struct SessionWindowValues {
    pub gap: i64,
    /// For each key in memory, the head of its linked list of session windows.
    pub first_session_by_key: Vec<u32>,
    pub sessions: Vec<OpenSessionWindow>,
    free_indexes: Vec<u32>,
    aggregates: Vec<AggregateCall>,
    pub accumulators: GroupAccumulators,
    /// The session windows by the time at which they are due, rounded up to the timer granularity.
    timers: BTreeMap<i64, Vec<u32>>,
    pub timer_granularity: i64,
    /// The number of rows received so far.
    pub next_sequence: u64,
    pub spilled_timers: SpilledSessionTimers,
}

/// A session that is ready to fire. The order of the fields is the order of firing.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct EndedSession {
    pub end: i64,
    pub start: i64,
    pub index: u32,
}

/// An input batch, with the rows that are assigned to sessions but not yet added to the accumulators.
pub struct PendingSessionRows<'a> {
    pub columns: &'a [ArrayRef],
    /// The arrival sequence number of the batch's first row.
    pub first_sequence: u64,
    /// Sessions that have ended by this watermark accept no rows.
    pub watermark: i64,
    pub rows: Vec<u32>,
    pub sessions: Vec<u32>,
}

impl SessionWindowValues {
    pub fn new(gap: i64, aggregates: &[AggregateCall]) -> Result<SessionWindowValues> {
        Ok(SessionWindowValues {
            gap,
            first_session_by_key: Vec::new(),
            sessions: Vec::new(),
            free_indexes: Vec::new(),
            aggregates: aggregates.to_vec(),
            accumulators: GroupAccumulators::new(aggregates, RETRACTS_ROWS)?,
            timers: BTreeMap::new(),
            timer_granularity: (gap / TIMER_TIMES_PER_GAP).max(1),
            next_sequence: 0,
            spilled_timers: SpilledSessionTimers::default(),
        })
    }

    pub fn session_end(&self, session: u32) -> i64 {
        self.sessions[session as usize].last_row_ms.saturating_add(self.gap)
    }

    /// The time of the timer for a session window: its end, rounded up to the timer granularity.
    fn compute_timer_time(&self, last_row_time: i64) -> i64 {
        let end = last_row_time.saturating_add(self.gap);
        // `-end mod granularity` is the distance to the next multiple.
        end.saturating_add(end.wrapping_neg().rem_euclid(self.timer_granularity))
    }

    pub fn set_timer(&mut self, session: u32) {
        let due = self.compute_timer_time(self.sessions[session as usize].last_row_ms);
        self.timers.entry(due).or_default().push(session);
    }

    fn open_session(&mut self, key: u32, start: i64, last: i64) -> u32 {
        let session = OpenSessionWindow {
            start,
            last_row_ms: last,
            key,
            next: self.first_session_by_key[key as usize],
            is_open: true,
        };
        let index = match self.free_indexes.pop() {
            Some(index) => {
                self.sessions[index as usize] = session;
                index
            }
            None => {
                self.sessions.push(session);
                self.sessions.len() as u32 - 1
            }
        };

        self.accumulators.resize(self.sessions.len());
        self.first_session_by_key[key as usize] = index;
        self.set_timer(index);
        index
    }

    /// Removes the session from its key's list.
    fn unlink_session(&mut self, index: u32) {
        let OpenSessionWindow { key, next, .. } = self.sessions[index as usize];
        let head = &mut self.first_session_by_key[key as usize];
        if *head == index {
            *head = next;
            return;
        }

        let mut previous = *head;
        while self.sessions[previous as usize].next != index {
            previous = self.sessions[previous as usize].next;
        }
        self.sessions[previous as usize].next = next;
    }

    /// Assigns a row of `key` at `time` to a session, creating or merging sessions as needed. None if the row is late.
    #[inline]
    pub fn assign_row_to_session(
        &mut self,
        key: u32,
        time: i64,
        pending: &mut PendingSessionRows<'_>,
    ) -> Result<Option<u32>> {
        let head = self.first_session_by_key[key as usize];
        if self.try_extend_sole_session(head, time) {
            return Ok(Some(head));
        }
        if let Some(session) = self.extend_and_merge_touching_sessions(head, time, pending)? {
            return Ok(Some(session));
        }

        // The row needs a session of its own, and is late if the watermark has already ended that.
        let last_millisecond = time.saturating_add(self.gap).saturating_sub(1);
        if last_millisecond <= pending.watermark {
            return Ok(None);
        }
        Ok(Some(self.open_session(key, time, time)))
    }

    /// The fast path: succeeds if `head` is its key's only session, and the row extends it or falls into it.
    #[inline]
    fn try_extend_sole_session(&mut self, head: u32, time: i64) -> bool {
        if head == NO_SESSION {
            return false;
        }

        let session = &mut self.sessions[head as usize];
        if session.next != NO_SESSION {
            // The row might bridge two sessions.
            return false;
        }
        if time < session.start || time > session.last_row_ms.saturating_add(self.gap) {
            return false;
        }
        session.last_row_ms = session.last_row_ms.max(time);
        true
    }

    /// Combines the row's own range, `[time, time + gap)`, with every session that touches it, in the list that starts
    /// at `head`. Returns the combined session, or None if none touches it.
    #[inline]
    fn extend_and_merge_touching_sessions(
        &mut self,
        head: u32,
        time: i64,
        pending: &mut PendingSessionRows<'_>,
    ) -> Result<Option<u32>> {
        let end = time.saturating_add(self.gap);
        let mut combined: Option<u32> = None;
        let mut next = head;
        while next != NO_SESSION {
            let candidate = next;
            let session = &mut self.sessions[candidate as usize];
            next = session.next;
            if time > session.last_row_ms.saturating_add(self.gap) || end < session.start {
                continue;
            }

            if let Some(target) = combined {
                // The row bridges two sessions. Add the pending rows of both before merging them.
                self.accumulate_pending_rows(pending)?;
                self.merge_sessions(target, candidate)?;
            } else {
                session.start = session.start.min(time);
                session.last_row_ms = session.last_row_ms.max(time);
                combined = Some(candidate);
            }
        }
        Ok(combined)
    }

    fn merge_sessions(&mut self, target: u32, source: u32) -> Result<()> {
        self.unlink_session(source);
        let OpenSessionWindow { start, last_row_ms: last, .. } = self.sessions[source as usize];
        let session = &mut self.sessions[target as usize];
        session.start = session.start.min(start);
        session.last_row_ms = session.last_row_ms.max(last);
        self.sessions[source as usize].is_open = false;

        // Two groups of the same accumulator cannot be merged directly, so merge through encoded bytes. That is slower,
        // but sessions rarely merge.
        let mut bytes = Vec::new();
        self.accumulators.encode_group(source, &mut bytes);
        self.accumulators.merge_encoded_state(target, &mut bytes.as_slice())?;
        self.accumulators.reset(source);
        Ok(())
    }

    /// Adds the batch's pending rows to their sessions' accumulators.
    pub fn accumulate_pending_rows(&mut self, pending: &mut PendingSessionRows<'_>) -> Result<()> {
        if pending.rows.is_empty() {
            return Ok(());
        }

        let batch_rows = pending.columns.iter().map(|column| column.len()).max().unwrap_or(pending.rows.len());
        if pending.rows.len() == batch_rows {
            let all_rows = RowSelection::All(batch_rows);
            self.accumulators.update(&pending.sessions, pending.columns, None, pending.first_sequence, all_rows)?;
        } else {
            let row_indexes = UInt32Array::from(pending.rows.clone());
            let mut columns = pending.columns.to_vec();
            for index in GroupAccumulators::list_input_columns(&self.aggregates) {
                columns[index] =
                    ef_columns::select::take(&columns[index], &row_indexes).internal(|| "rows of sessions".into())?;
            }

            let selected_rows = RowSelection::Some(&pending.rows);
            self.accumulators.update(&pending.sessions, &columns, None, pending.first_sequence, selected_rows)?;
        }

        pending.rows.clear();
        pending.sessions.clear();
        Ok(())
    }

    /// Removes the timers of the sessions that have ended by `time`, and returns those sessions sorted by end and
    /// start.
    pub fn take_ended_sessions(&mut self, time: i64, timer_limit: i64) -> Vec<EndedSession> {
        let mut ended = Vec::new();
        let mut still_open = Vec::new();
        while let Some(entry) = self.timers.first_entry()
            && *entry.key() <= timer_limit
        {
            for index in entry.remove() {
                let session = self.sessions[index as usize];
                if !session.is_open {
                    // The session was merged into another, and only this timer still referred to it.
                    self.free_indexes.push(index);
                } else if self.session_end(index).saturating_sub(1) <= time {
                    ended.push(EndedSession { end: self.session_end(index), start: session.start, index });
                } else {
                    still_open.push(index);
                }
            }
        }

        still_open.into_iter().for_each(|index| self.set_timer(index));
        ended.sort_unstable();
        ended
    }

    /// The time of the earliest timer, in memory or in the store.
    pub fn find_first_timer(&self) -> Option<i64> {
        self.timers.keys().next().copied().into_iter().chain(self.spilled_timers.find_first_timer()).min()
    }

    /// Closes a session window whose timer was already removed, and returns the index of its key.
    pub fn close_session(&mut self, index: u32) -> u32 {
        self.unlink_session(index);
        self.accumulators.reset(index);
        self.sessions[index as usize].is_open = false;
        self.free_indexes.push(index);
        self.sessions[index as usize].key
    }

    /// The sessions of a key, each with its index.
    fn iter_key_sessions(&self, slot: u32) -> impl Iterator<Item = (u32, OpenSessionWindow)> {
        let mut next = self.first_session_by_key[slot as usize];
        std::iter::from_fn(move || {
            if next == NO_SESSION {
                return None;
            }
            let index = next;
            let session = self.sessions[index as usize];
            next = session.next;
            Some((index, session))
        })
    }

    /// The last millisecond of the earliest of the sessions whose last rows have these times.
    pub fn compute_first_due_ms(&self, last_rows_ms: impl Iterator<Item = i64>) -> Option<i64> {
        last_rows_ms.min().map(|last_row_ms| last_row_ms.saturating_add(self.gap).saturating_sub(1))
    }

    fn compute_key_due_ms(&self, slot: u32) -> Option<i64> {
        self.compute_first_due_ms(self.iter_key_sessions(slot).map(|(_, session)| session.last_row_ms))
    }
}

impl KeyedValues for SessionWindowValues {
    const OWNER: &'static str = "a session aggregate";
    const PREFIX: &'static [u8] = &[cold::SESSIONS];
    const ALWAYS_RECORDS_CHANGE_TIME: bool = false;

    fn resize(&mut self, slots: usize) {
        self.first_session_by_key.resize(slots, NO_SESSION);
    }

    fn encode_slot_value(&self, slot: u32, _changed_ms: i64, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.iter_key_sessions(slot).count() as u32).to_le_bytes());
        for (_, session) in self.iter_key_sessions(slot) {
            out.extend_from_slice(&session.start.to_le_bytes());
            out.extend_from_slice(&session.last_row_ms.to_le_bytes());
        }
        self.iter_key_sessions(slot).for_each(|(index, _)| self.accumulators.encode_group(index, out));
    }

    fn load_slot_value(&mut self, slot: u32, value: &[u8]) -> Result<()> {
        let mut stored = parse_stored_sessions(value)?;
        for times in stored.times {
            let index = self.open_session(slot, times.first_row_ms, times.last_row_ms);
            let max_sequence = self.accumulators.merge_encoded_state(index, &mut stored.accumulators)?;
            self.next_sequence = self.next_sequence.max(1 + max_sequence);
        }

        if !self.spilled_timers.is_empty()
            && let Some(due_ms) = self.compute_key_due_ms(slot)
        {
            self.spilled_timers.note_loaded_key(slot, due_ms);
        }
        Ok(())
    }

    fn are_all_keys_in_memory(&self) -> bool {
        self.spilled_timers.is_empty()
    }

    fn spill_timers(&mut self, keys: &KeySlots, store: &mut dyn KeyedStateStore) -> Result<()> {
        self.spilled_timers.cancel_timers_of_loaded_keys(keys, store)?;
        self.spilled_timers.drop_cancelled_timers(store)?;

        let mut key = Vec::new();
        let mut value = Vec::new();
        for slot in 0..self.first_session_by_key.len() as u32 {
            let Some(due_ms) = self.compute_key_due_ms(slot) else { continue };
            key.clear();
            value.clear();
            keys.encode_key(slot, &mut key);
            self.encode_slot_value(slot, 0, &mut value);
            self.spilled_timers.set_timer(&key, due_ms, &value, store)?;
        }
        self.spilled_timers.flush(store)
    }

    fn reset_slot(&mut self, slot: u32) {
        self.first_session_by_key[slot as usize] = NO_SESSION;
    }

    fn clear(&mut self, _keys: &KeySlots) -> Result<()> {
        self.accumulators = GroupAccumulators::new(&self.aggregates, RETRACTS_ROWS)?;
        self.first_session_by_key = Vec::new();
        self.sessions = Vec::new();
        self.free_indexes = Vec::new();
        self.timers = BTreeMap::new();
        Ok(())
    }

    fn memory_bytes(&self) -> usize {
        const TIMER_ENTRY_BYTES: usize = 64;

        let timers = self.sessions.len() * size_of::<u32>() + self.timers.len() * TIMER_ENTRY_BYTES;
        let sessions =
            self.sessions.capacity() * size_of::<OpenSessionWindow>() + self.first_session_by_key.capacity() * 4;
        self.accumulators.memory_bytes() + sessions + timers + self.spilled_timers.memory_bytes()
    }
}

/// For a stored entry of session windows, returns the size of its header and the number of accumulator states that
/// follow.
pub fn measure_header_and_count_sessions(key: &[u8], value: &[u8]) -> Result<(usize, usize)> {
    if cold::extract_grouping_key(key)?.is_none() {
        // This entry is a timer, which has no accumulators.
        return Ok((value.len(), 0));
    }
    let stored = parse_stored_sessions(value)?;
    Ok((value.len() - stored.accumulators.len(), stored.times.len()))
}

/// The time span of a stored session's rows.
pub struct SessionTimes {
    first_row_ms: i64,
    pub last_row_ms: i64,
}

/// One key's sessions as read from the state store.
pub struct StoredSessions<'a> {
    pub times: Vec<SessionTimes>,
    /// The encoded accumulators of all sessions, in the same order.
    accumulators: &'a [u8],
}

pub fn parse_stored_sessions(value: &[u8]) -> Result<StoredSessions<'_>> {
    let (session_count, body) = value.split_first_chunk::<4>().ok_or_else(truncated_state_error)?;
    let times_bytes = (u32::from_le_bytes(*session_count) as usize)
        .checked_mul(SESSION_TIMES_BYTES)
        .ok_or_else(truncated_state_error)?;
    let (encoded_times, accumulators) = body.split_at_checked(times_bytes).ok_or_else(truncated_state_error)?;

    let times = encoded_times
        .as_chunks::<SESSION_TIMES_BYTES>()
        .0
        .iter()
        .map(|pair| SessionTimes { first_row_ms: decode_time(&pair[..8]), last_row_ms: decode_time(&pair[8..]) })
        .collect();
    Ok(StoredSessions { times, accumulators })
}

fn decode_time(bytes: &[u8]) -> i64 {
    i64::from_le_bytes(bytes.try_into().expect("8 bytes"))
}

fn truncated_state_error() -> Error {
    Error::corrupt("a value of a session window's state is cut short")
}
