//! An OVER window's state for each key: the buffered rows, the rows that a frame still needs, and the accumulators.
//!
//! Stored value: last change (i64), the number of emitted rows (u32, with the flag [`SUMS`] in its highest bit), the
//! frames' accumulators with a u32 length prefix, then for each row its time (i64), length (u32) and bytes in Arrow's
//! row format.

use super::damaged;
use super::frames::FrameState;
use super::retention::OverKeyRetention;
use crate::error::Result;
use crate::operator::inline_bytes::InlineRow;
use crate::operator::percentiles::PercentileFractions;
use crate::operator::row_format::RowFormat;
use crate::operator::search_from_end::first_not;
use crate::operator::state::{KeySlots, KeyedValues, StateTtl};
use crate::operator::time_order::reserve_first;
use arrow_array::ArrayRef;
use arrow_row::Rows;
use bytes::Buf;
use ef_proto::plan::{self, OverCall, TimeDomain};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Flag in the values of earlier releases: they also hold the accumulators of bounded OVER frames. Those are skipped, because
/// rebuilding them from the rows is exact.
const SUMS: u32 = 1 << 31;

/// A row that would move more newer rows than this is appended instead, and sorted with the rest of its batch. Lower in tests.
const MOVED_MAX: usize = if cfg!(test) { 2 } else { 32 };

/// A row in an OVER window's state: its time and its encoded columns.
pub struct BufferedOverRow {
    pub time_ms: i64,
    pub bytes: InlineRow,
}

impl BufferedOverRow {
    pub fn memory_bytes(&self) -> usize {
        // A queue is between half full and full.
        self.bytes.allocated_bytes() + size_of::<BufferedOverRow>() * 3 / 2
    }
}

/// The rows that an OVER window retains for one key.
#[derive(Default)]
pub struct OverKeyState {
    /// The rows in time order; rows with equal times are in arrival order.
    pub rows: VecDeque<BufferedOverRow>,
    /// The number of leading rows that have been emitted.
    pub left: usize,
    /// The event time at which the operator checks whether the key can be removed.
    pub goes_ms: Option<i64>,
    /// While a batch is inserted: the number of rows at the end that are not sorted yet.
    unsorted: u32,
}

impl OverKeyState {
    /// The index after the last row whose time is at most `until_ms`.
    pub fn end(&self, until_ms: i64) -> usize {
        self.left + first_not(self.rows.len() - self.left, |at| self.rows[self.left + at].time_ms <= until_ms)
    }

    /// Whether all of the key's rows have been emitted.
    pub fn rests(&self) -> bool {
        self.left == self.rows.len()
    }

    pub fn last_ms(&self) -> Option<i64> {
        self.rows.back().map(|row| row.time_ms)
    }
}

/// The position of a row in an OVER window's state: the index of its key among the keys in memory, and its index among
/// that key's rows.
pub type OverRowPosition = (u32, usize);

/// An OVER window's in-memory state for all keys: their rows and their frames' accumulators.
pub struct OverWindowValues {
    pub list: Vec<OverKeyState>,
    pub frames: Vec<FrameState>,
    /// For each frame, what PERCENTILE reads of its results. Empty if that is unknown.
    pub fractions: Vec<PercentileFractions>,
    calls: Vec<OverCall>,
    row_by_row: bool,
    converter: RowFormat,
    /// The keys with buffered rows, by the time of their first buffered row.
    pub due: BTreeSet<(i64, u32)>,
    pub forget: OverKeyRetention,
    /// The keys scheduled for removal, by the event time of that removal.
    pub going: BTreeMap<i64, Vec<u32>>,
    /// The time that the operator has reached: any row that still arrives is either after it or late.
    pub reached_ms: i64,
    pub bytes: usize,
    /// The keys that have unsorted rows.
    unsorted: Vec<u32>,
}

impl OverWindowValues {
    pub fn new(plan: &plan::Over, converter: RowFormat) -> Result<OverWindowValues> {
        let row_by_row = plan.time == TimeDomain::Processing;
        Ok(OverWindowValues {
            list: Vec::new(),
            frames: FrameState::of(&plan.calls, row_by_row)?,
            fractions: Vec::new(),
            calls: plan.calls.clone(),
            row_by_row,
            converter,
            due: BTreeSet::new(),
            forget: OverKeyRetention::of(&plan.calls),
            going: BTreeMap::new(),
            reached_ms: i64::MIN,
            bytes: 0,
            unsorted: Vec::new(),
        })
    }

    pub fn decode(&self, places: impl Iterator<Item = OverRowPosition>) -> Result<Vec<ArrayRef>> {
        let rows = places.map(|(group, at)| &*self.list[group as usize].rows[at].bytes);
        self.converter.decode(rows, "cannot read the rows of an OVER window")
    }

    pub fn encode(&self, columns: &[ArrayRef]) -> Result<Rows> {
        self.converter.encode(columns, "encoding rows")
    }

    /// Buffers a row until it is due. [`OverWindowValues::sort`] must be called after the batch.
    pub fn insert(&mut self, slot: u32, row: BufferedOverRow) {
        self.bytes += row.memory_bytes();
        let group = &mut self.list[slot as usize];
        reserve_first(&mut group.rows);
        let at = (group.unsorted == 0).then(|| group.end(row.time_ms)).filter(|at| group.rows.len() - at <= MOVED_MAX);
        let Some(at) = at else {
            self.unsorted.extend((group.unsorted == 0).then_some(slot));
            group.unsorted += 1;
            return group.rows.push_back(row);
        };

        if at == group.left {
            if let Some(next) = group.rows.get(at) {
                self.due.remove(&(next.time_ms, slot));
            }
            self.due.insert((row.time_ms, slot));
        }
        group.rows.insert(at, row);
    }

    /// Merges the unsorted rows into the others.
    pub fn sort(&mut self) {
        for slot in self.unsorted.drain(..) {
            let group = &mut self.list[slot as usize];
            let sorted = group.rows.len() - std::mem::take(&mut group.unsorted) as usize;
            let oldest_ms = group.rows.range(sorted..).map(|row| row.time_ms).min().unwrap_or(i64::MAX);
            self.due.remove(&(group.rows[group.left].time_ms, slot));
            let from =
                group.left + first_not(sorted - group.left, |at| group.rows[group.left + at].time_ms <= oldest_ms);
            let mut newer: Vec<BufferedOverRow> = group.rows.drain(from..).collect();
            newer.sort_by_key(|row| row.time_ms);
            group.rows.extend(newer);
            self.due.insert((group.rows[group.left].time_ms, slot));
        }
    }

    /// Returns the row count of a stored value and the time of its last row.
    fn outline(&self, head: &OverValueHeader<'_>) -> Result<(usize, Option<i64>)> {
        let mut rest = head.rows;
        self.frames.iter().try_for_each(|frame| frame.skip(head.sums, &mut rest))?;
        let mut count = 0;
        let mut last_ms = None;
        while let Some(row) = next_row(&mut rest)? {
            (count, last_ms) = (count + 1, Some(row.0));
        }
        Ok((count, last_ms))
    }
}

impl KeyedValues for OverWindowValues {
    const OWNER: &'static str = "an OVER window";
    const NEEDED: bool = true;

    fn resize(&mut self, slots: usize) {
        self.list.resize_with(slots, OverKeyState::default);
        self.frames.iter_mut().for_each(|frame| frame.resize(slots));
    }

    fn put(&self, slot: u32, changed_ms: i64, out: &mut Vec<u8>) {
        let group = &self.list[slot as usize];

        out.extend_from_slice(&changed_ms.to_le_bytes());
        out.extend_from_slice(&(group.left as u32).to_le_bytes());
        self.frames.iter().for_each(|frame| frame.put(slot, out));
        for BufferedOverRow { time_ms, bytes } in &group.rows {
            out.extend_from_slice(&time_ms.to_le_bytes());
            out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
            out.extend_from_slice(bytes);
        }
    }

    fn load(&mut self, slot: u32, value: &[u8]) -> Result<()> {
        let OverValueHeader { left, sums, rows: mut value } = OverValueHeader::of(value)?;
        let with_sums = self.frames.iter_mut().map(|frame| frame.load(slot, sums, &mut value));
        let with_sums = with_sums.collect::<Result<Vec<bool>>>()?;
        let mut rows = Vec::new();
        while let Some((time_ms, bytes)) = next_row(&mut value)? {
            rows.push(BufferedOverRow { time_ms, bytes: bytes.into() });
        }

        if left > rows.len() {
            return Err(damaged());
        }

        self.bytes += rows.iter().map(BufferedOverRow::memory_bytes).sum::<usize>();
        if let Some(first) = rows.get(left) {
            self.due.insert((first.time_ms, slot));
        }

        let times: Vec<i64> = rows[..left].iter().map(|row| row.time_ms).collect();
        self.list[slot as usize] = OverKeyState { rows: rows.into(), left, goes_ms: None, unsorted: 0 };
        let begins: Vec<usize> = self.frames.iter_mut().map(|frame| frame.begin(slot, &times)).collect();
        let to_rebuild = || begins.iter().zip(&with_sums).enumerate().filter(|(_, (_, with_sums))| !**with_sums);
        let least = to_rebuild().map(|(_, (begin, _))| *begin).min().unwrap_or(left);
        if least < left {
            let columns = self.decode((least..left).map(|at| (slot, at)))?;
            for (frame, _) in to_rebuild() {
                self.frames[frame].refill(slot, &columns, left - least, left)?;
            }
        }

        self.rest(slot);
        Ok(())
    }

    /// A key expires by its TTL, or when no frame reaches back to its rows, but never while it has buffered rows.
    fn is_over(&self, value: &[u8], lifetime: &StateTtl) -> Result<bool> {
        let has_expired = lifetime.is_over(Self::changed_ms(value)?);
        if !has_expired && self.forget == OverKeyRetention::Never {
            return Ok(false);
        }
        let head = OverValueHeader::of(value)?;
        let (count, last_ms) = self.outline(&head)?;
        Ok(count <= head.left && (has_expired || self.forget.has_passed(last_ms, self.reached_ms)))
    }

    fn may_expire(&self, slot: u32) -> bool {
        self.list[slot as usize].rests()
    }

    /// Keys with buffered rows must be loaded, so that the rows are emitted on time.
    fn is_needed(&mut self, _key: &[u8], value: &[u8]) -> Result<bool> {
        let head = OverValueHeader::of(value)?;
        Ok(self.outline(&head)?.0 > head.left)
    }

    /// Whether all keys with state are in memory. That holds if a key is removed as soon as its rows are emitted
    /// (`AtOnce`), because keys with buffered rows are never spilled to disk.
    fn is_complete(&self) -> bool {
        self.forget == OverKeyRetention::AtOnce
    }

    fn is_empty(&self, slot: u32) -> bool {
        self.forget == OverKeyRetention::AtOnce && self.list[slot as usize].rests()
    }

    fn reset(&mut self, slot: u32) {
        self.frames.iter_mut().for_each(|frame| frame.reset(slot));
        let gone = std::mem::take(&mut self.list[slot as usize]);
        self.bytes -= gone.rows.iter().map(BufferedOverRow::memory_bytes).sum::<usize>();
    }

    fn clear(&mut self, _keys: &KeySlots) -> Result<()> {
        self.frames = FrameState::of(&self.calls, self.row_by_row)?;
        (self.list, self.due, self.going, self.bytes) = Default::default();
        Ok(())
    }

    fn rows(&self) -> usize {
        self.list.iter().map(|group| group.rows.len() - group.left).sum()
    }

    fn memory_bytes(&self) -> usize {
        let frames: usize = self.frames.iter().map(FrameState::memory_bytes).sum();
        self.bytes + self.list.capacity() * size_of::<OverKeyState>() + frames
    }
}

/// The parsed header of one key's OVER window state as read from the state store, and the bytes that follow it.
struct OverValueHeader<'a> {
    left: usize,
    sums: bool,
    rows: &'a [u8],
}

impl OverValueHeader<'_> {
    fn of(value: &[u8]) -> Result<OverValueHeader<'_>> {
        let mut rows = value.get(8..).ok_or_else(damaged)?;
        let left = rows.try_get_u32_le().map_err(|_| damaged())?;
        Ok(OverValueHeader { left: (left & !SUMS) as usize, sums: left & SUMS != 0, rows })
    }
}

/// Reads the time and bytes of the next stored row.
fn next_row<'a>(rest: &mut &'a [u8]) -> Result<Option<(i64, &'a [u8])>> {
    if rest.is_empty() {
        return Ok(None);
    }
    let time_ms = rest.try_get_i64_le().map_err(|_| damaged())?;
    let length = rest.try_get_u32_le().map_err(|_| damaged())? as usize;
    Ok(Some((time_ms, rest.split_off(..length).ok_or_else(damaged)?)))
}
