//! An OVER window's state for each key: the buffered rows, the rows that a frame still needs, and the accumulators.
//!
//! Stored value: last change (i64), the number of emitted rows (u32, with the flag [`HAS_BOUNDED_ACCUMULATORS`] in its
//! highest bit), the frames' accumulators with a u32 length prefix, then for each row its time (i64), length (u32) and
//! bytes in Arrow's row format.
//!
//! A "slot" is a key's index in memory. A buffered row is "due" when event time has reached it. After it is emitted, it
//! stays for as long as a frame or a LAG reaches back to it.

use super::frames::FrameState;
use super::retention::OverKeyRetention;
use super::truncated_state_error;
use crate::error::Result;
use crate::operator::inline_bytes::InlineRow;
use crate::operator::percentiles::PercentileFractions;
use crate::operator::row_format::RowFormat;
use crate::operator::state::{KeySlots, KeyedValues, StateTtl};
use crate::operator::time_order;
use arrow_array::ArrayRef;
use arrow_row::Rows;
use bytes::Buf;
use ef_proto::plan::{self, OverCall, TimeDomain};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

/// Flag in the values of earlier releases: they also hold the accumulators of bounded OVER frames. Those are skipped,
/// because rebuilding them from the rows is exact.
const HAS_BOUNDED_ACCUMULATORS: u32 = 1 << 31;

/// A row in an OVER window's state: its time and its encoded columns.
pub struct BufferedOverRow {
    pub time_ms: i64,
    pub bytes: InlineRow,
}

impl BufferedOverRow {
    pub fn memory_bytes(&self) -> usize {
        // The factor 3/2 accounts for the queue's spare capacity: it is between half full and full.
        self.bytes.allocated_bytes() + size_of::<BufferedOverRow>() * 3 / 2
    }
}

/// The rows that an OVER window retains for one key.
#[derive(Default)]
pub struct OverKeyState {
    /// The rows in time order; rows with equal times are in arrival order.
    pub rows: VecDeque<BufferedOverRow>,
    /// The number of leading rows that have been emitted.
    pub emitted_rows: usize,
    /// The event time at which the operator checks whether the key can be removed.
    pub removal_ms: Option<i64>,
}

impl OverKeyState {
    /// Whether all of the key's rows have been emitted.
    pub fn has_emitted_all_rows(&self) -> bool {
        self.emitted_rows == self.rows.len()
    }

    pub fn last_row_ms(&self) -> Option<i64> {
        self.rows.back().map(|row| row.time_ms)
    }

    /// The indexes of the rows up to this time that have not been emitted yet.
    pub fn find_due_rows(&self, until_ms: i64) -> Range<usize> {
        self.emitted_rows..time_order::find_index_after_time(&self.rows, self.emitted_rows, until_ms, |row| row.time_ms)
    }

    /// The time of the newest retained row that has been emitted; `i64::MIN` if there is none.
    #[inline]
    pub fn last_emitted_ms(&self) -> i64 {
        if self.emitted_rows == 0 { i64::MIN } else { self.rows[self.emitted_rows - 1].time_ms }
    }
}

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
    row_format: RowFormat,
    /// The keys with buffered rows, by the time of their first buffered row.
    pub due_keys: BTreeSet<(i64, u32)>,
    pub retention: OverKeyRetention,
    /// The keys scheduled for removal, by the event time of that removal.
    pub removals: BTreeMap<i64, Vec<u32>>,
    /// The time that the operator has reached: any row that still arrives is either after it or late.
    pub complete_until_ms: i64,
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
            row_format,
            due_keys: BTreeSet::new(),
            retention: OverKeyRetention::from_calls(&plan.calls),
            removals: BTreeMap::new(),
            complete_until_ms: i64::MIN,
            row_bytes: 0,
            deferred_rows: Vec::new(),
        })
    }

    pub fn decode_rows(&self, positions: impl Iterator<Item = OverRowPosition>) -> Result<Vec<ArrayRef>> {
        let rows = positions.map(|position| &*self.keys[position.slot as usize].rows[position.index].bytes);
        self.row_format.decode(rows, "cannot read the rows of an OVER window")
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

    /// Scans a stored value without loading it: does it have rows to emit, and what is the time of its last row?
    fn summarize_stored_rows(&self, value: &[u8]) -> Result<StoredRowsSummary> {
        let OverValueHeader { emitted_rows, has_bounded_accumulators, mut body } = OverValueHeader::parse(value)?;
        for frame in &self.frames {
            frame.skip_encoded_accumulators(has_bounded_accumulators, &mut body)?;
        }

        let mut row_count = 0;
        let mut last_row_ms = None;
        while let Some((time_ms, _)) = read_next_row(&mut body)? {
            row_count += 1;
            last_row_ms = Some(time_ms);
        }
        Ok(StoredRowsSummary { has_unemitted_rows: row_count > emitted_rows, last_row_ms })
    }

    /// Positions each frame at the key's last emitted row, and rebuilds the accumulators of the bounded frames.
    fn restore_frames(&mut self, slot: u32) -> Result<()> {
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
        out.extend_from_slice(&(key.emitted_rows as u32).to_le_bytes());
        self.frames.iter().for_each(|frame| frame.encode_accumulators(slot, out));
        for BufferedOverRow { time_ms, bytes } in &key.rows {
            out.extend_from_slice(&time_ms.to_le_bytes());
            out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
            out.extend_from_slice(bytes);
        }
    }

    fn load_slot_value(&mut self, slot: u32, value: &[u8]) -> Result<()> {
        let OverValueHeader { emitted_rows, has_bounded_accumulators, mut body } = OverValueHeader::parse(value)?;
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
        if let Some(first_unemitted) = rows.get(emitted_rows) {
            self.due_keys.insert((first_unemitted.time_ms, slot));
        }
        self.keys[slot as usize] = OverKeyState { rows: rows.into(), emitted_rows, removal_ms: None };

        self.restore_frames(slot)?;
        self.schedule_removal_if_drained(slot);
        Ok(())
    }

    /// A key expires by its TTL, or when no frame reaches back to its rows, but never while it has buffered rows.
    fn is_stored_value_expired(&self, value: &[u8], ttl: &StateTtl) -> Result<bool> {
        let is_past_ttl = ttl.is_expired(Self::decode_last_change_ms(value)?);
        if !is_past_ttl && self.retention == OverKeyRetention::Never {
            return Ok(false);
        }

        let stored = self.summarize_stored_rows(value)?;
        if stored.has_unemitted_rows {
            return Ok(false);
        }
        Ok(is_past_ttl || self.retention.has_expired(stored.last_row_ms, self.complete_until_ms))
    }

    fn may_expire(&self, slot: u32) -> bool {
        self.keys[slot as usize].has_emitted_all_rows()
    }

    /// Keys with buffered rows must be loaded, so that the rows are emitted on time.
    fn must_load_on_restore(&mut self, _key: &[u8], value: &[u8]) -> Result<bool> {
        Ok(self.summarize_stored_rows(value)?.has_unemitted_rows)
    }

    /// Whether all keys with state are in memory. That holds if a key is removed as soon as its rows are emitted
    /// (`AtOnce`), because keys with buffered rows are never spilled to disk.
    fn are_all_keys_in_memory(&self) -> bool {
        self.retention == OverKeyRetention::AtOnce
    }

    fn is_empty(&self, slot: u32) -> bool {
        self.retention == OverKeyRetention::AtOnce && self.keys[slot as usize].has_emitted_all_rows()
    }

    fn reset_slot(&mut self, slot: u32) {
        self.frames.iter_mut().for_each(|frame| frame.reset(slot));
        let removed = std::mem::take(&mut self.keys[slot as usize]);
        self.row_bytes -= removed.rows.iter().map(BufferedOverRow::memory_bytes).sum::<usize>();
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
        self.keys.iter().map(|key| key.rows.len() - key.emitted_rows).sum()
    }

    fn memory_bytes(&self) -> usize {
        let frames: usize = self.frames.iter().map(FrameState::memory_bytes).sum();
        self.row_bytes + self.keys.capacity() * size_of::<OverKeyState>() + frames
    }
}

/// The facts that decide whether a stored key must be loaded or can be removed.
struct StoredRowsSummary {
    has_unemitted_rows: bool,
    last_row_ms: Option<i64>,
}

/// The parsed header of one key's OVER window state as read from the state store, and the bytes that follow it.
struct OverValueHeader<'a> {
    emitted_rows: usize,
    has_bounded_accumulators: bool,
    body: &'a [u8],
}

impl OverValueHeader<'_> {
    fn parse(value: &[u8]) -> Result<OverValueHeader<'_>> {
        const LAST_CHANGE_BYTES: usize = size_of::<i64>();

        let mut body = value.get(LAST_CHANGE_BYTES..).ok_or_else(truncated_state_error)?;
        let count_and_flag = body.try_get_u32_le().map_err(|_| truncated_state_error())?;
        Ok(OverValueHeader {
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
