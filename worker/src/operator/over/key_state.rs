//! The rows that an OVER window retains for one key.
//!
//! They are normally one queue in memory: the emitted rows that are still needed, then the rows that wait for event
//! time. A large key moves both kinds to segments. Frames and LAG calls, its "readers", each consume the emitted rows at
//! their own distance, so each has its own history: the rows that it needs from before the queue. A reader's row
//! indexes count from the start of its history.
//!
//! Stored row: its time (i64), length (u32) and bytes in Arrow's row format. Stored [`OverKeySegments`]: the list of
//! waiting rows, the number of histories (u32), and for each its list, the number of its loaded rows (u32) and these.

use crate::error::Result;
use crate::keys::prefetch;
use crate::operator::inline_bytes::InlineRow;
use crate::operator::keyed::{put_bytes, take_i64, take_slice, take_u32};
use crate::operator::row_format::RowFormat;
use crate::operator::time_order;
use crate::operator::time_segments::{SegmentList, SegmentRow};
use arrow_array::ArrayRef;
use std::collections::VecDeque;
use std::ops::Range;

/// A row in an OVER window's state: its time and its encoded columns.
#[derive(Clone)]
pub struct BufferedOverRow {
    pub time_ms: i64,
    pub bytes: InlineRow,
}

impl BufferedOverRow {
    pub fn memory_bytes(&self) -> usize {
        // The factor 3/2 accounts for the queue's spare capacity: it is between half full and full.
        self.bytes.allocated_bytes() + size_of::<BufferedOverRow>() * 3 / 2
    }

    pub fn decode_columns<'a>(format: &RowFormat, rows: impl IntoIterator<Item = &'a Self>) -> Result<Vec<ArrayRef>> {
        format.decode(rows.into_iter().map(|row| &*row.bytes), "cannot read the rows of an OVER window")
    }
}

impl SegmentRow for BufferedOverRow {
    fn time_ms(&self) -> i64 {
        self.time_ms
    }

    fn encoded_bytes(&self) -> usize {
        size_of::<i64>() + size_of::<u32>() + self.bytes.len()
    }

    #[inline]
    fn encode_row(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.time_ms.to_le_bytes());
        put_bytes(&self.bytes, out);
    }

    #[inline]
    fn decode_row(input: &mut &[u8]) -> Result<BufferedOverRow> {
        Ok(BufferedOverRow { time_ms: take_i64(input)?, bytes: take_slice(input)?.into() })
    }
}

/// The rows that an OVER window retains for one key.
#[derive(Default)]
pub struct OverKeyState {
    /// The queue, in time order; rows with equal times are in arrival order.
    pub rows: VecDeque<BufferedOverRow>,
    /// The number of leading rows that have been emitted.
    pub emitted_rows: usize,
    /// The event time at which the operator checks whether the key can be removed.
    pub removal_ms: Option<i64>,
    pub segments: Option<Box<OverKeySegments>>,
}

impl OverKeyState {
    /// Whether all of the key's rows have been emitted.
    pub fn has_emitted_all_rows(&self) -> bool {
        self.count_waiting_rows() == 0
    }

    pub fn count_waiting_rows(&self) -> usize {
        self.rows.len() - self.emitted_rows + self.segments.as_ref().map_or(0, |segments| segments.waiting.row_count())
    }

    /// The times of the first waiting row in the queue and of the first in segments.
    #[inline]
    pub fn iter_first_waiting_times(&self) -> impl Iterator<Item = i64> + use<> {
        let in_queue_ms = self.rows.get(self.emitted_rows).map(|row| row.time_ms);
        in_queue_ms.into_iter().chain(self.segments.as_ref().and_then(|segments| segments.waiting.first_ms()))
    }

    /// The reader's index of the queue's first row.
    #[inline]
    pub fn count_history_rows(&self, reader: usize) -> usize {
        self.segments.as_ref().map_or(0, |segments| segments.histories[reader].row_count())
    }

    /// The row with this index of the reader. None if it is only in the store.
    #[inline]
    pub fn find_row_of_reader(&self, reader: usize, index: usize) -> Option<&BufferedOverRow> {
        let Some(segments) = &self.segments else { return self.rows.get(index) };
        let history = &segments.histories[reader];
        match index.checked_sub(history.row_count()) {
            Some(queue_index) => self.rows.get(queue_index),
            None => history.loaded.get(index),
        }
    }

    /// Shrinks a queue that rows from segments have passed through. Its spare capacity is not counted as memory.
    pub fn free_spare_capacity(&mut self) {
        if self.rows.capacity() > 4 * self.rows.len() + 16 {
            self.rows.shrink_to_fit();
        }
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

    /// Prefetches the memory that buffering a row reads and writes.
    #[inline]
    pub fn prefetch_queue_end(&self) {
        if let Some(last) = self.rows.back() {
            let last = std::ptr::from_ref(last);
            prefetch(last);
            prefetch(last.wrapping_add(1));
        }
    }

    /// Prefetches the newest rows, where [`OverKeyState::find_due_rows`] starts its search.
    #[inline]
    pub fn prefetch_newest_rows(&self) {
        const PREFETCHED_ROWS: usize = 6;
        self.rows.iter().rev().take(PREFETCHED_ROWS).for_each(|row| prefetch(row));
    }
}

/// The rows of a large key that are not in its queue.
pub struct OverKeySegments {
    /// Rows that have not been emitted. They arrived before the queue's waiting rows of the same time.
    pub waiting: SegmentList,
    /// One for each frame, then one for each LAG call.
    pub histories: Vec<RowHistory>,
}

impl OverKeySegments {
    pub fn new(reader_count: usize) -> OverKeySegments {
        let histories = (1..=reader_count).map(|number| RowHistory::new(SegmentList::new(number))).collect();
        OverKeySegments { waiting: SegmentList::new(0), histories }
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.histories.iter().all(|history| history.row_count() == 0)
    }

    pub fn memory_bytes(&self) -> usize {
        let history_bytes: usize = self.histories.iter().map(RowHistory::memory_bytes).sum();
        size_of::<Self>() + self.waiting.heap_bytes() + history_bytes
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        self.waiting.encode(out);
        out.extend_from_slice(&(self.histories.len() as u32).to_le_bytes());
        for history in &self.histories {
            history.stored.encode(out);
            out.extend_from_slice(&(history.loaded.len() as u32).to_le_bytes());
            history.loaded.iter().for_each(|row| row.encode_row(out));
        }
    }

    pub fn decode(input: &mut &[u8]) -> Result<OverKeySegments> {
        let waiting = SegmentList::decode(input)?;
        let history_count = take_u32(input)? as usize;
        let mut histories = Vec::with_capacity(history_count.min(input.len()));
        for _ in 0..history_count {
            let mut history = RowHistory::new(SegmentList::decode(input)?);
            let rows = (0..take_u32(input)?).map(|_| BufferedOverRow::decode_row(input)).collect::<Result<_>>()?;
            history.append_loaded_rows(rows);
            histories.push(history);
        }
        Ok(OverKeySegments { waiting, histories })
    }
}

/// The emitted rows before a key's queue that one reader still needs.
pub struct RowHistory {
    /// The oldest rows, which the reader consumes next.
    loaded: VecDeque<BufferedOverRow>,
    /// The bytes of the loaded rows that are too long to be stored in place.
    heap_bytes: usize,
    /// The rows between the loaded ones and the queue.
    pub stored: SegmentList,
}

impl RowHistory {
    fn new(stored: SegmentList) -> RowHistory {
        RowHistory { loaded: VecDeque::new(), heap_bytes: 0, stored }
    }

    pub fn row_count(&self) -> usize {
        self.loaded.len() + self.stored.row_count()
    }

    pub fn loaded_rows(&self) -> &VecDeque<BufferedOverRow> {
        &self.loaded
    }

    pub fn loaded_bytes(&self) -> usize {
        self.loaded.len() * size_of::<BufferedOverRow>() + self.heap_bytes
    }

    pub fn append_loaded_rows(&mut self, rows: Vec<BufferedOverRow>) {
        self.heap_bytes += rows.iter().map(|row| row.bytes.allocated_bytes()).sum::<usize>();
        self.loaded.extend(rows);
    }

    /// Drops the rows before this index of the reader, which must be loaded or in the queue.
    pub fn drop_rows_before(&mut self, index: usize) {
        let dropped_rows = self.loaded.drain(..index.min(self.row_count()));
        self.heap_bytes -= dropped_rows.map(|row| row.bytes.allocated_bytes()).sum::<usize>();
        if self.loaded.capacity() > 4 * self.loaded.len() {
            self.loaded.shrink_to_fit();
        }
    }

    fn memory_bytes(&self) -> usize {
        let loaded_bytes = self.loaded.capacity() * size_of::<BufferedOverRow>() + self.heap_bytes;
        size_of::<Self>() + loaded_bytes + self.stored.heap_bytes()
    }
}
