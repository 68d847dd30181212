//! Fires an OVER window: emits the rows that event time has reached, each with its aggregates.

use super::OverWindowOperator;
use super::frames::{FrameState, OverFrameStep};
use super::stored::{OverRowPosition, OverWindowValues};
use crate::error::{ErrorContext, Result};
use crate::frame::{BATCH_BYTES, BATCH_ROWS};
use crate::operator::batches::spread;
use crate::operator::timed_batch::TimedBatch;
use crate::operator::{BatchBudget, OperatorContext};
use arrow_array::{Array, ArrayRef, UInt32Array};
use arrow_select::concat::concat;
use ef_columns::select::take;
use ef_proto::plan;
use std::collections::BTreeSet;

impl OverWindowOperator {
    /// Emits the rows up to this time with their results.
    pub(super) fn fire(&mut self, until_ms: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        let released = self.release_pending(until_ms);
        self.buffer_pending(scope.store)?;
        let due = &mut self.state.values.due;
        let later = if until_ms == i64::MAX { BTreeSet::new() } else { due.split_off(&(until_ms + 1, 0)) };
        let mut fired: Vec<u32> = std::mem::replace(due, later).into_iter().map(|(_, slot)| slot).collect();
        fired.sort_unstable();
        fired.dedup();

        // Process several keys together, but limit their rows to bound memory.
        let mut some = Vec::new();
        let mut rows = 0;
        for id in fired {
            let group = &self.state.values.list[id as usize];
            rows += group.end(until_ms) - group.left;
            some.push(id);
            if rows >= BATCH_ROWS && released.is_none() {
                self.fire_some(&std::mem::take(&mut some), None, until_ms, scope)?;
                rows = 0;
            }
        }

        self.fire_some(&some, released, until_ms, scope)?;
        self.state.settle();
        Ok(())
    }

    /// Takes the pending rows up to this time, in time order. They must be merged with all stored rows that are due, so
    /// none are taken if those may not fit into one batch.
    fn release_pending(&mut self, until_ms: i64) -> Option<TimedBatch> {
        let pending = self.pending.as_mut().filter(|_| self.state.values.bytes <= 2 * BATCH_BYTES)?;
        let mut rows: Vec<(i64, u32)> = pending.rows.extract_if(.., |(time_ms, _)| *time_ms <= until_ms).collect();
        rows.sort_unstable();
        self.sorted_ms = self.sorted_ms.max(rows.last()?.0);
        Some(TimedBatch { batch: pending.batch.clone(), rows })
    }

    fn fire_some(
        &mut self,
        ids: &[u32],
        released: Option<TimedBatch>,
        until_ms: i64,
        scope: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let groups = &mut self.state.values;
        // The rows to emit with their times, grouped by key.
        let mut leaving: Vec<(i64, OverRowPosition)> = Vec::new();
        for id in ids {
            let group = &groups.list[*id as usize];
            leaving.extend((group.left..group.end(until_ms)).map(|at| (group.rows[at].time_ms, (*id, at))));
        }

        if leaving.is_empty() && released.is_none() {
            return Ok(());
        }

        self.sorted_ms = leaving.iter().fold(self.sorted_ms, |newest, (time_ms, _)| newest.max(*time_ms));
        let mut order: Vec<u32> = (0..leaving.len() as u32).collect();
        order.sort_by_key(|row| leaving[*row as usize].0);
        if let Some(ties) = &self.ties {
            let columns = groups.decode(leaving.iter().map(|(_, place)| *place))?;
            let by: Vec<ArrayRef> = self.plan.ties.iter().map(|by| columns[by.column].clone()).collect();
            let by = ties.encode(&by, "encoding an order")?;
            order.sort_by_key(|row| (leaving[*row as usize].0, by.row(*row as usize)));
        }

        let places: Vec<OverRowPosition> = order.iter().map(|row| leaving[*row as usize].1).collect();
        let mut columns = groups.decode(places.iter().copied())?;
        let mut results: Vec<Option<ArrayRef>> = vec![None; self.plan.calls.len()];
        for (number, call) in self.plan.calls.iter().enumerate() {
            if let plan::OverCall::Lag(lag) = call {
                results[number] = Some(groups.lag(&places, lag)?);
            }
        }

        let mut frames = std::mem::take(&mut groups.frames);
        for (number, frame) in frames.iter_mut().enumerate() {
            let steps = groups.steps(frame, ids, until_ms);
            groups.aggregate((number, frame), steps, &order, &columns, &mut results, scope.out.budget())?;
        }

        groups.frames = frames;
        columns.extend(results.into_iter().flatten());
        if let Some(released) = released {
            columns = released.merged_with(&columns, order.iter().map(|row| leaving[*row as usize].0))?;
        }

        scope.emit(&self.output, columns, "cannot build the output of an OVER window")?;
        for id in ids {
            self.state.values.trim(*id, until_ms, self.lag);
            self.state.changed(*id);
            self.state.touch(*id);
        }
        Ok(())
    }
}

impl OverWindowValues {
    /// Computes LAG: for each row, the value `lag.offset` rows earlier.
    fn lag(&self, places: &[OverRowPosition], lag: &plan::LagCall) -> Result<ArrayRef> {
        let source = |place: &OverRowPosition| place.1.checked_sub(lag.offset as usize).map(|at| (place.0, at));
        let values = self.decode(places.iter().filter_map(source))?.swap_remove(lag.column);
        let at = spread(places.iter().map(|place| source(place).is_some()));
        let Some(column) = lag.default.filter(|_| at.null_count() > 0) else {
            return take(&values, &at).internal(|| "values of LAG".into());
        };
        // Append the LAG default values after the lagged values, so that one index array can select from both.
        let defaults = self.decode(places.iter().copied())?.swap_remove(column);
        let all = concat(&[&values, &defaults]).internal(|| "values of LAG".into())?;
        let at = at.iter().enumerate().map(|(row, at)| at.unwrap_or((values.len() + row) as u32));
        take(&all, &UInt32Array::from_iter_values(at)).internal(|| "values of LAG".into())
    }

    /// Returns, for each key and row, which rows enter and exit the OVER frame.
    fn steps(&self, frame: &mut FrameState, ids: &[u32], until_ms: i64) -> Vec<OverFrameStep> {
        let mut steps = Vec::new();
        let mut before = 0;
        for id in ids {
            let group = &self.list[*id as usize];
            let rows = group.left..group.end(until_ms);
            frame.steps(*id, rows.clone(), before, |at| group.rows[at].time_ms, &mut steps);
            before += rows.len();
        }
        steps
    }

    /// Computes the aggregates of one OVER frame. Each step moves one key's frame to its next row. Keys are
    /// independent, so the first steps of all keys are applied as one batch, then the second steps, and so on.
    /// `columns` hold the rows to emit in time order; `order` gives each row's index when they are grouped by key.
    fn aggregate(
        &self,
        (frame_number, frame): (usize, &mut FrameState),
        mut steps: Vec<OverFrameStep>,
        order: &[u32],
        columns: &[ArrayRef],
        results: &mut [Option<ArrayRef>],
        budget: BatchBudget,
    ) -> Result<()> {
        let merged = || "cannot combine the results of an OVER window".into();
        let mut position = vec![0; order.len()];
        order.iter().zip(0..).for_each(|(number, at)| position[*number as usize] = at);
        steps.sort_by_key(|step| step.number);

        // `columns` holds only the rows to emit now, so earlier rows that enter or exit the frame are appended to it.
        let mut groups = Vec::new();
        let mut signs = Vec::new();
        let mut rows = Vec::new();
        let mut earlier = Vec::new();

        for step in &steps {
            for (row, sign) in step.changes() {
                rows.push(step.leaving(row).map_or((order.len() + earlier.len()) as u32, |number| position[number]));
                if row < step.left {
                    earlier.push((step.group, row));
                }
                groups.push(step.group);
                signs.push(sign);
            }
        }

        let rows = UInt32Array::from(rows);
        let earlier = self.decode(earlier.into_iter())?;
        let mut changes: Vec<ArrayRef> = columns.iter().map(|column| column.slice(0, 0)).collect();
        for column in &frame.columns {
            let all = concat(&[&columns[*column], &earlier[*column]]).internal(merged)?;
            changes[*column] = take(&all, &rows).internal(merged)?;
        }

        let mut from = 0;
        let mut finished = Vec::new();
        let mut bytes = 0;

        // For each row to emit, the index of its aggregate result.
        let mut found = vec![0; order.len()];
        let mut count = 0;
        for wave in steps.chunk_by(|a, b| a.number == b.number) {
            let to = from + wave.iter().map(|step| step.changes().count()).sum::<usize>();
            let slice = |column: &ArrayRef| column.slice(from.min(column.len()), (to - from).min(column.len()));
            let slices: Vec<ArrayRef> = changes.iter().map(slice).collect();
            frame.update(&groups[from..to], &slices, &signs[from..to])?;
            from = to;

            let ids: Vec<u32> = wave.iter().map(|step| step.group).collect();
            let wave_results = frame.finish(&ids, self.fractions.get(frame_number))?;
            budget.spend(&mut bytes, &wave_results)?;
            finished.push(wave_results);
            for step in wave {
                step.adds.clone().filter_map(|row| step.leaving(row)).for_each(|number| found[number] = count);
                count += 1;
            }
        }

        let order = UInt32Array::from_iter_values(order.iter().map(|number| found[*number as usize]));
        for (number, call) in frame.calls.iter().enumerate() {
            let parts: Vec<&dyn Array> = finished.iter().map(|columns| columns[number].as_ref()).collect();
            let all = concat(&parts).internal(merged)?;
            results[*call] = Some(take(&all, &order).internal(merged)?);
        }
        Ok(())
    }

    /// Drops the rows that no frame needs any more. `lag` is the number of preceding rows that LAG needs.
    fn trim(&mut self, id: u32, until_ms: i64, lag: usize) {
        let group = &mut self.list[id as usize];
        let left = group.end(until_ms);
        let needed = self.frames.iter().filter_map(|frame| frame.first(id)).chain([left.saturating_sub(lag)]).min();
        let gone = needed.unwrap_or(left);
        self.bytes -= group.rows.drain(..gone).map(|row| row.memory_bytes()).sum::<usize>();
        group.left = left - gone;
        self.frames.iter_mut().for_each(|frame| frame.forget(id, gone));
        if let Some(next) = group.rows.get(group.left) {
            self.due.insert((next.time_ms, id));
            return;
        }
        self.rest(id);
    }
}
