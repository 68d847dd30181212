//! The input rows that `RESAMPLE` retains for one key. The operator emits a value at evenly spaced times, the sample
//! points, so it needs only the last row before each point, and for interpolation the first row after it.

use crate::error::Result;
use crate::operator::keyed::{KeyedStateEntry, put_bytes, take_bytes, take_i64, take_u32};
use crate::operator::slice_boundaries::TimeJumps;
use std::collections::VecDeque;

/// An input row in Arrow's row format, with its time.
pub struct ResampleInputRow {
    pub time_ms: i64,
    /// The first sample point at or after the row's time.
    pub point_ms: i64,
    pub row: Box<[u8]>,
}

/// The input rows that `RESAMPLE` retains for one key, in time order. A key without rows is removed.
#[derive(Default)]
pub struct ResampleKeyState {
    rows: VecDeque<ResampleInputRow>,
    /// The next sample point to emit for the key.
    pub next_point_ms: i64,
    row_bytes: usize,
}

impl ResampleKeyState {
    /// Adds an input row. `first_point_ms` is the first sample point for which it can be used. With `keeps_first`, the
    /// first row after each sample point is retained too, for interpolation.
    #[inline]
    pub fn add_row(&mut self, input: ResampleInputRow, first_point_ms: i64, keeps_first: bool) {
        if self.rows.is_empty() {
            self.next_point_ms = first_point_ms;
            self.rows.reserve_exact(2);
        } else {
            self.next_point_ms = self.next_point_ms.min(first_point_ms);
        }

        let point_ms = input.point_ms;
        let index = self.rows.partition_point(|row| row.time_ms <= input.time_ms);
        self.row_bytes += input.row.len();
        self.rows.insert(index, input);

        self.remove_redundant_row(point_ms, keeps_first);
    }

    /// A sample point needs only the last of its rows, and with `keeps_first` also the first. After an insertion, it
    /// may have one row too many.
    #[inline]
    fn remove_redundant_row(&mut self, point_ms: i64, keeps_first: bool) {
        let first = self.rows.partition_point(|row| row.point_ms < point_ms);
        let second = first + 1;
        let third = first + 2;
        if !self.row_belongs_to_point(second, point_ms) {
            return;
        }

        // A row replaces an earlier arrival with the same time.
        let is_first_replaced = self.rows[first].time_ms == self.rows[second].time_ms;
        if is_first_replaced || !keeps_first {
            self.remove_row(first);
        } else if self.row_belongs_to_point(third, point_ms) {
            self.remove_row(second);
        }
    }

    #[inline]
    fn row_belongs_to_point(&self, index: usize, point_ms: i64) -> bool {
        self.rows.get(index).is_some_and(|row| row.point_ms == point_ms)
    }

    fn remove_row(&mut self, index: usize) {
        self.row_bytes -= self.rows.remove(index).map_or(0, |input| input.row.len());
    }

    /// Drops the rows that are not needed for `point_ms` or later points.
    #[inline]
    pub fn drop_rows_superseded_at(&mut self, point_ms: i64) {
        while self.rows.get(1).is_some_and(|second| second.time_ms <= point_ms) {
            self.remove_row(0);
        }
    }

    /// The newest row at or before the next sample point.
    pub fn row_before_next_point(&self) -> &ResampleInputRow {
        let index_after = self.rows.partition_point(|row| row.time_ms <= self.next_point_ms);
        &self.rows[index_after.saturating_sub(1)]
    }

    /// The oldest row after the next sample point, or the last row if there is none.
    pub fn row_after_next_point(&self) -> &ResampleInputRow {
        let index_after = self.rows.partition_point(|row| row.time_ms <= self.next_point_ms);
        &self.rows[index_after.min(self.rows.len() - 1)]
    }

    /// Whether the key's last row is still carried forward to the next sample point.
    pub fn has_value_at_next_point(&self, forget_after_ms: i64, jumps: &TimeJumps) -> bool {
        self.value_age_ms() <= forget_after_ms && !self.is_before_time_jump(jumps)
    }

    /// Drops the row that is no longer carried forward, and skips the sample points until the key's next row.
    pub fn skip_to_next_row(&mut self) {
        self.drop_rows_superseded_at(self.next_point_ms);
        self.remove_row(0);
        // A key without rows is removed, so its next point does not matter.
        self.next_point_ms = self.rows.front().map_or(0, |next| next.point_ms);
    }

    /// Where the next sample point lies between the rows around it, from 0 to 1. None if it is not between two rows, or
    /// they are more than `max_gap_ms` apart.
    pub fn interpolation_fraction(&self, max_gap_ms: i64) -> Option<f64> {
        let before_ms = self.row_before_next_point().time_ms;
        let after_ms = self.row_after_next_point().time_ms;
        if before_ms >= self.next_point_ms {
            return None;
        }

        // The gap is 0 if no row follows the point.
        let gap_ms = after_ms.saturating_sub(before_ms);
        if gap_ms <= 0 || gap_ms > max_gap_ms {
            return None;
        }
        Some((self.next_point_ms - before_ms) as f64 / (after_ms - before_ms) as f64)
    }

    /// Whether the next sample point lies in a gap of years between rows, which is not filled.
    pub fn is_before_time_jump(&self, jumps: &TimeJumps) -> bool {
        // A row is always used for its own point.
        if self.row_before_next_point().point_ms >= self.next_point_ms {
            return false;
        }

        let next_row = self.rows.iter().find(|row| row.time_ms > self.next_point_ms);
        jumps.is_jump_between(self.next_point_ms, next_row.map_or(i64::MAX, |row| row.time_ms))
    }

    pub fn value_age_ms(&self) -> i64 {
        self.next_point_ms.saturating_sub(self.row_before_next_point().time_ms)
    }
}

impl KeyedStateEntry for ResampleKeyState {
    const OWNER: &'static str = "a RESAMPLE";

    fn encode_entry(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.next_point_ms.to_le_bytes());
        out.extend_from_slice(&(self.rows.len() as u32).to_le_bytes());
        for ResampleInputRow { time_ms, point_ms, row } in &self.rows {
            out.extend_from_slice(&time_ms.to_le_bytes());
            out.extend_from_slice(&point_ms.to_le_bytes());
            put_bytes(row, out);
        }
    }

    fn decode_entry(bytes: &mut &[u8]) -> Result<ResampleKeyState> {
        let next_point_ms = take_i64(bytes)?;
        let mut rows = VecDeque::new();
        for _ in 0..take_u32(bytes)? {
            rows.push_back(ResampleInputRow {
                time_ms: take_i64(bytes)?,
                point_ms: take_i64(bytes)?,
                row: take_bytes(bytes)?,
            });
        }
        Ok(ResampleKeyState { row_bytes: rows.iter().map(|input| input.row.len()).sum(), rows, next_point_ms })
    }

    fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        self.rows.capacity() * size_of::<ResampleInputRow>() + self.row_bytes
    }

    fn next_timer_ms(&self) -> Option<i64> {
        (!self.is_empty()).then_some(self.next_point_ms)
    }

    fn buffered_row_count(&self) -> usize {
        self.rows.len()
    }
}
