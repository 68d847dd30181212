//! Assigns rows to slices, detects late rows and adds the others to their slices' accumulators.

use super::pane::SliceSpan;
use super::{SliceAssignBuffers, WindowAggregateOperator, per_milli};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::keys::{RowSelection, as_i64, hash_rows};
use crate::operator::accumulate::GroupAccumulators;
use arrow_array::{Array, ArrayRef, Int64Array, RecordBatch, UInt32Array};
use ef_proto::plan::{AggregationPhase, TimeDomain, WindowKind};
use ef_proto::rpc::LateRow;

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

    /// Assigns the batch's rows to window slices, storing the result in `scratch.spans` and `scratch.order`. Returns
    /// the late rows.
    pub(super) fn assign(&mut self, batch: &RecordBatch) -> Result<Vec<u32>> {
        let rows = batch.num_rows();
        let mut scratch = std::mem::take(&mut self.scratch);
        let (spans, order) = (&mut scratch.spans, &mut scratch.order);
        spans.clear();
        order.clear();
        let mut late = Vec::new();
        // Cache the previous row's window slice and its status, because rows arrive mostly in time order.
        let mut last: Option<(SliceSpan, bool, bool)> = None;
        let mut place = |this: &mut Self, row: usize, span: SliceSpan, weight: u64| {
            let (is_late, in_window) = match last {
                Some((known, is_late, in_window)) if known == span => (is_late, in_window),
                _ => {
                    let verdict = (this.is_late(span), this.last_end(span).is_some());
                    last = Some((span, verdict.0, verdict.1));
                    verdict
                }
            };
            if is_late {
                this.untimely.late_rows += weight;
                if this.untimely.first_late.is_none() {
                    this.untimely.first_late = Some(this.late_row(span));
                }
                late.push(row as u32);
            } else if in_window {
                order.push(row as u32);
                spans.push(span);
            }
        };
        match (&self.plan.window, self.plan.phase, self.plan.time) {
            (_, AggregationPhase::Global | AggregationPhase::Merge, _) => {
                let slicer = self.slicer.ok_or_else(|| {
                    Error::new(
                        ErrorCode::Internal,
                        "windows attached by an upstream operator do not support two-phase aggregation",
                    )
                })?;
                let width = batch.num_columns();
                let ends = long(batch.column(width - 2))?;
                let counts = long(batch.column(width - 1))?;
                for row in 0..rows {
                    let end = ends.value(row);
                    place(self, row, (end, slicer.slice_start(end)), counts.value(row) as u64);
                }
            }
            (WindowKind::Attached { start, end }, ..) => {
                let (starts, ends) = (batch.column(*start), batch.column(*end));
                let mut other = Vec::new();
                let (start_ms, end_ms) = (as_i64(starts, &mut scratch.wide), as_i64(ends, &mut other));
                let units = (per_milli(starts)?, per_milli(ends)?);
                let mut nulls = 0;
                for row in 0..rows {
                    if starts.is_null(row) || ends.is_null(row) {
                        nulls += 1;
                    } else {
                        place(self, row, (end_ms[row].div_euclid(units.1), start_ms[row].div_euclid(units.0)), 1);
                    }
                }
                self.untimely.null_time_rows += nulls;
            }
            (_, _, TimeDomain::Processing) => {
                let slicer = self.slicer.expect("sliced windows");
                let end = slicer.slice_end(self.now);
                for row in 0..rows {
                    place(self, row, (end, slicer.slice_start(end)), 1);
                }
            }
            (_, _, TimeDomain::Event { column }) => {
                let slicer = self.slicer.expect("sliced windows");
                let times = batch.column(column);
                let unit = per_milli(times)?;
                let values = as_i64(times, &mut scratch.wide);
                let nulls = times.nulls().filter(|nulls| nulls.null_count() > 0);
                let (mut start, mut end) = (i64::MAX, i64::MIN);
                let mut skipped = 0;
                for (row, value) in values.iter().enumerate() {
                    if nulls.is_some_and(|nulls| nulls.is_null(row)) {
                        skipped += 1;
                        continue;
                    }
                    let time = self.wall.of_row(if unit == 1 { *value } else { value.div_euclid(unit) });
                    if !(start <= time && time < end) {
                        end = slicer.slice_end(time);
                        start = slicer.slice_start(end);
                    }
                    place(self, row, (end, start), 1);
                }
                self.untimely.null_time_rows += skipped;
            }
        }
        self.scratch = scratch;
        Ok(late)
    }

    pub(super) fn add(&mut self, batch: &RecordBatch) -> Result<()> {
        let scratch = &mut self.scratch;
        let keys: Vec<ArrayRef> = self.plan.keys.iter().map(|key| batch.column(*key).clone()).collect();
        hash_rows(&keys, &mut scratch.hashes)?;
        let first = self.arrived;
        self.arrived += batch.num_rows() as u64;
        let whole = scratch.order.len() == batch.num_rows();
        if scratch.spans.is_empty() {
            return Ok(());
        }
        if whole && scratch.spans.iter().all(|span| *span == scratch.spans[0]) {
            let span = scratch.spans[0];
            return self.add_slice(span, batch.columns(), &keys, RowSelection::All(batch.num_rows()), first);
        }
        // The rows span several slices: stable-sort them by slice, reorder the argument columns once, and give each
        // slice its range.
        let mut distinct: Vec<SliceSpan> = Vec::new();
        for span in &scratch.spans {
            if distinct.last() != Some(span)
                && let Err(at) = distinct.binary_search(span)
            {
                distinct.insert(at, *span);
            }
        }
        let mut ends = vec![0usize; distinct.len() + 1];
        let mut last = 0;
        let ordinal = |span: &SliceSpan| {
            if distinct[last] != *span {
                last = distinct.binary_search(span).expect("collected above");
            }
            ends[last + 1] += 1;
            last as u32
        };
        let ordinals: Vec<u32> = scratch.spans.iter().map(ordinal).collect();
        for i in 1..ends.len() {
            ends[i] += ends[i - 1];
        }
        let starts = ends.clone();
        let mut next = ends;
        let mut sorted = vec![0u32; scratch.order.len()];
        for (row, ordinal) in scratch.order.iter().zip(&ordinals) {
            sorted[next[*ordinal as usize]] = *row;
            next[*ordinal as usize] += 1;
        }
        let rows = UInt32Array::from(sorted.clone());
        let mut columns = batch.columns().to_vec();
        for index in self.read_columns(batch) {
            columns[index] = ef_columns::select::take(&columns[index], &rows).internal(|| "rows by slice".into())?;
        }
        for (i, span) in distinct.iter().enumerate() {
            let (from, len) = (starts[i], starts[i + 1] - starts[i]);
            let part: Vec<ArrayRef> = columns
                .iter()
                .map(|column| column.slice(from.min(column.len()), len.min(column.len().saturating_sub(from))))
                .collect();
            let selection = RowSelection::Some(&sorted[from..from + len]);
            self.add_slice(*span, &part, &keys, selection, first)?;
        }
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
