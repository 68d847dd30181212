//! Session windows: rows of a key that are at most the session gap apart share a window `[first row, last row + gap)`.
//! Out-of-order rows extend and merge sessions; a session fires when the watermark passes its last millisecond. A row
//! is late exactly if the session that it would belong to (including open ones) has ended by the watermark.
//!
//! A session has one timer, set to its current end. If the session has grown when the timer fires, the timer is
//! set again, so rows cause no timer updates.
//!
//! A spilled key's sessions are reloaded when it gets a row, or when one of its stored timers is nearly due. `cold`
//! describes the state layout.

use super::state::{AnyKeyedState, ChunkedStoreScan, KeyedState};
use super::window_aggregate::per_milli;
use super::{OperatorContext, StreamOperator, UntimelyRowCounts, key_types};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::frame::{BATCH_ROWS, END_OF_TIME};
use crate::keys::{NO_GROUP, RowSelection, as_i64};
use crate::state::KeyedStateStore;
use crate::time::{IdleEventTime, WindowTimeZone};
use arrow_array::{Array, ArrayRef, RecordBatch, TimestampMillisecondArray, UInt32Array};
use arrow_schema::SchemaRef;
use cold::SpilledSessionTimers;
use ef_proto::checkpoint::StateSummary;
use ef_proto::plan::{self, AggregationPhase, EdgeOutput, TimeDomain, WindowKind};
use ef_proto::schema::Schema;
use open::{PendingSessionRows, SessionWindowValues, parse_times};
use std::ops::Range;
use std::sync::Arc;

mod cold;
mod open;

pub use cold::sessions_key;
pub use open::head;

/// Aggregates the rows of each key in session windows.
pub struct SessionWindowOperator {
    plan: plan::WindowAggregate,
    /// Converts `window_start` and `window_end` to local time. Session lengths do not depend on the time zone.
    wall: WindowTimeZone,
    schema: SchemaRef,
    key_groups: Range<u16>,
    state: KeyedState<SessionWindowValues>,
    watermark: i64,
    pause: IdleEventTime,
    /// The latest processing time that the operator has seen.
    now: i64,
    /// The latest end of a session that has fired.
    last_end: Option<i64>,
    untimely: UntimelyRowCounts,
    groups: Vec<u32>,
    wide: Vec<i64>,
}

impl SessionWindowOperator {
    pub fn new(
        plan: &plan::WindowAggregate,
        input: &Schema,
        output: &Schema,
        max_parallelism: u16,
        key_groups: Range<u16>,
    ) -> Result<SessionWindowOperator> {
        let broken = |what: &str| Error::new(ErrorCode::Internal, format!("session aggregate: {what}"));
        let WindowKind::Session { gap_ms } = plan.window else { return Err(broken("not a SESSION window")) };
        if plan.phase != AggregationPhase::Single {
            return Err(broken("session windows do not support two-phase aggregation"));
        }

        let sessions = SessionWindowValues::new(gap_ms, &plan.aggregates)?;
        Ok(SessionWindowOperator {
            plan: plan.clone(),
            wall: WindowTimeZone::of(plan.zone.as_deref())?,
            schema: output.to_arrow(),
            key_groups,
            state: KeyedState::of(sessions, key_types(&plan.keys, input)?, max_parallelism, None)?,
            watermark: i64::MIN,
            pause: IdleEventTime::default(),
            now: i64::MIN,
            last_end: None,
            untimely: UntimelyRowCounts::default(),
            groups: Vec::new(),
            wide: Vec::new(),
        })
    }

    fn processing(&self) -> bool {
        self.plan.time == TimeDomain::Processing
    }

    fn fire_until(&mut self, time: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.fire_ended(time, scope)?;
        self.watermark = self.watermark.max(time);
        Ok(())
    }

    fn fire_ended(&mut self, time: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        // Timers are rounded up to a multiple of `grain`, so also look that much further for the timers of sessions
        // that end by `time + 1`.
        let reach = time.saturating_add(1).saturating_add(self.state.values.grain - 1);
        loop {
            let keys = self.state.values.cold.take_due(reach, BATCH_ROWS, scope.store)?;
            if !keys.is_empty() {
                let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
                self.state.values.due_by = Some(reach);
                self.state.find_stored(&keys, scope.store)?;
                self.state.values.due_by = None;
                self.state.settle();
            }
            self.fire_loaded(time, reach, scope)?;
            if keys.is_empty() {
                return Ok(());
            }
        }
    }

    /// Fires the in-memory sessions that are due by `time`.
    fn fire_loaded(&mut self, time: i64, reach: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        let due = self.state.values.take_due(time, reach);
        for chunk in due.chunks(BATCH_ROWS) {
            let sessions = &self.state.values;
            let numbers: Vec<u32> = chunk.iter().map(|(_, _, number)| *number).collect();
            let keys: Vec<u32> = numbers.iter().map(|number| sessions.list[*number as usize].key).collect();
            let mut columns = self.state.keys().export(&keys)?;
            columns.extend(sessions.accumulators.finish(&numbers)?);
            columns.push(self.bounds(chunk.iter().map(|(_, start, _)| *start)));
            columns.push(self.bounds(chunk.iter().map(|(end, ..)| *end)));
            columns.push(self.stamps(chunk.iter().map(|(end, ..)| *end - 1)));
            scope.emit(&self.schema, columns, "session aggregate's output")?;
        }

        for (end, _, number) in due {
            self.last_end = self.last_end.max(Some(end));
            let key = self.state.values.close(number);
            match self.state.values.heads[key as usize] {
                NO_GROUP => self.state.remove(key),
                _ => self.state.changed(key),
            }
        }
        Ok(())
    }

    fn bounds(&mut self, times: impl Iterator<Item = i64>) -> ArrayRef {
        if self.plan.zone.is_none() {
            return self.stamps(times);
        }
        Arc::new(TimestampMillisecondArray::from_iter_values(times.map(|time| self.wall.of_row(time))))
    }

    fn stamps(&self, times: impl Iterator<Item = i64>) -> ArrayRef {
        let array = TimestampMillisecondArray::from_iter_values(times);
        Arc::new(if self.plan.ltz { array.with_timezone("UTC") } else { array })
    }

    /// Writes a timer to the store for each restored session window, because with a disk store those sessions are not
    /// loaded into memory.
    fn set_cold_timers(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        SpilledSessionTimers::forget_timers(self.key_groups.clone(), store)?;
        for group in self.key_groups.clone() {
            let (from, to) = cold::sessions_range(group);
            let mut pieces = ChunkedStoreScan::new(from, to);
            while let Some(entries) = pieces.next(store, |_, _| Ok(true))? {
                for (key, value) in entries {
                    let sessions = &mut self.state.values;
                    for (_, last) in parse_times(&value)?.0 {
                        sessions.cold.set_timer(&key, sessions.due(last), store)?;
                    }
                }
            }
        }
        Ok(())
    }
}

impl StreamOperator for SessionWindowOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.now = self.now.max(scope.now_ms);
        let rows = batch.num_rows();
        if rows == 0 {
            return Ok(());
        }
        let columns: Vec<ArrayRef> = self.plan.keys.iter().map(|key| batch.column(*key).clone()).collect();
        let mut groups = std::mem::take(&mut self.groups);
        self.state.find_into(&columns, RowSelection::All(rows), &mut groups, scope.store)?;

        let mut wide = std::mem::take(&mut self.wide);
        let mut pending = PendingSessionRows {
            columns: batch.columns(),
            first: self.state.values.arrived,
            watermark: if self.processing() { i64::MIN } else { self.watermark },
            rows: Vec::with_capacity(rows),
            sessions: Vec::with_capacity(rows),
        };
        self.state.values.arrived += rows as u64;
        let mut late = Vec::new();
        let now = self.now;
        {
            let (times, unit) = match self.plan.time {
                TimeDomain::Processing => (None, 1),
                TimeDomain::Event { column } => (Some(batch.column(column)), per_milli(batch.column(column))?),
            };
            let nulls = times.and_then(|times| times.nulls()).filter(|nulls| nulls.null_count() > 0);
            let values = times.map(|times| as_i64(times, &mut wide));

            for (row, key) in groups.iter().enumerate() {
                if nulls.is_some_and(|nulls| nulls.is_null(row)) {
                    self.untimely.null_time_rows += 1;
                    continue;
                }

                let time =
                    values.map_or(now, |values| if unit == 1 { values[row] } else { values[row].div_euclid(unit) });
                match self.state.values.place(*key, time, &mut pending)? {
                    Some(session) => {
                        self.state.changed(*key);
                        pending.rows.push(row as u32);
                        pending.sessions.push(session);
                    }
                    None => {
                        late.push(row as u32);
                        self.untimely.count_late(1, time.saturating_add(self.state.values.gap), self.watermark);
                    }
                }
            }
        }
        self.state.values.flush(&mut pending)?;
        // Remove the keys that got only late rows and so have no session.
        self.state.settle();
        if !late.is_empty() && self.plan.late_output {
            let late = ef_columns::select::take_record_batch(&batch, &UInt32Array::from(late))
                .internal(|| "late rows".into())?;
            scope.out.emit_to(EdgeOutput::Late, late)?;
        }
        (self.groups, self.wide) = (groups, wide);
        Ok(())
    }

    fn may_hold_result_at(&self, _time: i64) -> bool {
        true
    }

    fn on_watermark(&mut self, watermark: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.pause.end();
        if !self.processing() {
            return self.fire_until(watermark, scope);
        }
        if watermark == END_OF_TIME {
            self.on_clock(scope)?;
            return self.fire_until(END_OF_TIME, scope);
        }
        Ok(())
    }

    fn oldest_buffered_ms(&self) -> Option<i64> {
        self.state.values.find_first_timer().filter(|_| !self.processing())
    }

    fn newest_result_ms(&self, _input_ms: i64) -> Option<i64> {
        self.last_end.map(|end| end - 1)
    }

    fn on_pause(&mut self, since_ms: Option<i64>) {
        self.pause.begin(since_ms.filter(|_| !self.processing()));
    }

    fn set_position(&mut self, pause: IdleEventTime) {
        self.pause = pause;
    }

    fn on_clock(&mut self, scope: &mut OperatorContext<'_>) -> Result<()> {
        if !self.processing() {
            // While the input is idle, a session ends once its gap has passed in processing time; a later row starts a new one.
            let reached = self.pause.reached(self.watermark, scope.now_ms);
            return reached.map_or(Ok(()), |time| self.fire_ended(time, scope));
        }
        self.now = self.now.max(scope.now_ms);
        self.fire_until(self.now.saturating_sub(1), scope)
    }

    fn has_processing_timers(&self) -> bool {
        self.processing()
    }

    fn clocked(&self) -> bool {
        self.processing() || self.pause.is_on()
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        self.state.write(store)?;
        let mut blob = vec![VERSION];
        blob.extend_from_slice(&self.watermark.to_le_bytes());
        blob.extend_from_slice(&self.state.values.arrived.to_le_bytes());
        Ok(blob)
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        let mut watermark: Option<i64> = None;
        for blob in blobs {
            let broken = || self.state.unknown_form();
            let [VERSION, rest @ ..] = blob.as_slice() else { return Err(broken()) };
            let (time, arrived) = rest.split_first_chunk::<8>().ok_or_else(broken)?;
            let time = i64::from_le_bytes(*time);
            watermark = Some(watermark.map_or(time, |known| known.min(time)));
            let arrived = u64::from_le_bytes(arrived.try_into().map_err(|_| broken())?);
            self.state.values.arrived = self.state.values.arrived.max(arrived);
        }

        self.watermark = watermark.unwrap_or(i64::MIN);
        self.state.restore(store, blobs.is_empty())?;
        if self.state.keys().is_cold() { self.set_cold_timers(store) } else { Ok(()) }
    }

    fn spill(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        let mut key = Vec::new();
        for slot in 0..self.state.keys().slots() as u32 {
            if self.state.is_live(slot) {
                key.clear();
                self.state.keys().store_key(slot, &mut key);
                self.state.values.set_cold_timers(slot, &key, store)?;
            }
        }
        self.state.spill(store)
    }

    fn contents(&self) -> Option<StateSummary> {
        let SessionWindowValues { list, cold, .. } = &self.state.values;
        let windows = list.iter().filter(|session| session.open).count() as u64;
        Some(StateSummary { windows, at_least: !cold.is_empty(), ..self.state.contents() })
    }

    fn memory_bytes(&self) -> usize {
        self.state.memory_bytes()
    }

    fn rewind_to_clock(&mut self, now_ms: i64) {
        if ef_proto::clock::is_ahead(self.watermark, now_ms) {
            self.watermark = i64::MIN;
        }
    }

    fn untimely(&self) -> UntimelyRowCounts {
        self.untimely
    }
}

/// The format version of the operator's checkpoint blob and of its keyed state.
const VERSION: u8 = 2;

#[cfg(test)]
mod tests;
