//! The open sessions of each key, with their aggregates and timers. [`super::cold`] has their layout in the store.

use super::cold::{self, SpilledSessionTimers};
use crate::error::{Error, ErrorContext, Result};
use crate::keys::{NO_GROUP, RowSelection};
use crate::operator::accumulate::GroupAccumulators;
use crate::operator::state::{KeySlots, KeyedValues};
use crate::state::KeyedStateStore;
use arrow_array::{Array, ArrayRef, UInt32Array};
use ef_proto::plan::AggregateCall;
use std::collections::BTreeMap;

/// An open session window. Its index in the list of sessions is also its group index in the accumulators.
#[derive(Clone, Copy)]
pub struct OpenSessionWindow {
    pub start: i64,
    /// The time of the session's last row; the session ends `gap` later.
    pub last: i64,
    pub key: u32,
    /// The next session in the key's unordered linked list.
    pub next: u32,
    /// False once the session window has fired or was merged into another. Its index is freed for reuse when its timer fires.
    pub open: bool,
}

/// The open session windows of all keys in memory, with their accumulators and timers.
pub struct SessionWindowValues {
    pub gap: i64,
    /// For each key in memory, the head of its linked list of session windows.
    pub heads: Vec<u32>,
    pub list: Vec<OpenSessionWindow>,
    free: Vec<u32>,
    aggregates: Vec<AggregateCall>,
    pub accumulators: GroupAccumulators,
    /// The session windows by the time at which they are due, rounded up to the timer granularity.
    timers: BTreeMap<i64, Vec<u32>>,
    pub grain: i64,
    /// The number of rows received so far.
    pub arrived: u64,
    pub cold: SpilledSessionTimers,
    /// Set while keys are loaded for due timers: keys with no session due by this time stay in the store.
    pub due_by: Option<i64>,
}

/// An input batch, with the rows that are assigned to sessions but not yet added to the accumulators.
pub struct PendingSessionRows<'a> {
    pub columns: &'a [ArrayRef],
    /// The arrival sequence number of the batch's first row.
    pub first: u64,
    /// Sessions that have ended by this watermark accept no rows.
    pub watermark: i64,
    pub rows: Vec<u32>,
    pub sessions: Vec<u32>,
}

impl SessionWindowValues {
    pub fn new(gap: i64, aggregates: &[AggregateCall]) -> Result<SessionWindowValues> {
        Ok(SessionWindowValues {
            gap,
            heads: Vec::new(),
            list: Vec::new(),
            free: Vec::new(),
            aggregates: aggregates.to_vec(),
            accumulators: GroupAccumulators::new(aggregates, false)?,
            timers: BTreeMap::new(),
            grain: (gap / 32).max(1),
            arrived: 0,
            cold: SpilledSessionTimers::default(),
            due_by: None,
        })
    }

    pub fn end(&self, session: u32) -> i64 {
        self.list[session as usize].last.saturating_add(self.gap)
    }

    /// The time of the timer for a session window whose last row has time `last`: its end, rounded up to the timer granularity.
    pub fn due(&self, last: i64) -> i64 {
        let end = last.saturating_add(self.gap);
        end.saturating_add(end.wrapping_neg().rem_euclid(self.grain))
    }

    pub fn set_timer(&mut self, session: u32) {
        let due = self.due(self.list[session as usize].last);
        self.timers.entry(due).or_default().push(session);
    }

    fn open(&mut self, key: u32, start: i64, last: i64) -> u32 {
        let session = OpenSessionWindow { start, last, key, next: self.heads[key as usize], open: true };
        let number = match self.free.pop() {
            Some(number) => {
                self.list[number as usize] = session;
                number
            }
            None => {
                self.list.push(session);
                self.list.len() as u32 - 1
            }
        };

        self.accumulators.resize(self.list.len());
        self.heads[key as usize] = number;
        self.set_timer(number);
        number
    }

    /// Removes the session from its key's list.
    fn unlink(&mut self, number: u32) {
        let OpenSessionWindow { key, next, .. } = self.list[number as usize];
        let head = &mut self.heads[key as usize];
        if *head == number {
            *head = next;
            return;
        }
        let mut at = *head;
        while self.list[at as usize].next != number {
            at = self.list[at as usize].next;
        }
        self.list[at as usize].next = next;
    }

    /// Assigns a row of `key` at `time` to a session, creating or merging sessions as needed. None if the row is late.
    #[inline]
    pub fn place(&mut self, key: u32, time: i64, batch: &mut PendingSessionRows<'_>) -> Result<Option<u32>> {
        // Fast path: the key has one session, and the row extends it or falls into it.
        let head = self.heads[key as usize];
        if head != NO_GROUP {
            let session = &mut self.list[head as usize];
            if session.next == NO_GROUP && time >= session.start && time <= session.last.saturating_add(self.gap) {
                session.last = session.last.max(time);
                return Ok(Some(head));
            }
        }

        let end = time.saturating_add(self.gap);
        let mut found: Option<u32> = None;
        let mut at = head;
        while at != NO_GROUP {
            let session = self.list[at as usize];
            if time <= session.last.saturating_add(self.gap) && end >= session.start {
                match found {
                    None => {
                        let session = &mut self.list[at as usize];
                        session.start = session.start.min(time);
                        session.last = session.last.max(time);
                        found = Some(at);
                    }
                    Some(into) => {
                        // The row bridges two sessions. Add the pending rows of both before merging them.
                        self.flush(batch)?;
                        self.absorb(into, at)?;
                    }
                }
            }
            at = session.next;
        }

        if found.is_none() && end.saturating_sub(1) <= batch.watermark {
            return Ok(None);
        }

        Ok(Some(match found {
            Some(number) => number,
            None => self.open(key, time, time),
        }))
    }

    fn absorb(&mut self, into: u32, from: u32) -> Result<()> {
        self.unlink(from);
        let OpenSessionWindow { start, last, .. } = self.list[from as usize];
        let session = &mut self.list[into as usize];
        session.start = session.start.min(start);
        session.last = session.last.max(last);
        self.list[from as usize].open = false;

        // Two groups of the same accumulator cannot be merged directly, so merge through encoded bytes. That is slower,
        // but sessions rarely merge.
        let mut bytes = Vec::new();
        self.accumulators.put(from, &mut bytes);
        self.accumulators.merge_bytes(into, &mut bytes.as_slice())?;
        self.accumulators.reset(from);
        Ok(())
    }

    /// Adds the batch's pending rows to their sessions' accumulators.
    pub fn flush(&mut self, batch: &mut PendingSessionRows<'_>) -> Result<()> {
        let PendingSessionRows { columns, first, rows: chosen, sessions, .. } = batch;
        if chosen.is_empty() {
            return Ok(());
        }

        let rows = columns.iter().map(|c| c.len()).max().unwrap_or(chosen.len());
        if chosen.len() == rows {
            self.accumulators.update(sessions, columns, None, *first, RowSelection::All(rows))?;
        } else {
            let places = UInt32Array::from(chosen.clone());
            let mut part = columns.to_vec();
            for index in GroupAccumulators::columns(&self.aggregates) {
                part[index] = ef_columns::select::take(&part[index], &places).internal(|| "rows of sessions".into())?;
            }
            self.accumulators.update(sessions, &part, None, *first, RowSelection::Some(chosen))?;
        }

        chosen.clear();
        sessions.clear();
        Ok(())
    }

    /// Removes the timers of the sessions that have ended by `time`, and returns those sessions sorted by end and start.
    pub fn take_due(&mut self, time: i64, reach: i64) -> Vec<(i64, i64, u32)> {
        let mut due: Vec<(i64, i64, u32)> = Vec::new();
        let mut again = Vec::new();
        while let Some(entry) = self.timers.first_entry() {
            if *entry.key() > reach {
                break;
            }

            for number in entry.remove() {
                let session = self.list[number as usize];
                if !session.open {
                    self.free.push(number);
                } else if self.end(number).saturating_sub(1) <= time {
                    due.push((self.end(number), session.start, number));
                } else {
                    again.push(number);
                }
            }
        }

        again.into_iter().for_each(|number| self.set_timer(number));
        due.sort_unstable();
        due
    }

    /// The time of the earliest timer, in memory or in the store.
    pub fn find_first_timer(&self) -> Option<i64> {
        self.timers.keys().next().copied().into_iter().chain(self.cold.find_first_timer()).min()
    }

    /// Closes a session window whose timer was already removed, and returns the index of its key.
    pub fn close(&mut self, number: u32) -> u32 {
        self.unlink(number);
        self.accumulators.reset(number);
        self.list[number as usize].open = false;
        self.free.push(number);
        self.list[number as usize].key
    }

    /// The sessions of a key.
    fn of_key(&self, slot: u32) -> impl Iterator<Item = (u32, OpenSessionWindow)> {
        let session = |number: u32| (number != NO_GROUP).then(|| (number, self.list[number as usize]));
        std::iter::successors(session(self.heads[slot as usize]), move |(_, before)| session(before.next))
    }

    /// Stores timers for all sessions of a key that is being spilled.
    pub fn set_cold_timers(&mut self, slot: u32, store_key: &[u8], store: &mut dyn KeyedStateStore) -> Result<()> {
        let due: Vec<i64> = self.of_key(slot).map(|(_, session)| self.due(session.last)).collect();
        due.into_iter().try_for_each(|due| self.cold.set_timer(store_key, due, store))
    }
}

impl KeyedValues for SessionWindowValues {
    const OWNER: &'static str = "a session aggregate";
    const PREFIX: &'static [u8] = &[cold::SESSIONS];
    const DATED: bool = false;

    fn resize(&mut self, slots: usize) {
        self.heads.resize(slots, NO_GROUP);
    }

    fn put(&self, slot: u32, _changed_ms: i64, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.of_key(slot).count() as u32).to_le_bytes());
        for (_, session) in self.of_key(slot) {
            out.extend_from_slice(&session.start.to_le_bytes());
            out.extend_from_slice(&session.last.to_le_bytes());
        }
        self.of_key(slot).for_each(|(number, _)| self.accumulators.put(number, out));
    }

    fn load(&mut self, slot: u32, value: &[u8]) -> Result<()> {
        let (times, mut rest) = parse_times(value)?;
        for (start, last) in times {
            let number = self.open(slot, start, last);
            self.arrived = self.arrived.max(1 + self.accumulators.merge_bytes(number, &mut rest)?);
        }
        Ok(())
    }

    fn is_unwanted(&self, value: &[u8]) -> Result<bool> {
        let Some(due_by) = self.due_by else { return Ok(false) };
        Ok(parse_times(value)?.0.iter().all(|(_, last)| self.due(*last) > due_by))
    }

    fn is_complete(&self) -> bool {
        self.cold.is_empty() && self.due_by.is_none()
    }

    fn reset(&mut self, slot: u32) {
        self.heads[slot as usize] = NO_GROUP;
    }

    fn clear(&mut self, _keys: &KeySlots) -> Result<()> {
        self.accumulators = GroupAccumulators::new(&self.aggregates, false)?;
        (self.heads, self.list, self.free, self.timers) = Default::default();
        Ok(())
    }

    fn memory_bytes(&self) -> usize {
        let timers = (self.list.len() + self.timers.len() * 16) * 4;
        let sessions = self.list.capacity() * size_of::<OpenSessionWindow>() + self.heads.capacity() * 4;
        self.accumulators.memory_bytes() + sessions + timers + self.cold.memory_bytes()
    }
}

/// For a stored entry of session windows, returns the size of its header and the number of accumulator states that follow.
pub fn head(key: &[u8], value: &[u8]) -> Result<(usize, usize)> {
    if cold::sessions_key(key)?.is_none() {
        return Ok((value.len(), 0));
    }
    let (times, states) = parse_times(value)?;
    Ok((value.len() - states.len(), times.len()))
}

/// The first and last times of a state value's sessions, and the bytes of their accumulators.
pub fn parse_times(value: &[u8]) -> Result<(Vec<(i64, i64)>, &[u8])> {
    let broken = || Error::corrupt("a value of a session window's state is cut short");
    let (sessions, rest) = value.split_first_chunk::<4>().ok_or_else(broken)?;
    let bytes = (u32::from_le_bytes(*sessions) as usize).checked_mul(16).ok_or_else(broken)?;
    let (times, rest) = rest.split_at_checked(bytes).ok_or_else(broken)?;
    let time = |bytes: &[u8]| i64::from_le_bytes(bytes.try_into().expect("8 bytes"));
    Ok((times.chunks_exact(16).map(|pair| (time(&pair[..8]), time(&pair[8..]))).collect(), rest))
}
