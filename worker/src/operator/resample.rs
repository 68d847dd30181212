//! `RESAMPLE`: emits one row per key at each sample point, derived from the key's rows before and after that point.
//!
//! Only the last row between two points is retained, plus the first for linear interpolation. So memory grows with the
//! keys and the points that wait for the watermark, not with the rows. A row that arrives after its point counts as
//! late, but is still used for later points.

use super::keyed::{KeyedEntryState, KeyedStateEntry, put_bytes, take_bytes, take_i64, take_u32};
use super::row_format::RowFormat;
use super::slice_boundaries::{EventTimeProgress, SliceBoundaries, TimeJumps, timestamps};
use super::state::AnyKeyedState;
use super::window_assign::times_ms;
use super::{OperatorContext, StreamOperator, UntimelyRowCounts, key_types};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::frame::END_OF_TIME;
use crate::keys::RowSelection;
use crate::metrics::OperatorMetrics;
use crate::state::KeyedStateStore;
use crate::time::IdleEventTime;
use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{ArrayRef, BooleanArray, Float64Array, RecordBatch};
use arrow_schema::SchemaRef;
use ef_proto::counters::Counter;
use ef_proto::plan::{self, SILENT_STEPS_MAX, WindowKind};
use ef_proto::schema::Schema;
use std::collections::VecDeque;
use std::sync::Arc;

struct ResampleInputRow {
    time_ms: i64,
    /// The first of `RESAMPLE`'s evenly spaced output times at or after the row's time.
    point_ms: i64,
    row: Box<[u8]>,
}

/// The input rows that `RESAMPLE` retains for one key, in time order. A key without rows is removed.
#[derive(Default)]
struct ResampleKeyState {
    rows: VecDeque<ResampleInputRow>,
    /// The next sample point to emit for the key.
    next_ms: i64,
    row_bytes: usize,
}

impl ResampleKeyState {
    /// Adds an input row. `next_ms` is the first output time for which it can be used. With `keeps_first`, the first
    /// row after each output time is retained too, for interpolation.
    fn add(&mut self, held: ResampleInputRow, next_ms: i64, keeps_first: bool) {
        self.next_ms = if self.rows.is_empty() { next_ms } else { self.next_ms.min(next_ms) };
        let point_ms = held.point_ms;
        let at = self.rows.partition_point(|row| row.time_ms <= held.time_ms);
        self.row_bytes += held.row.len();
        if self.rows.is_empty() {
            self.rows.reserve_exact(2);
        }

        self.rows.insert(at, held);
        let first = self.rows.partition_point(|row| row.point_ms < point_ms);
        let is_followed = |at: usize| self.rows.get(at + 1).is_some_and(|next| next.point_ms == point_ms);

        // Among rows with equal times, the last to arrive wins.
        let is_replaced = is_followed(first) && self.rows[first].time_ms == self.rows[first + 1].time_ms;
        let spare = first + usize::from(keeps_first && !is_replaced);
        if is_followed(spare) {
            self.remove(spare);
        }
    }

    fn remove(&mut self, at: usize) {
        self.row_bytes -= self.rows.remove(at).map_or(0, |held| held.row.len());
    }

    /// Drops the rows that are not needed for `point_ms` or later points.
    fn tidy(&mut self, point_ms: i64) {
        while self.rows.get(1).is_some_and(|second| second.time_ms <= point_ms) {
            self.remove(0);
        }
    }

    /// Returns the newest row at or before the next output time, and the row after it (or the same row if there is none).
    fn around(&self) -> (&ResampleInputRow, &ResampleInputRow) {
        let after = self.rows.partition_point(|row| row.time_ms <= self.next_ms);
        let before = &self.rows[after.saturating_sub(1)];
        (before, self.rows.get(after).unwrap_or(before))
    }

    /// Whether event time jumps by years after the next output time, which has no row of its own.
    fn is_before_jump(&self, jumps: &TimeJumps) -> bool {
        let before = self.around().0;
        let next = self.rows.iter().find(|row| row.time_ms > self.next_ms);
        before.point_ms < self.next_ms && jumps.is_jump(self.next_ms, next.map_or(i64::MAX, |row| row.time_ms))
    }

    fn age_ms(&self) -> i64 {
        self.next_ms.saturating_sub(self.around().0.time_ms)
    }
}

impl KeyedStateEntry for ResampleKeyState {
    const OWNER: &'static str = "a RESAMPLE";

    fn put(&self, out: &mut Vec<u8>) {
        out.extend(self.next_ms.to_le_bytes().into_iter().chain((self.rows.len() as u32).to_le_bytes()));
        for ResampleInputRow { time_ms, point_ms, row } in &self.rows {
            out.extend([time_ms, point_ms].into_iter().flat_map(|time| time.to_le_bytes()));
            put_bytes(row, out);
        }
    }

    fn get(bytes: &mut &[u8]) -> Result<ResampleKeyState> {
        let next_ms = take_i64(bytes)?;
        let count = take_u32(bytes)?;
        let held =
            |_| Ok(ResampleInputRow { time_ms: take_i64(bytes)?, point_ms: take_i64(bytes)?, row: take_bytes(bytes)? });
        let rows: VecDeque<ResampleInputRow> = (0..count).map(held).collect::<Result<_>>()?;
        Ok(ResampleKeyState { row_bytes: rows.iter().map(|held| held.row.len()).sum(), rows, next_ms })
    }

    fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        self.rows.capacity() * size_of::<ResampleInputRow>() + self.row_bytes
    }

    fn due_ms(&self) -> Option<i64> {
        (!self.is_empty()).then_some(self.next_ms)
    }

    fn rows(&self) -> usize {
        self.rows.len()
    }
}

/// The `RESAMPLE` operator, which emits one row per key at each of a series of evenly spaced times.
pub struct ResampleOperator {
    plan: plan::Resample,
    points: SliceBoundaries,
    format: RowFormat,
    output: SchemaRef,
    tracks: KeyedEntryState<ResampleKeyState>,
    reached: EventTimeProgress,
    jumps: TimeJumps,
    untimely: UntimelyRowCounts,
}

impl ResampleOperator {
    pub fn new(
        plan: &plan::Resample,
        input: &Schema,
        output: &Schema,
        max_parallelism: u16,
    ) -> Result<ResampleOperator> {
        let points =
            SliceBoundaries::of(&WindowKind::Tumble { size_ms: plan.step_ms, offset_ms: 0 }, plan.zone.as_deref())?;
        // An explicit `forget_after` applies to gaps of any length.
        let is_default = plan.forget_ms == plan.step_ms.saturating_mul(SILENT_STEPS_MAX);

        Ok(ResampleOperator {
            jumps: TimeJumps::new(is_default.then_some(plan.step_ms)),
            points: points.ok_or_else(|| {
                Error::new(ErrorCode::Internal, "cannot derive the time grid of RESAMPLE from its TUMBLE window")
            })?,
            format: RowFormat::of(&input.fields).invalid(|| "rows with these columns cannot be resampled".into())?,
            output: output.to_arrow(),
            tracks: KeyedEntryState::new(key_types(&plan.keys, input)?, max_parallelism, None)?,
            reached: EventTimeProgress::new(),
            untimely: UntimelyRowCounts::default(),
            plan: plan.clone(),
        })
    }

    /// Emits the rows of all sample points up to this time.
    fn send_until(&mut self, until_ms: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.reached.sent_ms = self.reached.sent_ms.max(until_ms);
        self.jumps.approach(until_ms);
        while let Some(due) = self.tracks.due(until_ms, scope.store)? {
            let jumped = due.iter().filter(|slot| self.tracks.entry(**slot).is_before_jump(&self.jumps)).count();
            self.jumps.count += jumped as u64;
            let is_known =
                |track: &ResampleKeyState| track.age_ms() <= self.plan.forget_ms && !track.is_before_jump(&self.jumps);
            let tracks = due.iter().map(|slot| self.tracks.entry(*slot));
            self.send(&tracks.filter(|track| is_known(track)).collect::<Vec<_>>(), scope)?;

            for slot in due {
                self.tracks.change(slot, |track| {
                    if is_known(track) {
                        track.next_ms = self.points.shown_after(track.next_ms);
                        track.tidy(track.next_ms);
                    } else {
                        track.tidy(track.next_ms);
                        track.remove(0);
                        track.next_ms = track.rows.front().map_or(0, |next| next.point_ms);
                    }
                });
                self.tracks.touch(slot);
            }
            self.tracks.settle();
        }
        Ok(())
    }

    /// Emits one row for each of these keys, at its next sample point.
    fn send(&self, tracks: &[&ResampleKeyState], scope: &mut OperatorContext<'_>) -> Result<()> {
        let plan::Resample { keys, time, linear, max_age_ms, .. } = &self.plan;
        let mut columns = self.format.decode(tracks.iter().map(|track| &*track.around().0.row), "rows")?;
        if !linear.is_empty() {
            self.draw_lines(tracks, &mut columns)?;
        }

        let is_old = |track: &&ResampleKeyState| Some(max_age_ms.is_some_and(|most| track.age_ms() > most));
        let old: BooleanArray = tracks.iter().map(is_old).collect();
        for (_, column) in columns.iter_mut().enumerate().filter(|(at, _)| !keys.contains(at) && old.true_count() > 0) {
            *column = arrow_select::nullif::nullif(column, &old).internal(|| "old values".into())?;
        }

        columns[*time] = timestamps(tracks.iter().map(|track| track.next_ms), self.output.field(*time).data_type());
        columns
            .push(Arc::new(Float64Array::from_iter_values(tracks.iter().map(|track| track.age_ms() as f64 / 1000.0))));
        scope.emit(&self.output, columns, "resampled rows")
    }

    /// Fills the columns that use linear interpolation, from the rows before and after the output time.
    fn draw_lines(&self, tracks: &[&ResampleKeyState], columns: &mut [ArrayRef]) -> Result<()> {
        let next = self.format.decode(tracks.iter().map(|track| &*track.around().1.row), "rows")?;
        let share = |track: &ResampleKeyState| {
            let from = track.around().0.time_ms;
            let to = track.around().1.time_ms;
            let is_between = from < track.next_ms && (1..=self.plan.delay_ms()).contains(&to.saturating_sub(from));
            is_between.then(|| (track.next_ms - from) as f64 / (to - from) as f64)
        };

        for at in &self.plan.linear {
            let ends = columns[*at].as_primitive::<Float64Type>().iter().zip(next[*at].as_primitive::<Float64Type>());
            let between = ends.zip(tracks).map(|((from, to), track)| match (from, to, share(track)) {
                (Some(from), Some(to), Some(share)) => Some(from + (to - from) * share),
                _ => from,
            });
            columns[*at] = Arc::new(between.collect::<Float64Array>());
        }
        Ok(())
    }
}

impl StreamOperator for ResampleOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        let mut times = Vec::new();
        times_ms(batch.column(self.plan.time), &mut times)?;
        let keys: Vec<ArrayRef> = self.plan.keys.iter().map(|key| batch.column(*key).clone()).collect();
        let slots = self.tracks.find(&keys, RowSelection::All(batch.num_rows()), scope.store)?;
        let rows = self.format.encode(batch.columns(), "rows")?;
        let open_ms = self.points.shown_after(self.reached.sent_ms);

        for ((time_ms, slot), row) in times.into_iter().zip(slots).zip(rows.iter()) {
            let Some(time_ms) = time_ms else {
                self.untimely.null_time_rows += 1;
                continue;
            };

            self.reached.newest_ms = self.reached.newest_ms.max(time_ms);
            let point_ms = self.points.shown_after(time_ms.saturating_sub(1));
            if point_ms < open_ms {
                self.untimely.count_late(1, time_ms, self.reached.watermark);
            }

            self.tracks.change(slot, |track| {
                let held = ResampleInputRow { time_ms, point_ms, row: row.as_ref().into() };
                track.add(held, point_ms.max(open_ms), !self.plan.linear.is_empty());
                track.tidy(open_ms);
            });
        }

        self.tracks.settle();
        Ok(())
    }

    fn may_hold_result_at(&self, _time: i64) -> bool {
        true
    }

    fn on_watermark(&mut self, watermark: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.reached.advance(watermark);
        match watermark {
            END_OF_TIME => self.send_until(self.reached.newest_ms, scope),
            _ => self.send_until(watermark.saturating_sub(self.plan.delay_ms()), scope),
        }
    }

    fn count(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::TimeJumps, self.jumps.count);
    }

    fn approach(&mut self, watermark: i64) {
        self.jumps.approach(watermark);
    }

    fn next_stop(&self) -> Option<i64> {
        self.tracks.first_due_ms().map(|due_ms| due_ms.saturating_add(self.plan.delay_ms()))
    }

    fn delay_ms(&self) -> u64 {
        self.plan.delay_ms().unsigned_abs()
    }

    fn set_position(&mut self, pause: IdleEventTime) {
        self.reached.pause = pause;
    }

    fn on_pause(&mut self, since_ms: Option<i64>) {
        self.reached.pause.begin(since_ms);
    }

    fn on_clock(&mut self, scope: &mut OperatorContext<'_>) -> Result<()> {
        let reached = self.reached.pause.reached(self.reached.watermark, scope.now_ms);
        reached.map_or(Ok(()), |time| self.send_until(time.saturating_sub(self.plan.delay_ms()), scope))
    }

    fn clocked(&self) -> bool {
        self.reached.pause.is_on()
    }

    fn keyed(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.tracks)
    }

    fn keyed_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.tracks)
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        self.tracks.write(store).map(|()| self.reached.blob())
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        self.reached.restore(blobs).ok_or_else(|| self.tracks.unknown_form())?;
        self.tracks.restore(store, blobs.is_empty())
    }

    fn untimely(&self) -> UntimelyRowCounts {
        self.untimely
    }
}
