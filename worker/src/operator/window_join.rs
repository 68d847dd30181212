//! The window join: joins two windowed inputs on equal windows and equal keys.
//!
//! Both sides are buffered per window until the watermark passes the window's last millisecond. The window is then
//! joined once, in order of window end, and dropped. Rows for a window that has fired are counted as late. Spilled
//! state is read back one key group at a time, so a window may be larger than memory.

use super::{OperatorContext, StreamOperator, UntimelyRowCounts};
use crate::error::{Error, ErrorContext, Result};
use crate::expr::{CompiledExpr, EvalContext};
use crate::state::{KeyedStateStore, StateStoreKind};
use crate::time::{IdleEventTime, WindowTimeZone};
use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMillisecondType;
use arrow_array::{Array, RecordBatch, UInt32Array};
use arrow_schema::{DataType as Arrow, TimeUnit};
use arrow_select::concat::concat_batches;
use ef_columns::select::take_record_batch;
use ef_proto::checkpoint::StateSummary;
use ef_proto::plan;
use ef_proto::schema::Schema;
use pairs::{WindowHashJoin, WindowJoinFilter};
use side::{WindowId, WindowJoinCodec, WindowJoinSide, WindowJoinStoreKey, parse_key};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;

mod pairs;
mod side;
#[cfg(test)]
mod tests;

/// Joins two windowed inputs on equal windows and equal keys.
pub struct WindowJoinOperator {
    pairs: WindowHashJoin,
    codecs: [WindowJoinCodec; 2],
    /// (start, end) columns of each input.
    window_columns: [(usize, usize); 2],
    windows: BTreeMap<WindowId, [WindowJoinSide; 2]>,
    key_groups: Range<u16>,
    kind: StateStoreKind,
    /// Converts instants to the local time in which windows and `watermark` are measured.
    wall: WindowTimeZone,
    /// Windows that end at or before this time have fired.
    watermark: i64,
    event_time: i64,
    pause: IdleEventTime,
    untimely: UntimelyRowCounts,
    /// The sequence number of the next chunk of rows that is written to the state store.
    sequence: u64,
    /// The store keys of fired windows, to be deleted at the next write.
    dead: Vec<WindowJoinStoreKey>,
    /// A reused buffer of (window, row index) pairs for one batch.
    order: Vec<(WindowId, u32)>,
}

impl WindowJoinOperator {
    pub fn new(
        spec: &plan::WindowJoin,
        left: &Schema,
        right: &Schema,
        max_parallelism: u16,
        key_groups: Range<u16>,
    ) -> Result<WindowJoinOperator> {
        let both = Schema::new(left.fields.iter().chain(&right.fields).cloned().collect());
        let filter = match &spec.filter {
            None => None,
            Some(expr) => {
                let mut program = CompiledExpr::compile(expr, &both)?;
                let filter: WindowJoinFilter =
                    Box::new(move |batch, now_ms| program.passes(batch, &EvalContext::at(now_ms)));
                Some(filter)
            }
        };

        let (left_keys, right_keys): (Vec<_>, Vec<_>) = spec.keys.iter().copied().unzip();
        // Store rows under the key group by which they were partitioned, or a restore would assign them to another
        // subtask. Without join keys, they are partitioned by window.
        let stored_by = |keys: &[usize], window: (usize, usize)| {
            if keys.is_empty() { vec![window.0, window.1] } else { keys.to_vec() }
        };
        let left = left.to_arrow();
        let right = right.to_arrow();

        Ok(WindowJoinOperator {
            codecs: [
                WindowJoinCodec::new(0, stored_by(&left_keys, spec.left_window), left.clone(), max_parallelism)?,
                WindowJoinCodec::new(1, stored_by(&right_keys, spec.right_window), right.clone(), max_parallelism)?,
            ],
            pairs: WindowHashJoin::new(spec.kind, [left_keys, right_keys], filter, left, right)?,
            window_columns: [spec.left_window, spec.right_window],
            windows: BTreeMap::new(),
            key_groups,
            kind: StateStoreKind::Memory,
            watermark: i64::MIN,
            event_time: i64::MIN,
            pause: IdleEventTime::default(),
            wall: WindowTimeZone::of(spec.zone.as_deref())?,
            untimely: UntimelyRowCounts::default(),
            sequence: 0,
            dead: Vec::new(),
            order: Vec::new(),
        })
    }

    fn buffer(&mut self, window: WindowId, input: usize, batch: RecordBatch) -> Result<()> {
        // The watermark has passed the window's last millisecond, so the rows are late.
        if window.0.saturating_sub(1) <= self.watermark {
            self.untimely.count_late(batch.num_rows() as u64, window.0, self.watermark);
            return Ok(());
        }
        self.windows.entry(window).or_default()[input].push(batch)
    }

    /// Writes the unstored rows to the store. With `evict`, also frees the stored rows' memory.
    fn store(&mut self, store: &mut dyn KeyedStateStore, evict: bool) -> Result<()> {
        for key in self.dead.drain(..) {
            store.delete(&key)?;
        }

        for (window, sides) in &mut self.windows {
            for (side, codec) in sides.iter_mut().zip(&mut self.codecs) {
                for batch in std::mem::take(&mut side.fresh) {
                    let stored = &mut side.stored;
                    codec.put(&batch, *window, &mut self.sequence, store, |group, seq| stored.push((group, seq)))?;
                    side.kept.push(batch);
                }
                if evict {
                    side.evicted |= !side.kept.is_empty();
                    side.kept = Vec::new();
                    side.bytes = 0;
                }
            }
        }
        Ok(())
    }

    /// Fires, in order, every window whose last millisecond is `time` or before.
    fn fire_ended(&mut self, time: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        while let Some(entry) = self.windows.first_entry() {
            let window = *entry.key();
            if window.0.saturating_sub(1) > time {
                break;
            }

            let mut sides = entry.remove();
            if sides.iter().any(|side| side.evicted) {
                self.fire_stored(window, &mut sides, scope)?;
            } else {
                let [left, right] = &mut sides;
                let left = left.take_rows(&self.codecs[0].schema)?;
                let right = right.take_rows(&self.codecs[1].schema)?;
                self.pairs.join(&left, &right, scope.now_ms, scope.out)?;
            }

            for (side, codec) in sides.iter().zip(&self.codecs) {
                self.dead.extend(side.stored.iter().map(|(group, sequence)| codec.key(*group, window, *sequence)));
            }
        }
        Ok(())
    }

    /// Joins a partly spilled window, one key group at a time.
    fn fire_stored(
        &mut self,
        window: WindowId,
        sides: &mut [WindowJoinSide; 2],
        scope: &mut OperatorContext<'_>,
    ) -> Result<()> {
        for (side, codec) in sides.iter_mut().zip(&mut self.codecs) {
            for batch in std::mem::take(&mut side.fresh) {
                let stored = &mut side.stored;
                codec.put(&batch, window, &mut self.sequence, scope.store, |group, seq| stored.push((group, seq)))?;
            }
            side.kept = Vec::new();
        }

        let groups: BTreeSet<u16> = sides.iter().flat_map(|side| &side.stored).map(|(group, _)| *group).collect();
        for group in groups {
            let mut read = |codec: &WindowJoinCodec| {
                let mut chunks = Vec::new();
                let from = codec.key(group, window, 0);
                let to = codec.key(group, window, u64::MAX);
                scope.store.scan(&from, &to, &mut |_, value| {
                    chunks.extend_from_slice(value);
                    Ok(true)
                })?;
                concat_batches(&codec.schema, &codec.decode(&chunks)?)
                    .internal(|| "cannot combine the rows that a window join has stored for a key group".into())
            };

            let left = read(&self.codecs[0])?;
            let right = read(&self.codecs[1])?;
            self.pairs.join(&left, &right, scope.now_ms, scope.out)?;
        }
        Ok(())
    }
}

impl StreamOperator for WindowJoinOperator {
    fn on_batch(&mut self, input: usize, batch: RecordBatch, _scope: &mut OperatorContext<'_>) -> Result<()> {
        if batch.num_rows() == 0 {
            return Ok(());
        }

        let (start, end) = self.window_columns[input];
        let starts = times(&batch, start)?;
        let ends = times(&batch, end)?;
        let first = (ends[0], starts[0]);

        // Fast path: upstream aggregates fire window by window, so most batches belong to a single window.
        if starts.iter().all(|start| *start == first.1) && ends.iter().all(|end| *end == first.0) {
            return self.buffer(first, input, batch);
        }

        let mut order = std::mem::take(&mut self.order);
        order.clear();
        order.extend(ends.iter().copied().zip(starts.iter().copied()).zip(0u32..));
        order.sort_unstable();
        for run in order.chunk_by(|a, b| a.0 == b.0) {
            let rows = UInt32Array::from_iter_values(run.iter().map(|(_, row)| *row));
            let rows =
                take_record_batch(&batch, &rows).internal(|| "cannot split a join's input rows by window".into())?;
            self.buffer(run[0].0, input, rows)?;
        }

        self.order = order;
        Ok(())
    }

    fn oldest_buffered_ms(&self) -> Option<i64> {
        self.windows.keys().next().map(|(end, _)| self.wall.instant(end - 1))
    }

    fn closed_until_ms(&self) -> Option<i64> {
        (self.watermark > i64::MIN).then(|| self.wall.instant(self.watermark).saturating_add(1))
    }

    fn may_hold_result_at(&self, _time: i64) -> bool {
        true
    }

    fn on_watermark(&mut self, watermark: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.pause.end();
        self.event_time = self.event_time.max(watermark);
        self.watermark = self.watermark.max(self.wall.passed(watermark));
        self.fire_ended(self.watermark, scope)
    }

    fn on_pause(&mut self, since_ms: Option<i64>) {
        self.pause.begin(since_ms);
    }

    fn set_position(&mut self, pause: IdleEventTime) {
        self.pause = pause;
    }

    fn clocked(&self) -> bool {
        self.pause.is_on()
    }

    /// While the input is idle, fires the windows that have ended by the clock; later rows for them are late.
    fn on_clock(&mut self, scope: &mut OperatorContext<'_>) -> Result<()> {
        let Some(time) = self.pause.reached(self.event_time, scope.now_ms) else { return Ok(()) };
        let time = self.wall.passed(time);
        let ended = |window: &&WindowId| window.0.saturating_sub(1) <= time;
        let last = self.windows.keys().take_while(ended).last().map(|window| window.0 - 1);
        self.watermark = self.watermark.max(last.unwrap_or(i64::MIN));
        self.fire_ended(self.watermark, scope)
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        match self.kind {
            StateStoreKind::Disk => self.store(store, false)?,
            StateStoreKind::Memory => {
                let mut sequence = 0;
                for (window, sides) in &self.windows {
                    for (side, codec) in sides.iter().zip(&mut self.codecs) {
                        for batch in &side.fresh {
                            codec.put(batch, *window, &mut sequence, store, |_, _| {})?;
                        }
                    }
                }
            }
        }
        Ok(self.watermark.to_le_bytes().to_vec())
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        self.kind = store.kind();
        let mut watermarks = Vec::new();
        for blob in blobs {
            let time = blob.as_slice().try_into().map(i64::from_le_bytes);
            let time = time.map_err(|_| {
                Error::corrupt(format!(
                    "a window join's state is {} bytes, not 8: the checkpoint is damaged",
                    blob.len()
                ))
            })?;
            watermarks.push(time);
        }

        // In a pause, each subtask closes only the windows for which it has rows. None of these may be joined a second time.
        self.watermark = watermarks.iter().copied().max().unwrap_or(i64::MIN);
        let reached = watermarks.into_iter().min().filter(|time| *time != i64::MIN);
        self.event_time = reached.map_or(i64::MIN, |time| self.wall.instant(time));

        let from = self.key_groups.start.to_be_bytes();
        let to = self.key_groups.end.to_be_bytes();
        let mut values: HashMap<(WindowId, u8), Vec<u8>> = HashMap::new();
        store.scan(&from, &to, &mut |key, value| {
            let (group, side, window, sequence) = parse_key(key)?;
            match self.kind {
                StateStoreKind::Memory => values.entry((window, side)).or_default().extend_from_slice(value),
                StateStoreKind::Disk => {
                    let side = &mut self.windows.entry(window).or_default()[usize::from(side)];
                    side.stored.push((group, sequence));
                    side.evicted = true;
                    self.sequence = self.sequence.max(sequence + 1);
                }
            }
            Ok(true)
        })?;
        for ((window, side), value) in values {
            for batch in self.codecs[usize::from(side)].decode(&value)? {
                self.windows.entry(window).or_default()[usize::from(side)].push(batch)?;
            }
        }
        store.forget_restored();
        Ok(())
    }

    fn snapshot_watermark(&self) -> Option<i64> {
        Some(self.event_time)
    }

    fn rewind_to_clock(&mut self, now_ms: i64) {
        if ef_proto::clock::is_ahead(self.event_time, now_ms) {
            self.watermark = i64::MIN;
            self.event_time = i64::MIN;
        }
    }

    fn restore_watermark(&mut self, watermark: i64) {
        self.event_time = watermark;
    }

    fn spill(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        self.store(store, true)
    }

    fn contents(&self) -> Option<StateSummary> {
        let rows: usize = self.windows.values().flatten().map(WindowJoinSide::rows).sum();
        let at_least = self.windows.values().flatten().any(|side| side.evicted);
        Some(StateSummary { rows: rows as u64, at_least, ..StateSummary::default() })
    }

    fn memory_bytes(&self) -> usize {
        let side = |side: &WindowJoinSide| {
            side.bytes + side.stored.len() * size_of::<(u16, u64)>() + size_of::<WindowJoinSide>()
        };
        self.windows.values().flatten().map(side).sum::<usize>() + self.dead.len() * size_of::<WindowJoinStoreKey>()
    }

    fn untimely(&self) -> UntimelyRowCounts {
        self.untimely
    }
}

/// A window column in milliseconds.
fn times(batch: &RecordBatch, column: usize) -> Result<&[i64]> {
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
