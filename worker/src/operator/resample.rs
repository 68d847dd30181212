//! `RESAMPLE`: turns irregular rows into one row per key at each of a series of evenly spaced times, the sample points.
//! With a step of 10 s and rows at 3, 7 and 25 s, points 10 and 20 repeat the row from 7 s, and point 30 that from 25
//! s. Columns in `plan.linear` are interpolated instead; output then waits `plan.delay_ms()` for the next row.
//!
//! Only the last row between two points is retained, plus the first for interpolation. So memory grows with the keys
//! and the points that wait for the watermark, not with the rows. A row that arrives after its point was emitted counts
//! as late, but is still used for later points.

mod key_state;

use super::keyed::KeyedEntryState;
use super::row_format::RowFormat;
use super::slice_boundaries::{EventTimeProgress, SliceBoundaries, TimeJumps, build_timestamp_column};
use super::state::AnyKeyedState;
use super::window_assign::read_timestamps_as_ms;
use super::{OperatorContext, PlanFacts, StreamOperator, TimeStatus, UntimelyRowCounts, key_types};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::frame::END_OF_TIME;
use crate::keys::RowSelection;
use crate::metrics::OperatorMetrics;
use crate::state::KeyedStateStore;
use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{ArrayRef, BooleanArray, Float64Array, RecordBatch};
use arrow_schema::SchemaRef;
use ef_proto::counters::Counter;
use ef_proto::plan::{self, SILENT_STEPS_MAX, WindowKind};
use ef_proto::schema::Schema;
use key_state::{ResampleInputRow, ResampleKeyState};
use std::sync::Arc;

/// The `RESAMPLE` operator, which emits one row per key at each of a series of evenly spaced times.
pub struct ResampleOperator {
    plan: plan::Resample,
    points: SliceBoundaries,
    format: RowFormat,
    output: SchemaRef,
    state: KeyedEntryState<ResampleKeyState>,
    progress: EventTimeProgress,
    /// Detects gaps of years in event time, which are skipped instead of being filled with rows.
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
        // The sample points are the ends of TUMBLE windows that are one step long.
        let points = SliceBoundaries::from_window(
            &WindowKind::Tumble { size_ms: plan.step_ms, offset_ms: 0 },
            plan.zone.as_deref(),
        )?;
        // By default, no value is carried across a jump of event time by years, as when a device's clock is set. If the
        // query sets `forget_after`, only that limit applies.
        let has_default_forget_after = plan.forget_ms == plan.step_ms.saturating_mul(SILENT_STEPS_MAX);

        Ok(ResampleOperator {
            jumps: TimeJumps::new(has_default_forget_after.then_some(plan.step_ms)),
            points: points.ok_or_else(|| {
                Error::new(ErrorCode::Internal, "cannot derive the time grid of RESAMPLE from its TUMBLE window")
            })?,
            format: RowFormat::of(&input.fields).invalid(|| "rows with these columns cannot be resampled".into())?,
            output: output.to_arrow(),
            state: KeyedEntryState::new(key_types(&plan.keys, input)?, max_parallelism, None)?,
            progress: EventTimeProgress::new(),
            untimely: UntimelyRowCounts::default(),
            plan: plan.clone(),
        })
    }

    pub fn with_facts(mut self, facts: &PlanFacts<'_>) -> Self {
        self.progress.idle_clock = facts.idle_time;
        self
    }

    /// Emits the rows of all sample points up to this time.
    fn emit_until(&mut self, until_ms: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        self.progress.emitted_until_ms = self.progress.emitted_until_ms.max(until_ms);
        self.jumps.record_input_complete_until(until_ms);

        while let Some(due_slots) = self.state.next_due_slots(until_ms, context.store)? {
            let due_keys = due_slots.iter().map(|slot| self.state.entry(*slot));
            let jump_count = due_keys.clone().filter(|key| key.is_before_time_jump(&self.jumps)).count();
            self.jumps.count += jump_count as u64;

            let sampled_keys: Vec<_> =
                due_keys.filter(|key| key.has_value_at_next_point(self.plan.forget_ms, &self.jumps)).collect();
            self.emit_next_samples(&sampled_keys, context)?;

            for slot in due_slots {
                self.advance_key_to_next_point(slot);
            }
            self.state.remove_empty_keys();
        }
        Ok(())
    }

    #[inline]
    fn advance_key_to_next_point(&mut self, slot: u32) {
        self.state.update_entry(slot, |key| {
            if key.has_value_at_next_point(self.plan.forget_ms, &self.jumps) {
                key.next_point_ms = self.points.next_local_slice_end_after(key.next_point_ms);
                key.drop_rows_superseded_at(key.next_point_ms);
            } else {
                key.skip_to_next_row();
            }
        });
        self.state.mark_maybe_empty(slot);
    }

    /// Emits one row for each of these keys, at its next sample point.
    fn emit_next_samples(&self, keys: &[&ResampleKeyState], context: &mut OperatorContext<'_>) -> Result<()> {
        let mut columns = self.format.decode(keys.iter().map(|key| &*key.row_before_next_point().row), "rows")?;
        if !self.plan.linear.is_empty() {
            self.interpolate_columns(keys, &mut columns)?;
        }
        self.set_stale_values_to_null(keys, &mut columns)?;

        let time_type = self.output.field(self.plan.time).data_type();
        columns[self.plan.time] = build_timestamp_column(keys.iter().map(|key| key.next_point_ms), time_type);
        let ages_in_seconds = keys.iter().map(|key| key.value_age_ms() as f64 / 1000.0);
        columns.push(Arc::new(Float64Array::from_iter_values(ages_in_seconds)));
        context.emit(&self.output, columns, "resampled rows")
    }

    /// Replaces values that are older than `max_age` by NULL, except in the key columns.
    fn set_stale_values_to_null(&self, keys: &[&ResampleKeyState], columns: &mut [ArrayRef]) -> Result<()> {
        let Some(max_age_ms) = self.plan.max_age_ms else { return Ok(()) };
        let is_stale: BooleanArray = keys.iter().map(|key| Some(key.value_age_ms() > max_age_ms)).collect();
        if is_stale.true_count() == 0 {
            return Ok(());
        }

        for (index, column) in columns.iter_mut().enumerate() {
            if !self.plan.keys.contains(&index) {
                *column = arrow_select::nullif::nullif(column, &is_stale).internal(|| "old values".into())?;
            }
        }
        Ok(())
    }

    /// Fills the columns that use linear interpolation, from the rows before and after the sample point.
    fn interpolate_columns(&self, keys: &[&ResampleKeyState], columns: &mut [ArrayRef]) -> Result<()> {
        let columns_after = self.format.decode(keys.iter().map(|key| &*key.row_after_next_point().row), "rows")?;

        for &index in &self.plan.linear {
            let values_before = columns[index].as_primitive::<Float64Type>();
            let values_after = columns_after[index].as_primitive::<Float64Type>();
            let interpolated = values_before.iter().zip(values_after).zip(keys).map(|((before, after), key)| {
                match (before, after, key.interpolation_fraction(self.plan.delay_ms())) {
                    (Some(before), Some(after), Some(fraction)) => Some(before + (after - before) * fraction),
                    _ => before,
                }
            });
            columns[index] = Arc::new(interpolated.collect::<Float64Array>());
        }
        Ok(())
    }
}

impl StreamOperator for ResampleOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        let mut times = Vec::new();
        read_timestamps_as_ms(batch.column(self.plan.time), &mut times)?;
        let keys: Vec<ArrayRef> = self.plan.keys.iter().map(|key| batch.column(*key).clone()).collect();
        let slots = self.state.find_or_load_slots(&keys, RowSelection::All(batch.num_rows()), context.store)?;
        let rows = self.format.encode(batch.columns(), "rows")?;
        let first_unemitted_point_ms = self.points.next_local_slice_end_after(self.progress.emitted_until_ms);

        for ((time_ms, slot), row) in times.into_iter().zip(slots).zip(rows.iter()) {
            let Some(time_ms) = time_ms else {
                self.untimely.null_time_rows += 1;
                continue;
            };

            self.progress.newest_ms = self.progress.newest_ms.max(time_ms);
            // Subtracting 1 makes a row exactly at a sample point belong to that point.
            let point_ms = self.points.next_local_slice_end_after(time_ms.saturating_sub(1));
            if point_ms < first_unemitted_point_ms {
                self.untimely.count_late(1, time_ms, self.progress.watermark);
            }

            self.state.update_entry(slot, |key| {
                let input = ResampleInputRow { time_ms, point_ms, row: row.as_ref().into() };
                let interpolates = !self.plan.linear.is_empty();
                key.add_row(input, point_ms.max(first_unemitted_point_ms), interpolates);
                key.drop_rows_superseded_at(first_unemitted_point_ms);
            });
        }

        self.state.remove_empty_keys();
        Ok(())
    }

    fn may_hold_result_at(&self, _time: i64) -> bool {
        true
    }

    fn on_watermark(&mut self, watermark: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        self.progress.advance_watermark(watermark);
        match watermark {
            // When the input ends, sampling stops at its newest row.
            END_OF_TIME => self.emit_until(self.progress.newest_ms, context),
            _ => self.emit_until(watermark.saturating_sub(self.plan.delay_ms()), context),
        }
    }

    fn report_metrics(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::TimeJumps, self.jumps.count);
    }

    fn announce_next_watermark(&mut self, watermark: i64) {
        self.jumps.record_input_complete_until(watermark);
    }

    fn time_status(&self) -> TimeStatus {
        TimeStatus {
            next_watermark_step: self
                .state
                .earliest_timer_ms()
                .map(|due_ms| due_ms.saturating_add(self.plan.delay_ms())),
            watermark_delay_ms: self.plan.delay_ms().unsigned_abs(),
            needs_clock_ticks: self.progress.idle_clock.is_idle(),
            untimely: self.untimely,
            ..TimeStatus::default()
        }
    }

    fn on_input_idle(&mut self, since_ms: Option<i64>) {
        self.progress.idle_clock.begin_idle_period(since_ms);
    }

    fn on_clock(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        if let Some(time) = self.progress.idle_clock.extrapolate_event_time(self.progress.watermark, context.now_ms) {
            self.emit_until(time.saturating_sub(self.plan.delay_ms()), context)?;
        }
        Ok(())
    }

    fn keyed_state(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.state)
    }

    fn keyed_state_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.state)
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        self.state.write_to_store(store)?;
        Ok(self.progress.encode())
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        self.progress.restore(blobs).ok_or_else(|| self.state.unknown_format_error())?;
        let is_fresh_start = blobs.is_empty();
        self.state.restore(store, is_fresh_start)
    }
}
