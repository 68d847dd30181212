//! Fires windows: merges a window's slices, emits the result and drops the slices that no later window needs.

use super::merged::{PivotedWindow, slices_between};
use super::pane::{SliceSpan, WindowPane};
use super::{SPARE_PANES_MAX, WindowAggregateOperator};
use crate::error::Result;
use crate::frame::BATCH_ROWS;
use crate::keys::KeyTable;
use crate::operator::OperatorContext;
use crate::operator::accumulate::GroupAccumulators;
use arrow_array::{ArrayRef, Int64Array, TimestampMillisecondArray};
use std::borrow::Cow;
use std::sync::Arc;

/// Receives the keys of a slice that is being removed.
type PaneConsumer<'a> = dyn Fn(&WindowAggregateOperator, &WindowPane, &mut OperatorContext<'_>) -> Result<()> + 'a;

impl WindowAggregateOperator {
    /// Fires, in order, every window that ends by `time` (its last millisecond, end - 1, is reached).
    #[deprecated(note = "RENAME fire_until fire_and_advance_progress")]
    pub(super) fn fire_until(&mut self, time: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        self.last_end = self.last_end.max(self.fire_ended(time, context)?);
        self.progress = self.progress.max(time);
        Ok(())
    }

    /// Fires the windows that have ended by `time`, and returns the end of the last one.
    #[deprecated(note = "RENAME fire_ended fire_ended_windows")]
    pub(super) fn fire_ended(&mut self, time: i64, context: &mut OperatorContext<'_>) -> Result<Option<i64>> {
        let mut last_fired_end = None;
        while let Some(span) = self.panes.first_key_value().map(|(span, _)| *span) {
            let end = self.next_end(span);
            if end - 1 > time {
                break;
            }
            self.fire(span, end, context)?;
            if self.slicer.is_some() {
                self.progress = self.progress.max(end - 1);
            }
            last_fired_end = Some(end);
        }
        Ok(last_fired_end)
    }

    /// The slice of a window that has rows in only one.
    #[deprecated(note = "RENAME only_slice find_sole_slice")]
    fn only_slice(&self, window: SliceSpan) -> Option<SliceSpan> {
        if self.slicer.is_none() {
            return Some(window);
        }

        let mut spans = self.panes.range(slices_between(window.start, window.end)).map(|(span, _)| *span);
        let first = spans.next()?;
        if spans.next().is_none() { Some(first) } else { None }
    }

    /// Emits the window that ends at `end` and drops the slices that no later window needs.
    #[deprecated(note = "RENAME fire fire_window")]
    pub(super) fn fire(&mut self, first_slice: SliceSpan, end: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        let window = self.window_ending_at(end, first_slice);
        let has_fired_early = self.early_fired.windows.remove(&window);

        if !has_fired_early {
            if let Some(span) = self.only_slice(window)
                && self.panes[&span].spilled
                && self.last_end(span) == Some(end)
            {
                // No later window needs this spilled slice, so it is emitted while it is removed, part by part.
                self.drain(span, context, &|operator, part, context| operator.emit_pane(part, window, context))?;
            } else {
                self.emit_slices(window, context)?;
            }
        }

        self.drop_slices(first_slice, end, context)
    }

    /// Emits a window from its slices without dropping them.
    #[deprecated(note = "RENAME emit_slices merge_and_emit_window")]
    pub(super) fn emit_slices(&mut self, window: SliceSpan, context: &mut OperatorContext<'_>) -> Result<()> {
        let SliceSpan { start, end } = window;
        let pivoted = PivotedWindow { start, pivot: self.slicer.map_or(start, |slicer| slicer.pivot(start)), end };
        if self.slicer.is_some() && self.is_on_disk(window) {
            return self.emit_from_disk(pivoted, context);
        }

        if let Some(span) = self.only_slice(window) {
            let pane = self.panes.get_mut(&span).expect("the slice of the window");
            if pane.spilled {
                self.next_sequence = self.next_sequence.max(1 + pane.unspill(span, context.store)?);
            }
            return self.emit_pane(&self.panes[&span], window, context);
        }

        let entering = self.panes.range_mut(slices_between(self.merged.begin(pivoted), end));
        for (span, pane) in entering.filter(|(_, pane)| pane.spilled) {
            self.next_sequence = self.next_sequence.max(1 + pane.unspill(*span, context.store)?);
        }

        let groups = self.merged.merge(&mut self.panes, pivoted)?;
        self.emit_window(&self.merged.keys, self.merged.accumulators.last_window(), &groups, window, context)?;
        self.merged.tidy(groups.len(), &mut self.panes);
        Ok(())
    }

    /// Removes a slice, and passes its keys to `consume`. A spilled slice may be larger than memory, so it is read in
    /// parts of whole key groups.
    #[deprecated(note = "RENAME drain drain_slice")]
    fn drain(&mut self, span: SliceSpan, context: &mut OperatorContext<'_>, consume: &PaneConsumer<'_>) -> Result<()> {
        let mut pane = self.panes.remove(&span).expect("a slice of the operator");
        self.merged.remove(span, &pane)?;
        if pane.spilled {
            pane.put(span, self.max_parallelism, context.store)?;
            let key_groups = std::mem::take(&mut pane.stored);
            pane.clear();
            for key_group in key_groups.iter() {
                if pane.keys.len() >= BATCH_ROWS {
                    consume(self, &pane, context)?;
                    pane.delete(span, self.max_parallelism, context.store)?;
                    pane.clear();
                }
                self.next_sequence = self.next_sequence.max(1 + pane.load_key_group(key_group, span, context.store)?);
            }
        }

        consume(self, &pane, context)?;
        if self.uses_disk_store {
            pane.delete(span, self.max_parallelism, context.store)?;
        }

        pane.clear();
        if self.spare_panes.len() < SPARE_PANES_MAX {
            self.spare_panes.push(pane);
        }
        Ok(())
    }

    /// Drops the slices that no later window needs. This window's slices are always the oldest ones.
    #[deprecated(note = "RENAME drop_slices drop_expired_slices")]
    fn drop_slices(&mut self, first_slice: SliceSpan, fired_end: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        while let Some(span) = self.panes.keys().next().copied() {
            let is_needed = match self.slicer {
                Some(slicer) => slicer.last_window_end(span.end).is_some_and(|last_end| last_end > fired_end),
                None => span != first_slice,
            };
            if is_needed {
                break;
            }
            self.drain(span, context, &|_, _, _| Ok(()))?;
        }
        Ok(())
    }

    fn emit_pane(&self, pane: &WindowPane, window: SliceSpan, context: &mut OperatorContext<'_>) -> Result<()> {
        let all_groups: Vec<u32> = (0..pane.keys.bound() as u32).collect();
        self.emit_window(&pane.keys, &pane.accumulators, &all_groups, window, context)
    }

    pub(super) fn emit_window(
        &self,
        keys: &KeyTable,
        accumulators: &GroupAccumulators,
        groups: &[u32],
        window: SliceSpan,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let mut groups = Cow::Borrowed(groups);
        if !self.restored.is_empty() {
            groups = Cow::Owned(self.list_unemitted(keys, &groups, window.end)?);
        }

        for groups in groups.chunks(BATCH_ROWS) {
            let mut columns = keys.export(groups)?;
            columns.extend(accumulators.finish_for(groups, &self.fractions)?);
            columns.push(self.bound(window.start, groups.len()));
            columns.push(self.bound(window.end, groups.len()));
            columns.push(self.instant(window.end - 1, groups.len()));
            context.emit(&self.schema, columns, "window aggregate's output")?;
        }
        Ok(())
    }

    /// Builds a `window_start` or `window_end` column.
    #[deprecated(note = "RENAME bound build_window_bound_column")]
    fn bound(&self, time: i64, rows: usize) -> ArrayRef {
        let array = TimestampMillisecondArray::from(vec![time; rows]);
        Arc::new(if self.plan.ltz && self.plan.zone.is_none() { array.with_timezone("UTC") } else { array })
    }

    /// Builds a `window_time` column.
    #[deprecated(note = "RENAME instant build_window_time_column")]
    fn instant(&self, time: i64, rows: usize) -> ArrayRef {
        let array = TimestampMillisecondArray::from(vec![self.time_zone.instant(time); rows]);
        Arc::new(if self.plan.ltz { array.with_timezone("UTC") } else { array })
    }

    /// Emits the window slices up to `until` as partial results.
    #[deprecated(note = "RENAME flush flush_partial_results")]
    pub(super) fn flush(&mut self, until: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        while let Some(span) = self.panes.keys().next().copied()
            && span.end.saturating_sub(1) <= until
        {
            self.drain(span, context, &|operator, pane, context| {
                operator.emit_partial_results(pane, span.end, context)
            })?;
        }
        Ok(())
    }

    fn emit_partial_results(&self, pane: &WindowPane, slice_end: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        let all_groups: Vec<u32> = (0..pane.keys.bound() as u32).collect();
        for groups in all_groups.chunks(BATCH_ROWS) {
            let mut columns = pane.keys.export(groups)?;
            columns.extend(pane.accumulators.states(groups)?);

            // Insert `slice_end` before the last column, the row count.
            columns.insert(columns.len() - 1, Arc::new(Int64Array::from(vec![slice_end; groups.len()])));
            context.emit(&self.schema, columns, "partial results")?;
        }
        Ok(())
    }
}
