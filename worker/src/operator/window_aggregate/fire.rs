//! Fires windows: merges a window's slices, emits the result and drops the slices that no later window needs.
//!
//! A slice holds the accumulators of one time span, and each key in it has an index, its group. A window `[start, end)`
//! consists of consecutive slices, and fires when time reaches its last millisecond, `end - 1`. If an upstream operator
//! assigned the windows, there is no `slicer` and each slice is a whole window.
//!
//! Loading a spilled slice yields the highest arrival sequence number in it. `next_sequence` is kept above that, so
//! that FIRST_VALUE and the like order new rows after stored ones.

use super::merged::{PivotedWindow, slices_between};
use super::slice_state::{SliceState, TimeSpan};
use super::{SPARE_SLICES_MAX, WindowAggregateOperator};
use crate::error::Result;
use crate::frame::BATCH_ROWS;
use crate::keys::KeyTable;
use crate::operator::OperatorContext;
use crate::operator::accumulate::GroupAccumulators;
use crate::state::HAS_DISK_STORES;
use arrow_array::{ArrayRef, Int64Array, TimestampMillisecondArray};
use std::borrow::Cow;
use std::sync::Arc;

/// Receives the keys of a slice that is being removed.
type SliceConsumer<'a> = dyn Fn(&WindowAggregateOperator, &SliceState, &mut OperatorContext<'_>) -> Result<()> + 'a;

impl WindowAggregateOperator {
    /// Fires, in order, every window that ends by `time` (its last millisecond, end - 1, is reached).
    pub(super) fn fire_and_advance_progress(&mut self, time: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        self.last_fired_end = self.last_fired_end.max(self.fire_ended_windows(time, context)?);
        self.fired_until = self.fired_until.max(time);
        Ok(())
    }

    /// Fires the windows that have ended by `time`, and returns the end of the last one.
    pub(super) fn fire_ended_windows(&mut self, time: i64, context: &mut OperatorContext<'_>) -> Result<Option<i64>> {
        let mut last_fired_end = None;
        while let Some(span) = self.slices.first_key_value().map(|(span, _)| *span) {
            let end = self.next_unfired_window_end(span);
            if end - 1 > time {
                break;
            }
            self.fire_window(span, end, context)?;
            // The oldest slice may belong to further windows. Advancing the progress selects the next of them.
            if self.slicer.is_some() {
                self.fired_until = self.fired_until.max(end - 1);
            }
            last_fired_end = Some(end);
        }
        Ok(last_fired_end)
    }

    /// If exactly one slice of the window has rows, returns its span. Such a window needs no merging.
    fn find_sole_slice(&self, window: TimeSpan) -> Option<TimeSpan> {
        if self.slicer.is_none() {
            return Some(window);
        }

        let mut spans = self.slices.range(slices_between(window.start, window.end)).map(|(span, _)| *span);
        let first = spans.next()?;
        if spans.next().is_none() { Some(first) } else { None }
    }

    /// Emits the window that ends at `end` and drops the slices that no later window needs.
    pub(super) fn fire_window(
        &mut self,
        first_slice: TimeSpan,
        end: i64,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let window = self.window_ending_at(end, first_slice);
        let has_fired_early = self.early_fired.windows.remove(&window);
        if !has_fired_early {
            self.emit_final_result(window, context)?;
        }
        self.drop_expired_slices(first_slice, end, context)
    }

    fn emit_final_result(&mut self, window: TimeSpan, context: &mut OperatorContext<'_>) -> Result<()> {
        if let Some(span) = self.find_sole_slice(window)
            && self.slices[&span].is_spilled
            && self.last_window_end(span) == Some(window.end)
        {
            // No later window needs this spilled slice, so it is emitted while it is removed, part by part.
            self.drain_slice(span, context, &|operator, part, context| operator.emit_slice(part, window, context))
        } else {
            self.merge_and_emit_window(window, context)
        }
    }

    /// Emits a window from its slices without dropping them.
    pub(super) fn merge_and_emit_window(&mut self, window: TimeSpan, context: &mut OperatorContext<'_>) -> Result<()> {
        let TimeSpan { start, end } = window;
        // Overlapping windows with the same pivot time reuse each other's merged slices.
        let pivot = self.slicer.map_or(start, |slicer| slicer.choose_merge_pivot(start));
        let pivoted = PivotedWindow { start, pivot, end };
        if self.slicer.is_some() && self.should_emit_from_disk(window) {
            return self.emit_from_disk(pivoted, context);
        }

        match self.find_sole_slice(window) {
            Some(span) => self.load_and_emit_sole_slice(span, window, context),
            None => self.slide_merge_table_and_emit(pivoted, context),
        }
    }

    fn load_and_emit_sole_slice(
        &mut self,
        span: TimeSpan,
        window: TimeSpan,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let slice = self.slices.get_mut(&span).expect("the slice of the window");
        if slice.is_spilled {
            let max_sequence = slice.load_spilled_state(span, context.store)?;
            self.next_sequence = self.next_sequence.max(max_sequence + 1);
        }
        self.emit_slice(&self.slices[&span], window, context)
    }

    fn slide_merge_table_and_emit(&mut self, pivoted: PivotedWindow, context: &mut OperatorContext<'_>) -> Result<()> {
        let window = TimeSpan { start: pivoted.start, end: pivoted.end };

        // The merge table may still hold the slices shared with the previous window. Only the others must be loaded.
        let merged_until = self.merge_table.prepare_slide_to(pivoted);
        let entering = self.slices.range_mut(slices_between(merged_until, window.end));
        for (span, slice) in entering.filter(|(_, slice)| slice.is_spilled) {
            let max_sequence = slice.load_spilled_state(*span, context.store)?;
            self.next_sequence = self.next_sequence.max(max_sequence + 1);
        }

        let groups = self.merge_table.slide_to_window(&mut self.slices, pivoted)?;
        self.emit_window(
            &self.merge_table.keys,
            self.merge_table.accumulators.last_computed_window(),
            &groups,
            window,
            context,
        )?;
        self.merge_table.clear_if_mostly_stale(groups.len(), &mut self.slices);
        Ok(())
    }

    /// Removes a slice, and passes its keys to `consume`. A spilled slice may be larger than memory, so it is read in
    /// parts of whole key groups.
    fn drain_slice(
        &mut self,
        span: TimeSpan,
        context: &mut OperatorContext<'_>,
        consume: &SliceConsumer<'_>,
    ) -> Result<()> {
        let mut slice = self.slices.remove(&span).expect("a slice of the operator");
        self.merge_table.remove_oldest_slice(span, &slice)?;
        if slice.is_spilled {
            // Write what is in memory first, so that the store has the whole slice.
            slice.write_to_store(span, self.max_parallelism, context.store)?;
            let key_groups = std::mem::take(&mut slice.stored_key_groups);
            // New tables, because the capacity of the old ones would count towards each part.
            slice = SliceState::new(&self.key_types, &self.plan.aggregates)?;
            for key_group in key_groups.iter() {
                if slice.keys.len() >= BATCH_ROWS || self.is_large_part(slice.memory_bytes()) {
                    consume(self, &slice, context)?;
                    slice.delete_from_store(span, self.max_parallelism, context.store)?;
                    slice.clear();
                }
                let max_sequence = slice.load_key_group(key_group, span, context.store)?;
                self.next_sequence = self.next_sequence.max(max_sequence + 1);
            }
        }

        consume(self, &slice, context)?;
        if HAS_DISK_STORES && self.uses_disk_store {
            slice.delete_from_store(span, self.max_parallelism, context.store)?;
        }

        slice.clear();
        if self.spare_slices.len() < SPARE_SLICES_MAX {
            self.spare_slices.push(slice);
        }
        Ok(())
    }

    fn discard_slice(&mut self, span: TimeSpan, context: &mut OperatorContext<'_>) -> Result<()> {
        self.drain_slice(span, context, &|_, _, _| Ok(()))
    }

    /// Drops the slices that no later window needs. This window's slices are always the oldest ones.
    fn drop_expired_slices(
        &mut self,
        first_slice: TimeSpan,
        fired_end: i64,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        while let Some(span) = self.slices.keys().next().copied() {
            let is_needed = match self.slicer {
                Some(slicer) => slicer.last_window_end(span.end).is_some_and(|last_end| last_end > fired_end),
                None => span != first_slice,
            };
            if is_needed {
                break;
            }
            self.discard_slice(span, context)?;
        }
        Ok(())
    }

    fn emit_slice(&self, slice: &SliceState, window: TimeSpan, context: &mut OperatorContext<'_>) -> Result<()> {
        if let Some(partials) = slice.unmerged_partials() {
            let retracting = false;
            let groups: Vec<u32> = (0..partials.hashes.len() as u32).collect();
            let mut accumulators = GroupAccumulators::new(&self.plan.aggregates, retracting)?;
            accumulators.resize(groups.len());
            accumulators.merge_partial_results(&groups, &partials.states)?;
            return self.emit_result_batch(partials.keys.clone(), &accumulators, &groups, window, context);
        }

        let all_groups: Vec<u32> = (0..slice.keys.group_index_bound() as u32).collect();
        self.emit_window(&slice.keys, &slice.accumulators, &all_groups, window, context)
    }

    pub(super) fn emit_window(
        &self,
        keys: &KeyTable,
        accumulators: &GroupAccumulators,
        groups: &[u32],
        window: TimeSpan,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let mut groups = Cow::Borrowed(groups);
        // Right after a restore, skip the keys whose previous subtask had already emitted this window.
        if !self.restored.is_empty() {
            groups = Cow::Owned(self.list_unemitted_groups(keys, &groups, window.end)?);
        }

        for groups in groups.chunks(BATCH_ROWS) {
            self.emit_result_batch(keys.build_key_columns(groups)?, accumulators, groups, window, context)?;
        }
        Ok(())
    }

    /// `columns` has the keys of `groups`.
    fn emit_result_batch(
        &self,
        mut columns: Vec<ArrayRef>,
        accumulators: &GroupAccumulators,
        groups: &[u32],
        window: TimeSpan,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        columns.extend(accumulators.build_results_for_percentiles(groups, &self.percentile_fractions)?);
        columns.push(self.build_window_bound_column(window.start, groups.len()));
        columns.push(self.build_window_bound_column(window.end, groups.len()));
        columns.push(self.build_window_time_column(window.end - 1, groups.len()));
        context.emit(&self.schema, columns, "window aggregate's output")
    }

    /// Builds a `window_start` or `window_end` column.
    fn build_window_bound_column(&self, time: i64, rows: usize) -> ArrayRef {
        let array = TimestampMillisecondArray::from(vec![time; rows]);
        // Windows that are aligned to a time zone have local times as their bounds.
        let is_timestamp_ltz = self.plan.ltz && self.plan.zone.is_none();
        Arc::new(if is_timestamp_ltz { array.with_timezone("UTC") } else { array })
    }

    /// Builds a `window_time` column.
    fn build_window_time_column(&self, time: i64, rows: usize) -> ArrayRef {
        let array = TimestampMillisecondArray::from(vec![self.time_zone.local_to_instant(time); rows]);
        Arc::new(if self.plan.ltz { array.with_timezone("UTC") } else { array })
    }

    /// Emits the window slices up to `until` as partial results.
    pub(super) fn flush_partial_results(&mut self, until: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        while let Some(span) = self.slices.keys().next().copied()
            && span.end.saturating_sub(1) <= until
        {
            self.drain_slice(span, context, &|operator, slice, context| {
                operator.emit_partial_results(slice, span.end, context)
            })?;
        }
        Ok(())
    }

    fn emit_partial_results(
        &self,
        slice: &SliceState,
        slice_end: i64,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let all_groups: Vec<u32> = (0..slice.keys.group_index_bound() as u32).collect();
        for groups in all_groups.chunks(BATCH_ROWS) {
            let mut columns = slice.keys.build_key_columns(groups)?;
            columns.extend(slice.accumulators.build_partial_results(groups)?);

            let row_count_column = columns.len() - 1;
            columns.insert(row_count_column, Arc::new(Int64Array::from(vec![slice_end; groups.len()])));
            context.emit(&self.schema, columns, "partial results")?;
        }
        Ok(())
    }
}
