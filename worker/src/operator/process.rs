//! Process table functions: the user's code with keyed state and named timers.
//!
//! The *frontier* is the earliest time at which rows may still arrive. Timers before it fire. With ORDER BY, rows wait
//! until it reaches them, and are interleaved with their key's timers, rows first at equal times. So results do not
//! depend on the steps in which the watermark advances. While the input is idle, the task extrapolates the frontier,
//! but only the real watermark makes a row late.
//!
//! One call of `on_watermark` runs one chunk of keys, so that checkpoints can interrupt a *backlog* of due keys. The
//! task repeats the call while `oldest_buffered_ms` is due. A row that arrives meanwhile follows its key's due timers.
//!
//! Blob: format (u8, 1), the function's state version (u32 LE), the frontier and the newest time (i64 LE each).

mod grouping;
mod key_state;
mod output;
mod runner;
#[cfg(test)]
pub(crate) mod tests;

use super::batches::select_columns;
use super::keyed::{KeyedEntryState, KeyedStateEntry, put_bytes, take_i64, take_u32};
use super::row_format::RowFormat;
use super::state::AnyKeyedState;
use super::time_segments::{SegmentLimits, SegmentStore};
use super::window_assign::read_timestamps_as_ms;
use super::{NewestResult, OperatorContext, RestoredTime, StreamOperator, TimeStatus, UntimelyRowCounts, key_types};
use crate::error::{Error, ErrorContext, Result};
use crate::frame::{BATCH_ROWS, END_OF_TIME};
use crate::keys::RowSelection;
use crate::metrics::OperatorMetrics;
use crate::module::process::{NO_TIME, ProcessEvent, ProcessRowEncoder};
use crate::state::KeyedStateStore;
use arrow_array::RecordBatch;
use ef_proto::counters::Counter;
use ef_proto::function::module;
use ef_proto::plan::{Process, TimeDomain};
use ef_proto::schema::Schema;
use grouping::RowsBySlot;
use key_state::{ProcessKeyState, WaitingRow};
use runner::{ProcessRunner, function_error};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

const BLOB_FORMAT: u8 = 1;

/// The first step in which a leap of the watermark is approached. Steps grow while few periodic timers fire.
const FIRST_STEP_MS: i64 = 60_000;

/// With at most this much memory, a chunk has one key. So the few keys of a simulated job are interrupted too.
const SINGLE_KEY_SHARE_BYTES: usize = 4_096;

/// The operator that calls a process table function.
pub struct ProcessOperator {
    plan: Process,
    runner: ProcessRunner,
    state: KeyedEntryState<ProcessKeyState>,
    /// Encodes the sort key of rows with equal times.
    tie_format: Option<RowFormat>,
    rows_by_slot: RowsBySlot,
    /// The frontier according to the real watermark.
    frontier_ms: i64,
    /// The frontier up to which all keys have run.
    completed_ms: i64,
    /// The time of the newest row of the input. Sources send it as their last watermark, so all subtasks agree on it.
    newest_ms: i64,
    step_ms: i64,
    memory_share: usize,
    untimely: UntimelyRowCounts,
}

/// The rows of a batch, prepared for the function.
struct IncomingRows {
    encoder: ProcessRowEncoder,
    slots: Vec<u32>,
    times_ms: Vec<i64>,
    /// The indexes of the rows that are neither late nor without their time.
    timely: Vec<u32>,
}

impl ProcessOperator {
    pub fn new(plan: &Process, input: &Schema, output: &Schema, max_parallelism: u16) -> Result<ProcessOperator> {
        let tie_format = (!plan.ties.is_empty()).then(|| RowFormat::ordered(&plan.ties, input));

        Ok(ProcessOperator {
            plan: plan.clone(),
            runner: ProcessRunner::new(plan, output)?,
            state: KeyedEntryState::new(key_types(&plan.keys, input)?, max_parallelism, plan.ttl_ms)?,
            tie_format: tie_format.transpose().invalid(|| "rows cannot be sorted by these columns".into())?,
            rows_by_slot: RowsBySlot::default(),
            frontier_ms: i64::MIN,
            completed_ms: i64::MIN,
            newest_ms: i64::MIN,
            step_ms: FIRST_STEP_MS,
            memory_share: usize::MAX,
            untimely: UntimelyRowCounts::default(),
        })
    }

    fn uses_event_time(&self) -> bool {
        self.plan.event_time_column().is_some()
    }

    fn uses_processing_time(&self) -> bool {
        self.plan.time == Some(TimeDomain::Processing)
    }

    fn has_backlog(&self) -> bool {
        self.completed_ms < self.frontier_ms
    }

    fn prepare_rows(&mut self, batch: &RecordBatch, context: &mut OperatorContext<'_>) -> Result<IncomingRows> {
        let mut times = Vec::new();
        match self.plan.time {
            Some(TimeDomain::Event { column }) => read_timestamps_as_ms(batch.column(column), &mut times)?,
            Some(TimeDomain::Processing) => times.resize(batch.num_rows(), Some(context.now_ms)),
            None => times.resize(batch.num_rows(), Some(NO_TIME)),
        }

        let mut timely = Vec::with_capacity(times.len());
        for (row, time_ms) in (0_u32..).zip(&times) {
            match *time_ms {
                None => self.untimely.null_time_rows += 1,
                Some(time_ms) if self.plan.is_ordered && time_ms < self.frontier_ms => {
                    self.untimely.count_late(1, time_ms, self.frontier_ms - 1);
                }
                Some(time_ms) => {
                    self.newest_ms = self.newest_ms.max(time_ms);
                    timely.push(row);
                }
            }
        }

        let times_ms: Vec<i64> = times.iter().map(|time_ms| time_ms.unwrap_or(NO_TIME)).collect();
        let encoder = self.create_encoder(batch, &times_ms)?;
        let keys = select_columns(batch, &self.plan.keys);
        let slots = self.state.find_or_load_slots(&keys, RowSelection::All(batch.num_rows()), context.store)?;
        Ok(IncomingRows { encoder, slots, times_ms, timely })
    }

    fn create_encoder(&self, batch: &RecordBatch, times_ms: &[i64]) -> Result<ProcessRowEncoder> {
        let encode = |rows: &RecordBatch| ProcessRowEncoder::new(&select_columns(rows, &self.plan.inputs));
        encode(batch).map_err(|reason| {
            let bad_row = (0..batch.num_rows()).find(|row| encode(&batch.slice(*row, 1)).is_err());
            function_error(&self.plan, bad_row.map_or(NO_TIME, |row| times_ms[row]), &reason)
        })
    }

    fn pass_rows_on_arrival(
        &mut self,
        batch: &RecordBatch,
        incoming: &IncomingRows,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let frontier_ms = self.frontier_ms;
        let runner = &mut self.runner;
        runner.output.key_columns = select_columns(batch, &self.plan.keys);

        let mut bytes = Vec::new();
        for (slot, rows) in self.rows_by_slot.group_rows(&incoming.slots, &incoming.timely) {
            runner.output.current_key = rows[0];
            self.state.update_entry(slot, |key| {
                if key.next_timer_ms().is_some_and(|due_ms| due_ms <= frontier_ms) {
                    runner.run_due_events(key, frontier_ms, None, context.out)?;
                }
                for row in rows.iter().map(|row| *row as usize) {
                    bytes.clear();
                    incoming.encoder.encode_row(row, &mut bytes);
                    runner.run_callback(key, ProcessEvent::Row, &bytes, incoming.times_ms[row], context.out)?;
                }
                runner.save_state(key)
            })?;
            self.state.mark_maybe_empty(slot);
        }
        runner.output.flush(context.out)
    }

    fn buffer_rows(&mut self, batch: &RecordBatch, incoming: &IncomingRows) -> Result<()> {
        let tie_columns: Vec<_> = self.plan.ties.iter().map(|tie| batch.column(tie.column).clone()).collect();
        let sort_keys = self.tie_format.as_ref().map(|format| format.encode(&tie_columns, "sort keys")).transpose()?;
        let delay_ms = i64::from(sort_keys.is_some());

        let mut bytes = Vec::new();
        for (slot, rows) in self.rows_by_slot.group_rows(&incoming.slots, &incoming.timely) {
            let waiting_rows = rows.iter().map(|row| {
                let row = *row as usize;
                bytes.clear();
                if let Some(sort_keys) = &sort_keys {
                    put_bytes(sort_keys.row(row).data(), &mut bytes);
                }
                incoming.encoder.encode_row(row, &mut bytes);
                WaitingRow { due_ms: incoming.times_ms[row].saturating_add(delay_ms), bytes: bytes.as_slice().into() }
            });
            self.state.update_entry(slot, |key| key.add_rows(waiting_rows));
        }
        Ok(())
    }

    /// Runs the rows and timers of all keys that are due at this frontier.
    fn run_due_keys(&mut self, frontier_ms: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        while self.run_due_chunk(frontier_ms, usize::MAX, context)? {}
        Ok(())
    }

    /// Runs the next chunk of due keys. Returns false if there was none.
    fn run_due_chunk(&mut self, frontier_ms: i64, keys_max: usize, context: &mut OperatorContext<'_>) -> Result<bool> {
        let is_final = frontier_ms == END_OF_TIME;
        let key_frontier_ms = if is_final { self.newest_ms.saturating_add(1) } else { frontier_ms };
        let limits = SegmentLimits::new(self.memory_share, 1);
        let runner = &mut self.runner;
        runner.clock.input_ms = runner.clock.input_ms.max(key_frontier_ms);
        self.state.advance_ttl_clock(context.now_ms);

        let Some(mut slots) = self.state.next_due_slots(frontier_ms, context.store)? else { return Ok(false) };
        slots.truncate(keys_max);

        runner.output.key_columns = self.state.keys().export_key_columns(&slots)?;
        for (index, slot) in (0..).zip(slots) {
            let segments = if self.state.entry(slot).has_children() {
                Some(SegmentStore::new(self.state.keys(), slot, limits, context.store))
            } else {
                None
            };

            let out = &mut *context.out;
            runner.output.current_key = index;
            self.state.update_entry(slot, |key| {
                runner.run_due_events(key, key_frontier_ms, segments, out)?;
                if is_final {
                    runner.fire_final_timers(key, out)?;
                }
                runner.save_state(key)
            })?;
            self.state.mark_maybe_empty(slot);
        }

        runner.output.flush(context.out)?;
        self.state.remove_empty_keys();
        Ok(true)
    }

    fn fire_processing_timers(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        if self.uses_processing_time() { self.run_due_keys(context.now_ms + 1, context) } else { Ok(()) }
    }

    fn list_slots_where(&self, is_wanted: impl Fn(&ProcessKeyState) -> bool) -> Vec<u32> {
        (0..self.state.keys().slot_bound() as u32).filter(|slot| is_wanted(self.state.entry(*slot))).collect()
    }

    /// Returns the blob's frontier.
    fn restore_blob(&mut self, blob: &[u8]) -> Result<i64> {
        let mut fields = blob.strip_prefix(&[BLOB_FORMAT]).ok_or_else(|| self.state.unknown_format_error())?;
        let stored_version = take_u32(&mut fields)?;
        if stored_version > self.plan.state_version {
            return Err(Error::invalid(format!(
                "function `{}` has state version {}, but the job's state has version {stored_version}; use the newer \
                 function, restore an older savepoint, or change the call's uid to start without state",
                module::shown(&self.plan.function),
                self.plan.state_version
            )));
        }

        let frontier_ms = take_i64(&mut fields)?;
        self.newest_ms = self.newest_ms.max(take_i64(&mut fields)?);
        Ok(frontier_ms)
    }

    fn next_watermark_step(&self) -> Option<i64> {
        Some(self.oldest_buffered_ms()?.max(self.completed_ms).saturating_add(self.step_ms))
    }

    fn oldest_buffered_ms(&self) -> Option<i64> {
        if self.uses_event_time() { self.state.earliest_timer_ms() } else { None }
    }

    fn has_processing_timers(&self) -> bool {
        self.uses_processing_time() && self.state.earliest_timer_ms().is_some()
    }
}

impl StreamOperator for ProcessOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        self.state.advance_ttl_clock(context.now_ms);
        self.fire_processing_timers(context)?;

        let incoming = self.prepare_rows(&batch, context)?;
        if self.plan.is_ordered {
            self.buffer_rows(&batch, &incoming)?;
        } else {
            self.pass_rows_on_arrival(&batch, &incoming, context)?;
        }
        self.state.remove_empty_keys();

        if self.has_backlog() {
            return Ok(());
        }
        // Rows at the frontier and the timers of late rows need no further watermark.
        self.on_input_caught_up(self.frontier_ms, context)
    }

    fn announce_next_watermark(&mut self, watermark: i64) {
        self.step_ms = FIRST_STEP_MS;
        if self.uses_event_time() && watermark != END_OF_TIME {
            self.runner.clock.input_ms = watermark;
            self.frontier_ms = self.frontier_ms.max(watermark);
        }
    }

    fn time_status(&self) -> TimeStatus {
        TimeStatus {
            next_watermark_step: self.next_watermark_step(),
            oldest_buffered_ms: self.oldest_buffered_ms(),
            // A periodic timer never lets an idle operator finish, so it advances the watermark for the other inputs downstream.
            windows_closed_until_ms: self.runner.clock.last_repeat_ms,
            newest_result: NewestResult::AtLeastInput(if self.uses_event_time() {
                self.runner.output.newest_ms
            } else {
                i64::MIN
            }),
            needs_clock_ticks: self.has_processing_timers(),
            has_processing_timers: self.has_processing_timers(),
            // Only a backlog is recorded: its watermark has not reached the operators downstream.
            watermark_to_store: self.has_backlog().then_some(self.frontier_ms),
            untimely: self.untimely,
            ..TimeStatus::default()
        }
    }

    fn on_watermark(&mut self, watermark: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        if !self.uses_event_time() {
            return Ok(());
        }
        if watermark == END_OF_TIME {
            return self.run_due_keys(END_OF_TIME, context);
        }

        self.frontier_ms = self.frontier_ms.max(watermark + 1);
        self.newest_ms = self.newest_ms.max(self.frontier_ms);

        let until_ms = self.completed_ms.max(watermark + 1);
        let keys_max = if self.memory_share <= SINGLE_KEY_SHARE_BYTES { 1 } else { usize::MAX };
        self.run_due_chunk(until_ms, keys_max, context)?;
        if self.oldest_buffered_ms().is_some_and(|due_ms| due_ms <= until_ms) {
            return Ok(());
        }
        self.completed_ms = until_ms;

        let has_many_repeats = std::mem::take(&mut self.runner.clock.repeat_count) > BATCH_ROWS as u64;
        self.step_ms = if has_many_repeats { self.step_ms / 2 + 1 } else { self.step_ms.saturating_mul(4) };
        Ok(())
    }

    fn on_input_caught_up(&mut self, time: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        if self.uses_event_time() { self.run_due_keys(time, context) } else { Ok(()) }
    }

    fn may_hold_result_at(&self, time: i64) -> bool {
        self.oldest_buffered_ms().is_some_and(|due_ms| due_ms <= time.saturating_add(1))
    }

    fn on_clock(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        self.fire_processing_timers(context)?;
        self.state.on_clock(context.now_ms, context.store)
    }

    fn restore_time(&mut self, restored: RestoredTime) {
        if restored.watermark.is_some() {
            self.completed_ms = i64::MIN;
        }

        if restored.clock_ms.is_some_and(|now_ms| self.frontier_ms > now_ms) {
            self.frontier_ms = i64::MIN;
            self.completed_ms = i64::MIN;
        }
    }

    fn keyed_state(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.state)
    }

    fn keyed_state_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.state)
    }

    fn set_memory_share(&mut self, bytes: usize) {
        self.memory_share = bytes;
    }

    /// The rows of a large key move to segments first, so that its next row does not load them all again.
    fn spill(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        let limits = SegmentLimits::new(self.memory_share, self.state.keys().len());
        for slot in self.list_slots_where(|key| limits.fills_segment(key.rows_in_memory())) {
            let mut segments = SegmentStore::new(self.state.keys(), slot, limits, store);
            self.state.update_entry(slot, |key| key.move_rows_to_segments(&mut segments))?;
        }
        self.state.spill(store)
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        self.state.write_to_store(store)?;

        let mut blob = vec![BLOB_FORMAT];
        blob.extend(self.plan.state_version.to_le_bytes());
        blob.extend(self.frontier_ms.to_le_bytes());
        blob.extend(self.newest_ms.to_le_bytes());
        Ok(blob)
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        let frontiers_ms: Vec<i64> = blobs.iter().map(|blob| self.restore_blob(blob)).collect::<Result<_>>()?;
        self.frontier_ms = frontiers_ms.into_iter().min().unwrap_or(i64::MIN);
        self.completed_ms = self.frontier_ms;
        self.state.restore_main_values(store, blobs.is_empty())?;

        // Only a memory store has loaded any keys, and it cannot hold their segments.
        let limits = SegmentLimits::new(self.memory_share, 1);
        for slot in self.list_slots_where(ProcessKeyState::has_children) {
            let mut segments = SegmentStore::new(self.state.keys(), slot, limits, store);
            self.state.update_entry(slot, |key| key.load_all_segments(&mut segments))?;
        }
        store.forget_restored();
        Ok(())
    }

    fn set_cancellation_flag(&mut self, flag: Arc<AtomicBool>) {
        self.runner.cancelled = flag;
    }

    fn report_metrics(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::TimeJumps, self.runner.clock.jump_count);
    }
}
