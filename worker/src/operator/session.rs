//! Session windows: rows of a key that are at most the session gap apart share a window `[first row, last row + gap)`.
//! Out-of-order rows extend and merge sessions; a session fires when the watermark passes its last millisecond. A row
//! is late exactly if the session that it would belong to (including open ones) has ended by the watermark.
//!
//! A session has one timer, set to its current end. If the session has grown when the timer fires, the timer is
//! set again, so rows cause no timer updates. Timers are rounded up to a fraction of the gap, the timer granularity, so
//! that sessions share them.
//!
//! A spilled key's sessions are reloaded when it gets a row, or when the first of them is due. `cold` describes the
//! state layout.

use super::state::{AnyKeyedState, ChunkedStoreScan, KeyedState};
use super::window_aggregate::timestamp_units_per_ms;
use super::{
    NewestResult, OperatorContext, PlanFacts, RestoredTime, StreamOperator, TimeStatus, UntimelyRowCounts, key_types,
};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::frame::{BATCH_ROWS, END_OF_TIME};
use crate::keys::{RowSelection, as_i64};
use crate::state::{HAS_DISK_STORES, KeyedStateStore};
use crate::time::{IdleEventTime, WindowTimeZone};
use arrow_array::{Array, ArrayRef, RecordBatch, TimestampMillisecondArray, UInt32Array};
use arrow_schema::SchemaRef;
use cold::DueKeys;
use ef_proto::checkpoint::StateSummary;
use ef_proto::plan::{self, AggregationPhase, EdgeOutput, TimeDomain, WindowKind};
use ef_proto::schema::Schema;
use open::{EndedSession, NO_SESSION, PendingSessionRows, SessionWindowValues, parse_stored_sessions};
use std::ops::Range;
use std::sync::Arc;

mod cold;
mod open;

pub use cold::extract_grouping_key;
pub use open::measure_header_and_count_sessions;

/// The memory that deleting a typical key from the store takes.
const DELETE_BYTES: usize = 64;

/// Aggregates the rows of each key in session windows.
pub struct SessionWindowOperator {
    plan: plan::WindowAggregate,
    /// Converts `window_start` and `window_end` to local time. Session lengths do not depend on the time zone.
    time_zone: WindowTimeZone,
    schema: SchemaRef,
    key_groups: Range<u16>,
    state: KeyedState<SessionWindowValues>,
    memory_share: usize,
    /// The keys whose last session has fired while others were spilled. They stay in memory until the next write,
    /// because a long run of deletes costs the store half as much as a few before each lookup.
    fired_key_slots: Vec<u32>,
    watermark: i64,
    /// Extrapolates event time from processing time while the input is idle.
    idle_clock: IdleEventTime,
    /// The latest processing time that the operator has seen.
    now: i64,
    /// The latest end of a session that has fired.
    last_fired_end: Option<i64>,
    untimely: UntimelyRowCounts,
    /// See [`PlanFacts::partial_result_column`].
    partial_result_column: Option<usize>,
    /// For each row of the current batch, its key's slot (index in memory). This buffer and the next are reused.
    key_slots: Vec<u32>,
    time_buffer: Vec<i64>,
}

impl SessionWindowOperator {
    pub fn new(
        plan: &plan::WindowAggregate,
        input: &Schema,
        output: &Schema,
        max_parallelism: u16,
        key_groups: Range<u16>,
    ) -> Result<SessionWindowOperator> {
        let WindowKind::Session { gap_ms } = plan.window else {
            return Err(invalid_plan_error("not a SESSION window"));
        };
        if plan.phase != AggregationPhase::Single {
            return Err(invalid_plan_error("session windows do not support two-phase aggregation"));
        }

        let sessions = SessionWindowValues::new(gap_ms, &plan.aggregates)?;
        Ok(SessionWindowOperator {
            plan: plan.clone(),
            time_zone: WindowTimeZone::from_name(plan.zone.as_deref())?,
            schema: output.to_arrow(),
            key_groups,
            state: KeyedState::with_values(sessions, key_types(&plan.keys, input)?, max_parallelism, None)?,
            memory_share: usize::MAX,
            fired_key_slots: Vec::new(),
            watermark: i64::MIN,
            idle_clock: IdleEventTime::default(),
            now: i64::MIN,
            last_fired_end: None,
            untimely: UntimelyRowCounts::default(),
            partial_result_column: None,
            key_slots: Vec::new(),
            time_buffer: Vec::new(),
        })
    }

    pub fn with_facts(mut self, facts: &PlanFacts<'_>) -> Self {
        self.idle_clock = facts.idle_time;
        self.partial_result_column = facts.partial_result_column;
        self
    }

    fn uses_processing_time(&self) -> bool {
        self.plan.time == TimeDomain::Processing
    }

    /// Adds each row to a session of its key, whose slot must be in `key_slots`. Returns the indexes of the late rows.
    fn add_rows_to_sessions(&mut self, batch: &RecordBatch) -> Result<Vec<u32>> {
        let mut pending = PendingSessionRows {
            columns: batch.columns(),
            first_sequence: self.state.values.next_sequence,
            // In processing time, no row is late.
            watermark: if self.uses_processing_time() { i64::MIN } else { self.watermark },
            rows: Vec::with_capacity(batch.num_rows()),
            sessions: Vec::with_capacity(batch.num_rows()),
        };
        self.state.values.next_sequence += batch.num_rows() as u64;

        // In processing time there is no time column, and every row gets the current time.
        let (time_column, units_per_ms) = match self.plan.time {
            TimeDomain::Processing => (None, 1),
            TimeDomain::Event { column } => (Some(batch.column(column)), timestamp_units_per_ms(batch.column(column))?),
        };
        let nulls = time_column.and_then(|column| column.nulls()).filter(|nulls| nulls.null_count() > 0);
        let event_times = time_column.map(|column| as_i64(column, &mut self.time_buffer));

        let mut late_rows = Vec::new();
        for (row, key) in self.key_slots.iter().enumerate() {
            if nulls.is_some_and(|nulls| nulls.is_null(row)) {
                self.untimely.null_time_rows += 1;
                continue;
            }

            let time = match event_times {
                None => self.now,
                Some(times) if units_per_ms == 1 => times[row],
                Some(times) => times[row].div_euclid(units_per_ms),
            };
            if let Some(session) = self.state.values.assign_row_to_session(*key, time, &mut pending)? {
                self.state.mark_changed(*key);
                pending.rows.push(row as u32);
                pending.sessions.push(session);
            } else {
                late_rows.push(row as u32);
                if self.partial_result_column.is_none_or(|column| batch.column(column).is_valid(row)) {
                    self.untimely.count_late(1, time.saturating_add(self.state.values.gap), self.watermark);
                }
            }
        }

        self.state.values.accumulate_pending_rows(&mut pending)?;
        Ok(late_rows)
    }

    fn fire_and_advance_watermark(&mut self, time: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        self.fire_ended_sessions(time, context)?;
        self.watermark = self.watermark.max(time);
        Ok(())
    }

    fn fire_ended_sessions(&mut self, time: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        // A session fires at its last millisecond, so those that end by `time + 1` are due. Their timers were rounded
        // up to the granularity, and may be up to that much later.
        let timer_limit = time.saturating_add(1).saturating_add(self.state.values.timer_granularity - 1);

        if self.state.values.spilled_timers.is_empty() {
            return self.fire_in_memory_sessions(time, timer_limit, context);
        }

        // Spilled keys are loaded and fired one batch at a time.
        loop {
            self.load_next_due_keys(time, context.store)?;
            self.fire_in_memory_sessions(time, timer_limit, context)?;
            if time == END_OF_TIME {
                // All sessions of these keys have fired, and they have no other timer that would look them up.
                self.drain_fired_keys(KeyedState::remove_from_memory);
            }

            match self.state.values.spilled_timers.find_first_timer() {
                None => break,
                Some(due_ms) if due_ms > time => return Ok(()),
                Some(_) if self.memory_bytes() > self.memory_share => self.spill(context.store)?,
                Some(_) => {}
            }
        }

        self.remove_fired_keys();
        if time == END_OF_TIME { self.state.delete_all_stored_values(context.store) } else { Ok(()) }
    }

    fn load_next_due_keys(&mut self, time: i64, store: &mut dyn KeyedStateStore) -> Result<()> {
        let records = self.state.values.spilled_timers.take_due_records(time, self.memory_share / 16, store)?;
        if records.is_empty() {
            return Ok(());
        }

        let due = DueKeys::parse(&records)?;
        self.state.values.spilled_timers.is_loading_due_keys = true;
        self.state.load_copied_values(&due.keys_with_copy, &due.copies)?;
        self.state.find_or_load_encoded_keys(&due.keys_to_look_up, store)?;
        self.state.values.spilled_timers.is_loading_due_keys = false;
        self.state.remove_empty_keys();
        Ok(())
    }

    fn cancel_timers_of_loaded_keys(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        if !self.state.keys().may_have_keys_only_on_disk() {
            return Ok(());
        }
        let (keys, values) = self.state.keys_and_values_mut();
        values.spilled_timers.cancel_timers_of_loaded_keys(keys, store)
    }

    fn remove_fired_keys(&mut self) {
        self.drain_fired_keys(KeyedState::remove);
    }

    #[inline]
    fn drain_fired_keys(&mut self, remove_key: fn(&mut KeyedState<SessionWindowValues>, u32)) {
        while HAS_DISK_STORES && let Some(slot) = self.fired_key_slots.pop() {
            // The key may be listed twice, or have a new session.
            if self.state.has_value(slot) && self.state.values.first_session_by_key[slot as usize] == NO_SESSION {
                remove_key(&mut self.state, slot);
            }
        }
    }

    /// Fires the in-memory sessions that are due by `time`.
    fn fire_in_memory_sessions(
        &mut self,
        time: i64,
        timer_limit: i64,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let ended = self.state.values.take_ended_sessions(time, timer_limit);
        for chunk in ended.chunks(BATCH_ROWS) {
            self.emit_sessions(chunk, context)?;
        }

        let has_spilled_keys = !self.state.values.spilled_timers.is_empty();
        for session in ended {
            self.last_fired_end = self.last_fired_end.max(Some(session.end));
            self.remove_session_from_state(session.index, has_spilled_keys);
        }
        Ok(())
    }

    fn emit_sessions(&mut self, sessions: &[EndedSession], context: &mut OperatorContext<'_>) -> Result<()> {
        let values = &self.state.values;
        let indexes: Vec<u32> = sessions.iter().map(|session| session.index).collect();
        let keys: Vec<u32> = indexes.iter().map(|index| values.sessions[*index as usize].key).collect();

        let mut columns = self.state.keys().export_key_columns(&keys)?;
        columns.extend(values.accumulators.build_results(&indexes)?);
        columns.push(self.build_window_bound_column(sessions.iter().map(|session| session.start)));
        columns.push(self.build_window_bound_column(sessions.iter().map(|session| session.end)));
        let window_times = sessions.iter().map(|session| session.end - 1);
        columns.push(self.build_timestamp_column(window_times));
        context.emit(&self.schema, columns, "session aggregate's output")
    }

    #[inline]
    fn remove_session_from_state(&mut self, session_index: u32, has_spilled_keys: bool) {
        let key = self.state.values.close_session(session_index);
        let was_last_session = self.state.values.first_session_by_key[key as usize] == NO_SESSION;
        if was_last_session && has_spilled_keys {
            self.fired_key_slots.push(key);
        } else if was_last_session {
            self.state.remove(key);
        } else {
            self.state.mark_changed(key);
        }
    }

    fn build_window_bound_column(&mut self, times: impl Iterator<Item = i64>) -> ArrayRef {
        if self.plan.zone.is_none() {
            return self.build_timestamp_column(times);
        }
        Arc::new(TimestampMillisecondArray::from_iter_values(times.map(|time| self.time_zone.row_time_to_local(time))))
    }

    fn build_timestamp_column(&self, times: impl Iterator<Item = i64>) -> ArrayRef {
        let array = TimestampMillisecondArray::from_iter_values(times);
        Arc::new(if self.plan.ltz { array.with_timezone("UTC") } else { array })
    }

    /// Sets a timer for each restored key, because with a disk store its sessions are not loaded into memory.
    fn rebuild_spilled_timers(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        let values = &mut self.state.values;
        let Range { start, end } = self.key_groups;
        let mut scan = ChunkedStoreScan::new(start.to_be_bytes().to_vec(), end.to_be_bytes().to_vec());
        while let Some(entries) = scan.next_chunk(store, |_, _| Ok(true))? {
            for (store_key, value) in entries {
                let Some(key) = extract_grouping_key(&store_key)? else {
                    store.delete(&store_key)?;
                    continue;
                };

                let last_rows_ms = parse_stored_sessions(&value)?.times.into_iter().map(|times| times.last_row_ms);
                if let Some(due_ms) = values.compute_first_due_ms(last_rows_ms) {
                    values.spilled_timers.set_timer(key, due_ms, &value, store)?;
                }
            }
        }
        values.spilled_timers.flush(store)
    }
}

impl StreamOperator for SessionWindowOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        self.now = self.now.max(context.now_ms);
        if batch.num_rows() == 0 {
            return Ok(());
        }

        let keys: Vec<ArrayRef> = self.plan.keys.iter().map(|key| batch.column(*key).clone()).collect();
        self.state.find_or_load_slots_into(
            &keys,
            RowSelection::All(batch.num_rows()),
            &mut self.key_slots,
            context.store,
        )?;
        self.cancel_timers_of_loaded_keys(context.store)?;

        let late_rows = self.add_rows_to_sessions(&batch)?;
        // Remove the keys that got only late rows and so have no session.
        self.state.remove_empty_keys();

        if !late_rows.is_empty() && self.plan.late_output {
            let late_batch = ef_columns::select::take_record_batch(&batch, &UInt32Array::from(late_rows))
                .internal(|| "late rows".into())?;
            context.out.emit_to(EdgeOutput::Late, late_batch)?;
        }
        Ok(())
    }

    fn may_hold_result_at(&self, _time: i64) -> bool {
        true
    }

    fn on_watermark(&mut self, watermark: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        self.idle_clock.end_idle_period();
        if !self.uses_processing_time() {
            return self.fire_and_advance_watermark(watermark, context);
        }
        // Processing-time sessions ignore watermarks, except to fire the last sessions of a bounded input.
        if watermark == END_OF_TIME {
            self.on_clock(context)?;
            return self.fire_and_advance_watermark(END_OF_TIME, context);
        }
        Ok(())
    }

    fn time_status(&self) -> TimeStatus {
        TimeStatus {
            oldest_buffered_ms: if self.uses_processing_time() { None } else { self.state.values.find_first_timer() },
            newest_result: NewestResult::At(self.last_fired_end.map(|end| end - 1)),
            has_processing_timers: self.uses_processing_time(),
            needs_clock_ticks: self.uses_processing_time() || self.idle_clock.is_idle(),
            untimely: self.untimely,
            ..TimeStatus::default()
        }
    }

    fn on_input_idle(&mut self, since_ms: Option<i64>) {
        self.idle_clock.begin_idle_period(if self.uses_processing_time() { None } else { since_ms });
    }

    fn on_clock(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        if self.uses_processing_time() {
            self.now = self.now.max(context.now_ms);
            // Rows can still arrive in the current millisecond, so only the previous one is complete.
            return self.fire_and_advance_watermark(self.now.saturating_sub(1), context);
        }

        // While the input is idle, a session ends once its gap has passed in processing time; a later row starts a new
        // one.
        if let Some(time) = self.idle_clock.extrapolate_event_time(self.watermark, context.now_ms) {
            self.fire_ended_sessions(time, context)?;
        }
        Ok(())
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        self.remove_fired_keys();
        self.state.write_to_store(store)?;
        let mut blob = vec![VERSION];
        blob.extend_from_slice(&self.watermark.to_le_bytes());
        blob.extend_from_slice(&self.state.values.next_sequence.to_le_bytes());
        Ok(blob)
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        let mut min_watermark = i64::MAX;
        for blob in blobs {
            let subtask = SessionBlob::decode(blob).ok_or_else(|| self.state.unknown_format_error())?;
            min_watermark = min_watermark.min(subtask.watermark);
            self.state.values.next_sequence = self.state.values.next_sequence.max(subtask.next_sequence);
        }
        self.watermark = if blobs.is_empty() { i64::MIN } else { min_watermark };

        let is_fresh_start = blobs.is_empty();
        self.state.restore(store, is_fresh_start)?;
        if self.state.keys().may_have_keys_only_on_disk() {
            self.rebuild_spilled_timers(store)?;
        }
        Ok(())
    }

    fn spill(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        self.remove_fired_keys();
        self.state.spill(store)?;
        // The keys that stay in memory were spilled and loaded again.
        self.cancel_timers_of_loaded_keys(store)
    }

    fn set_memory_share(&mut self, bytes: usize) {
        self.memory_share = bytes;
    }

    fn state_summary(&self) -> Option<StateSummary> {
        let values = &self.state.values;
        let windows = values.sessions.iter().filter(|session| session.is_open).count() as u64;
        Some(StateSummary { windows, at_least: !values.spilled_timers.is_empty(), ..self.state.state_summary() })
    }

    fn memory_bytes(&self) -> usize {
        self.state.memory_bytes() + self.fired_key_slots.len() * DELETE_BYTES
    }

    fn restore_time(&mut self, restored: RestoredTime) {
        // Discards a restored watermark that lies in the future, which would make all new rows late.
        if restored.clock_ms.is_some_and(|now_ms| ef_proto::clock::is_ahead(self.watermark, now_ms)) {
            self.watermark = i64::MIN;
        }
    }
}

fn invalid_plan_error(what: &str) -> Error {
    Error::new(ErrorCode::Internal, format!("session aggregate: {what}"))
}

/// A subtask's non-keyed checkpoint state.
struct SessionBlob {
    watermark: i64,
    next_sequence: u64,
}

impl SessionBlob {
    /// None if the format is unknown.
    fn decode(blob: &[u8]) -> Option<SessionBlob> {
        let ([watermark, next_sequence], []) = blob.strip_prefix(&[VERSION])?.as_chunks() else { return None };
        Some(SessionBlob {
            watermark: i64::from_le_bytes(*watermark),
            next_sequence: u64::from_le_bytes(*next_sequence),
        })
    }
}

/// The format version of the operator's checkpoint blob and of its keyed state.
const VERSION: u8 = 2;

#[cfg(test)]
mod tests;
