//! Moves the rows of an OVER window's large keys to segments in the disk store, and loads them shortly before they are
//! emitted, exit a frame or are read by LAG. `key_state` explains a key's queue, readers and histories.
//!
//! A frame's accumulators include the rows of its history, but MIN and MAX keep only the extreme of each stored segment.

use super::OverWindowOperator;
use super::key_state::{BufferedOverRow, OverKeySegments, OverKeyState, RowHistory};
use super::stored::OverWindowValues;
use crate::error::Result;
use crate::frame::BATCH_BYTES;
use crate::operator::search_from_end::partition_point_from_start;
use crate::operator::state::AnyKeyedState;
use crate::operator::time_order;
use crate::operator::time_segments::{SegmentLimits, SegmentList, SegmentRow, SegmentStore};
use crate::state::KeyedStateStore;
use ef_proto::plan::FrameUnit;

/// The most bytes that are loaded from one list for one output batch.
const LOADED_BYTES_MAX: usize = BATCH_BYTES / 2;

/// The most rows of the queue that are moved for each waiting row that is loaded in front of them.
const MOVES_PER_LOADED_ROW_MAX: usize = if cfg!(test) { 2 } else { 16 };

impl OverWindowOperator {
    pub(super) fn segment_limits(&self) -> SegmentLimits {
        SegmentLimits::new(self.memory_share, self.state.keys().len() * self.state.values.reader_count().max(1))
    }

    pub(super) fn open_segment_store<'a>(&self, slot: u32, store: &'a mut dyn KeyedStateStore) -> SegmentStore<'a> {
        SegmentStore::new(self.state.keys(), slot, self.segment_limits(), store)
    }

    /// Moves large keys' rows to segments, and evicts keys if that does not free half of the memory.
    pub(super) fn spill_rows_and_keys(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        let target_bytes = self.state.memory_bytes().min(self.memory_share) / 2;
        if self.state.keys().is_on_disk() {
            self.move_keys_to_segments(|_| true, store)?;
        }

        if self.state.memory_bytes() <= target_bytes { Ok(()) } else { self.state.spill(store) }
    }

    /// Moves the emitted and the waiting rows of the selected keys to segments, unless they are few.
    pub(super) fn move_keys_to_segments(
        &mut self,
        is_selected: fn(&OverKeyState) -> bool,
        store: &mut dyn KeyedStateStore,
    ) -> Result<()> {
        let limits = self.segment_limits();
        for slot in 0..self.state.values.keys.len() as u32 {
            let key = &self.state.values.keys[slot as usize];
            if !is_selected(key) {
                continue;
            }

            // The last emitted row stays, because its time decides which rows are late and when the key expires.
            let old_rows = key.emitted_rows.saturating_sub(1);
            let first_waiting_row = key.emitted_rows;
            let moves_old_rows = limits.fills_segment(key.rows.range(..old_rows));
            let moves_waiting_rows = limits.fills_segment(key.rows.range(first_waiting_row..));
            if !moves_old_rows && !moves_waiting_rows {
                continue;
            }

            self.has_used_segments = true;
            self.state.mark_dirty(slot);
            let mut store = self.open_segment_store(slot, store);
            let values = &mut self.state.values;
            values.unschedule_key(slot);

            let mut segments = values.take_segments(slot);
            if moves_waiting_rows {
                values.store_waiting_rows(slot, first_waiting_row, &mut segments.waiting, &mut store)?;
            }
            if moves_old_rows {
                values.move_rows_to_histories(slot, old_rows, &mut segments, &mut store)?;
            }
            values.set_segments(slot, segments);

            values.keys[slot as usize].rows.shrink_to_fit();
            values.schedule_key(slot);
        }
        Ok(())
    }

    /// Moves all rows from segments to memory, for a store that does not retain its entries.
    pub(super) fn load_all_segments(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        for slot in 0..self.state.values.keys.len() as u32 {
            if self.state.values.keys[slot as usize].segments.is_some() {
                let mut store = self.open_segment_store(slot, store);
                self.state.values.load_whole_key(slot, &mut store)?;
            }
        }
        Ok(())
    }
}

impl OverWindowValues {
    /// Loads what a key with segments needs to emit its rows up to the returned time. That is `until_ms`, or an earlier
    /// time if there is too much to load. The caller must then emit those rows.
    pub(super) fn load_rows_to_emit(&mut self, slot: u32, until_ms: i64, store: &mut SegmentStore<'_>) -> Result<i64> {
        let mut segments = self.take_segments(slot);
        let mut until_ms = self.load_waiting_rows(slot, until_ms, &mut segments.waiting, store)?;
        for (reader, history) in segments.histories[..self.frames.len()].iter_mut().enumerate() {
            until_ms = self.load_rows_exiting_by_time(slot, reader, until_ms, history, store)?;
        }

        // The other readers consume at most one row for each emitted row.
        let due_end = self.keys[slot as usize].find_due_rows(until_ms).end;
        for (reader, history) in segments.histories.iter_mut().enumerate() {
            let Some(retained_rows) = self.count_rows_retained_by(reader) else { continue };
            let consumed_rows = (history.row_count() + due_end).saturating_sub(retained_rows);
            while history.loaded_rows().len() < consumed_rows && !history.stored.is_empty() {
                self.load_next_segment(slot, reader, history, store)?;
            }
        }

        self.set_segments(slot, segments);
        Ok(until_ms)
    }

    /// Drops the rows that the readers have consumed from their histories. The queue now has this many emitted rows.
    pub(super) fn trim_histories(&mut self, slot: u32, emitted_rows: usize) {
        let mut segments = self.take_segments(slot);
        let (frame_histories, lag_histories) = segments.histories.split_at_mut(self.frames.len());

        for (frame, history) in self.frames.iter_mut().zip(frame_histories) {
            // While the frame slid, its start counted from the start of its history.
            let frame_start = frame.first_needed_row(slot).unwrap_or(0);
            frame.shift_frame_start(slot, history.row_count());
            history.drop_rows_before(frame_start);
        }
        for (offset, history) in self.lag_offsets.iter().zip(lag_histories) {
            history.drop_rows_before((history.row_count() + emitted_rows).saturating_sub(*offset));
        }
        self.set_segments(slot, segments);
    }

    /// How many emitted rows a LAG call or a bounded ROWS frame needs. None for other readers.
    fn count_rows_retained_by(&self, reader: usize) -> Option<usize> {
        match self.frames.get(reader) {
            Some(frame) => frame.preceding_in(FrameUnit::Rows).map(|rows| (rows as usize).saturating_add(1)),
            None => Some(self.lag_offsets[reader - self.frames.len()]),
        }
    }

    /// Moves the queue's waiting rows from index `start` on to segments.
    fn store_waiting_rows(
        &mut self,
        slot: u32,
        start: usize,
        waiting: &mut SegmentList,
        store: &mut SegmentStore<'_>,
    ) -> Result<()> {
        let queue = &mut self.keys[slot as usize].rows;
        // Copying the shorter part keeps a huge queue from being in memory twice.
        let rows = if start < queue.len() / 2 {
            let remaining_rows = queue.drain(..start).collect();
            std::mem::replace(queue, remaining_rows)
        } else {
            queue.split_off(start)
        };

        self.row_bytes -= rows.iter().map(BufferedOverRow::memory_bytes).sum::<usize>();
        waiting.insert_rows(rows, store)
    }

    /// Moves the queue's first rows to the histories of the readers that need them.
    fn move_rows_to_histories(
        &mut self,
        slot: u32,
        row_count: usize,
        segments: &mut OverKeySegments,
        store: &mut SegmentStore<'_>,
    ) -> Result<()> {
        let key = &mut self.keys[slot as usize];
        let moved_rows = &key.rows.make_contiguous()[..row_count];

        for (reader, history) in segments.histories.iter_mut().enumerate() {
            let first_needed_row = match self.frames.get(reader) {
                Some(frame) => frame.first_needed_row(slot).unwrap_or(row_count),
                None => key.emitted_rows.saturating_sub(self.lag_offsets[reader - self.frames.len()]),
            };
            let rows = &moved_rows[first_needed_row.min(row_count)..];
            if history.stored.is_empty() && !store.limits.fills_segment(history.loaded_rows().iter().chain(rows)) {
                history.append_loaded_rows(rows.to_vec());
                continue;
            }

            for rows in store.limits.split_rows(rows) {
                history.stored.append_segment(rows, store)?;
                if let Some(frame) = self.frames.get_mut(reader)
                    && frame.accumulators.has_collapsible_extremes()
                {
                    frame
                        .accumulators
                        .collapse_to_extremes(slot, &BufferedOverRow::decode_columns(&self.row_format, rows)?)?;
                }
            }
        }

        self.drop_emitted_rows(slot, row_count);
        Ok(())
    }

    fn load_next_segment(
        &mut self,
        slot: u32,
        reader: usize,
        history: &mut RowHistory,
        store: &mut SegmentStore<'_>,
    ) -> Result<()> {
        let mut rows = Vec::new();
        history.stored.take_from_first_segment(i64::MAX, &mut rows, store)?;
        if let Some(frame) = self.frames.get_mut(reader)
            && frame.accumulators.has_collapsible_extremes()
        {
            frame.accumulators.expand_extremes(slot, &BufferedOverRow::decode_columns(&self.row_format, &rows)?)?;
        }

        history.append_loaded_rows(rows);
        Ok(())
    }

    /// Moves due rows from segments to the queue. Returns the time up to which the queue has all due rows.
    fn load_waiting_rows(
        &mut self,
        slot: u32,
        until_ms: i64,
        waiting: &mut SegmentList,
        store: &mut SegmentStore<'_>,
    ) -> Result<i64> {
        let mut rows: Vec<BufferedOverRow> = Vec::new();
        while waiting.first_ms().is_some_and(|first_ms| first_ms <= until_ms)
            && store.read_bytes < store.limits.read_bytes.min(LOADED_BYTES_MAX)
        {
            waiting.take_from_first_segment(i64::MAX, &mut rows, store)?;
        }

        let Some(last_ms) = rows.last().map(BufferedOverRow::time_ms) else { return Ok(until_ms) };
        // Rows of equal time are loaded together, so that they keep their order.
        rows.append(&mut waiting.take_rows_until(last_ms, store)?);

        let key = &self.keys[slot as usize];
        let first_newer_row = key.find_due_rows(last_ms).end;
        if key.rows.len() - first_newer_row > MOVES_PER_LOADED_ROW_MAX * rows.len() {
            self.store_waiting_rows(slot, first_newer_row, waiting, store)?;
        }

        self.merge_waiting_rows(slot, rows);
        Ok(waiting.first_ms().map_or(until_ms, |first_ms| until_ms.min(first_ms - 1)))
    }

    /// Merges rows from segments into the queue, before its waiting rows of the same time.
    fn merge_waiting_rows(&mut self, slot: u32, rows: Vec<BufferedOverRow>) {
        let Some(first_ms) = rows.first().map(BufferedOverRow::time_ms) else { return };
        self.row_bytes += rows.iter().map(BufferedOverRow::memory_bytes).sum::<usize>();

        let key = &mut self.keys[slot as usize];
        let start = partition_point_from_start(key.rows.len(), |row| {
            row < key.emitted_rows || key.rows[row].time_ms < first_ms
        });
        let displaced_rows = key.rows.drain(start..).collect();
        key.rows.extend(rows);
        time_order::merge_by_time_from_index(&mut key.rows, start, displaced_rows, BufferedOverRow::time_ms);
    }

    /// For a bounded RANGE frame, loads the rows that exit it while the rows up to the returned time are emitted.
    fn load_rows_exiting_by_time(
        &mut self,
        slot: u32,
        reader: usize,
        until_ms: i64,
        history: &mut RowHistory,
        store: &mut SegmentStore<'_>,
    ) -> Result<i64> {
        let Some(preceding_ms) = self.frames[reader].preceding_in(FrameUnit::Range) else { return Ok(until_ms) };
        let key = &self.keys[slot as usize];
        let due_rows = key.find_due_rows(until_ms);
        if due_rows.is_empty() {
            return Ok(until_ms);
        }

        // Where the frames of the first and of the last due row start.
        let first_start_ms = key.rows[due_rows.start].time_ms.saturating_sub_unsigned(preceding_ms);
        let last_start_ms = key.rows[due_rows.end - 1].time_ms.saturating_sub_unsigned(preceding_ms);

        while let Some(stored_ms) = history.stored.first_ms()
            && stored_ms < last_start_ms
        {
            if history.loaded_bytes() >= store.limits.read_bytes.min(LOADED_BYTES_MAX) {
                if stored_ms >= first_start_ms {
                    return Ok(stored_ms.saturating_add_unsigned(preceding_ms));
                }

                // After a gap in time, a single row makes more rows exit than fit in memory.
                let exiting_rows = history.loaded_rows().iter().take_while(|row| row.time_ms < first_start_ms);
                let row_count = exiting_rows.clone().count();
                let columns = BufferedOverRow::decode_columns(&self.row_format, exiting_rows)?;
                self.frames[reader].update_accumulators(&vec![slot; row_count], &columns, &vec![-1; row_count])?;
                history.drop_rows_before(row_count);
            }
            self.load_next_segment(slot, reader, history, store)?;
        }
        Ok(until_ms)
    }

    fn load_whole_key(&mut self, slot: u32, store: &mut SegmentStore<'_>) -> Result<()> {
        let mut segments = self.take_segments(slot);
        self.merge_waiting_rows(slot, segments.waiting.take_rows_until(i64::MAX, store)?);

        // All histories end at the queue, so the longest contains the others.
        if let Some(history) = segments.histories.iter_mut().max_by_key(|history| history.row_count()) {
            let mut rows = history.loaded_rows().clone();
            rows.extend(history.stored.take_rows_until::<BufferedOverRow>(i64::MAX, store)?);
            self.row_bytes += rows.iter().map(BufferedOverRow::memory_bytes).sum::<usize>();

            let key = &mut self.keys[slot as usize];
            key.emitted_rows += rows.len();
            rows.append(&mut key.rows);
            key.rows = rows;
        }

        self.frames.iter_mut().filter(|frame| frame.is_bounded()).for_each(|frame| frame.reset(slot));
        self.restore_frames(slot)
    }
}
