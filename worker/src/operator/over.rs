//! OVER windows: emits each row once, in time order, with aggregates over the preceding rows of its key. A row is
//! buffered until the watermark has passed it, or until the watermark equals its time and the sources have nothing more
//! to read for now.
//!
//! Without any OVER calls, the operator only sorts rows by time. `plan.sorts` is set if it does so for an ORDER BY.
//! A "slot" is a key's index in memory. See `stored` for a key's state, and `retention` for when a key is removed.
//! When memory is short, the rows of large keys move to `segments`.
//!
//! Which rows are dropped as late depends on the plan:
//! - in processing time, none;
//! - for an ORDER BY, those older than the newest emitted row;
//! - if all frames are bounded, those at or before the watermark that are older than an emitted row of their key;
//! - otherwise, all at or before the watermark.

mod by_value;
mod fire;
mod frames;
mod key_state;
mod results;
mod retention;
mod segments;
mod stored;
#[cfg(test)]
mod tests;

pub use by_value::NonTimeOverOperator;

use super::batches::gather_rows;
use super::percentiles::PercentileFractions;
use super::row_format::RowFormat;
use super::state::{AnyKeyedState, KeyedState};
use super::timed_batch::TimedBatch;
use super::window_assign::read_timestamps_as_ms;
use super::{OperatorContext, PlanFacts, StreamOperator, TimeStatus, UntimelyRowCounts, key_types};
use crate::error::{Error, ErrorContext, Result};
use crate::frame::END_OF_TIME;
use crate::keys::RowSelection;
use crate::state::{HAS_DISK_STORES, KeyedStateStore};
use arrow_array::{ArrayRef, RecordBatch, UInt32Array};
use arrow_schema::SchemaRef;
use ef_proto::checkpoint::StateSummary;
use ef_proto::plan::{self, TimeDomain};
use ef_proto::schema::Schema;
use key_state::BufferedOverRow;
use retention::OverKeyRetention;
use stored::OverWindowValues;

/// The format version of the operator's checkpoint blob (its non-keyed state).
const VERSION: u8 = 1;
/// The version for state that may have segments. Releases that cannot read segments refuse it.
const SEGMENTS_VERSION: u8 = 2;

/// How often the store is scanned for expired keys if the job has no state TTL.
const SWEEP_INTERVAL_MS: u64 = 240_000;

/// Computes OVER aggregates in time order: emits each row with aggregates over the preceding rows of its key.
pub struct OverWindowOperator {
    plan: plan::Over,
    output: SchemaRef,
    state: KeyedState<OverWindowValues>,
    memory_share: usize,
    has_used_segments: bool,
    /// Encodes the sort key that orders rows with equal times. None: arrival order.
    tie_breaker: Option<RowFormat>,
    /// The last batch, whose rows are not in the keyed state yet. An operator that only sorts holds it until the next
    /// watermark, batch or checkpoint, because a watermark often releases most rows without their being stored.
    pending: Option<TimedBatch>,
    /// In processing time: the key of each row of the last batch, which is emitted in this order.
    arrival_slots: Vec<u32>,
    /// The current watermark: rows at or before it are late.
    watermark: i64,
    /// The time of the newest emitted row, used if the operator only sorts rows by time ([`plan::Over::sorts`]).
    newest_emitted_ms: i64,
    /// The largest LAG offset: how many preceding rows must be retained.
    max_lag_offset: usize,
    /// Whether all OVER frames are bounded, by rows or by time. If so, lateness is decided per key, as in Flink, except
    /// that rows with equal times are never late.
    has_only_bounded_frames: bool,
    untimely: UntimelyRowCounts,
}

/// How many keys ahead their rows are prefetched.
const PREFETCH_DISTANCE: usize = 6;

impl OverWindowOperator {
    pub fn new(plan: &plan::Over, input: &Schema, output: &Schema, max_parallelism: u16) -> Result<OverWindowOperator> {
        let row_format = RowFormat::of(&input.fields)
            .invalid(|| "rows with these columns cannot be buffered for an OVER window".into())?;
        let values = OverWindowValues::new(plan, row_format)?;
        let state = KeyedState::with_values(values, key_types(&plan.keys, input)?, max_parallelism, plan.ttl_ms)?;

        let tie_format = if plan.ties.is_empty() {
            None
        } else {
            let format = RowFormat::ordered(&plan.ties, input)
                .invalid(|| "rows cannot be sorted by these columns in an OVER window".into())?;
            Some(format)
        };

        Ok(OverWindowOperator {
            output: output.to_arrow(),
            max_lag_offset: state.values.lag_offsets.iter().copied().max().unwrap_or_default(),
            state,
            memory_share: usize::MAX,
            has_used_segments: false,
            tie_breaker: tie_format,
            has_only_bounded_frames: !plan.calls.is_empty() && plan.calls.iter().all(has_bounded_frame),
            plan: plan.clone(),
            pending: None,
            arrival_slots: Vec::new(),
            watermark: i64::MIN,
            newest_emitted_ms: i64::MIN,
            untimely: UntimelyRowCounts::default(),
        })
    }

    pub fn with_facts(mut self, facts: &PlanFacts<'_>) -> Self {
        let first_result_column = self.output.fields().len() - self.plan.calls.len();
        let values = &mut self.state.values;

        values.fractions.clear();
        for frame in &values.frames {
            let mut columns = frame.calls.iter().map(|call| first_result_column + call);
            values.fractions.push(PercentileFractions::new(&mut columns, facts.percentile_fractions));
        }
        self
    }

    #[inline(always)]
    const fn may_have_segments(&self) -> bool {
        HAS_DISK_STORES && self.has_used_segments
    }

    /// Reads each row's time. Rows that have none, or are late for all keys, are counted and left out.
    fn drop_untimely_rows(&mut self, batch: RecordBatch) -> Result<TimedBatch> {
        let mut times = Vec::new();
        match self.plan.time {
            TimeDomain::Event { column } => read_timestamps_as_ms(batch.column(column), &mut times)?,
            TimeDomain::Processing => times.resize(batch.num_rows(), Some(self.state.now_ms())),
        }

        let mut timely_rows = Vec::with_capacity(times.len());
        for (row, time) in times.iter().enumerate() {
            match time {
                None => self.untimely.null_time_rows += 1,
                Some(time) if self.is_late_for_all_keys(*time) => self.untimely.count_late(1, *time, self.watermark),
                Some(time) => timely_rows.push((*time, row as u32)),
            }
        }
        Ok(TimedBatch { batch, rows: timely_rows })
    }

    /// Whether a row with this time is late regardless of its key.
    fn is_late_for_all_keys(&self, time_ms: i64) -> bool {
        match self.plan.time {
            TimeDomain::Processing => false,
            TimeDomain::Event { .. } if self.plan.sorts => time_ms < self.newest_emitted_ms,
            TimeDomain::Event { .. } => !self.has_only_bounded_frames && time_ms <= self.watermark,
        }
    }

    /// Moves the pending rows into the state of their keys, dropping those that are late for their key.
    fn move_pending_rows_to_state(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        let Some(TimedBatch { batch, rows }) = self.pending.take() else { return Ok(()) };
        let row_indexes = UInt32Array::from_iter_values(rows.iter().map(|(_, row)| *row));
        let columns = if row_indexes.len() == batch.num_rows() {
            batch.columns().to_vec()
        } else {
            gather_rows(batch.columns(), &row_indexes, "cannot select the rows of an OVER window")?
        };

        let keys: Vec<ArrayRef> = self.plan.keys.iter().map(|key| columns[*key].clone()).collect();
        let slots = self.state.find_or_load_slots(&keys, RowSelection::All(row_indexes.len()), store)?;
        let encoded = self.state.values.encode_rows(&columns)?;

        let mut upcoming_slots = slots.iter().skip(PREFETCH_DISTANCE);
        for (((mut time_ms, _), &slot), row) in rows.into_iter().zip(&slots).zip(&encoded) {
            if let Some(upcoming) = upcoming_slots.next() {
                self.state.values.keys[*upcoming as usize].prefetch_queue_end();
            }
            let emitted_ms = self.state.values.keys[slot as usize].last_emitted_ms();
            if time_ms < emitted_ms && self.plan.time != TimeDomain::Processing {
                if time_ms <= self.watermark {
                    self.untimely.count_late(1, time_ms, self.watermark);
                    continue;
                }
                // The row is not late, but newer ones were emitted while the input was idle. It is ordered after them.
                time_ms = emitted_ms;
            }
            self.state.values.buffer_row(slot, BufferedOverRow { time_ms, bytes: row.data().into() });
            self.state.mark_changed(slot);
        }

        if self.plan.time == TimeDomain::Processing {
            self.arrival_slots = slots;
        }
        self.state.values.merge_deferred_rows();
        self.state.remove_empty_keys();
        Ok(())
    }

    fn advance_processing_time(&mut self, now_ms: i64) {
        self.state.advance_ttl_clock(now_ms);
        if self.plan.time == TimeDomain::Processing {
            // Rows can still arrive in the current millisecond, so only the previous one is complete.
            self.state.values.complete_until_ms = self.state.now_ms().saturating_sub(1);
        }
    }

    fn advance_watermark(&mut self, watermark: i64) {
        self.watermark = self.watermark.max(watermark);
        if self.plan.time != TimeDomain::Processing {
            self.state.values.complete_until_ms = self.watermark;
        }
    }

    fn needs_clock_ticks(&self) -> bool {
        if self.state.needs_clock_ticks() {
            return true;
        }
        if self.state.values.retention == OverKeyRetention::Never {
            return false;
        }
        // Watermarks remove expired keys only from memory, and only in event time.
        self.state.keys().may_have_keys_only_on_disk() || self.plan.time == TimeDomain::Processing
    }
}

impl StreamOperator for OverWindowOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        if batch.num_rows() == 0 {
            return Ok(());
        }

        self.advance_processing_time(context.now_ms);
        let timely_rows = self.drop_untimely_rows(batch)?;
        // Only one batch can be pending, so the previous one is stored first.
        self.move_pending_rows_to_state(context.store)?;
        self.pending = Some(timely_rows);

        if self.plan.time == TimeDomain::Processing {
            // In processing time, rows arrive in order, so none has to wait.
            self.move_pending_rows_to_state(context.store)?;
            return self.emit_due_rows(i64::MAX, context);
        }

        let only_sorts_by_time = self.plan.calls.is_empty() && self.tie_breaker.is_none();
        if only_sorts_by_time {
            // The next watermark may release the rows before they have to be stored.
            return Ok(());
        }
        self.move_pending_rows_to_state(context.store)
    }

    fn on_watermark(&mut self, watermark: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        self.advance_watermark(watermark);
        self.advance_processing_time(context.now_ms);
        self.emit_due_rows(self.watermark, context)?;
        // The final watermark drops all state anyway.
        if self.watermark != END_OF_TIME {
            self.remove_expired_keys();
        }
        Ok(())
    }

    fn time_status(&self) -> TimeStatus {
        TimeStatus {
            oldest_buffered_ms: self.state.values.earliest_due_ms(),
            needs_clock_ticks: self.needs_clock_ticks(),
            untimely: self.untimely,
            ..TimeStatus::default()
        }
    }

    fn on_input_caught_up(&mut self, time: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        self.advance_processing_time(context.now_ms);
        if self.plan.time == TimeDomain::Processing { Ok(()) } else { self.emit_due_rows(time, context) }
    }

    fn on_clock(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        self.advance_processing_time(context.now_ms);
        if self.plan.time == TimeDomain::Processing {
            self.remove_expired_keys();
        }
        // Keys that are only on disk have no scheduled removal, so a scan must find them.
        if self.plan.ttl_ms.is_none() && self.state.values.retention != OverKeyRetention::Never {
            self.state.sweep_expired_entries(SWEEP_INTERVAL_MS, context.store)?;
        }
        self.state.on_clock(context.now_ms, context.store)
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        self.move_pending_rows_to_state(store)?;
        if self.may_have_segments() {
            // Rows in a main value would be written again by each checkpoint.
            self.move_keys_to_segments(|key| key.segments.is_some(), store)?;
        }
        self.state.write_to_store(store)?;

        // The checkpoint stores the earliest event time that is not late.
        let earliest_timely_ms =
            if self.plan.sorts { self.newest_emitted_ms } else { self.watermark.saturating_add(1) };
        let version = if self.may_have_segments() { SEGMENTS_VERSION } else { VERSION };
        Ok([&[version][..], &earliest_timely_ms.to_le_bytes()].concat())
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        let is_fresh_start = blobs.is_empty();
        let mut earliest_timely_ms = if is_fresh_start { i64::MIN } else { i64::MAX };
        for blob in blobs {
            let time_ms = decode_checkpoint_time(blob).ok_or_else(|| self.state.unknown_format_error())?;
            earliest_timely_ms = earliest_timely_ms.min(time_ms);
        }

        // Set both limits for late rows: an ORDER BY uses the first, and any other operator the watermark.
        self.newest_emitted_ms = earliest_timely_ms;
        self.advance_watermark(earliest_timely_ms.saturating_sub(1));

        self.state.restore_main_values(store, is_fresh_start)?;
        if store.kind().is_disk() {
            self.has_used_segments = blobs.iter().any(|blob| blob.starts_with(&[SEGMENTS_VERSION]));
        } else {
            self.load_all_segments(store)?;
        }
        store.forget_restored();
        Ok(())
    }

    fn set_memory_share(&mut self, bytes: usize) {
        self.memory_share = bytes;
    }

    fn spill(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        self.move_pending_rows_to_state(store)?;
        self.spill_rows_and_keys(store)
    }

    fn state_summary(&self) -> Option<StateSummary> {
        Some(self.state.state_summary())
    }

    fn memory_bytes(&self) -> usize {
        self.state.memory_bytes()
    }
}

fn has_bounded_frame(call: &plan::OverCall) -> bool {
    matches!(call, plan::OverCall::Framed(framed) if framed.frame.preceding.is_some())
}

/// Reads the earliest event time that is not late from a checkpoint blob. None if its format is unknown.
fn decode_checkpoint_time(blob: &[u8]) -> Option<i64> {
    let [VERSION | SEGMENTS_VERSION, bytes @ ..] = blob else { return None };
    bytes.try_into().ok().map(i64::from_le_bytes)
}

fn truncated_state_error() -> Error {
    Error::corrupt("a value of an OVER window's state is cut short")
}
