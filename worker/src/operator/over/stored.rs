//! An OVER window's state for each key: the buffered rows, the rows that a frame still needs, and the accumulators.
//!
//! Stored value: last change (i64), the number of emitted rows (u32, with the flag [`HAS_BOUNDED_ACCUMULATORS`] in its
//! highest bit), the frames' accumulators with a u32 length prefix, then for each row its time (i64), length (u32) and
//! bytes in Arrow's row format.
//!
//! For a key with segments, the last change is followed by `SEGMENTS_MARKER` and a section with a u32 length prefix: its
//! [`OverKeySegments`], then for each bounded frame its start in the queue (u32) and its accumulators.
//!
//! A "slot" is a key's index in memory. A buffered row is "due" when event time has reached it. After it is emitted, it
//! stays for as long as a frame or a LAG reaches back to it.

use super::frames::FrameState;
use super::key_state::{BufferedOverRow, OverKeySegments, OverKeyState};
use super::retention::OverKeyRetention;
use super::truncated_state_error;
use crate::error::Result;
use crate::operator::keyed::{put_bytes, take_slice};
use crate::operator::percentiles::PercentileFractions;
use crate::operator::row_format::RowFormat;
use crate::operator::state::{KeySlots, KeyedValues, SpilledTimers, StateTtl};
use crate::operator::time_order;
use crate::operator::time_segments::{SegmentList, SegmentRow};
use crate::state::{HAS_DISK_STORES, KeyedStateStore};
use arrow_array::ArrayRef;
use arrow_row::Rows;
use bytes::Buf;
use ef_proto::plan::{self, OverCall, TimeDomain};
use std::collections::{BTreeMap, BTreeSet};

/// Flag in the values of earlier releases: they also hold the accumulators of bounded OVER frames. Those are skipped,
/// because rebuilding them from the rows is exact.
const HAS_BOUNDED_ACCUMULATORS: u32 = 1 << 31;

/// Takes the place of the number of emitted rows in the value of a key with segments.
const SEGMENTS_MARKER: [u8; 4] = [0xFF; 4];

/// The memory of an entry of `due_keys`, and of one of `removals`.
const DUE_KEY_BYTES: usize = 32;
const REMOVAL_BYTES: usize = 80;

/// The position of a row in an OVER window's state.
#[derive(Clone, Copy)]
pub struct OverRowPosition {
    /// The index of the row's key among the keys in memory.
    pub slot: u32,
    /// The index among that key's rows.
    pub index: usize,
}

/// An OVER window's in-memory state for all keys: their rows and their frames' accumulators.
pub struct OverWindowValues {
    pub keys: Vec<OverKeyState>,
    pub frames: Vec<FrameState>,
    /// For each frame, what PERCENTILE reads of its results. Empty if that is unknown.
    pub fractions: Vec<PercentileFractions>,
    calls: Vec<OverCall>,
    is_processing_time: bool,
    /// The offset of each LAG call.
    pub lag_offsets: Vec<usize>,
    pub row_format: RowFormat,
    /// The keys with buffered rows, by the time of their first buffered row. A key with segments may also be listed at
    /// the time of a later buffered row.
    pub due_keys: BTreeSet<(i64, u32)>,
    /// The same for the keys that were spilled. They may have been loaded since.
    pub spilled_due_keys: SpilledTimers,
    /// Whether a key with buffered rows may be only in the store.
    pub has_spilled_buffered_rows: bool,
    pub retention: OverKeyRetention,
    /// The keys scheduled for removal, by the event time of that removal.
    pub removals: BTreeMap<i64, Vec<u32>>,
    /// The time that the operator has reached: any row that still arrives is either after it or late.
    pub complete_until_ms: i64,
    /// The memory of all keys' queues and segments.
    pub row_bytes: usize,
    /// While a batch is inserted: its rows that are too far out of order to insert one by one, with their keys' slots.
    deferred_rows: Vec<(u32, BufferedOverRow)>,
}

impl OverWindowValues {
    pub fn new(plan: &plan::Over, row_format: RowFormat) -> Result<OverWindowValues> {
        let is_processing_time = plan.time == TimeDomain::Processing;
        Ok(OverWindowValues {
            keys: Vec::new(),
            frames: FrameState::create_per_distinct_frame(&plan.calls, is_processing_time)?,
            fractions: Vec::new(),
            calls: plan.calls.clone(),
            is_processing_time,
            lag_offsets: plan.calls.iter().filter_map(lag_offset).collect(),
            row_format,
            due_keys: BTreeSet::new(),
            spilled_due_keys: SpilledTimers::default(),
            has_spilled_buffered_rows: false,
            retention: OverKeyRetention::from_calls(&plan.calls),
            removals: BTreeMap::new(),
            complete_until_ms: i64::MIN,
            row_bytes: 0,
            deferred_rows: Vec::new(),
        })
    }

    pub fn decode_rows(&self, positions: impl Iterator<Item = OverRowPosition>) -> Result<Vec<ArrayRef>> {
        let rows = positions.map(|position| &self.keys[position.slot as usize].rows[position.index]);
        BufferedOverRow::decode_columns(&self.row_format, rows)
    }

    /// Like [`Self::decode_rows`], for indexes that count from the start of this reader's histories.
    pub fn decode_rows_of_reader(
        &self,
        reader: usize,
        positions: impl Iterator<Item = OverRowPosition>,
    ) -> Result<Vec<ArrayRef>> {
        let rows = positions.map(|OverRowPosition { slot, index }| {
            self.keys[slot as usize].find_row_of_reader(reader, index).expect("rows are loaded before they are read")
        });
        BufferedOverRow::decode_columns(&self.row_format, rows)
    }

    pub fn encode_rows(&self, columns: &[ArrayRef]) -> Result<Rows> {
        self.row_format.encode(columns, "encoding rows")
    }

    /// Buffers a row until it is due. [`Self::merge_deferred_rows`] must be called after the batch.
    pub fn buffer_row(&mut self, slot: u32, row: BufferedOverRow) {
        self.row_bytes += row.memory_bytes();
        let key = &mut self.keys[slot as usize];
        let Some(index) =
            time_order::find_insert_index_near_end(&key.rows, key.emitted_rows, row.time_ms, |row| row.time_ms)
        else {
            self.deferred_rows.push((slot, row));
            return;
        };

        // A key is due at the time of its oldest row that has not been emitted.
        if index == key.emitted_rows {
            if let Some(next) = key.rows.get(index) {
                self.due_keys.remove(&(next.time_ms, slot));
            }
            self.due_keys.insert((row.time_ms, slot));
        }

        time_order::reserve_first_row(&mut key.rows);
        key.rows.insert(index, row);
    }

    /// Merges the batch's rows that were far out of order into their keys' rows.
    pub fn merge_deferred_rows(&mut self) {
        let deferred_rows = std::mem::take(&mut self.deferred_rows);
        for (slot, rows) in time_order::group_by_key_in_time_order(deferred_rows, |row| row.time_ms) {
            let key = &mut self.keys[slot as usize];
            // The merge may give the key an older first row to emit, and so an earlier due time.
            self.due_keys.remove(&(key.rows[key.emitted_rows].time_ms, slot));
            time_order::merge_by_time_from_index(&mut key.rows, key.emitted_rows, rows, |row| row.time_ms);
            self.due_keys.insert((key.rows[key.emitted_rows].time_ms, slot));
        }
    }

    /// Lists the key in `due_keys` if it has buffered rows, and otherwise schedules its removal.
    #[inline]
    pub fn schedule_key(&mut self, slot: u32) {
        match self.keys[slot as usize].iter_first_waiting_times().min() {
            Some(due_ms) => _ = self.due_keys.insert((due_ms, slot)),
            None => self.schedule_removal_if_drained(slot),
        }
    }

    pub fn unschedule_key(&mut self, slot: u32) {
        for due_ms in self.keys[slot as usize].iter_first_waiting_times() {
            self.due_keys.remove(&(due_ms, slot));
        }
    }

    /// Removes the first rows of the key's queue.
    #[inline]
    pub fn drop_emitted_rows(&mut self, slot: u32, row_count: usize) {
        let key = &mut self.keys[slot as usize];
        self.row_bytes -= key.rows.drain(..row_count).map(|row| row.memory_bytes()).sum::<usize>();
        key.emitted_rows -= row_count;
        self.frames.iter_mut().for_each(|frame| frame.shift_frame_start(slot, row_count));
    }

    /// The number of frames and LAG calls.
    pub fn reader_count(&self) -> usize {
        self.frames.len() + self.lag_offsets.len()
    }

    /// Takes the key's segments, or empty ones, to change them and pass them to [`Self::set_segments`].
    pub fn take_segments(&mut self, slot: u32) -> Box<OverKeySegments> {
        let Some(segments) = self.keys[slot as usize].segments.take() else {
            return Box::new(OverKeySegments::new(self.reader_count()));
        };
        self.row_bytes -= segments.memory_bytes();
        segments
    }

    pub fn set_segments(&mut self, slot: u32, segments: Box<OverKeySegments>) {
        if !segments.is_empty() {
            self.row_bytes += segments.memory_bytes();
            self.keys[slot as usize].segments = Some(segments);
        }
    }

    fn load_segments_section(&mut self, slot: u32, mut section: &[u8]) -> Result<()> {
        let segments = OverKeySegments::decode(&mut section)?;
        if segments.histories.len() != self.reader_count() {
            return Err(truncated_state_error());
        }

        self.set_segments(slot, Box::new(segments));
        self.frames.iter_mut().try_for_each(|frame| frame.load_bounded_state(slot, &mut section))
    }

    /// Scans a stored value without loading it.
    fn summarize_stored_rows(&self, value: &[u8]) -> Result<StoredRowsSummary> {
        let OverValueHeader { segments_section, emitted_rows, has_bounded_accumulators, mut body } =
            OverValueHeader::parse(value)?;
        for frame in &self.frames {
            frame.skip_encoded_accumulators(has_bounded_accumulators, &mut body)?;
        }

        let mut due_ms = match segments_section {
            Some(mut section) => SegmentList::decode(&mut section)?.first_ms(),
            None => None,
        };
        let mut row_count = 0;
        let mut last_row_ms = None;
        while let Some((time_ms, _)) = read_next_row(&mut body)? {
            if row_count == emitted_rows {
                due_ms = Some(time_ms.min(due_ms.unwrap_or(i64::MAX)));
            }
            row_count += 1;
            last_row_ms = Some(time_ms);
        }
        Ok(StoredRowsSummary { due_ms, last_row_ms })
    }

    /// Positions each frame at the key's last emitted row, and rebuilds the accumulators of the bounded frames.
    pub fn restore_frames(&mut self, slot: u32) -> Result<()> {
        let key = &self.keys[slot as usize];
        let emitted_times: Vec<i64> = key.rows.range(..key.emitted_rows).map(|row| row.time_ms).collect();

        let mut first_needed_row = key.emitted_rows;
        for frame in &mut self.frames {
            let frame_start = frame.restore_frame_start(slot, &emitted_times);
            first_needed_row = first_needed_row.min(frame_start);
        }
        let needed_rows = first_needed_row..key.emitted_rows;
        if needed_rows.is_empty() {
            return Ok(());
        }

        let columns = self.decode_rows(needed_rows.clone().map(|index| OverRowPosition { slot, index }))?;
        for frame in &mut self.frames {
            frame.rebuild_accumulators(slot, &columns, needed_rows.clone())?;
        }
        Ok(())
    }
}

impl KeyedValues for OverWindowValues {
    const OWNER: &'static str = "an OVER window";
    const SCANS_ON_RESTORE: bool = true;

    fn resize(&mut self, slots: usize) {
        self.keys.resize_with(slots, OverKeyState::default);
        self.frames.iter_mut().for_each(|frame| frame.resize(slots));
    }

    fn encode_slot_value(&self, slot: u32, changed_ms: i64, out: &mut Vec<u8>) {
        let key = &self.keys[slot as usize];

        out.extend_from_slice(&changed_ms.to_le_bytes());
        if let Some(segments) = &key.segments {
            let mut section = Vec::new();
            segments.encode(&mut section);
            self.frames.iter().for_each(|frame| frame.encode_bounded_state(slot, &mut section));
            out.extend_from_slice(&SEGMENTS_MARKER);
            put_bytes(&section, out);
        }

        out.extend_from_slice(&(key.emitted_rows as u32).to_le_bytes());
        self.frames.iter().for_each(|frame| frame.encode_accumulators(slot, out));
        key.rows.iter().for_each(|row| row.encode_row(out));
    }

    fn load_slot_value(&mut self, slot: u32, value: &[u8]) -> Result<()> {
        let OverValueHeader { segments_section, emitted_rows, has_bounded_accumulators, mut body } =
            OverValueHeader::parse(value)?;
        for frame in &mut self.frames {
            frame.load_accumulators(slot, has_bounded_accumulators, &mut body)?;
        }

        let mut rows = Vec::new();
        while let Some((time_ms, bytes)) = read_next_row(&mut body)? {
            rows.push(BufferedOverRow { time_ms, bytes: bytes.into() });
        }
        if emitted_rows > rows.len() {
            return Err(truncated_state_error());
        }

        self.row_bytes += rows.iter().map(BufferedOverRow::memory_bytes).sum::<usize>();
        self.keys[slot as usize] = OverKeyState { rows: rows.into(), emitted_rows, ..OverKeyState::default() };

        match segments_section {
            Some(section) => self.load_segments_section(slot, section)?,
            None => self.restore_frames(slot)?,
        }
        self.schedule_key(slot);
        Ok(())
    }

    /// A key expires by its TTL, or when no frame reaches back to its rows, but never while it has buffered rows.
    fn is_stored_value_expired(&self, value: &[u8], ttl: &StateTtl) -> Result<bool> {
        let is_past_ttl = ttl.is_expired(Self::decode_last_change_ms(value)?);
        if !is_past_ttl && self.retention == OverKeyRetention::Never {
            return Ok(false);
        }

        let stored = self.summarize_stored_rows(value)?;
        if stored.due_ms.is_some() {
            return Ok(false);
        }
        Ok(is_past_ttl || self.retention.has_expired(stored.last_row_ms, self.complete_until_ms))
    }

    fn may_expire(&self, slot: u32) -> bool {
        self.keys[slot as usize].has_emitted_all_rows()
    }

    fn has_children(&self, slot: u32) -> bool {
        self.keys[slot as usize].segments.is_some()
    }

    fn stored_value_has_children(&self, value: &[u8]) -> Result<bool> {
        Ok(OverValueHeader::parse(value)?.segments_section.is_some())
    }

    /// Records when the key is due. It is loaded only then.
    fn must_load_on_restore(&mut self, key: &[u8], value: &[u8]) -> Result<bool> {
        if let Some(due_ms) = self.summarize_stored_rows(value)?.due_ms {
            self.has_spilled_buffered_rows = true;
            self.spilled_due_keys.push(due_ms, |out| out.extend_from_slice(key));
        }
        Ok(false)
    }

    fn flush_restored_timers(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        if HAS_DISK_STORES { self.spilled_due_keys.flush(store) } else { Ok(()) }
    }

    fn spill_timers(&mut self, keys: &KeySlots, store: &mut dyn KeyedStateStore) -> Result<()> {
        for (due_ms, slot) in std::mem::take(&mut self.due_keys) {
            self.has_spilled_buffered_rows = true;
            self.spilled_due_keys.push(due_ms, |out| keys.encode_key(slot, out));
            self.spilled_due_keys.flush_if_full(store)?;
        }
        self.spilled_due_keys.flush(store)
    }

    /// If a key is removed as soon as its rows are emitted (`AtOnce`), only keys with buffered rows have state.
    fn are_all_keys_in_memory(&self) -> bool {
        self.retention == OverKeyRetention::AtOnce && !self.has_spilled_buffered_rows
    }

    fn is_empty(&self, slot: u32) -> bool {
        self.retention == OverKeyRetention::AtOnce && self.keys[slot as usize].has_emitted_all_rows()
    }

    fn reset_slot(&mut self, slot: u32) {
        self.frames.iter_mut().for_each(|frame| frame.reset(slot));
        let removed = std::mem::take(&mut self.keys[slot as usize]);
        self.row_bytes -= removed.rows.iter().map(BufferedOverRow::memory_bytes).sum::<usize>();
        self.row_bytes -= removed.segments.map_or(0, |segments| segments.memory_bytes());
    }

    fn clear(&mut self, _keys: &KeySlots) -> Result<()> {
        self.frames = FrameState::create_per_distinct_frame(&self.calls, self.is_processing_time)?;
        self.keys = Vec::new();
        self.due_keys = BTreeSet::new();
        self.removals = BTreeMap::new();
        self.row_bytes = 0;
        Ok(())
    }

    fn buffered_row_count(&self) -> usize {
        self.keys.iter().map(OverKeyState::count_waiting_rows).sum()
    }

    fn memory_bytes(&self) -> usize {
        let frames: usize = self.frames.iter().map(FrameState::memory_bytes).sum();
        let timers = self.due_keys.len() * DUE_KEY_BYTES
            + self.removals.len() * REMOVAL_BYTES
            + self.spilled_due_keys.memory_bytes();
        self.row_bytes + self.keys.capacity() * size_of::<OverKeyState>() + frames + timers
    }
}

/// The facts that decide whether a stored key must be loaded or can be removed.
struct StoredRowsSummary {
    /// The time of the first row that has not been emitted.
    due_ms: Option<i64>,
    last_row_ms: Option<i64>,
}

/// The parsed header of one key's OVER window state as read from the state store, and the bytes that follow it.
struct OverValueHeader<'a> {
    segments_section: Option<&'a [u8]>,
    emitted_rows: usize,
    has_bounded_accumulators: bool,
    body: &'a [u8],
}

impl OverValueHeader<'_> {
    fn parse(value: &[u8]) -> Result<OverValueHeader<'_>> {
        const LAST_CHANGE_BYTES: usize = size_of::<i64>();

        let mut body = value.get(LAST_CHANGE_BYTES..).ok_or_else(truncated_state_error)?;
        let mut segments_section = None;
        if let Some(rest) = body.strip_prefix(&SEGMENTS_MARKER) {
            body = rest;
            segments_section = Some(take_slice(&mut body)?);
        }

        let count_and_flag = body.try_get_u32_le().map_err(|_| truncated_state_error())?;
        Ok(OverValueHeader {
            segments_section,
            emitted_rows: (count_and_flag & !HAS_BOUNDED_ACCUMULATORS) as usize,
            has_bounded_accumulators: count_and_flag & HAS_BOUNDED_ACCUMULATORS != 0,
            body,
        })
    }
}

/// Reads the time and bytes of the next stored row.
fn read_next_row<'a>(rest: &mut &'a [u8]) -> Result<Option<(i64, &'a [u8])>> {
    if rest.is_empty() {
        return Ok(None);
    }
    let time_ms = rest.try_get_i64_le().map_err(|_| truncated_state_error())?;
    let length = rest.try_get_u32_le().map_err(|_| truncated_state_error())? as usize;
    Ok(Some((time_ms, rest.split_off(..length).ok_or_else(truncated_state_error)?)))
}

fn lag_offset(call: &OverCall) -> Option<usize> {
    match call {
        OverCall::Lag(lag) => Some(lag.offset as usize),
        OverCall::Framed(_) => None,
    }
}
