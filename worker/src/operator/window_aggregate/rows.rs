//! Assigns rows to slices, detects late rows and adds the others to their slices' accumulators.

use super::pane::SliceSpan;
use super::{SliceAssignBuffers, WindowAggregateOperator, per_milli};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::keys::{RowSelection, as_i64, hash_rows};
use crate::operator::accumulate::GroupAccumulators;
use arrow_array::{Array, ArrayRef, Int64Array, RecordBatch, UInt32Array};
use ef_proto::plan::{AggregationPhase, TimeDomain, WindowKind};
use ef_proto::rpc::LateRow;
use std::borrow::Cow;

impl WindowAggregateOperator {
    /// End of the last window that the slice belongs to.
    pub(super) fn last_end(&self, span: SliceSpan) -> Option<i64> {
        self.slicer.map_or(Some(span.0), |slicer| slicer.last_window_end(span.0))
    }

    pub(super) fn next_end(&self, span: SliceSpan) -> i64 {
        self.slicer.map_or(span.0, |slicer| slicer.next_window_end(span.0, self.progress))
    }

    fn is_late(&self, span: SliceSpan) -> bool {
        // If an upstream operator assigned the processing-time windows, they have always ended before their rows arrive
        // here. So do not treat the rows as late; they are emitted at the next clock tick.
        if self.processing() && self.slicer.is_none() {
            return false;
        }
        self.plan.phase != AggregationPhase::Local && self.last_end(span).is_some_and(|end| end - 1 <= self.progress)
    }

    fn late_row(&self, span: SliceSpan) -> LateRow {
        LateRow {
            window_end_ms: self.last_end(span).unwrap_or(span.0),
            event_time_ms: if self.wall.is_local() { self.progress } else { self.progress.max(self.watermark) },
        }
    }

    /// Groups the batch's rows by window slice, in `scratch.slices`.
    fn find_slices(&mut self, batch: &RecordBatch) -> Result<()> {
        let SliceAssignBuffers { slices, wide, .. } = &mut self.scratch;
        let sliced = || {
            let message = "windows attached by an upstream operator do not support two-phase aggregation";
            self.slicer.ok_or_else(|| Error::new(ErrorCode::Internal, message))
        };

        let spans: Vec<Option<SliceSpan>> = match (&self.plan.window, self.plan.phase, self.plan.time) {
            (_, AggregationPhase::Global | AggregationPhase::Merge, _) => {
                let slicer = sliced()?;
                let ends = long(batch.column(batch.num_columns() - 2))?;
                ends.values().iter().map(|end| Some((*end, slicer.slice_start(*end)))).collect()
            }
            (WindowKind::Attached { start, end }, ..) => {
                let starts = batch.column(*start);
                let ends = batch.column(*end);
                let mut other = Vec::new();
                let start_ms = as_i64(starts, wide);
                let end_ms = as_i64(ends, &mut other);
                let units = (per_milli(starts)?, per_milli(ends)?);
                let span = |row: usize| (end_ms[row].div_euclid(units.1), start_ms[row].div_euclid(units.0));
                (0..batch.num_rows())
                    .map(|row| (starts.is_valid(row) && ends.is_valid(row)).then(|| span(row)))
                    .collect()
            }
            (_, _, TimeDomain::Processing) => {
                let end = sliced()?.slice_end(self.now);
                vec![Some((end, sliced()?.slice_start(end))); batch.num_rows()]
            }
            (_, _, TimeDomain::Event { column }) => {
                let slicer = sliced()?;
                let times = batch.column(column);
                let unit = per_milli(times)?;
                let nulls = times.nulls().filter(|nulls| nulls.null_count() > 0);
                let is_null = |row: usize| nulls.is_some_and(|nulls| nulls.is_null(row));
                let mut times = Cow::Borrowed(as_i64(times, wide));
                if unit > 1 || self.wall.is_local() {
                    let valid = times.to_mut().iter_mut().enumerate().filter(|(row, _)| !is_null(*row));
                    valid.for_each(|(_, time)| *time = self.wall.of_row(time.div_euclid(unit)));
                }
                if nulls.is_none() && slices.of_close_times(&times, &slicer) {
                    return Ok(());
                }

                let mut end = i64::MIN;
                let mut start = i64::MAX;
                let mut span = |time: i64| {
                    if !(start..end).contains(&time) {
                        end = slicer.slice_end(time);
                        start = slicer.slice_start(end);
                    }
                    (end, start)
                };
                times.iter().enumerate().map(|(row, time)| (!is_null(row)).then(|| span(*time))).collect()
            }
        };

        slices.of_spans(&spans);
        self.untimely.null_time_rows += (spans.len() - slices.rows.len()) as u64;
        Ok(())
    }

    /// Assigns the batch's rows to window slices for [`WindowAggregateOperator::add`]. Returns the late rows.
    pub(super) fn assign(&mut self, batch: &RecordBatch) -> Result<Vec<u32>> {
        self.find_slices(batch)?;
        let slices = &self.scratch.slices;
        let mut is_late = Vec::new();
        let late_slices = || slices.iter().filter(|(span, _)| self.is_late(*span));
        let Some((first, _)) = late_slices().min_by_key(|(_, rows)| slices.rows[rows.start]) else {
            return Ok(Vec::new());
        };

        is_late.resize(batch.num_rows(), false);
        late_slices().flat_map(|(_, rows)| &slices.rows[rows]).for_each(|row| is_late[*row as usize] = true);
        let late: Vec<u32> = (0..batch.num_rows() as u32).filter(|row| is_late[*row as usize]).collect();
        self.untimely.first_late = self.untimely.first_late.or(Some(self.late_row(first)));

        self.untimely.late_rows += match self.plan.phase {
            // A partial result stands for several rows.
            AggregationPhase::Global | AggregationPhase::Merge => {
                let counts = long(batch.column(batch.num_columns() - 1))?;
                late.iter().map(|row| counts.value(*row as usize) as u64).sum()
            }
            _ => late.len() as u64,
        };
        Ok(late)
    }

    /// Adds the rows that are not late to their slices.
    pub(super) fn add(&mut self, batch: &RecordBatch) -> Result<()> {
        let keys: Vec<ArrayRef> = self.plan.keys.iter().map(|key| batch.column(*key).clone()).collect();
        hash_rows(&keys, &mut self.scratch.hashes)?;
        let first = self.arrived;
        self.arrived += batch.num_rows() as u64;

        let slices = std::mem::take(&mut self.scratch.slices);
        let open: Vec<_> =
            slices.iter().filter(|(span, _)| !self.is_late(*span) && self.last_end(*span).is_some()).collect();
        match open.as_slice() {
            [] => {}
            [(span, rows)] if rows.len() == batch.num_rows() => {
                self.add_slice(*span, batch.columns(), &keys, RowSelection::All(rows.len()), first)?
            }
            // Reorder the argument columns once, and give each slice its range.
            _ => {
                let rows = UInt32Array::from(slices.rows.clone());
                let mut columns = batch.columns().to_vec();
                for index in self.read_columns(batch) {
                    columns[index] =
                        ef_columns::select::take(&columns[index], &rows).internal(|| "rows by slice".into())?;
                }
                for (span, rows) in open {
                    let part: Vec<ArrayRef> =
                        columns.iter().map(|column| column.slice(rows.start, rows.len())).collect();
                    self.add_slice(span, &part, &keys, RowSelection::Some(&slices.rows[rows]), first)?;
                }
            }
        }

        self.scratch.slices = slices;
        Ok(())
    }

    /// The non-key columns that `add_slice` reads.
    fn read_columns(&self, batch: &RecordBatch) -> Vec<usize> {
        match self.plan.phase {
            AggregationPhase::Global | AggregationPhase::Merge => (self.plan.keys.len()..batch.num_columns()).collect(),
            _ => GroupAccumulators::columns(&self.plan.aggregates),
        }
    }

    /// Adds rows to one window slice. `scratch.hashes` must hold the hashes of `keys`.
    fn add_slice(
        &mut self,
        span: SliceSpan,
        columns: &[ArrayRef],
        keys: &[ArrayRef],
        rows: RowSelection<'_>,
        first: u64,
    ) -> Result<()> {
        if self.pause.is_on() || !self.shown.windows.is_empty() {
            let sliced = self.slicer.is_some();
            self.shown.changed(|window| if sliced { window.1 < span.0 && span.0 <= window.0 } else { *window == span });
        }

        self.merged.changed(span);
        self.pane(span)?;
        let pane = self.panes.get_mut(&span).expect("made above");
        let SliceAssignBuffers { hashes, groups, .. } = &mut self.scratch;
        pane.intern(keys, hashes, rows, groups)?;

        match self.plan.phase {
            AggregationPhase::Global => pane.accumulators.merge_states(groups, &columns[self.plan.keys.len()..])?,
            AggregationPhase::Merge => {
                // The row count is an accumulator here, and follows `slice_end`.
                let mut states = columns[self.plan.keys.len()..].to_vec();
                states.remove(states.len() - 2);
                pane.accumulators.merge_states(groups, &states)?;
            }
            _ => pane.accumulators.update(groups, columns, None, first, rows)?,
        }

        if self.disk {
            pane.mark(groups);
        }
        Ok(())
    }
}

fn long(column: &ArrayRef) -> Result<&Int64Array> {
    column.as_any().downcast_ref().ok_or_else(|| {
        Error::new(ErrorCode::Internal, "a window aggregate's partial results must end in two BIGINT columns")
    })
}
