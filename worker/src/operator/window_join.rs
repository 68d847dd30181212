//! The window join: joins two windowed inputs on equal windows and equal keys.
//!
//! Window bounds are in the local time of the windows' time zone, so watermarks are converted before they are compared.
//! A chunk is one state store entry: rows of one input, window and key group. Arrays of two hold left, then right.
//!
//! Both sides are buffered per window until the watermark passes the window's last millisecond. The window is then
//! joined once, in order of window end, and dropped. Rows for a window that has fired are counted as late. Spilled
//! state is read back in blocks of one key group, so a window may be larger than memory.

use super::{OperatorContext, PlanFacts, RestoredTime, StreamOperator, TimeStatus, UntimelyRowCounts};
use crate::error::{Error, ErrorContext, Result};
use crate::expr::{CompiledExpr, EvalContext};
use crate::state::{CONTINUE_SCAN, KeyedStateStore, StateStoreKind};
use crate::time::{IdleEventTime, WindowTimeZone};
use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMillisecondType;
use arrow_array::{Array, RecordBatch, UInt32Array};
use arrow_schema::{DataType as Arrow, TimeUnit};
use ef_columns::select::take_record_batch;
use ef_proto::checkpoint::StateSummary;
use ef_proto::plan;
use ef_proto::schema::Schema;
use pairs::{WindowHashJoin, WindowJoinFilter};
use side::{ParsedStoreKey, WindowId, WindowJoinCodec, WindowJoinSide, WindowJoinStoreKey, parse_store_key};
use spilled::SpilledKeyGroup;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;

mod pairs;
mod partitions;
mod side;
mod spilled;
#[cfg(test)]
mod tests;

const NO_WATERMARK: i64 = i64::MIN;

const LEFT: usize = 0;
const RIGHT: usize = 1;

/// Joins two windowed inputs on equal windows and equal keys.
pub struct WindowJoinOperator {
    hash_join: WindowHashJoin,
    codecs: [WindowJoinCodec; 2],
    /// (start, end) columns of each input.
    window_columns: [(usize, usize); 2],
    windows: BTreeMap<WindowId, [WindowJoinSide; 2]>,
    key_groups: Range<u16>,
    store_kind: StateStoreKind,
    memory_share: usize,
    /// Converts instants to the local time in which windows are measured.
    time_zone: WindowTimeZone,
    /// Windows whose last millisecond is at or before this local time have fired. It follows the watermark, but also
    /// the clock while the input is idle.
    fired_until_local_ms: i64,
    /// The input's latest watermark, as an instant.
    input_watermark: i64,
    /// Estimates from the clock how far event time has advanced while the input is idle.
    idle_time: IdleEventTime,
    untimely: UntimelyRowCounts,
    /// The sequence number of the next chunk of rows that is written to the state store.
    next_sequence: u64,
    /// The store keys of fired windows, to be deleted at the next write.
    pending_deletes: Vec<WindowJoinStoreKey>,
    /// A reused buffer of (window, row index) pairs for one batch.
    rows_by_window: Vec<(WindowId, u32)>,
}

impl WindowJoinOperator {
    pub fn new(
        spec: &plan::WindowJoin,
        left: &Schema,
        right: &Schema,
        max_parallelism: u16,
        key_groups: Range<u16>,
    ) -> Result<WindowJoinOperator> {
        let pair_schema = Schema::new(left.fields.iter().chain(&right.fields).cloned().collect());
        let filter = match &spec.filter {
            None => None,
            Some(expr) => {
                let mut condition = CompiledExpr::compile(expr, &pair_schema)?;
                let filter: WindowJoinFilter =
                    Box::new(move |batch, now_ms| condition.passes(batch, &EvalContext::at(now_ms)));
                Some(filter)
            }
        };

        let (left_keys, right_keys): (Vec<_>, Vec<_>) = spec.keys.iter().copied().unzip();
        let left = left.to_arrow();
        let right = right.to_arrow();

        Ok(WindowJoinOperator {
            codecs: [
                WindowJoinCodec::new(
                    LEFT as u8,
                    partitioning_columns(&left_keys, spec.left_window),
                    left.clone(),
                    max_parallelism,
                )?,
                WindowJoinCodec::new(
                    RIGHT as u8,
                    partitioning_columns(&right_keys, spec.right_window),
                    right.clone(),
                    max_parallelism,
                )?,
            ],
            hash_join: WindowHashJoin::new(spec.kind, [left_keys, right_keys], filter, left, right)?,
            window_columns: [spec.left_window, spec.right_window],
            windows: BTreeMap::new(),
            key_groups,
            store_kind: StateStoreKind::Memory,
            memory_share: usize::MAX,
            fired_until_local_ms: NO_WATERMARK,
            input_watermark: NO_WATERMARK,
            idle_time: IdleEventTime::default(),
            time_zone: WindowTimeZone::from_name(spec.zone.as_deref())?,
            untimely: UntimelyRowCounts::default(),
            next_sequence: 0,
            pending_deletes: Vec::new(),
            rows_by_window: Vec::new(),
        })
    }

    pub fn with_facts(mut self, facts: &PlanFacts<'_>) -> Self {
        self.idle_time = facts.idle_time;
        self
    }

    /// Buffers a batch whose rows belong to several windows. `starts` and `ends` are each row's window bounds.
    fn split_by_window_and_buffer(
        &mut self,
        input: usize,
        batch: &RecordBatch,
        starts: &[i64],
        ends: &[i64],
    ) -> Result<()> {
        let mut rows_by_window = std::mem::take(&mut self.rows_by_window);
        rows_by_window.clear();
        let windows = ends.iter().zip(starts).map(|(&end_ms, &start_ms)| WindowId { end_ms, start_ms });
        rows_by_window.extend(windows.zip(0u32..));
        rows_by_window.sort_unstable();

        for window_rows in rows_by_window.chunk_by(|(window, _), (next_window, _)| window == next_window) {
            let (window, _) = window_rows[0];
            let row_indexes = UInt32Array::from_iter_values(window_rows.iter().map(|(_, row)| *row));
            let rows = take_record_batch(batch, &row_indexes)
                .internal(|| "cannot split a join's input rows by window".into())?;
            self.buffer_rows(window, input, rows)?;
        }

        self.rows_by_window = rows_by_window;
        Ok(())
    }

    fn buffer_rows(&mut self, window: WindowId, input: usize, batch: RecordBatch) -> Result<()> {
        // The watermark has passed the window's last millisecond, so the rows are late.
        if window.has_ended_by(self.fired_until_local_ms) {
            self.untimely.count_late(batch.num_rows() as u64, window.end_ms, self.fired_until_local_ms);
            return Ok(());
        }
        self.windows.entry(window).or_default()[input].push(batch)
    }

    /// Writes the unstored rows to the store. With `should_evict`, also frees the stored rows' memory.
    fn write_to_store(&mut self, store: &mut dyn KeyedStateStore, should_evict: bool) -> Result<()> {
        for key in self.pending_deletes.drain(..) {
            store.delete(&key)?;
        }

        for (window, sides) in &mut self.windows {
            for (side, codec) in sides.iter_mut().zip(&mut self.codecs) {
                for batch in std::mem::take(&mut side.unwritten_batches) {
                    let stored_chunks = &mut side.stored_chunks;
                    codec.write_chunks(&batch, *window, &mut self.next_sequence, store, |key_group, sequence| {
                        stored_chunks.push((key_group, sequence))
                    })?;
                    side.written_batches.push(batch);
                }
                if should_evict {
                    side.evict_written_rows();
                }
            }
        }
        Ok(())
    }

    /// A memory store needs all rows at every checkpoint, so they never count as written.
    fn write_all_rows(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        let mut sequence = 0;
        for (window, sides) in &self.windows {
            for (side, codec) in sides.iter().zip(&mut self.codecs) {
                for batch in &side.unwritten_batches {
                    codec.write_chunks(batch, *window, &mut sequence, store, |_, _| {})?;
                }
            }
        }
        Ok(())
    }

    /// Restores the watermark, and the time up to which windows have fired, from all subtasks' blobs.
    fn restore_event_time(&mut self, blobs: &[Vec<u8>]) -> Result<()> {
        let mut watermarks = Vec::new();
        for blob in blobs {
            watermarks.push(decode_watermark(blob)?);
        }

        // While the input is idle, each subtask fires only the windows for which it has rows, so the subtasks' times
        // can differ. Take the highest, so that no window is joined a second time.
        self.fired_until_local_ms = watermarks.iter().copied().max().unwrap_or(NO_WATERMARK);
        self.input_watermark = match watermarks.into_iter().min() {
            None | Some(NO_WATERMARK) => NO_WATERMARK,
            Some(lowest) => self.time_zone.local_to_instant(lowest),
        };
        Ok(())
    }

    /// Loads the rows from a memory store. Of a disk store, it only notes which chunks exist.
    fn restore_windows(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        let from = self.key_groups.start.to_be_bytes();
        let to = self.key_groups.end.to_be_bytes();
        let mut chunks_by_side: HashMap<(WindowId, u8), Vec<u8>> = HashMap::new();
        store.scan(&from, &to, &mut |key, value| {
            let ParsedStoreKey { key_group, side, window, sequence } = parse_store_key(key)?;
            match self.store_kind {
                StateStoreKind::Memory => chunks_by_side.entry((window, side)).or_default().extend_from_slice(value),
                StateStoreKind::Disk => {
                    let rows = &mut self.windows.entry(window).or_default()[usize::from(side)];
                    rows.stored_chunks.push((key_group, sequence));
                    rows.has_evicted_rows = true;
                    self.next_sequence = self.next_sequence.max(sequence + 1);
                }
            }
            Ok(CONTINUE_SCAN)
        })?;

        for ((window, side), chunks) in chunks_by_side {
            for batch in self.codecs[usize::from(side)].decode_chunks(&chunks)? {
                self.windows.entry(window).or_default()[usize::from(side)].push(batch)?;
            }
        }
        Ok(())
    }

    /// Fires, in order, every window whose last millisecond is `time` or before.
    fn fire_ended_windows(&mut self, time: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        while let Some(entry) = self.windows.first_entry() {
            let window = *entry.key();
            if !window.has_ended_by(time) {
                break;
            }

            let mut sides = entry.remove();
            if sides.iter().any(|side| side.has_evicted_rows) {
                self.fire_spilled_window(window, &mut sides, context)?;
            } else {
                let [left, right] = &mut sides;
                let left = left.take_rows(&self.codecs[LEFT].schema)?;
                let right = right.take_rows(&self.codecs[RIGHT].schema)?;
                self.hash_join.join_and_emit(&left, &right, context.now_ms, context.out)?;
            }

            self.schedule_chunk_deletes(window, &sides);
        }
        Ok(())
    }

    /// Joins a partly spilled window: writes its remaining rows to the store, and reads all back one key group at a
    /// time.
    fn fire_spilled_window(
        &mut self,
        window: WindowId,
        sides: &mut [WindowJoinSide; 2],
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        for (side, codec) in sides.iter_mut().zip(&mut self.codecs) {
            for batch in std::mem::take(&mut side.unwritten_batches) {
                let stored_chunks = &mut side.stored_chunks;
                codec.write_chunks(&batch, window, &mut self.next_sequence, context.store, |key_group, sequence| {
                    stored_chunks.push((key_group, sequence))
                })?;
            }
            side.written_batches = Vec::new();
        }

        let key_groups: BTreeSet<u16> =
            sides.iter().flat_map(|side| &side.stored_chunks).map(|(key_group, _)| *key_group).collect();
        for key_group in key_groups {
            let rows = SpilledKeyGroup { codecs: &self.codecs, window, key_group, block_bytes: self.memory_share / 8 };
            rows.join_and_emit(&mut self.hash_join, context)?;
        }
        Ok(())
    }

    fn schedule_chunk_deletes(&mut self, window: WindowId, sides: &[WindowJoinSide; 2]) {
        for (side, codec) in sides.iter().zip(&self.codecs) {
            self.pending_deletes.extend(
                side.stored_chunks
                    .iter()
                    .map(|(key_group, sequence)| codec.encode_store_key(*key_group, window, *sequence)),
            );
        }
    }

    fn oldest_buffered_ms(&self) -> Option<i64> {
        // A window's end is exclusive, so it fires at the millisecond before.
        self.windows.keys().next().map(|window| self.time_zone.local_to_instant(window.end_ms - 1))
    }

    fn windows_closed_until_ms(&self) -> Option<i64> {
        // Add one to turn a window's last millisecond into its exclusive end.
        (self.fired_until_local_ms > NO_WATERMARK)
            .then(|| self.time_zone.local_to_instant(self.fired_until_local_ms).saturating_add(1))
    }
}

impl StreamOperator for WindowJoinOperator {
    fn on_batch(&mut self, input: usize, batch: RecordBatch, _context: &mut OperatorContext<'_>) -> Result<()> {
        if batch.num_rows() == 0 {
            return Ok(());
        }

        let (start, end) = self.window_columns[input];
        let starts = read_window_bounds(&batch, start)?;
        let ends = read_window_bounds(&batch, end)?;
        let first_window = WindowId { end_ms: ends[0], start_ms: starts[0] };

        // Fast path: upstream aggregates fire window by window, so most batches belong to a single window.
        if starts.iter().all(|start| *start == first_window.start_ms)
            && ends.iter().all(|end| *end == first_window.end_ms)
        {
            return self.buffer_rows(first_window, input, batch);
        }

        self.split_by_window_and_buffer(input, &batch, starts, ends)
    }

    fn time_status(&self) -> TimeStatus {
        TimeStatus {
            oldest_buffered_ms: self.oldest_buffered_ms(),
            windows_closed_until_ms: self.windows_closed_until_ms(),
            needs_clock_ticks: self.idle_time.is_idle(),
            watermark_to_store: Some(self.input_watermark),
            untimely: self.untimely,
            ..TimeStatus::default()
        }
    }

    fn may_hold_result_at(&self, _time: i64) -> bool {
        true
    }

    fn on_watermark(&mut self, watermark: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        self.idle_time.end_idle_period();
        self.input_watermark = self.input_watermark.max(watermark);
        self.fired_until_local_ms = self.fired_until_local_ms.max(self.time_zone.watermark_to_local(watermark));
        self.fire_ended_windows(self.fired_until_local_ms, context)
    }

    fn on_input_idle(&mut self, since_ms: Option<i64>) {
        self.idle_time.begin_idle_period(since_ms);
    }

    /// While the input is idle, fires the windows that have ended by the clock; later rows for them are late.
    fn on_clock(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        let Some(time) = self.idle_time.extrapolate_event_time(self.input_watermark, context.now_ms) else {
            return Ok(());
        };
        let time = self.time_zone.watermark_to_local(time);
        // Advance only to the last millisecond of a window that has rows, so that later windows still accept rows.
        if let Some(last_ended) = self.windows.keys().take_while(|window| window.has_ended_by(time)).last() {
            self.fired_until_local_ms = self.fired_until_local_ms.max(last_ended.end_ms - 1);
        }
        self.fire_ended_windows(self.fired_until_local_ms, context)
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        match self.store_kind {
            StateStoreKind::Disk => {
                let should_evict = false;
                self.write_to_store(store, should_evict)?;
            }
            StateStoreKind::Memory => self.write_all_rows(store)?,
        }
        Ok(self.fired_until_local_ms.to_le_bytes().to_vec())
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        self.store_kind = store.kind();
        self.restore_event_time(blobs)?;
        self.restore_windows(store)?;
        store.forget_restored();
        Ok(())
    }

    fn restore_time(&mut self, restored: RestoredTime) {
        if let Some(watermark) = restored.watermark {
            self.input_watermark = watermark;
        }

        if restored.clock_ms.is_some_and(|now_ms| ef_proto::clock::is_ahead(self.input_watermark, now_ms)) {
            self.fired_until_local_ms = NO_WATERMARK;
            self.input_watermark = NO_WATERMARK;
        }
    }

    fn set_memory_share(&mut self, bytes: usize) {
        self.memory_share = bytes;
    }

    fn spill(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        let should_evict = true;
        self.write_to_store(store, should_evict)
    }

    fn state_summary(&self) -> Option<StateSummary> {
        let rows: usize = self.windows.values().flatten().map(WindowJoinSide::row_count).sum();
        let at_least = self.windows.values().flatten().any(|side| side.has_evicted_rows);
        Some(StateSummary { rows: rows as u64, at_least, ..StateSummary::default() })
    }

    fn memory_bytes(&self) -> usize {
        let mut bytes = self.pending_deletes.len() * size_of::<WindowJoinStoreKey>();
        for side in self.windows.values().flatten() {
            bytes += side.bytes + side.stored_chunks.len() * size_of::<(u16, u64)>() + size_of::<WindowJoinSide>();
        }
        bytes
    }
}

/// A window column in milliseconds.
fn read_window_bounds(batch: &RecordBatch, column: usize) -> Result<&[i64]> {
    let array = batch.column(column);
    if !matches!(array.data_type(), Arrow::Timestamp(TimeUnit::Millisecond, _)) {
        return Err(Error::invalid(format!("a window's bound must be TIMESTAMP(3), found {}", array.data_type())));
    }
    if array.null_count() > 0 {
        return Err(Error::invalid(format!(
            "column `{}` is NULL in a row that reached a window join; a row can be joined only if it belongs \
             to a window",
            batch.schema_ref().field(column).name()
        )));
    }
    Ok(array.as_primitive::<TimestampMillisecondType>().values())
}

/// Rows are stored under the key group by which they were partitioned, or a restore would assign them to another
/// subtask. Without join keys, they are partitioned by window.
fn partitioning_columns(key_columns: &[usize], (window_start, window_end): (usize, usize)) -> Vec<usize> {
    if key_columns.is_empty() { vec![window_start, window_end] } else { key_columns.to_vec() }
}

fn decode_watermark(blob: &[u8]) -> Result<i64> {
    let bytes = blob.try_into().map_err(|_| {
        Error::corrupt(format!("a window join's state is {} bytes, not 8: the checkpoint is damaged", blob.len()))
    })?;
    Ok(i64::from_le_bytes(bytes))
}
