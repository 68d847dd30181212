//! Aggregates rows by key in TUMBLE, HOP and CUMULATE windows. Time is cut into slices, so that each window consists of
//! whole slices and each row is added to only one. A window `[start, end)` fires when the watermark reaches its last
//! millisecond, `end - 1`: its slices are merged per key and emitted. Only windows that have rows cause work.
//!
//! A row is late exactly if the last window of its slice has fired. Late rows are counted and, if a late output is
//! planned, forwarded unchanged.
//!
//! The work may be divided among several operators, each with an [`AggregationPhase`]. Only `Single` and `Global` fire
//! windows. The others emit each slice as partial results when the watermark passes its end: `Local` before a shuffle,
//! `Slices` at a site (an edge deployment), and `Merge` at a site that combines the results of its child sites. Later
//! rows for that slice that still belong to an open window are emitted with the next watermark.

use super::percentiles::PercentileFractions;
use super::{
    NewestResult, OperatorContext, PlanFacts, RestoredTime, StreamOperator, TimeStatus, UntimelyRowCounts, key_types,
};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::frame::END_OF_TIME;
use crate::keys::KeyHashIndex;
use crate::state::{HAS_DISK_STORES, KeyedStateStore};
use crate::time::{IdleEventTime, WindowTimeZone};
use arrow_array::{Array, ArrayRef, RecordBatch, UInt32Array};
use arrow_schema::{DataType as Arrow, SchemaRef, TimeUnit};
use ef_proto::checkpoint::StateSummary;
use ef_proto::plan::{self, AggregateCall, AggregateFunction, AggregationPhase, EdgeOutput, TimeDomain, WindowKind};
use ef_proto::schema::{DataType, Schema};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

mod batch_slices;
mod blob;
mod count;
mod deltas;
mod early_firing;
mod fire;
mod merged;
mod restore;
mod restored_progress;
mod rows;
mod slice_state;
pub(super) mod slicer;
mod spilled;
mod unmerged;
use early_firing::EarlyFiredWindows;
use merged::SliceMergeTable;
use restored_progress::RestoredProgress;
pub(super) use slice_state::blocks::split_block;
pub(super) use slice_state::parse_store_key;
use slice_state::{SliceState, TimeSpan};
use slicer::WindowSlicer;

/// The local phase of a two-phase aggregation flushes its partial results when it holds more than this many groups, or
/// more than `LOCAL_BYTES_MAX`.
const LOCAL_GROUPS_MAX: usize = 1 << 16;
const LOCAL_BYTES_MAX: usize = 8 << 20;

/// The number of emptied window slices whose key tables and accumulators are kept for reuse.
const SPARE_SLICES_MAX: usize = 16;
/// The value of a watermark or another clock that has not advanced yet.
const NO_TIME_YET: i64 = i64::MIN;

/// The COUNT that is appended to the aggregates of partial results: the number of input rows that they cover.
pub const ROW_COUNT_CALL: AggregateCall = AggregateCall {
    own: None,
    function: AggregateFunction::Count,
    arg: None,
    arg_ty: DataType::Null,
    filter: None,
    distinct: false,
    ty: DataType::Int64,
};

/// The operator that aggregates rows by key in TUMBLE, HOP and CUMULATE windows, or in windows that an upstream
/// operator attached as columns.
pub struct WindowAggregateOperator {
    plan: plan::WindowAggregate,
    key_types: Vec<DataType>,
    /// Maps times to window slices. None if an upstream operator has already attached the window bounds as columns.
    slicer: Option<WindowSlicer>,
    /// Converts instants to the local time in which windows are measured.
    time_zone: WindowTimeZone,
    schema: SchemaRef,
    max_parallelism: u16,
    key_groups: Range<u16>,
    /// The keys and accumulators of each slice that has rows.
    slices: BTreeMap<TimeSpan, SliceState>,
    /// Emptied slices, whose allocations are reused.
    spare_slices: Vec<SliceState>,
    /// Combines the slices of the window that fires.
    merge_table: SliceMergeTable,
    percentile_fractions: PercentileFractions,
    /// The local time up to which windows have fired: those with `end - 1 <= fired_until`.
    fired_until: i64,
    /// Which windows each checkpointed subtask had already emitted. Only used right after a restore.
    restored: RestoredProgress,
    /// Whether the checkpoint was taken while the system clock was ahead. If so, the operator starts by emitting the
    /// restored windows and resetting its event time.
    must_rewind: bool,
    watermark: i64,
    /// Extrapolates event time from processing time while the input is idle.
    idle_clock: IdleEventTime,
    /// Set when the input becomes idle. The task then calls `before_barrier`, which flushes and clears this.
    is_idle_flush_pending: bool,
    /// Whether the input is idle. Rows can still arrive then, from operators that release them by the clock.
    is_idle: bool,
    /// The end of the last window that the watermark has fired.
    last_fired_end: Option<i64>,
    /// The windows that `idle_clock` has fired ahead of the watermark.
    early_fired: EarlyFiredWindows,
    /// The current processing time, for processing-time windows.
    processing_time: i64,
    /// The number of rows received so far, which is the next arrival sequence number.
    next_sequence: u64,
    /// Counts the rows that are late or have a NULL time.
    untimely: UntimelyRowCounts,
    /// See [`PlanFacts::partial_result_column`].
    partial_result_column: Option<usize>,
    uses_disk_store: bool,
    /// The operator's memory budget, in bytes.
    memory_share: usize,
    /// Whether a window that was read from disk was small, and nothing has been spilled since.
    fits_in_memory: bool,
    scratch: SliceAssignBuffers,
}

/// Buffers that are reused from batch to batch.
#[derive(Default)]
struct SliceAssignBuffers {
    hashes: Vec<u64>,
    hash_index: KeyHashIndex,
    groups: Vec<u32>,
    slices: batch_slices::BatchSlices,
    time_buffer: Vec<i64>,
}

impl WindowAggregateOperator {
    pub fn new(
        plan: &plan::WindowAggregate,
        input: &Schema,
        output: &Schema,
        max_parallelism: u16,
        key_groups: Range<u16>,
    ) -> Result<WindowAggregateOperator> {
        let slicer = WindowSlicer::from_window(&plan.window);
        if matches!(plan.window, WindowKind::Session { .. }) {
            return Err(invalid_plan_error("SESSION windows must be run by the session window operator"));
        }
        if slicer.is_none() && plan.phase != AggregationPhase::Single {
            return Err(invalid_plan_error(
                "windows attached by an upstream operator do not support two-phase aggregation",
            ));
        }
        if plan.time == TimeDomain::Processing && plan.phase != AggregationPhase::Single {
            return Err(invalid_plan_error("processing-time windows do not support two-phase aggregation"));
        }

        let key_types = key_types(&plan.keys, input)?;
        let mut plan = plan.clone();
        if plan.phase.is_partial() {
            plan.aggregates.push(ROW_COUNT_CALL);
        }

        let merge_table = SliceMergeTable::new(&key_types, &plan.aggregates)?;
        let time_zone = WindowTimeZone::from_name(plan.zone.as_deref())?;
        Ok(WindowAggregateOperator {
            plan,
            key_types,
            slicer,
            time_zone,
            schema: output.to_arrow(),
            max_parallelism,
            key_groups,
            slices: BTreeMap::new(),
            spare_slices: Vec::new(),
            merge_table,
            percentile_fractions: PercentileFractions::default(),
            fired_until: NO_TIME_YET,
            restored: RestoredProgress::default(),
            must_rewind: false,
            watermark: NO_TIME_YET,
            idle_clock: IdleEventTime::default(),
            is_idle_flush_pending: false,
            is_idle: false,
            last_fired_end: None,
            early_fired: EarlyFiredWindows::default(),
            processing_time: NO_TIME_YET,
            next_sequence: 0,
            untimely: UntimelyRowCounts::default(),
            partial_result_column: None,
            uses_disk_store: false,
            memory_share: usize::MAX,
            fits_in_memory: false,
            scratch: SliceAssignBuffers::default(),
        })
    }

    pub fn with_facts(mut self, facts: &PlanFacts<'_>) -> Self {
        let columns = self.plan.keys.len()..self.plan.keys.len() + self.plan.aggregates.len();
        self.percentile_fractions = PercentileFractions::new(&mut columns.into_iter(), facts.percentile_fractions);
        self.idle_clock = facts.idle_time;
        self.restored.key_order = facts.stored_key_order.to_vec();
        self.partial_result_column = facts.partial_result_column;
        self
    }

    fn uses_processing_time(&self) -> bool {
        self.plan.time == TimeDomain::Processing
    }

    /// Advances processing time. Fired windows do not reopen if the clock jumps back.
    fn advance_processing_time(&mut self, now_ms: i64) {
        if self.uses_processing_time() {
            // Local time may go back at a daylight saving change; the repeated hour's windows are still open.
            let now = if self.time_zone.is_local() {
                self.time_zone.row_time_to_local(now_ms)
            } else {
                self.processing_time.max(now_ms)
            };
            self.processing_time = now.max(self.fired_until.saturating_add(1));
        }
    }

    fn oldest_buffered_ms(&self) -> Option<i64> {
        if self.uses_processing_time() {
            return None;
        }
        let oldest_slice = self.slices.keys().next()?;
        Some(self.time_zone.local_to_instant(self.next_unfired_window_end(*oldest_slice) - 1))
    }

    fn windows_closed_until_ms(&self) -> Option<i64> {
        if self.uses_processing_time() || self.fired_until == NO_TIME_YET {
            return None;
        }
        Some(self.time_zone.local_to_instant(self.fired_until).saturating_add(1))
    }
}

impl StreamOperator for WindowAggregateOperator {
    fn on_start(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        self.fire_until_restored_progress(context)?;
        if std::mem::take(&mut self.must_rewind) { self.emit_all_and_reset_time(context) } else { Ok(()) }
    }

    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        self.advance_processing_time(context.now_ms);
        let late = self.assign_slices_and_find_late_rows(&batch)?;
        if !late.is_empty() && self.plan.late_output {
            let rows = UInt32Array::from(late);
            let late = ef_columns::select::take_record_batch(&batch, &rows).internal(|| "late rows".into())?;
            context.out.emit_to(EdgeOutput::Late, late)?;
        }

        self.accumulate_batch(&batch)?;
        if self.is_idle && self.plan.phase.is_partial() {
            // No watermark will follow, and the next phase does not wait for one.
            self.flush_partial_results(END_OF_TIME, context)?;
        } else if self.plan.phase == AggregationPhase::Local {
            let groups: usize = self.slices.values().map(|slice| slice.keys.len()).sum();
            if groups > LOCAL_GROUPS_MAX || self.memory_bytes() > LOCAL_BYTES_MAX {
                self.flush_partial_results(END_OF_TIME, context)?;
            }
        }
        Ok(())
    }

    fn on_watermark(&mut self, watermark: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        self.idle_clock.end_idle_period();
        self.is_idle = false;
        self.watermark = self.watermark.max(watermark);

        match self.plan.phase {
            AggregationPhase::Local => {
                self.flush_partial_results(self.time_zone.watermark_to_local(watermark), context)
            }
            AggregationPhase::Slices | AggregationPhase::Merge => {
                let time = self.time_zone.watermark_to_local(watermark);
                self.fired_until = self.fired_until.max(time);
                self.flush_partial_results(time, context)
            }
            _ if !self.uses_processing_time() => {
                self.fire_and_advance_progress(self.time_zone.watermark_to_local(watermark), context)
            }
            // Processing-time windows ignore watermarks, except to fire the last windows of a bounded input.
            _ if watermark == END_OF_TIME => {
                self.on_clock(context)?;
                self.fire_and_advance_progress(END_OF_TIME, context)
            }
            _ => Ok(()),
        }
    }

    fn may_hold_result_at(&self, time: i64) -> bool {
        let Some(oldest_slice) = self.slices.keys().next() else { return false };
        self.next_unfired_window_end(*oldest_slice).saturating_sub(1) <= self.time_zone.watermark_to_local(time)
    }

    fn time_status(&self) -> TimeStatus {
        TimeStatus {
            oldest_buffered_ms: self.oldest_buffered_ms(),
            windows_closed_until_ms: self.windows_closed_until_ms(),
            newest_result: NewestResult::At(self.last_fired_end.map(|end| self.time_zone.local_to_instant(end - 1))),
            has_processing_timers: self.uses_processing_time(),
            needs_clock_ticks: self.uses_processing_time() || self.idle_clock.is_idle(),
            // The watermark is stored apart from `fired_until`, which idle input advances by a different amount in each of
            // several chained window operators. After a restart they must extrapolate from the same time again, or a window
            // would fire before its input.
            watermark_to_store: (!self.plan.phase.is_partial()).then_some(self.watermark),
            untimely: self.untimely,
            ..TimeStatus::default()
        }
    }

    fn on_input_idle(&mut self, since_ms: Option<i64>) {
        let fires_while_idle = !self.uses_processing_time() && !self.plan.phase.is_partial();
        self.idle_clock.begin_idle_period(if fires_while_idle { since_ms } else { None });
        self.early_fired.next_due_ms = early_firing::DUE_AT_ONCE;
        self.is_idle_flush_pending = true;
        self.is_idle = true;
    }

    fn set_memory_share(&mut self, bytes: usize) {
        self.memory_share = bytes;
    }

    fn on_clock(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        if self.uses_processing_time() {
            self.advance_processing_time(context.now_ms);
            // Rows can still arrive in the current millisecond, so only the previous one is complete.
            return self.fire_and_advance_progress(
                self.time_zone.watermark_to_local(context.now_ms.saturating_sub(1)),
                context,
            );
        }

        if let Some(time) = self.idle_clock.extrapolate_event_time(self.watermark, context.now_ms) {
            self.fire_windows_while_idle(self.time_zone.watermark_to_local(time), context)?;
        }
        Ok(())
    }

    fn before_barrier(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        // Emit the partial results when the input becomes idle, because downstream windows no longer wait for this
        // operator.
        let has_become_idle = std::mem::take(&mut self.is_idle_flush_pending);
        let runs_at_site = self.plan.phase.keeps_slices();
        if self.plan.phase == AggregationPhase::Local || (runs_at_site && has_become_idle) {
            self.flush_partial_results(END_OF_TIME, context)?;
        }
        Ok(())
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        // The local phase of a two-phase aggregation has flushed everything and stores no state, so a plan without that
        // phase can restore this checkpoint.
        if self.plan.phase == AggregationPhase::Local {
            return Ok(Vec::new());
        }
        for (span, slice) in &mut self.slices {
            slice.write_to_store(*span, self.max_parallelism, store)?;
        }
        let has_deltas = self.slices.values().any(SliceState::appends_deltas);
        if has_deltas {
            self.merge_large_deltas(store)?;
        }

        let slices: Vec<_> = self.slices.iter().map(|(span, slice)| (*span, &slice.stored_key_groups)).collect();
        Ok(blob::encode_checkpoint_blob(
            self.fired_until,
            self.next_sequence,
            &self.early_fired.windows,
            &slices,
            has_deltas,
            self.slices.values().any(SliceState::uses_blocks),
        ))
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        self.restore_checkpoint(store, blobs)
    }

    fn restore_time(&mut self, restored: RestoredTime) {
        if let Some(watermark) = restored.watermark {
            self.watermark = watermark;
        }

        // Detects restored progress that lies in the future. One window size is tolerated: the present may then be in an
        // open window, which must not fire early.
        if let Some(now_ms) = restored.clock_ms {
            if matches!(self.fired_until, NO_TIME_YET | END_OF_TIME) {
                self.must_rewind = false;
                return;
            }

            let size_ms = self.plan.window.grid().map_or(0, |grid| grid.size_ms);
            let fired_until_ms = self.time_zone.local_to_instant(self.fired_until);
            self.must_rewind = ef_proto::clock::is_ahead(fired_until_ms.saturating_sub(size_ms), now_ms);
        }
    }

    fn spill(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        let has_growing_state = HAS_DISK_STORES && self.plan.aggregates.iter().any(deltas::has_growing_state);
        for (span, slice) in self.slices.iter_mut().filter(|(_, slice)| slice.count_keys() > 0) {
            slice.write_to_store(*span, self.max_parallelism, store)?;
            let has_many_keys = deltas::has_many_keys(slice.count_keys(), self.memory_share);
            slice.release_memory_after_spill(SliceState::new(&self.key_types, &self.plan.aggregates)?);
            if has_growing_state || has_many_keys {
                slice.deltas.get_or_insert_default().uses_blocks |= has_many_keys;
            }
        }

        self.fits_in_memory = false;
        self.spare_slices.clear();
        self.merge_table = SliceMergeTable::new(&self.key_types, &self.plan.aggregates)?;
        if HAS_DISK_STORES { self.merge_large_deltas(store) } else { Ok(()) }
    }

    fn state_summary(&self) -> Option<StateSummary> {
        Some(self.summarize_state())
    }

    fn memory_bytes(&self) -> usize {
        self.slices.values().map(SliceState::memory_bytes).sum::<usize>() + self.merge_table.memory_bytes()
    }
}

impl WindowAggregateOperator {
    /// Returns the keys and accumulators of a window slice, creating empty ones if the slice is new.
    fn get_or_create_slice(&mut self, span: TimeSpan) -> Result<&mut SliceState> {
        match self.slices.entry(span) {
            Entry::Occupied(entry) => Ok(entry.into_mut()),
            Entry::Vacant(entry) => {
                let slice = match self.spare_slices.pop() {
                    Some(slice) => slice,
                    None => SliceState::new(&self.key_types, &self.plan.aggregates)?,
                };
                Ok(entry.insert(slice))
            }
        }
    }
}

/// The number of a timestamp column's units in one millisecond.
pub(super) fn timestamp_units_per_ms(column: &ArrayRef) -> Result<i64> {
    match column.data_type() {
        Arrow::Timestamp(TimeUnit::Millisecond, _) => Ok(1),
        Arrow::Timestamp(TimeUnit::Microsecond, _) => Ok(1_000),
        Arrow::Timestamp(TimeUnit::Nanosecond, _) => Ok(1_000_000),
        other => Err(Error::new(ErrorCode::Internal, format!("expected a timestamp column, found type {other}"))),
    }
}

fn invalid_plan_error(what: &str) -> Error {
    Error::new(ErrorCode::Internal, format!("window aggregate: {what}"))
}

#[cfg(test)]
mod tests;
