//! A window table function without aggregation: emits each row once per window that it belongs to, with `window_start`,
//! `window_end` and `window_time` (the last millisecond, `end - 1`) appended.
//!
//! A row's windows are numbered by `k`. With rows a and b in two windows each, the output is normally a0 b0, then a1
//! b1: one batch per `k`, which shares the input's columns unless some rows have no k-th window. But a1 and b0 may be
//! the same window, whose rows are then reordered. If that matters downstream, rows are copied instead: a0 a1 b0 b1.

use super::batches::gather_rows;
use super::{OperatorContext, PlanFacts, StreamOperator, TimeStatus, UntimelyRowCounts};
use crate::error::{Error, Result};
use crate::time::WindowTimeZone;
use arrow_array::cast::AsArray;
use arrow_array::types::{TimestampMicrosecondType, TimestampMillisecondType, TimestampNanosecondType};
use arrow_array::{Array, ArrayRef, RecordBatch, TimestampMillisecondArray, UInt32Array};
use arrow_schema::{DataType as Arrow, SchemaRef, TimeUnit};
use ef_proto::plan::{self, CalendarWindows, TimeDomain, WindowGrid};
use ef_proto::schema::{DataType, Schema, TimestampUnit};
use std::sync::Arc;

/// A window table function without aggregation: emits each row once per window that it belongs to.
pub struct WindowAssignOperator {
    windows: WindowGrid,
    /// Set for windows of months, whose lengths vary.
    calendar: Option<CalendarWindows>,
    time: TimeDomain,
    /// Converts instants to the local time in which windows are measured.
    time_zone: WindowTimeZone,
    /// The time zones of the `window_start`, `window_end` and `window_time` columns: UTC for instants, otherwise none.
    zones: [Option<Arc<str>>; 3],
    schema: SchemaRef,
    untimely: UntimelyRowCounts,
    /// Whether the rows of a window must stay in the order of their arrival, although a row has several windows.
    keeps_order: bool,
    // Buffers, reused from batch to batch.
    times: Vec<Option<i64>>,
    rows: Vec<u32>,
}

/// How many windows a row has at most.
fn max_windows_per_row(grid: WindowGrid) -> i64 {
    grid.size_ms.saturating_add(grid.step_ms - 1) / grid.step_ms
}

/// The start and end of a row's k-th window, or None if it has fewer.
#[inline]
fn kth_window_bounds(grid: WindowGrid, time_ms: i64, k: i64) -> Option<(i64, i64)> {
    if grid.cumulates { kth_cumulate_window_bounds(grid, time_ms, k) } else { kth_hop_window_bounds(grid, time_ms, k) }
}

/// Counts from the latest start backwards. TUMBLE is a HOP whose step equals its size.
#[inline]
fn kth_hop_window_bounds(grid: WindowGrid, time_ms: i64, k: i64) -> Option<(i64, i64)> {
    let start = floor_to_grid(time_ms, grid.step_ms, grid.offset_ms)?.checked_sub(k * grid.step_ms)?;
    let end = start.checked_add(grid.size_ms)?;
    (end > time_ms).then_some((start, end))
}

/// Counts from the shortest window.
#[inline]
fn kth_cumulate_window_bounds(grid: WindowGrid, time_ms: i64, k: i64) -> Option<(i64, i64)> {
    let WindowGrid { size_ms, step_ms, offset_ms, .. } = grid;
    let start = floor_to_grid(time_ms, size_ms, offset_ms)?;
    let shortest_length = (time_ms - start) / step_ms * step_ms + step_ms;
    let length = shortest_length.checked_add(k * step_ms)?;
    if length >= size_ms.saturating_add(step_ms) {
        return None;
    }

    // The last step may be truncated to the maximum window size.
    Some((start, start.checked_add(length.min(size_ms))?))
}

/// The largest `offset + n * length` that is at most `time`, for negative times too. None beyond the range of i64.
#[inline]
fn floor_to_grid(time: i64, length: i64, offset: i64) -> Option<i64> {
    // Reduce the offset first, so that `time - offset` overflows only at the extremes of `i64`.
    let offset = offset.rem_euclid(length);
    time.checked_sub(time.checked_sub(offset)?.rem_euclid(length))
}

fn window_column_time_zone(output: &Schema, column: usize) -> Result<Option<Arc<str>>> {
    match output.fields.get(column).map(|field| &field.ty) {
        Some(DataType::Timestamp(TimestampUnit::Milli)) => Ok(None),
        Some(DataType::TimestampLtz(TimestampUnit::Milli)) => Ok(Some("UTC".into())),
        other => {
            Err(Error::invalid(format!("the window columns must be TIMESTAMP(3) or TIMESTAMP_LTZ(3), found {other:?}")))
        }
    }
}

fn build_window_column(times_ms: Vec<i64>, zone: Option<Arc<str>>) -> ArrayRef {
    Arc::new(TimestampMillisecondArray::from(times_ms).with_timezone_opt(zone))
}

impl WindowAssignOperator {
    /// `output` is the operator's schema: the input's columns, then the three window columns.
    pub fn new(spec: &plan::WindowAssign, input: &Schema, output: &Schema) -> Result<WindowAssignOperator> {
        if let TimeDomain::Event { column } = spec.time
            && !input.fields.get(column).is_some_and(|field| field.ty.is_timestamp())
        {
            return Err(Error::invalid(format!(
                "time column {column} of a window is not a TIMESTAMP column of its input"
            )));
        }

        let window = &spec.window;
        let windows =
            window.grid().ok_or_else(|| Error::invalid(format!("rows cannot be assigned to the window {window:?}")))?;
        if windows.size_ms <= 0 || windows.step_ms <= 0 {
            return Err(Error::invalid(format!("window lengths must be positive, found {window:?}")));
        }

        Ok(WindowAssignOperator {
            windows,
            calendar: window.calendar(),
            time: spec.time,
            time_zone: WindowTimeZone::from_name(spec.zone.as_deref())?,
            zones: [
                window_column_time_zone(output, input.len())?,
                window_column_time_zone(output, input.len() + 1)?,
                window_column_time_zone(output, input.len() + 2)?,
            ],
            schema: output.to_arrow(),
            untimely: UntimelyRowCounts::default(),
            keeps_order: false,
            times: Vec::new(),
            rows: Vec::new(),
        })
    }

    pub fn with_facts(mut self, facts: &PlanFacts<'_>) -> Self {
        self.keeps_order = facts.downstream.reads_order && max_windows_per_row(self.windows) > 1;
        self
    }

    /// Sets `times` to each row's time in the windows' time zone, and counts the rows that have none.
    fn read_local_times(&mut self, batch: &RecordBatch, now_ms: i64) -> Result<()> {
        match self.time {
            TimeDomain::Event { column } => {
                read_timestamps_as_ms(batch.column(column), &mut self.times)?;
                self.untimely.null_time_rows += batch.column(column).null_count() as u64;
            }
            TimeDomain::Processing => {
                self.times.clear();
                self.times.resize(batch.num_rows(), Some(now_ms));
            }
        }
        if self.time_zone.is_local() {
            self.times.iter_mut().flatten().for_each(|time| *time = self.time_zone.row_time_to_local(*time));
        }
        Ok(())
    }

    /// Emits all rows with their first window, then all with their second, and so on.
    fn emit_window_by_window(&mut self, batch: &RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        for k in 0..max_windows_per_row(self.windows) {
            self.emit_rows_with_windows(batch, (0..batch.num_rows()).map(|row| (row, k)), context)?;
        }
        Ok(())
    }

    /// Emits each row with all its windows before the next row, in batches no larger than the input.
    fn emit_row_by_row(&mut self, batch: &RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        let window_count = max_windows_per_row(self.windows);
        let rows = 0..batch.num_rows();
        let mut rows_and_windows = rows.flat_map(|row| (0..window_count).map(move |k| (row, k))).peekable();
        while rows_and_windows.peek().is_some() {
            self.emit_rows_with_windows(batch, rows_and_windows.by_ref().take(batch.num_rows()), context)?;
        }
        Ok(())
    }

    /// Emits each of these rows of the batch with its k-th window, if it has one.
    fn emit_rows_with_windows(
        &mut self,
        batch: &RecordBatch,
        rows_and_windows: impl Iterator<Item = (usize, i64)>,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        self.rows.clear();
        let mut starts = Vec::with_capacity(batch.num_rows());
        let mut ends = Vec::with_capacity(batch.num_rows());
        for (row, k) in rows_and_windows {
            let Some(time_ms) = self.times[row] else { continue };
            let bounds = match self.calendar {
                Some(calendar) => calendar.nth(time_ms, k),
                None => kth_window_bounds(self.windows, time_ms, k),
            };

            if let Some((start, end)) = bounds {
                self.rows.push(row as u32);
                starts.push(start);
                ends.push(end);
            }
        }
        if self.rows.is_empty() {
            return Ok(());
        }

        let has_each_row_once = self.rows.len() == batch.num_rows() && !self.keeps_order;
        let mut columns = if has_each_row_once {
            batch.columns().to_vec()
        } else {
            gather_rows(batch.columns(), &UInt32Array::from(self.rows.clone()), "cannot select the rows of a window")?
        };
        let times = ends.iter().map(|end| self.time_zone.local_to_instant(end - 1)).collect();
        let [start_zone, end_zone, window_time_zone] = self.zones.clone();
        columns.extend([
            build_window_column(starts, start_zone),
            build_window_column(ends, end_zone),
            build_window_column(times, window_time_zone),
        ]);
        context.emit(&self.schema, columns, "appending window columns")
    }
}

impl StreamOperator for WindowAssignOperator {
    fn time_status(&self) -> TimeStatus {
        TimeStatus { untimely: self.untimely, ..TimeStatus::default() }
    }

    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        self.read_local_times(&batch, context.now_ms)?;
        if self.keeps_order {
            self.emit_row_by_row(&batch, context)
        } else {
            self.emit_window_by_window(&batch, context)
        }
    }
}

/// The column's times in milliseconds, rounded down; NULL as None.
pub fn read_timestamps_as_ms(column: &ArrayRef, times: &mut Vec<Option<i64>>) -> Result<()> {
    times.clear();
    match column.data_type() {
        Arrow::Timestamp(TimeUnit::Millisecond, _) => times.extend(column.as_primitive::<TimestampMillisecondType>()),
        Arrow::Timestamp(TimeUnit::Microsecond, _) => times.extend(
            column.as_primitive::<TimestampMicrosecondType>().iter().map(|ts| ts.map(|ts| ts.div_euclid(1_000))),
        ),
        Arrow::Timestamp(TimeUnit::Nanosecond, _) => times.extend(
            column.as_primitive::<TimestampNanosecondType>().iter().map(|ts| ts.map(|ts| ts.div_euclid(1_000_000))),
        ),
        other => return Err(Error::invalid(format!("a window's time must be a TIMESTAMP, found {other}"))),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operator::OutputCollector;
    use crate::operator::map_store::SortedMapStore;
    use crate::state::StateStoreKind;
    use arrow_array::{Int64Array, TimestampMicrosecondArray};
    use ef_proto::plan::{EdgeOutput, WindowKind};
    use ef_proto::schema::Field;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    #[derive(Default)]
    struct Rows(Vec<(i64, i64, i64, i64)>);

    impl OutputCollector for Rows {
        fn emit_to(&mut self, _output: EdgeOutput, batch: RecordBatch) -> Result<()> {
            let id = batch.column(0).as_primitive::<arrow_array::types::Int64Type>();
            let bound = |i: usize| batch.column(i).as_primitive::<TimestampMillisecondType>();
            for row in 0..batch.num_rows() {
                self.0.push((id.value(row), bound(2).value(row), bound(3).value(row), bound(4).value(row)));
            }
            Ok(())
        }
    }

    fn feed(operator: &mut WindowAssignOperator, batch: RecordBatch) -> Rows {
        let (mut rows, mut store) = (Rows::default(), SortedMapStore::new(StateStoreKind::Memory, Default::default()));
        let mut context = OperatorContext { out: &mut rows, store: &mut store, now_ms: 0 };
        operator.on_batch(0, batch, &mut context).expect("assigned");
        rows
    }

    fn schemas(unit: TimestampUnit) -> (Schema, Schema) {
        let input = Schema::new(vec![
            Field::new("id", DataType::Int64, false),
            Field::new("ts", DataType::Timestamp(unit), true),
        ]);
        let mut output = input.clone();
        for name in ["window_start", "window_end", "window_time"] {
            output.fields.push(Field::new(name, DataType::Timestamp(TimestampUnit::Milli), false));
        }
        (input, output)
    }

    fn assign(window: WindowKind, times: Vec<Option<i64>>) -> (Vec<(i64, i64, i64, i64)>, u64) {
        let (input, output) = schemas(TimestampUnit::Micro);
        let spec = plan::WindowAssign { window, time: TimeDomain::Event { column: 1 }, zone: None };
        let mut operator = WindowAssignOperator::new(&spec, &input, &output).expect("valid window");
        let ids = Int64Array::from_iter_values(0..times.len() as i64);
        let batch = RecordBatch::try_new(
            input.to_arrow(),
            vec![Arc::new(ids), Arc::new(TimestampMicrosecondArray::from(times))],
        );
        let mut rows = feed(&mut operator, batch.expect("columns fit"));
        rows.0.sort();
        (rows.0, operator.time_status().untimely.null_time_rows)
    }

    /// Finds every window that contains `ts` by brute force.
    fn naive(window: &WindowKind, ts: i64) -> Vec<(i64, i64)> {
        let mut found = vec![];
        match *window {
            WindowKind::Tumble { size_ms: size, offset_ms: offset }
            | WindowKind::Hop { size_ms: size, offset_ms: offset, .. } => {
                let slide = if let WindowKind::Hop { slide_ms, .. } = window { *slide_ms } else { size };
                for n in -400..400 {
                    let start = offset + n * slide;
                    if start <= ts && ts < start + size {
                        found.push((start, start + size));
                    }
                }
            }
            WindowKind::Cumulate { max_ms, step_ms, offset_ms } => {
                for n in -400..400 {
                    let start = offset_ms + n * max_ms;
                    let mut length = 0;
                    while length < max_ms {
                        length = (length + step_ms).min(max_ms);
                        if start <= ts && ts < start + length {
                            found.push((start, start + length));
                        }
                    }
                }
            }
            _ => unreachable!("not drawn"),
        }
        found
    }

    #[test]
    fn windows_match_a_search_over_all_windows_for_negative_times_and_offsets() {
        let mut rng = SmallRng::seed_from_u64(7);
        for _ in 0..200 {
            let (a, b) = (rng.random_range(1..40), rng.random_range(1..40));
            let offset_ms = rng.random_range(-50..50);
            let window = match rng.random_range(0..3) {
                0 => WindowKind::Tumble { size_ms: a, offset_ms },
                1 => WindowKind::Hop { size_ms: a, slide_ms: b, offset_ms },
                _ => WindowKind::Cumulate { max_ms: a.max(b), step_ms: a.min(b), offset_ms },
            };
            let times: Vec<i64> = (0..20).map(|_| rng.random_range(-200_000..200_000)).collect();
            let mut expected = vec![];
            for (id, us) in times.iter().enumerate() {
                for (start, end) in naive(&window, us.div_euclid(1_000)) {
                    expected.push((id as i64, start, end, end - 1));
                }
            }
            expected.sort();
            let (found, _) = assign(window.clone(), times.into_iter().map(Some).collect());
            assert_eq!(found, expected, "{window:?}");
        }
    }

    #[test]
    fn rows_without_a_time_are_counted_and_reach_no_window() {
        let (rows, dropped) =
            assign(WindowKind::Tumble { size_ms: 10, offset_ms: 0 }, vec![Some(1_000), None, Some(-1)]);
        assert_eq!(rows, vec![(0, 0, 10, 9), (2, -10, 0, -1)]);
        assert_eq!(dropped, 1);
    }

    #[test]
    fn times_at_the_ends_of_the_range_do_not_overflow() {
        let (input, output) = schemas(TimestampUnit::Milli);
        let spec = plan::WindowAssign {
            window: WindowKind::Hop { size_ms: 60_000, slide_ms: 5_000, offset_ms: -3 },
            time: TimeDomain::Event { column: 1 },
            zone: None,
        };
        let mut operator = WindowAssignOperator::new(&spec, &input, &output).expect("valid window");
        let columns: Vec<ArrayRef> = vec![
            Arc::new(Int64Array::from(vec![0, 1])),
            Arc::new(TimestampMillisecondArray::from(vec![i64::MIN, i64::MAX])),
        ];
        let batch = RecordBatch::try_new(input.to_arrow(), columns).expect("columns fit");
        let emitted = feed(&mut operator, batch);
        assert!(emitted.0.is_empty(), "no window of these rows has both of its bounds within the range");
    }

    #[test]
    fn sessions_are_refused() {
        let (input, output) = schemas(TimestampUnit::Milli);
        let spec = plan::WindowAssign {
            window: WindowKind::Session { gap_ms: 5 },
            time: TimeDomain::Event { column: 1 },
            zone: None,
        };
        assert!(WindowAssignOperator::new(&spec, &input, &output).is_err());
    }
}
