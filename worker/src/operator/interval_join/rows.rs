//! The rows that an interval join buffers for one key.
//!
//! Stored entry: for the left rows, the right rows and any held matches, their number (u32), then for each row its
//! expiry time (i64), whether it has matched (u32), and its length-prefixed bytes in Arrow's row format.
//! For a key with segments, this follows `SEGMENTS_MARKER`, the time at which they are due (i64) and their three lists.
//! Segments encode rows in the same way.

use crate::error::Result;
use crate::operator::inline_bytes::InlineBytes;
use crate::operator::keyed::{KeyedStateEntry, put_bytes, take_i64, take_slice, take_u32};
use crate::operator::search_from_end::partition_point_from_start;
use crate::operator::time_order;
use crate::operator::time_segments::{Segment, SegmentList, SegmentRow, SegmentStore};
use std::collections::VecDeque;

/// The indexes of the two inputs in [`IntervalJoinRows::sides`].
pub const LEFT: usize = 0;
pub const RIGHT: usize = 1;
/// The index of the joined rows that are held back, so that they are emitted in time order with the unmatched rows.
pub const HELD_MATCHES: usize = 2;

/// Rows up to this size need no allocation of their own.
const INLINE_ROW_BYTES: usize = 46;

/// Starts the entry of a key with segments. No key has this number of left rows.
const SEGMENTS_MARKER: [u8; 4] = [0xFF; 4];

/// Maps [`LEFT`] to [`RIGHT`], and the reverse.
#[inline]
pub const fn opposite_side(side: usize) -> usize {
    1 - side
}

/// A row that an interval join retains.
pub struct BufferedJoinRow {
    /// The latest event time of a row on the other side that can match this row.
    pub until_ms: i64,
    /// A row that has matched is not emitted when it expires. So this is always false in [`HELD_MATCHES`].
    pub has_matched: bool,
    pub row: InlineBytes<INLINE_ROW_BYTES>,
}

impl BufferedJoinRow {
    pub fn retained_until_ms(&self) -> i64 {
        self.until_ms
    }
}

impl SegmentRow for BufferedJoinRow {
    fn time_ms(&self) -> i64 {
        self.until_ms
    }

    fn encoded_bytes(&self) -> usize {
        size_of::<i64>() + 2 * size_of::<u32>() + self.row.len()
    }

    #[inline]
    fn encode_row(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.until_ms.to_le_bytes());
        out.extend_from_slice(&u32::from(self.has_matched).to_le_bytes());
        put_bytes(&self.row, out);
    }

    #[inline]
    fn decode_row(input: &mut &[u8]) -> Result<BufferedJoinRow> {
        let until_ms = take_i64(input)?;
        let has_matched = take_u32(input)? == 1;
        Ok(BufferedJoinRow { until_ms, has_matched, row: take_slice(input)?.into() })
    }
}

/// The rows of one key that are in segments. At least one side has some.
pub struct IntervalJoinSegments {
    pub sides: [SegmentList; 3],
    /// The earliest time at which a row must be emitted or a segment can be deleted.
    pub due_ms: i64,
}

impl IntervalJoinSegments {
    fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.sides.iter().map(SegmentList::heap_bytes).sum::<usize>()
    }
}

/// The buffered left and right rows of one key in an interval join, in time order; rows with equal times are in arrival
/// order.
#[derive(Default)]
pub struct IntervalJoinRows {
    /// The left rows, the right rows, and the output rows at [`HELD_MATCHES`], which are stored only if there are any.
    pub sides: [VecDeque<BufferedJoinRow>; 3],
    /// A copy of `until_ms` of each side's first row. Reading the row itself would cost a cache miss for each change.
    pub first_until_ms: [Option<i64>; 3],
    pub segments: Option<Box<IntervalJoinSegments>>,
    /// The bytes of `segments`, and of the rows that are too long to be stored in place.
    heap_bytes: usize,
}

impl IntervalJoinRows {
    /// Inserts a row in time order and returns None. A row that is far out of order is counted but handed back instead.
    /// The caller must pass it to [`IntervalJoinRows::merge_out_of_order`], which inserts many in one pass.
    #[inline]
    pub fn insert_near_end(&mut self, side: usize, buffered: BufferedJoinRow) -> Option<BufferedJoinRow> {
        self.heap_bytes += buffered.row.allocated_bytes();
        self.first_until_ms[side] =
            Some(self.first_until_ms[side].map_or(buffered.until_ms, |first| first.min(buffered.until_ms)));
        time_order::insert_near_end(&mut self.sides[side], buffered, BufferedJoinRow::retained_until_ms)
    }

    pub fn merge_out_of_order(&mut self, side: usize, rows: Vec<BufferedJoinRow>) {
        time_order::merge_by_time(&mut self.sides[side], rows, BufferedJoinRow::retained_until_ms);
    }

    /// Removes the rows of this side that can no longer match at this watermark, and passes each to `on_evicted`.
    pub fn evict_expired_rows(&mut self, side: usize, watermark: i64, mut on_evicted: impl FnMut(BufferedJoinRow)) {
        if self.first_until_ms[side].is_none_or(|first_ms| first_ms > watermark) {
            return;
        }

        let rows = &mut self.sides[side];
        let expired_count = partition_point_from_start(rows.len(), |index| rows[index].until_ms <= watermark);
        for buffered in rows.drain(..expired_count) {
            self.heap_bytes -= buffered.row.allocated_bytes();
            on_evicted(buffered);
        }

        self.first_until_ms[side] = rows.front().map(BufferedJoinRow::retained_until_ms);
        // Free the spare capacity that a burst of rows has left.
        if rows.capacity() > 8 * rows.len() + 64 {
            rows.shrink_to(4 * rows.len());
        }
    }

    /// Removes and returns this side's rows in memory.
    pub fn take_side(&mut self, side: usize) -> VecDeque<BufferedJoinRow> {
        self.heap_bytes -= self.sides[side].iter().map(|buffered| buffered.row.allocated_bytes()).sum::<usize>();
        self.first_until_ms[side] = None;
        std::mem::take(&mut self.sides[side])
    }

    #[inline]
    pub fn segment_roots(&self, side: usize) -> &[Segment] {
        self.segments.as_ref().map_or(&[], |segments| segments.sides[side].roots())
    }

    /// Changes the key's segments. `is_emitted` has for each side whether its rows may be emitted when they expire.
    pub fn update_segments(
        &mut self,
        is_emitted: [bool; 3],
        update: impl FnOnce(&mut [SegmentList; 3]) -> Result<()>,
    ) -> Result<()> {
        let mut sides = self.take_segments();
        update(&mut sides)?;

        let due_times = sides
            .iter()
            .zip(is_emitted)
            .filter_map(|(list, is_emitted)| if is_emitted { list.first_ms() } else { list.first_segment_end_ms() });
        if let Some(due_ms) = due_times.min() {
            self.set_segments(IntervalJoinSegments { sides, due_ms });
        }
        Ok(())
    }

    pub fn load_all_segments(&mut self, store: &mut SegmentStore<'_>) -> Result<()> {
        for (side, mut list) in self.take_segments().into_iter().enumerate() {
            let mut rows: Vec<BufferedJoinRow> = list.take_rows_until(i64::MAX, store)?;
            rows.extend(self.take_side(side));
            rows.sort_by_key(BufferedJoinRow::time_ms);
            self.set_side(side, rows);
        }
        Ok(())
    }

    /// Fills an empty side with rows that are in time order.
    fn set_side(&mut self, side: usize, rows: Vec<BufferedJoinRow>) {
        self.heap_bytes += rows.iter().map(|buffered| buffered.row.allocated_bytes()).sum::<usize>();
        self.first_until_ms[side] = rows.first().map(BufferedJoinRow::time_ms);
        self.sides[side] = rows.into();
    }

    fn take_segments(&mut self) -> [SegmentList; 3] {
        let Some(segments) = self.segments.take() else { return std::array::from_fn(SegmentList::new) };
        self.heap_bytes -= segments.memory_bytes();
        segments.sides
    }

    fn set_segments(&mut self, segments: IntervalJoinSegments) {
        self.heap_bytes += segments.memory_bytes();
        self.segments = Some(Box::new(segments));
    }
}

impl KeyedStateEntry for IntervalJoinRows {
    const OWNER: &'static str = "an interval join";

    fn encode_entry(&self, out: &mut Vec<u8>) {
        if let Some(segments) = &self.segments {
            out.extend_from_slice(&SEGMENTS_MARKER);
            out.extend_from_slice(&segments.due_ms.to_le_bytes());
            segments.sides.iter().for_each(|list| list.encode(out));
        }

        let stored_sides =
            if self.sides[HELD_MATCHES].is_empty() { &self.sides[..HELD_MATCHES] } else { &self.sides[..] };
        for rows in stored_sides {
            out.extend_from_slice(&(rows.len() as u32).to_le_bytes());
            rows.iter().for_each(|row| row.encode_row(out));
        }
    }

    fn decode_entry(bytes: &mut &[u8]) -> Result<IntervalJoinRows> {
        let mut rows = IntervalJoinRows::default();
        if let Some(rest) = bytes.strip_prefix(&SEGMENTS_MARKER) {
            *bytes = rest;
            let due_ms = take_i64(bytes)?;
            let sides = [SegmentList::decode(bytes)?, SegmentList::decode(bytes)?, SegmentList::decode(bytes)?];
            rows.set_segments(IntervalJoinSegments { sides, due_ms });
        }

        for side in 0..=HELD_MATCHES {
            // The third list is stored only if it has rows.
            if side == HELD_MATCHES && bytes.is_empty() {
                break;
            }

            let row_count = take_u32(bytes)? as usize;
            if row_count > 0 {
                // Most keys are loaded to add a row, which should not double the capacity.
                rows.sides[side].reserve_exact(row_count.min(bytes.len()) + 1);
            }
            for _ in 0..row_count {
                let out_of_order = rows.insert_near_end(side, BufferedJoinRow::decode_row(bytes)?);
                rows.merge_out_of_order(side, out_of_order.into_iter().collect());
            }
        }
        Ok(rows)
    }

    fn is_empty(&self) -> bool {
        self.sides.iter().all(VecDeque::is_empty) && self.segments.is_none()
    }

    fn heap_bytes(&self) -> usize {
        self.heap_bytes + self.sides.iter().map(VecDeque::capacity).sum::<usize>() * size_of::<BufferedJoinRow>()
    }

    fn buffered_row_count(&self) -> usize {
        let in_segments = self.segments.iter().flat_map(|segments| &segments.sides).map(SegmentList::row_count);
        self.sides.iter().map(VecDeque::len).chain(in_segments).sum()
    }

    fn has_children(&self) -> bool {
        self.segments.is_some()
    }

    fn obsolete_from_ms(&self) -> Option<i64> {
        if self.segments.is_some() || !self.sides[HELD_MATCHES].is_empty() {
            return None;
        }

        let last_times_ms = self.sides.iter().zip(self.first_until_ms).filter_map(|(rows, first_ms)| {
            // The copy saves a cache miss.
            if rows.len() > 1 { rows.back().map(BufferedJoinRow::retained_until_ms) } else { first_ms }
        });
        last_times_ms.max()
    }

    fn next_timer_ms(&self) -> Option<i64> {
        let in_memory_ms = self.first_until_ms.iter().flatten().min().copied();
        let Some(segments) = &self.segments else { return in_memory_ms };
        Some(segments.due_ms.min(in_memory_ms.unwrap_or(i64::MAX)))
    }
}
