//! The rows that an interval join buffers for one key.
//!
//! Stored entry: for the left rows, the right rows and any held matches, their number (u32), then for each row its
//! expiry time (i64), whether it has matched (u32), and its length-prefixed bytes in Arrow's row format.

use crate::error::Result;
use crate::operator::inline_bytes::InlineBytes;
use crate::operator::keyed::{KeyedStateEntry, put_bytes, take_i64, take_slice, take_u32};
use crate::operator::search_from_end::partition_point_from_start;
use crate::operator::time_order;
use std::collections::VecDeque;

/// The indexes of the two inputs in [`IntervalJoinRows::sides`].
pub const LEFT: usize = 0;
pub const RIGHT: usize = 1;
/// The index of the joined rows that are held back, so that they are emitted in time order with the unmatched rows.
pub const HELD_MATCHES: usize = 2;

/// Rows up to this size need no allocation of their own.
const INLINE_ROW_BYTES: usize = 46;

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

/// The buffered left and right rows of one key in an interval join, in time order; rows with equal times are in arrival
/// order.
#[derive(Default)]
pub struct IntervalJoinRows {
    /// The left rows, the right rows, and the output rows at [`HELD_MATCHES`], which are stored only if there are any.
    pub sides: [VecDeque<BufferedJoinRow>; 3],
    /// A copy of `until_ms` of each side's first row. Reading the row itself would cost a cache miss for each change.
    pub first_until_ms: [Option<i64>; 3],
    /// The bytes of the rows that are too long to be stored in place.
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
}

impl KeyedStateEntry for IntervalJoinRows {
    const OWNER: &'static str = "an interval join";

    fn encode_entry(&self, out: &mut Vec<u8>) {
        let stored_sides =
            if self.sides[HELD_MATCHES].is_empty() { &self.sides[..HELD_MATCHES] } else { &self.sides[..] };
        for rows in stored_sides {
            out.extend_from_slice(&(rows.len() as u32).to_le_bytes());
            for BufferedJoinRow { until_ms, has_matched, row } in rows {
                out.extend_from_slice(&until_ms.to_le_bytes());
                out.extend_from_slice(&u32::from(*has_matched).to_le_bytes());
                put_bytes(row, out);
            }
        }
    }

    fn decode_entry(bytes: &mut &[u8]) -> Result<IntervalJoinRows> {
        let mut rows = IntervalJoinRows::default();
        for side in 0..=HELD_MATCHES {
            // The third list is stored only if it has rows.
            if side == HELD_MATCHES && bytes.is_empty() {
                break;
            }
            for _ in 0..take_u32(bytes)? {
                let until_ms = take_i64(bytes)?;
                let has_matched = take_u32(bytes)? == 1;
                let out_of_order = rows
                    .insert_near_end(side, BufferedJoinRow { until_ms, has_matched, row: take_slice(bytes)?.into() });
                rows.merge_out_of_order(side, out_of_order.into_iter().collect());
            }
        }
        Ok(rows)
    }

    fn is_empty(&self) -> bool {
        self.sides.iter().all(VecDeque::is_empty)
    }

    fn heap_bytes(&self) -> usize {
        self.heap_bytes + self.sides.iter().map(VecDeque::capacity).sum::<usize>() * size_of::<BufferedJoinRow>()
    }

    fn buffered_row_count(&self) -> usize {
        self.sides.iter().map(VecDeque::len).sum()
    }

    fn next_timer_ms(&self) -> Option<i64> {
        self.first_until_ms.iter().flatten().min().copied()
    }
}
