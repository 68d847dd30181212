//! Window aggregation by key. Each row is added to one slice. When the watermark passes a window's last millisecond,
//! its slices are merged per key and emitted once, in order of window end.
//!
//! A row is late exactly if the last window of its slice has fired; until then it counts for the open windows. Late
//! rows are counted and, if a late output is planned, forwarded unchanged. A watermark jump costs work only for windows
//! that have rows.
//!
//! At a site (`AggregationPhase::Slices`), windows are not merged: a slice is emitted as partial results when the watermark
//! passes its end. Later rows for it that still belong to an open window are emitted with the next watermark.

use super::percentiles::{ColumnFractions, PercentileFractions};
use super::{OperatorContext, StreamOperator, UntimelyRowCounts, key_types};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::frame::END_OF_TIME;
use crate::state::{KeyedStateStore, StateStoreKind};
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
mod early_firing;
mod fire;
mod merged;
mod pane;
mod restored_progress;
mod rows;
pub(super) mod slicer;
mod spilled;
use blob::WindowAggregateBlob;
use early_firing::EarlyFiredWindows;
use merged::SliceMergeTable;
pub(super) use pane::parse as parse_store_key;
use pane::{SliceSpan, WindowPane};
use restored_progress::RestoredProgress;
use slicer::WindowSlicer;

/// The local phase of a two-phase aggregation flushes its partial results when it holds more than this many groups, or
/// more than `LOCAL_BYTES`.
const LOCAL_GROUPS: usize = 1 << 16;
const LOCAL_BYTES: usize = 8 << 20;

/// The number of emptied window slices whose key tables and accumulators are kept for reuse.
const SPARE: usize = 16;

/// The COUNT that is appended to the aggregates of partial results: the number of input rows that they cover.
pub const ROWS: AggregateCall = AggregateCall {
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
    wall: WindowTimeZone,
    schema: SchemaRef,
    max_parallelism: u16,
    key_groups: Range<u16>,
    panes: BTreeMap<SliceSpan, WindowPane>,
    spare: Vec<WindowPane>,
    merged: SliceMergeTable,
    fractions: PercentileFractions,
    /// Windows that end at or before this time have fired.
    progress: i64,
    restored: RestoredProgress,
    /// The restored windows belong to a clock that was ahead.
    must_rewind: bool,
    watermark: i64,
    pause: IdleEventTime,
    /// Whether the input has just become idle.
    rests: bool,
    /// Whether the input is idle. Rows can still arrive then, from operators that release them by the clock.
    is_idle: bool,
    /// The end of the last window that the watermark has fired.
    last_end: Option<i64>,
    shown: EarlyFiredWindows,
    /// The current processing time, for processing-time windows.
    now: i64,
    /// The number of rows received so far, which is the next arrival sequence number.
    arrived: u64,
    untimely: UntimelyRowCounts,
    disk: bool,
    memory_share: usize,
    /// Whether a window that was read from disk was small, and nothing has been spilled since.
    fits_in_memory: bool,
    scratch: SliceAssignBuffers,
}

#[derive(Default)]
struct SliceAssignBuffers {
    hashes: Vec<u64>,
    groups: Vec<u32>,
    slices: batch_slices::BatchSlices,
    wide: Vec<i64>,
}

impl WindowAggregateOperator {
    pub fn new(
        plan: &plan::WindowAggregate,
        input: &Schema,
        output: &Schema,
        max_parallelism: u16,
        key_groups: Range<u16>,
    ) -> Result<WindowAggregateOperator> {
        let broken = |what: &str| Error::new(ErrorCode::Internal, format!("window aggregate: {what}"));
        let slicer = WindowSlicer::of(&plan.window);
        if matches!(plan.window, WindowKind::Session { .. }) {
            return Err(broken("SESSION windows must be run by the session window operator"));
        }
        if slicer.is_none() && plan.phase != AggregationPhase::Single {
            return Err(broken("windows attached by an upstream operator do not support two-phase aggregation"));
        }
        if plan.time == TimeDomain::Processing && plan.phase != AggregationPhase::Single {
            return Err(broken("processing-time windows do not support two-phase aggregation"));
        }

        let key_types = key_types(&plan.keys, input)?;
        let mut plan = plan.clone();
        if plan.phase.is_partial() {
            plan.aggregates.push(ROWS);
        }

        let merged = SliceMergeTable::new(&key_types, &plan.aggregates)?;
        let wall = WindowTimeZone::of(plan.zone.as_deref())?;
        Ok(WindowAggregateOperator {
            plan,
            key_types,
            slicer,
            wall,
            schema: output.to_arrow(),
            max_parallelism,
            key_groups,
            panes: BTreeMap::new(),
            spare: Vec::new(),
            merged,
            fractions: PercentileFractions::default(),
            progress: i64::MIN,
            restored: RestoredProgress::default(),
            must_rewind: false,
            watermark: i64::MIN,
            pause: IdleEventTime::default(),
            rests: false,
            is_idle: false,
            last_end: None,
            shown: EarlyFiredWindows::default(),
            now: i64::MIN,
            arrived: 0,
            untimely: UntimelyRowCounts::default(),
            disk: false,
            memory_share: usize::MAX,
            fits_in_memory: false,
            scratch: SliceAssignBuffers::default(),
        })
    }

    fn processing(&self) -> bool {
        self.plan.time == TimeDomain::Processing
    }

    /// Advances processing time. Fired windows do not reopen if the clock jumps back.
    fn tick(&mut self, now_ms: i64) {
        if self.processing() {
            // Local time may go back at a daylight saving change; the repeated hour's windows are still open.
            let now = if self.wall.is_local() { self.wall.of_row(now_ms) } else { self.now.max(now_ms) };
            self.now = now.max(self.progress.saturating_add(1));
        }
    }
}

impl StreamOperator for WindowAggregateOperator {
    fn on_start(&mut self, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.catch_up(scope)?;
        if std::mem::take(&mut self.must_rewind) { self.rewind(scope) } else { Ok(()) }
    }

    fn on_batch(&mut self, _input: usize, batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.tick(scope.now_ms);
        let late = self.assign(&batch)?;
        if !late.is_empty() && self.plan.late_output {
            let rows = UInt32Array::from(late);
            let late = ef_columns::select::take_record_batch(&batch, &rows).internal(|| "late rows".into())?;
            scope.out.emit_to(EdgeOutput::Late, late)?;
        }

        self.add(&batch)?;
        if self.is_idle && self.plan.phase.is_partial() {
            // No watermark will follow, and the next phase does not wait for one.
            self.flush(END_OF_TIME, scope)?;
        } else if self.plan.phase == AggregationPhase::Local {
            let groups: usize = self.panes.values().map(|pane| pane.keys.len()).sum();
            if groups > LOCAL_GROUPS || self.memory_bytes() > LOCAL_BYTES {
                self.flush(END_OF_TIME, scope)?;
            }
        }
        Ok(())
    }

    fn on_watermark(&mut self, watermark: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.pause.end();
        self.is_idle = false;
        self.watermark = self.watermark.max(watermark);
        match (self.plan.phase, self.processing()) {
            (AggregationPhase::Local, _) => self.flush(self.wall.passed(watermark), scope),
            (AggregationPhase::Slices | AggregationPhase::Merge, _) => {
                let time = self.wall.passed(watermark);
                self.progress = self.progress.max(time);
                self.flush(time, scope)
            }
            (_, false) => self.fire_until(self.wall.passed(watermark), scope),
            // Processing-time windows ignore watermarks, except to fire the last windows of a bounded input.
            (_, true) if watermark == END_OF_TIME => {
                self.on_clock(scope)?;
                self.fire_until(END_OF_TIME, scope)
            }
            (_, true) => Ok(()),
        }
    }

    fn may_hold_result_at(&self, time: i64) -> bool {
        let is_due = |span: &SliceSpan| self.next_end(*span).saturating_sub(1) <= self.wall.passed(time);
        self.panes.keys().next().is_some_and(is_due)
    }

    fn oldest_buffered_ms(&self) -> Option<i64> {
        let span = self.panes.keys().next().filter(|_| !self.processing())?;
        Some(self.wall.instant(self.next_end(*span) - 1))
    }

    fn closed_until_ms(&self) -> Option<i64> {
        (!self.processing() && self.progress > i64::MIN).then(|| self.wall.instant(self.progress).saturating_add(1))
    }

    fn newest_result_ms(&self, _input_ms: i64) -> Option<i64> {
        self.last_end.map(|end| self.wall.instant(end - 1))
    }

    fn on_pause(&mut self, since_ms: Option<i64>) {
        self.pause.begin(since_ms.filter(|_| !self.processing() && !self.plan.phase.is_partial()));
        self.shown.due = i64::MIN;
        self.rests = true;
        self.is_idle = true;
    }

    fn set_percentile_fractions(&mut self, of_column: &ColumnFractions<'_>) {
        let columns = self.plan.keys.len()..self.plan.keys.len() + self.plan.aggregates.len();
        self.fractions = PercentileFractions::new(&mut columns.into_iter(), of_column);
    }

    fn set_memory_share(&mut self, bytes: usize) {
        self.memory_share = bytes;
    }

    fn set_position(&mut self, pause: IdleEventTime) {
        self.pause = pause;
    }

    fn on_clock(&mut self, scope: &mut OperatorContext<'_>) -> Result<()> {
        if !self.processing() {
            let reached = self.pause.reached(self.watermark, scope.now_ms).map(|time| self.wall.passed(time));
            return reached.map_or(Ok(()), |time| self.fire_in_pause(time, scope));
        }
        self.tick(scope.now_ms);
        self.fire_until(self.wall.passed(scope.now_ms.saturating_sub(1)), scope)
    }

    fn has_processing_timers(&self) -> bool {
        self.processing()
    }

    fn clocked(&self) -> bool {
        self.processing() || self.pause.is_on()
    }

    fn before_barrier(&mut self, scope: &mut OperatorContext<'_>) -> Result<()> {
        // Emit the partial results when the input becomes idle, because downstream windows no longer wait for this operator.
        let rests = std::mem::take(&mut self.rests);
        if self.plan.phase == AggregationPhase::Local || self.plan.phase.keeps_slices() && rests {
            self.flush(END_OF_TIME, scope)?;
        }
        Ok(())
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        // The local phase of a two-phase aggregation has flushed everything and stores no state, so a plan without that
        // phase can restore this checkpoint.
        if self.plan.phase == AggregationPhase::Local {
            return Ok(Vec::new());
        }
        for (span, pane) in &mut self.panes {
            pane.put(*span, self.max_parallelism, store)?;
        }
        let slices: Vec<_> = self.panes.iter().map(|(span, pane)| (*span, &pane.stored)).collect();
        Ok(blob::write(self.progress, self.arrived, &self.shown.windows, &slices))
    }

    fn set_stored_key_order(&mut self, order: &[usize]) {
        self.restored.key_order = order.to_vec();
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        self.disk = store.kind() == StateStoreKind::Disk;
        let is_reordered = !self.restored.key_order.is_empty();
        let stored_groups = if is_reordered { 0..self.max_parallelism } else { self.key_groups.clone() };
        let blobs = blobs.iter().filter(|blob| !blob.is_empty()).map(|blob| blob::parse(blob, &stored_groups));
        let mut blobs = blobs.collect::<Result<Vec<WindowAggregateBlob>>>()?;

        if !self.plan.phase.is_partial() {
            self.restored.record_subtasks(&blobs);
        }
        if is_reordered {
            blobs.iter_mut().for_each(|blob| blob.spread_over_key_groups(&self.key_groups));
        }

        self.arrived = blobs.iter().map(|blob| blob.arrived).fold(self.arrived, u64::max);
        if let Some(progress) = blobs.iter().map(|blob| blob.progress).min() {
            self.progress = progress;
            self.watermark = if progress == i64::MIN { progress } else { self.wall.instant(progress) };
            self.shown.restore(&blobs, self.slicer.is_some());
        }

        if self.disk {
            for (span, stored) in
                blobs.into_iter().flat_map(|blob| blob.slices).filter(|(_, stored)| !stored.is_empty())
            {
                let pane = self.pane(span)?;
                pane.spilled = true;
                pane.stored.extend(&stored);
            }
            return Ok(());
        }
        let mut pending: (Option<SliceSpan>, Vec<(Vec<u8>, Vec<u8>)>) = (None, Vec::new());
        store.scan(&[], &[0xff; 32], &mut |key, value| {
            let (span, key) = pane::parse(key)?;
            if pending.0 != Some(span) || pending.1.len() == 4096 {
                self.take_in(&mut pending)?;
                pending.0 = Some(span);
            }
            pending.1.push((key.to_vec(), value.to_vec()));
            Ok(true)
        })?;
        self.take_in(&mut pending)?;
        store.forget_restored();
        Ok(())
    }

    /// A pause advances `progress` by another amount in each of several chained windows. After a restart, their clocks must
    /// start from the same time again, or a window would fire before its input.
    fn snapshot_watermark(&self) -> Option<i64> {
        (!self.plan.phase.is_partial()).then_some(self.watermark)
    }

    fn restore_watermark(&mut self, watermark: i64) {
        self.watermark = watermark;
    }

    /// After a step of less than a window, the present may be in an open window, which must not fire early.
    fn rewind_to_clock(&mut self, now_ms: i64) {
        let size_ms = self.plan.window.grid().map_or(0, |grid| grid.size_ms);
        self.must_rewind = !matches!(self.progress, i64::MIN | END_OF_TIME)
            && ef_proto::clock::is_ahead(self.wall.instant(self.progress).saturating_sub(size_ms), now_ms);
    }

    fn spill(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        for (span, pane) in self.panes.iter_mut().filter(|(_, pane)| !pane.keys.is_empty()) {
            pane.put(*span, self.max_parallelism, store)?;
            pane.spilled(WindowPane::new(&self.key_types, &self.plan.aggregates)?);
        }
        self.fits_in_memory = false;
        self.spare.clear();
        self.merged = SliceMergeTable::new(&self.key_types, &self.plan.aggregates)?;
        Ok(())
    }

    fn contents(&self) -> Option<StateSummary> {
        Some(self.count())
    }

    fn memory_bytes(&self) -> usize {
        self.panes.values().map(WindowPane::memory_bytes).sum::<usize>() + self.merged.memory_bytes()
    }

    fn untimely(&self) -> UntimelyRowCounts {
        self.untimely
    }
}

impl WindowAggregateOperator {
    /// Returns the keys and accumulators of a window slice, creating empty ones if the slice is new.
    fn pane(&mut self, span: SliceSpan) -> Result<&mut WindowPane> {
        let new = || WindowPane::new(&self.key_types, &self.plan.aggregates);
        Ok(match self.panes.entry(span) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(self.spare.pop().map_or_else(new, Ok)?),
        })
    }

    fn take_in(&mut self, pending: &mut (Option<SliceSpan>, Vec<(Vec<u8>, Vec<u8>)>)) -> Result<()> {
        if let Some(span) = pending.0 {
            let latest = self.pane(span)?.take_in(&pending.1)?;
            self.arrived = self.arrived.max(1 + latest);
            pending.1.clear();
        }
        Ok(())
    }
}

/// The number of a timestamp column's units in one millisecond.
pub(super) fn per_milli(column: &ArrayRef) -> Result<i64> {
    match column.data_type() {
        Arrow::Timestamp(TimeUnit::Millisecond, _) => Ok(1),
        Arrow::Timestamp(TimeUnit::Microsecond, _) => Ok(1_000),
        Arrow::Timestamp(TimeUnit::Nanosecond, _) => Ok(1_000_000),
        other => Err(Error::new(ErrorCode::Internal, format!("expected a timestamp column, found type {other}"))),
    }
}

#[cfg(test)]
mod tests;
