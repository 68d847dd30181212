//! Time-series aggregates: sorts each key's readings by event time and emits partial results, which the downstream
//! aggregate sums.
//!
//! A reading is buffered until the watermark has passed it. So a key's state is its running aggregates plus the
//! readings within the watermark delay, however long the windows are. A row is late if a newer row of its key has been
//! aggregated, or its window slice has been emitted.

mod series;
mod tally;

use super::keyed::KeyedEntryState;
use super::row_format::RowFormat;
use super::slice_boundaries::{EventTimeProgress, SliceBoundaries, TimeJumps, timestamps};
use super::state::AnyKeyedState;
use super::window_aggregate::slicer::WindowSlicer;
use super::window_assign::times_ms;
use super::{OperatorContext, StreamOperator, UntimelyRowCounts, key_types};
use crate::error::{ErrorContext, Result};
use crate::frame::END_OF_TIME;
use crate::keys::RowSelection;
use crate::metrics::OperatorMetrics;
use crate::state::KeyedStateStore;
use crate::time::{IdleEventTime, WindowTimeZone};
use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{Array, ArrayRef, BooleanArray, Float64Array, RecordBatch, new_null_array};
use arrow_schema::{DataType as Arrow, SchemaRef};
use ef_proto::counters::Counter;
use ef_proto::keys::hash_bytes;
use ef_proto::plan::{self, SILENT_STEPS_MAX, WindowKind};
use ef_proto::schema::{Field, Schema};
use series::{TimeSeriesPeriods, TimeSeriesSettings, TimeSeriesState};
use std::sync::Arc;
use tally::TimeSeriesTally;

/// Sorts each key's readings by event time and emits partial results of time-series aggregates.
pub struct TimeSeriesOperator {
    plan: plan::Figures,
    rules: TimeSeriesSettings,
    input: Schema,
    output: SchemaRef,
    series: KeyedEntryState<TimeSeriesState>,
    reached: EventTimeProgress,
    jumps: TimeJumps,
    /// The windows of the downstream aggregate, if it receives the readings too, and so counts those of closed windows as late.
    windows: Option<(WindowSlicer, WindowTimeZone)>,
    untimely: UntimelyRowCounts,
}

impl TimeSeriesOperator {
    pub fn new(
        plan: &plan::Figures,
        input: &Schema,
        output: &Schema,
        max_parallelism: u16,
    ) -> Result<TimeSeriesOperator> {
        let mut figures = plan.figures.clone();
        let periods = match &plan.window {
            Some(WindowKind::Session { gap_ms }) => TimeSeriesPeriods::Sessions(*gap_ms),
            Some(window) => SliceBoundaries::of(window, plan.zone.as_deref())?
                .map_or(TimeSeriesPeriods::Whole, TimeSeriesPeriods::Slices),
            None => TimeSeriesPeriods::Whole,
        };

        let grid = plan.window.as_ref().and_then(WindowKind::grid);
        for aggregate in &mut figures {
            aggregate.max_age_ms =
                aggregate.max_age_ms.or(grid.map(|grid| grid.step_ms.saturating_mul(SILENT_STEPS_MAX)));
        }

        let delay_ms = i64::from(grid.is_some() && figures.iter().any(|aggregate| aggregate.measure.is_counter()));
        let slicer = plan.window.as_ref().and_then(WindowSlicer::of).filter(|_| plan.passes);
        let zone = WindowTimeZone::of(plan.zone.as_deref())?;
        Ok(TimeSeriesOperator {
            jumps: TimeJumps::new(grid.map(|grid| grid.step_ms)),
            windows: slicer.map(|slicer| (slicer, zone)),
            rules: TimeSeriesSettings { figures, periods, delay_ms },
            input: input.clone(),
            output: output.to_arrow(),
            series: KeyedEntryState::new(key_types(&plan.keys, input)?, max_parallelism, plan.ttl_ms)?,
            reached: EventTimeProgress::new(),
            untimely: UntimelyRowCounts::default(),
            plan: plan.clone(),
        })
    }

    /// Whether the downstream aggregate counts a reading with this time as late, so that this operator must not.
    fn is_late_downstream(&mut self, time_ms: i64) -> bool {
        let passed_ms = self.reached.watermark.saturating_sub(self.rules.delay_ms);
        let Some((slicer, zone)) = self.windows.as_mut().filter(|_| passed_ms != i64::MIN) else { return false };
        let end = slicer.last_window_end(slicer.slice_end(zone.of_row(time_ms)));
        end.is_some_and(|end| end.saturating_sub(1) <= zone.passed(passed_ms))
    }

    /// Advances event time to `time` and emits what is due.
    fn pass(&mut self, time: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        let until_ms = time.saturating_sub(self.rules.delay_ms);
        if let TimeSeriesPeriods::Slices(borders) = &self.rules.periods
            && time != i64::MIN
        {
            self.reached.sent_ms = self.reached.sent_ms.max(borders.until(until_ms + 1) - 1);
        }
        self.send_until(until_ms, END_OF_TIME, scope)
    }

    /// Emits the partial results that are due by `until_ms`. A key's last reading counts as still valid until `last_ms` at most.
    fn send_until(&mut self, until_ms: i64, last_ms: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.series.tick(scope.now_ms);
        self.jumps.approach(until_ms.min(last_ms));
        while let Some(due) = self.series.due(until_ms, scope.store)? {
            let mut slots = Vec::new();
            let mut times = Vec::new();
            let mut tallies = Vec::<TimeSeriesTally>::new();
            for slot in due {
                let send = |time_ms, sent: &[TimeSeriesTally]| {
                    slots.push(slot);
                    times.push(time_ms);
                    tallies.extend_from_slice(sent);
                };
                self.series.change(slot, |series| {
                    series.close(&self.rules, until_ms, last_ms, send);
                    series.stop_at_jump(&self.rules, &self.plan.figures, &mut self.jumps);
                });
                self.series.touch(slot);
            }

            self.send(&slots, times, &tallies, scope)?;
            self.series.settle();
        }
        Ok(())
    }

    /// Emits one row of partial results for each key whose index is in `slots`. `tallies` holds each key's running
    /// state, one per aggregate.
    fn send(
        &self,
        slots: &[u32],
        times: Vec<i64>,
        tallies: &[TimeSeriesTally],
        scope: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let fields = self.output.fields();
        let figures = &self.rules.figures;
        let nulls =
            fields.iter().take(self.input.len() + 1).map(|field| new_null_array(field.data_type(), slots.len()));
        let mut columns: Vec<ArrayRef> = nulls.collect();
        for (at, key) in self.plan.keys.iter().zip(self.series.keys().export(slots)?) {
            columns[*at] = key;
        }

        if !self.plan.keys.contains(&self.plan.time) {
            columns[self.plan.time] = timestamps(times.into_iter(), fields[self.plan.time].data_type());
        }

        for (at, aggregate) in figures.iter().enumerate() {
            for part in aggregate.measure.parts() {
                let of_keys = tallies.chunks(figures.len()).map(|of_key| of_key[at].part(*part));
                columns.push(Arc::new(of_keys.collect::<Float64Array>()));
            }
        }
        scope.emit(&self.output, columns, "cannot build the partial results of time-series aggregates")
    }
}

/// Converts a column to doubles, with NaN for NULL. Values of other types are only compared for equality, so their
/// hashes are used.
fn numbers(column: &ArrayRef, field: &Field) -> Result<Vec<f64>> {
    let mut numbers: Vec<f64> = match column.data_type() {
        Arrow::Float64 => {
            let finite = |value: &f64| if value.is_finite() { *value } else { f64::NAN };
            column.as_primitive::<Float64Type>().values().iter().map(finite).collect()
        }
        _ => {
            let format = RowFormat::of([field]).invalid(|| format!("values of {} cannot be compared", field.ty))?;
            let rows = format.encode(std::slice::from_ref(column), "values")?;
            // Clear the two highest bits, so that no hash is a NaN.
            rows.iter().map(|row| f64::from_bits(hash_bytes(row.as_ref()) >> 2)).collect()
        }
    };

    if let Some(nulls) = column.logical_nulls() {
        (!nulls.inner()).set_indices().for_each(|row| numbers[row] = f64::NAN);
    }
    Ok(numbers)
}

impl StreamOperator for TimeSeriesOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        let rows = batch.num_rows();
        let mut times = Vec::new();
        times_ms(batch.column(self.plan.time), &mut times)?;
        let of = |aggregate: &plan::TimeSeriesCall| {
            numbers(batch.column(aggregate.value), &self.input.fields[aggregate.value])
        };
        let values = self.rules.figures.iter().map(of).collect::<Result<Vec<_>>>()?;
        let keys: Vec<ArrayRef> = self.plan.keys.iter().map(|key| batch.column(*key).clone()).collect();
        self.series.tick(scope.now_ms);

        let slots = self.series.find(&keys, RowSelection::All(rows), scope.store)?;
        let passed = (self.reached.watermark, self.reached.sent_ms);
        for (row, (time_ms, slot)) in times.into_iter().zip(slots).enumerate() {
            let Some(time_ms) = time_ms else {
                self.untimely.null_time_rows += 1;
                continue;
            };
            self.reached.newest_ms = self.reached.newest_ms.max(time_ms);
            let values = values.iter().map(|of_figure| of_figure[row]);
            if !self.series.change(slot, |series| series.add(&self.rules, time_ms, values, passed))
                && !self.is_late_downstream(time_ms)
            {
                self.untimely.count_late(1, time_ms, self.reached.watermark);
            }
        }

        self.series.settle();
        if !self.plan.passes {
            return Ok(());
        }

        let mut columns = batch.columns().to_vec();
        columns.push(Arc::new(BooleanArray::from(vec![true; rows])));
        columns.resize(self.output.fields().len(), new_null_array(&Arrow::Float64, rows));
        scope.emit(&self.output, columns, "readings")
    }

    fn on_watermark(&mut self, watermark: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.reached.advance(watermark);
        match watermark {
            END_OF_TIME => self.send_until(END_OF_TIME, self.reached.newest_ms, scope),
            _ => self.pass(watermark, scope),
        }
    }

    fn on_settled(&mut self, time: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        // The sources have no more rows for now, but more with this time may follow. So only aggregates without windows
        // can emit; windows and sessions must wait for the watermark.
        if matches!(self.rules.periods, TimeSeriesPeriods::Whole) { self.pass(time, scope) } else { Ok(()) }
    }

    fn count(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::TimeJumps, self.jumps.count);
    }

    fn approach(&mut self, watermark: i64) {
        self.jumps.approach(watermark);
    }

    fn next_stop(&self) -> Option<i64> {
        let due_ms = self.series.first_due_ms().filter(|_| matches!(self.rules.periods, TimeSeriesPeriods::Slices(_)));
        due_ms.map(|due_ms| due_ms + self.rules.delay_ms)
    }

    fn delay_ms(&self) -> u64 {
        self.rules.delay_ms.unsigned_abs()
    }

    fn set_position(&mut self, pause: IdleEventTime) {
        self.reached.pause = pause;
    }

    fn on_pause(&mut self, since_ms: Option<i64>) {
        self.reached.pause.begin(since_ms);
    }

    fn on_clock(&mut self, scope: &mut OperatorContext<'_>) -> Result<()> {
        if let Some(time) = self.reached.pause.reached(self.reached.watermark, scope.now_ms) {
            self.pass(time, scope)?;
        }
        self.series.on_clock(scope.now_ms, scope.store)
    }

    fn clocked(&self) -> bool {
        self.series.clocked() || self.reached.pause.is_on()
    }

    fn keyed(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.series)
    }

    fn keyed_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.series)
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        self.series.write(store).map(|()| self.reached.blob())
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        self.reached.restore(blobs).ok_or_else(|| self.series.unknown_form())?;
        self.series.restore(store, blobs.is_empty())
    }

    fn untimely(&self) -> UntimelyRowCounts {
        self.untimely
    }
}
