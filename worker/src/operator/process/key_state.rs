//! What a process table function has for one key: its state, its timers, and the rows that wait for the watermark.
//!
//! Numbers are little endian, and `bytes` have their length (u32) in front.
//!
//! ```text
//! entry  format (u8, 1), state version (u32, 0 without state), state (bytes), timer count (u32), timers,
//!        row count (u32), rows, and a list of `time_segments` if any bytes remain
//! timer  time (i64), name (bytes)
//! row    due time (i64), bytes: the sort key (bytes) if the call has ties, then the row as the function receives it
//! ```

use crate::error::{Error, Result};
use crate::module::process::NO_STATE;
use crate::operator::inline_bytes::{InlineBytes, InlineRow};
use crate::operator::keyed::{KeyedStateEntry, put_bytes, take_i64, take_slice, take_u32};
use crate::operator::time_order::{insert_near_end, merge_by_time};
use crate::operator::time_segments::{SegmentList, SegmentRow, SegmentStore};
use std::collections::VecDeque;

const FORMAT: u8 = 1;

/// Timers fire in the order of their times, and then of their names.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct NamedTimer {
    pub time_ms: i64,
    pub name: InlineBytes,
}

pub struct WaitingRow {
    /// The row's time, or one millisecond more if it must be sorted among all rows of its time.
    pub due_ms: i64,
    pub bytes: InlineRow,
}

#[derive(Default)]
pub struct ProcessKeyState {
    pub state_version: u32,
    pub state: InlineBytes,
    /// The next to fire is the last.
    timers: Vec<NamedTimer>,
    rows: VecDeque<WaitingRow>,
    /// Rows on disk. They have arrived before those in `rows`, but need not be older.
    segments: Option<Box<SegmentList>>,
    /// The allocations of the timers' names and of the rows.
    allocated_bytes: usize,
}

impl ProcessKeyState {
    pub fn timer_count(&self) -> usize {
        self.timers.len()
    }

    pub fn latest_timer_ms(&self) -> Option<i64> {
        self.timers.first().map(|timer| timer.time_ms)
    }

    pub fn set_timer(&mut self, name: &[u8], time_ms: i64) {
        if let [only] = self.timers.as_mut_slice()
            && *only.name == *name
        {
            only.time_ms = time_ms;
            return;
        }

        self.clear_timer(name);
        if self.timers.is_empty() {
            self.timers.reserve_exact(1);
        }

        let timer = NamedTimer { time_ms, name: name.into() };
        let index = self.timers.partition_point(|other| *other > timer);
        self.allocated_bytes += timer.name.allocated_bytes();
        self.timers.insert(index, timer);
    }

    pub fn clear_timer(&mut self, name: &[u8]) {
        if let Some(index) = self.timers.iter().position(|timer| *timer.name == *name) {
            self.allocated_bytes -= self.timers.remove(index).name.allocated_bytes();
        }
    }

    pub fn clear_all_timers(&mut self) {
        while self.take_timer_before(i64::MAX).is_some() {}
    }

    #[inline]
    pub fn take_timer_before(&mut self, end_ms: i64) -> Option<NamedTimer> {
        let timer = self.timers.pop_if(|timer| timer.time_ms < end_ms)?;
        self.allocated_bytes -= timer.name.allocated_bytes();
        Some(timer)
    }

    pub fn first_row_due_ms(&self) -> Option<i64> {
        let on_disk_ms = self.segments.as_ref().and_then(|segments| segments.first_ms());
        self.rows.front().map(|row| row.due_ms).into_iter().chain(on_disk_ms).min()
    }

    /// Rows with equal times stay in the order of their arrival.
    pub fn add_rows(&mut self, rows: impl ExactSizeIterator<Item = WaitingRow>) {
        if rows.len() > 1 {
            self.rows.reserve(rows.len());
        }

        let mut old_rows = Vec::new();
        for row in rows {
            self.allocated_bytes += row.bytes.allocated_bytes();
            if let Some(row) = insert_near_end(&mut self.rows, row, WaitingRow::time_ms) {
                old_rows.push(row);
            }
        }
        old_rows.sort_by_key(WaitingRow::time_ms);
        merge_by_time(&mut self.rows, old_rows, WaitingRow::time_ms);
    }

    /// Moves the earliest rows that are due by `until_ms` to the empty `taken`, in time order. It reads about one
    /// segment, and never separates rows with equal times.
    pub fn take_due_rows(
        &mut self,
        mut until_ms: i64,
        taken: &mut Vec<WaitingRow>,
        store: Option<&mut SegmentStore<'_>>,
    ) -> Result<()> {
        const MOVED_ROWS_MAX: usize = 1024;

        until_ms = self.rows.get(MOVED_ROWS_MAX).map_or(until_ms, |row| row.due_ms.min(until_ms));
        if let Some(segments) = &mut self.segments {
            until_ms = segments.first_segment_end_ms().map_or(until_ms, |end_ms| end_ms.min(until_ms));
            *taken = segments.take_rows_until(until_ms, store.expect("a key with segments gets their store"))?;
            self.segments.take_if(|segments| segments.is_empty());
        }

        let has_read_segment = !taken.is_empty();
        while let Some(row) = self.rows.pop_front_if(|row| row.due_ms <= until_ms) {
            self.allocated_bytes -= row.bytes.allocated_bytes();
            taken.push(row);
        }
        if has_read_segment {
            taken.sort_by_key(WaitingRow::time_ms);
        }
        Ok(())
    }

    pub fn free_unused_capacity(&mut self) {
        if self.rows.len() * 8 < self.rows.capacity() {
            self.rows.shrink_to(self.rows.len() * 2);
        }
    }

    pub fn rows_in_memory(&self) -> &VecDeque<WaitingRow> {
        &self.rows
    }

    pub fn move_rows_to_segments(&mut self, store: &mut SegmentStore<'_>) -> Result<()> {
        let rows = std::mem::take(&mut self.rows);
        self.allocated_bytes -= rows.iter().map(|row| row.bytes.allocated_bytes()).sum::<usize>();
        self.segments.get_or_insert_with(|| Box::new(SegmentList::new(0))).insert_rows(rows, store)
    }

    pub fn load_all_segments(&mut self, store: &mut SegmentStore<'_>) -> Result<()> {
        let Some(mut segments) = self.segments.take() else { return Ok(()) };
        let loaded: Vec<WaitingRow> = segments.take_rows_until(i64::MAX, store)?;
        self.allocated_bytes += loaded.iter().map(|row| row.bytes.allocated_bytes()).sum::<usize>();

        let later_arrivals = std::mem::replace(&mut self.rows, loaded.into());
        merge_by_time(&mut self.rows, later_arrivals.into(), WaitingRow::time_ms);
        Ok(())
    }
}

impl SegmentRow for WaitingRow {
    fn time_ms(&self) -> i64 {
        self.due_ms
    }

    fn encoded_bytes(&self) -> usize {
        size_of::<i64>() + size_of::<u32>() + self.bytes.len()
    }

    fn encode_row(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.due_ms.to_le_bytes());
        put_bytes(&self.bytes, out);
    }

    fn decode_row(input: &mut &[u8]) -> Result<WaitingRow> {
        Ok(WaitingRow { due_ms: take_i64(input)?, bytes: take_slice(input)?.into() })
    }
}

impl KeyedStateEntry for ProcessKeyState {
    const OWNER: &'static str = "a process table function";

    fn encode_entry(&self, out: &mut Vec<u8>) {
        out.push(FORMAT);
        out.extend_from_slice(&self.state_version.to_le_bytes());
        put_bytes(&self.state, out);

        out.extend_from_slice(&(self.timers.len() as u32).to_le_bytes());
        for timer in &self.timers {
            out.extend_from_slice(&timer.time_ms.to_le_bytes());
            put_bytes(&timer.name, out);
        }

        out.extend_from_slice(&(self.rows.len() as u32).to_le_bytes());
        self.rows.iter().for_each(|row| row.encode_row(out));
        if let Some(segments) = &self.segments {
            segments.encode(out);
        }
    }

    fn decode_entry(bytes: &mut &[u8]) -> Result<ProcessKeyState> {
        if bytes.split_off_first() != Some(&FORMAT) {
            return Err(Error::corrupt("the state of a process table function has an unknown format"));
        }
        let mut key =
            ProcessKeyState { state_version: take_u32(bytes)?, state: take_slice(bytes)?.into(), ..Default::default() };

        let timer_count = take_u32(bytes)? as usize;
        key.timers.reserve_exact(timer_count.min(bytes.len()));
        for _ in 0..timer_count {
            let timer = NamedTimer { time_ms: take_i64(bytes)?, name: take_slice(bytes)?.into() };
            key.allocated_bytes += timer.name.allocated_bytes();
            key.timers.push(timer);
        }

        for _ in 0..take_u32(bytes)? {
            key.add_rows(std::iter::once(WaitingRow::decode_row(bytes)?));
        }
        if !bytes.is_empty() {
            key.segments = Some(Box::new(SegmentList::decode(bytes)?));
        }
        Ok(key)
    }

    fn is_empty(&self) -> bool {
        self.state_version == NO_STATE && self.next_timer_ms().is_none()
    }

    fn heap_bytes(&self) -> usize {
        self.allocated_bytes
            + self.state.allocated_bytes()
            + self.timers.capacity() * size_of::<NamedTimer>()
            + self.rows.capacity() * size_of::<WaitingRow>()
            + self.segments.as_ref().map_or(0, |segments| size_of::<SegmentList>() + segments.heap_bytes())
    }

    /// A timer is due once no more rows with its time can arrive.
    fn next_timer_ms(&self) -> Option<i64> {
        self.timers.last().map(|timer| timer.time_ms + 1).into_iter().chain(self.first_row_due_ms()).min()
    }

    fn buffered_row_count(&self) -> usize {
        self.rows.len() + self.segments.as_ref().map_or(0, |segments| segments.row_count())
    }

    fn has_children(&self) -> bool {
        self.segments.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_bytes_never_change() {
        const STORED: &[u8] = b"\x01\x02\0\0\0\x02\0\0\0ab\
                                \x02\0\0\0\x09\0\0\0\0\0\0\0\x01\0\0\0z\x07\0\0\0\0\0\0\0\x01\0\0\0t\
                                \x01\0\0\0\x05\0\0\0\0\0\0\0\x04\0\0\0\xff\xff\xff\xff";

        let mut key = ProcessKeyState { state_version: 2, state: b"ab".as_slice().into(), ..Default::default() };
        key.set_timer(b"t", 7);
        key.set_timer(b"z", 9);
        key.add_rows(std::iter::once(WaitingRow { due_ms: 5, bytes: [0xff_u8; 4].as_slice().into() }));

        for key in [key, ProcessKeyState::decode_entry(&mut &*STORED).unwrap()] {
            let mut encoded = Vec::new();
            key.encode_entry(&mut encoded);
            assert_eq!(encoded, STORED);
        }
        assert!((0..STORED.len()).all(|length| ProcessKeyState::decode_entry(&mut &STORED[..length]).is_err()));
    }
}
