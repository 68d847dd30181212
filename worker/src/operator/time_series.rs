//! The first step of time-series aggregates, such as a counter's increase or a time-weighted mean, which depend on the
//! order of a key's rows ("readings"). This operator sorts the readings by event time and keeps a running state (a
//! "tally") per key and aggregate. It emits partial results, which an ordinary aggregate downstream sums. With windows,
//! there is one for each slice, a time span of which windows are composed.
//!
//! A reading is buffered until the watermark has passed it. So a key's state is its tallies plus the readings within
//! the watermark delay, however long the windows are. A reading is late if a newer one of its key has been aggregated,
//! or its slice or session has ended. A tally takes about 50 bytes.

mod series;
mod tally;

use super::keyed::KeyedEntryState;
use super::row_format::RowFormat;
use super::slice_boundaries::{EventTimeProgress, SliceBoundaries, TimeJumps, build_timestamp_column};
use super::state::AnyKeyedState;
use super::window_aggregate::slicer::WindowSlicer;
use super::window_assign::read_timestamps_as_ms;
use super::{OperatorContext, PlanFacts, StreamOperator, TimeStatus, UntimelyRowCounts, key_types};
use crate::error::{ErrorContext, Result};
use crate::frame::END_OF_TIME;
use crate::keys::RowSelection;
use crate::metrics::OperatorMetrics;
use crate::state::KeyedStateStore;
use crate::time::WindowTimeZone;
use arrow_array::cast::AsArray;
use arrow_array::types::{Float32Type, Float64Type};
use arrow_array::{Array, ArrayRef, BooleanArray, Float64Array, RecordBatch, UInt32Array, new_null_array};
use arrow_schema::{DataType as Arrow, SchemaRef};
use ef_columns::select::take_record_batch;
use ef_proto::counters::Counter;
use ef_proto::keys::hash_bytes;
use ef_proto::plan::{EdgeOutput, Figures as TimeSeriesPlan, SILENT_STEPS_MAX, WindowKind};
use ef_proto::schema::{Field, Schema};
use series::{TimeSeriesPeriods, TimeSeriesSettings, TimeSeriesState};
use std::sync::Arc;
use tally::TimeSeriesTally;

const NO_WATERMARK: i64 = i64::MIN;

/// Sorts each key's readings by event time and emits partial results of time-series aggregates.
///
/// An output row has the input's columns, an "is a reading" flag, and the partial results. If the query also has
/// ordinary aggregates, the readings themselves are forwarded for them, with the flag set.
pub struct TimeSeriesOperator {
    plan: TimeSeriesPlan,
    settings: TimeSeriesSettings,
    input: Schema,
    output: SchemaRef,
    state: KeyedEntryState<TimeSeriesState>,
    progress: EventTimeProgress,
    /// Detects huge gaps in event time, across which no value is carried forward.
    jumps: TimeJumps,
    /// The windows of the downstream aggregate, if it counts the readings of closed windows as late. It does so if it
    /// receives them at another site.
    downstream_windows: Option<(WindowSlicer, WindowTimeZone)>,
    untimely: UntimelyRowCounts,
}

impl TimeSeriesOperator {
    pub fn new(
        plan: &TimeSeriesPlan,
        input: &Schema,
        output: &Schema,
        max_parallelism: u16,
    ) -> Result<TimeSeriesOperator> {
        let settings = derive_settings(plan)?;
        let grid = plan.window.as_ref().and_then(WindowKind::grid);
        let forwards_readings = plan.passes;
        let slicer = if forwards_readings { plan.window.as_ref().and_then(WindowSlicer::from_window) } else { None };
        let zone = WindowTimeZone::from_name(plan.zone.as_deref())?;
        Ok(TimeSeriesOperator {
            jumps: TimeJumps::new(grid.map(|grid| grid.step_ms)),
            downstream_windows: slicer.map(|slicer| (slicer, zone)),
            settings,
            input: input.clone(),
            output: output.to_arrow(),
            state: KeyedEntryState::new(key_types(&plan.keys, input)?, max_parallelism, plan.ttl_ms)?,
            progress: EventTimeProgress::new(),
            untimely: UntimelyRowCounts::default(),
            plan: plan.clone(),
        })
    }

    pub fn with_facts(mut self, facts: &PlanFacts<'_>) -> Self {
        self.progress.idle_clock = facts.idle_time;
        if facts.forwards_readings_to_window {
            self.downstream_windows = None;
        }
        self
    }

    /// Adds each row to the state of its key, or counts it if it is late or has no time. Returns the indexes of the late rows.
    fn buffer_readings(&mut self, batch: &RecordBatch, context: &mut OperatorContext<'_>) -> Result<Vec<u32>> {
        let mut times = Vec::new();
        read_timestamps_as_ms(batch.column(self.plan.time), &mut times)?;
        let mut value_columns = Vec::new();
        for aggregate in &self.settings.aggregates {
            value_columns.push(convert_to_doubles(batch.column(aggregate.value), &self.input.fields[aggregate.value])?);
        }

        let keys: Vec<ArrayRef> = self.plan.keys.iter().map(|key| batch.column(*key).clone()).collect();
        self.state.advance_ttl_clock(context.now_ms);
        let slots = self.state.find_or_load_slots(&keys, RowSelection::All(batch.num_rows()), context.store)?;

        let EventTimeProgress { watermark, emitted_until_ms, .. } = self.progress;
        let mut late_rows = Vec::new();
        for (row, (time_ms, slot)) in times.into_iter().zip(slots).enumerate() {
            let Some(time_ms) = time_ms else {
                self.untimely.null_time_rows += 1;
                continue;
            };

            self.progress.newest_ms = self.progress.newest_ms.max(time_ms);
            let values = value_columns.iter().map(|column| column[row]);
            let is_buffered = self.state.update_entry(slot, |series| {
                if series.has_session_ended(&self.settings, time_ms, watermark) {
                    return false;
                }
                series.buffer_row_unless_late(&self.settings, time_ms, values, watermark, emitted_until_ms)
            });
            if is_buffered {
                continue;
            }

            late_rows.push(row as u32);
            if !self.is_late_downstream(time_ms) {
                self.untimely.count_late(1, time_ms, watermark);
            }
        }
        self.state.remove_empty_keys();
        Ok(late_rows)
    }

    /// Whether the downstream aggregate counts a reading with this time as late, so that this operator must not.
    fn is_late_downstream(&mut self, time_ms: i64) -> bool {
        let Some((slicer, zone)) = &mut self.downstream_windows else { return false };
        let downstream_watermark = self.progress.watermark.saturating_sub(self.settings.delay_ms);
        if downstream_watermark == NO_WATERMARK {
            return false;
        }

        let slice_end = slicer.slice_end(zone.row_time_to_local(time_ms));
        let Some(last_window_end) = slicer.last_window_end(slice_end) else { return false };
        let fires_at = last_window_end.saturating_sub(1);
        fires_at <= zone.watermark_to_local(downstream_watermark)
    }

    /// Advances event time to `time` and emits what is due.
    fn advance_event_time(&mut self, time: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        let until_ms = time.saturating_sub(self.settings.delay_ms);
        // Record the last millisecond of the newest complete slice: one that ends by `until_ms + 1`.
        if let TimeSeriesPeriods::Slices(boundaries) = &self.settings.periods
            && time != NO_WATERMARK
        {
            self.progress.emitted_until_ms =
                self.progress.emitted_until_ms.max(boundaries.last_boundary_at_or_before(until_ms + 1) - 1);
        }
        self.emit_until(until_ms, END_OF_TIME, context)
    }

    /// Emits the partial results that are due by `until_ms`. A key's last reading counts as still valid until
    /// `input_end_ms` at most.
    fn emit_until(&mut self, until_ms: i64, input_end_ms: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        self.state.advance_ttl_clock(context.now_ms);
        self.jumps.record_input_complete_until(until_ms.min(input_end_ms));
        while let Some(due) = self.state.next_due_slots(until_ms, context.store)? {
            let mut slots = Vec::new();
            let mut times = Vec::new();
            let mut tallies = Vec::<TimeSeriesTally>::new();
            for slot in due {
                self.state.update_entry(slot, |series| {
                    series.close_due_period(&self.settings, until_ms, input_end_ms, |time_ms, key_tallies| {
                        slots.push(slot);
                        times.push(time_ms);
                        tallies.extend_from_slice(key_tallies);
                    });
                    let declared_aggregates = &self.plan.figures;
                    series.expire_values_at_time_jump(&self.settings, declared_aggregates, &mut self.jumps);
                });
                self.state.mark_maybe_empty(slot);
            }

            self.emit_partial_results(&slots, times, &tallies, context)?;
            self.state.remove_empty_keys();
        }
        Ok(())
    }

    /// Emits one row of partial results for each key whose index is in `slots`. `tallies` holds each key's running
    /// state, one per aggregate.
    fn emit_partial_results(
        &self,
        slots: &[u32],
        times: Vec<i64>,
        tallies: &[TimeSeriesTally],
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let fields = self.output.fields();
        let aggregates = &self.settings.aggregates;

        // The input's columns are NULL, except for the keys and the time. So is the flag that marks forwarded readings.
        let first_result_column = self.input.len() + 1;
        let nulls = fields.iter().take(first_result_column).map(|field| new_null_array(field.data_type(), slots.len()));
        let mut columns: Vec<ArrayRef> = nulls.collect();
        for (index, key) in self.plan.keys.iter().zip(self.state.keys().export_key_columns(slots)?) {
            columns[*index] = key;
        }

        if !self.plan.keys.contains(&self.plan.time) {
            columns[self.plan.time] = build_timestamp_column(times.into_iter(), fields[self.plan.time].data_type());
        }

        for (index, aggregate) in aggregates.iter().enumerate() {
            for part in aggregate.measure.parts() {
                let values =
                    tallies.chunks(aggregates.len()).map(|key_tallies| key_tallies[index].partial_result(*part));
                columns.push(Arc::new(values.collect::<Float64Array>()));
            }
        }
        if self.plan.late_output {
            columns.push(new_null_array(&Arrow::Boolean, slots.len()));
        }
        context.emit(&self.output, columns, "cannot build the partial results of time-series aggregates")
    }

    /// Emits the input rows themselves, flagged as readings and with NULL for the partial results.
    fn forward_readings(
        &self,
        batch: &RecordBatch,
        late_rows: &[u32],
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let mut columns = batch.columns().to_vec();
        columns.push(Arc::new(BooleanArray::from(vec![true; batch.num_rows()])));
        columns.resize(self.output.fields().len(), new_null_array(&Arrow::Float64, batch.num_rows()));

        if self.plan.late_output
            && let Some(last_column) = columns.last_mut()
        {
            let mut is_on_time = vec![true; batch.num_rows()];
            late_rows.iter().for_each(|row| is_on_time[*row as usize] = false);
            *last_column = Arc::new(BooleanArray::from(is_on_time));
        }
        context.emit(&self.output, columns, "readings")
    }

    fn next_watermark_step(&self) -> Option<i64> {
        if !matches!(self.settings.periods, TimeSeriesPeriods::Slices(_)) {
            return None;
        }
        self.state.earliest_timer_ms().map(|due_ms| due_ms.saturating_add(self.settings.delay_ms))
    }
}

fn derive_settings(plan: &TimeSeriesPlan) -> Result<TimeSeriesSettings> {
    let mut aggregates = plan.figures.clone();
    let periods = match &plan.window {
        Some(WindowKind::Session { gap_ms }) => TimeSeriesPeriods::Sessions(*gap_ms),
        Some(window) => SliceBoundaries::from_window(window, plan.zone.as_deref())?
            .map_or(TimeSeriesPeriods::Whole, TimeSeriesPeriods::Slices),
        None => TimeSeriesPeriods::Whole,
    };

    let grid = plan.window.as_ref().and_then(WindowKind::grid);
    // Unless the query sets `max_age`, the last value of a silent key is carried forward for a limited number of
    // windows.
    let default_max_age_ms = grid.map(|grid| grid.step_ms.saturating_mul(SILENT_STEPS_MAX));
    for aggregate in &mut aggregates {
        aggregate.max_age_ms = aggregate.max_age_ms.or(default_max_age_ms);
    }

    let has_counter = aggregates.iter().any(|aggregate| aggregate.measure.is_counter());
    // A counter reading exactly at the end of a slice still counts for it, so the slice must wait 1 ms longer.
    let delay_ms = if grid.is_some() && has_counter { 1 } else { 0 };
    Ok(TimeSeriesSettings { aggregates, periods, delay_ms })
}

/// Converts a column to doubles, with NaN for NULL. Values of other types are only compared for equality, so their
/// hashes are used.
fn convert_to_doubles(column: &ArrayRef, field: &Field) -> Result<Vec<f64>> {
    let mut numbers: Vec<f64> = match column.data_type() {
        Arrow::Float64 => {
            let values = column.as_primitive::<Float64Type>().values();
            values.iter().map(|value| if value.is_finite() { *value } else { f64::NAN }).collect()
        }
        _ => {
            let format = RowFormat::of([field]).invalid(|| format!("values of {} cannot be compared", field.ty))?;
            let rows = format.encode(std::slice::from_ref(column), "values")?;
            // Clear the two highest bits, so that no hash is a NaN.
            rows.iter().map(|row| f64::from_bits(hash_bytes(row.as_ref()) >> 2)).collect()
        }
    };

    // A FLOAT keeps its hash, which stored state holds, but is ignored like a DOUBLE if it is not finite.
    if let Some(floats) = column.as_primitive_opt::<Float32Type>() {
        for (number, _) in numbers.iter_mut().zip(floats.values()).filter(|(_, float)| !float.is_finite()) {
            *number = f64::NAN;
        }
    }

    if let Some(nulls) = column.logical_nulls() {
        (!nulls.inner()).set_indices().for_each(|row| numbers[row] = f64::NAN);
    }
    Ok(numbers)
}

impl StreamOperator for TimeSeriesOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        let late_rows = self.buffer_readings(&batch, context)?;

        let forwards_readings = self.plan.passes;
        if forwards_readings {
            self.forward_readings(&batch, &late_rows, context)?;
        }

        if self.plan.late_output && !late_rows.is_empty() {
            let late = take_record_batch(&batch, &UInt32Array::from(late_rows)).internal(|| "late rows".into())?;
            context.out.emit_to(EdgeOutput::Late, late)?;
        }
        Ok(())
    }

    fn on_watermark(&mut self, watermark: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        self.progress.advance_watermark(watermark);
        match watermark {
            // When the input ends, emit everything, but carry no value beyond the newest reading.
            END_OF_TIME => self.emit_until(END_OF_TIME, self.progress.newest_ms, context),
            _ => self.advance_event_time(watermark, context),
        }
    }

    fn on_input_caught_up(&mut self, time: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        // The sources have no more rows for now, but more with this time may follow. So only aggregates without windows
        // can emit; windows and sessions must wait for the watermark.
        if matches!(self.settings.periods, TimeSeriesPeriods::Whole) {
            self.advance_event_time(time, context)
        } else {
            Ok(())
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
            next_watermark_step: self.next_watermark_step(),
            watermark_delay_ms: self.settings.delay_ms.unsigned_abs(),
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
            self.advance_event_time(time, context)?;
        }
        self.state.on_clock(context.now_ms, context.store)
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
        self.state.restore(store, blobs.is_empty())
    }
}
