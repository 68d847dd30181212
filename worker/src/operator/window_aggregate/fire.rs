//! Fires windows: merges a window's slices, emits the result and drops the slices that no later window needs.

use super::merged::{PivotedWindow, slices_between};
use super::pane::{SliceSpan, WindowPane};
use super::{SPARE, WindowAggregateOperator};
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
    pub(super) fn fire_until(&mut self, time: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.last_end = self.last_end.max(self.fire_ended(time, scope)?);
        self.progress = self.progress.max(time);
        Ok(())
    }

    /// Fires the windows that have ended by `time`, and returns the end of the last one.
    pub(super) fn fire_ended(&mut self, time: i64, scope: &mut OperatorContext<'_>) -> Result<Option<i64>> {
        let mut last = None;
        while let Some(span) = self.panes.first_key_value().map(|(span, _)| *span) {
            let end = self.next_end(span);
            if end - 1 > time {
                break;
            }
            self.fire(span, end, scope)?;
            if self.slicer.is_some() {
                self.progress = self.progress.max(end - 1);
            }
            last = Some(end);
        }
        Ok(last)
    }

    /// The slice of a window that has rows in only one.
    fn only_slice(&self, (end, start): SliceSpan) -> Option<SliceSpan> {
        if self.slicer.is_none() {
            return Some((end, start));
        }
        let mut spans = self.panes.range(slices_between(start, end)).map(|(span, _)| *span);
        spans.next().filter(|_| spans.next().is_none())
    }

    /// Emits the window that ends at `end` and drops the slices that no later window needs.
    pub(super) fn fire(&mut self, first: SliceSpan, end: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        let window = (end, self.slicer.map_or(first.1, |slicer| slicer.window_start(end)));
        if !self.shown.windows.remove(&window) {
            let is_last_use = |span: &SliceSpan| self.panes[span].spilled && self.last_end(*span) == Some(end);
            match self.only_slice(window).filter(is_last_use) {
                Some(span) => self.drain(span, scope, &|this, part, scope| this.emit_pane(part, window, scope))?,
                None => self.emit_slices(window, scope)?,
            }
        }
        self.drop_slices(first, end, scope)
    }

    /// Emits a window from its slices without dropping them.
    pub(super) fn emit_slices(&mut self, window: SliceSpan, scope: &mut OperatorContext<'_>) -> Result<()> {
        let (end, start) = window;
        let pivoted = PivotedWindow { start, pivot: self.slicer.map_or(start, |slicer| slicer.pivot(start)), end };
        if self.slicer.is_some() && self.is_on_disk(window) {
            return self.emit_from_disk(pivoted, scope);
        }

        if let Some(span) = self.only_slice(window) {
            let pane = self.panes.get_mut(&span).expect("the slice of the window");
            if pane.spilled {
                self.arrived = self.arrived.max(1 + pane.unspill(span, scope.store)?);
            }
            return self.emit_pane(&self.panes[&span], window, scope);
        }

        let entering = self.panes.range_mut(slices_between(self.merged.begin(pivoted), end));
        for (span, pane) in entering.filter(|(_, pane)| pane.spilled) {
            self.arrived = self.arrived.max(1 + pane.unspill(*span, scope.store)?);
        }

        let groups = self.merged.merge(&mut self.panes, pivoted)?;
        self.emit_window(&self.merged.keys, self.merged.accumulators.last_window(), &groups, window, scope)?;
        self.merged.tidy(groups.len(), &mut self.panes);
        Ok(())
    }

    /// Removes a slice, and passes its keys to `each`. A spilled slice may be larger than memory, so it is read in parts
    /// of whole key groups.
    fn drain(&mut self, span: SliceSpan, scope: &mut OperatorContext<'_>, each: &PaneConsumer<'_>) -> Result<()> {
        let mut pane = self.panes.remove(&span).expect("a slice of the operator");
        self.merged.remove(span, &pane)?;
        if pane.spilled {
            pane.put(span, self.max_parallelism, scope.store)?;
            let stored = std::mem::take(&mut pane.stored);
            pane.clear();
            for group in stored.iter() {
                if pane.keys.len() >= BATCH_ROWS {
                    each(self, &pane, scope)?;
                    pane.delete(span, self.max_parallelism, scope.store)?;
                    pane.clear();
                }
                self.arrived = self.arrived.max(1 + pane.load_key_group(group, span, scope.store)?);
            }
        }

        each(self, &pane, scope)?;
        if self.disk {
            pane.delete(span, self.max_parallelism, scope.store)?;
        }

        pane.clear();
        if self.spare.len() < SPARE {
            self.spare.push(pane);
        }
        Ok(())
    }

    /// Drops the slices that no later window needs. This window's slices are always the oldest ones.
    fn drop_slices(&mut self, first: SliceSpan, end: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        while let Some(span) = self.panes.keys().next().copied() {
            let is_needed = match self.slicer {
                Some(slicer) => slicer.last_window_end(span.0).is_some_and(|last| last > end),
                None => span != first,
            };
            if is_needed {
                break;
            }
            self.drain(span, scope, &|_, _, _| Ok(()))?;
        }
        Ok(())
    }

    fn emit_pane(&self, pane: &WindowPane, window: SliceSpan, scope: &mut OperatorContext<'_>) -> Result<()> {
        let all: Vec<u32> = (0..pane.keys.bound() as u32).collect();
        self.emit_window(&pane.keys, &pane.accumulators, &all, window, scope)
    }

    pub(super) fn emit_window(
        &self,
        keys: &KeyTable,
        accumulators: &GroupAccumulators,
        groups: &[u32],
        (end, start): SliceSpan,
        scope: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let mut groups = Cow::Borrowed(groups);
        if !self.restored.is_empty() {
            groups = Cow::Owned(self.list_unemitted(keys, &groups, end)?);
        }

        for groups in groups.chunks(BATCH_ROWS) {
            let mut columns = keys.export(groups)?;
            columns.extend(accumulators.finish_for(groups, &self.fractions)?);
            let rows = groups.len();
            columns.extend([self.bound(start, rows), self.bound(end, rows), self.instant(end - 1, rows)]);
            scope.emit(&self.schema, columns, "window aggregate's output")?;
        }
        Ok(())
    }

    /// Builds a `window_start` or `window_end` column.
    fn bound(&self, time: i64, rows: usize) -> ArrayRef {
        let array = TimestampMillisecondArray::from(vec![time; rows]);
        Arc::new(if self.plan.ltz && self.plan.zone.is_none() { array.with_timezone("UTC") } else { array })
    }

    /// Builds a `window_time` column.
    fn instant(&self, time: i64, rows: usize) -> ArrayRef {
        let array = TimestampMillisecondArray::from(vec![self.wall.instant(time); rows]);
        Arc::new(if self.plan.ltz { array.with_timezone("UTC") } else { array })
    }

    /// Emits the window slices up to `until` as partial results.
    pub(super) fn flush(&mut self, until: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        while let Some(span) = self.panes.keys().next().copied().filter(|span| span.0.saturating_sub(1) <= until) {
            self.drain(span, scope, &|this, pane, scope| {
                let all: Vec<u32> = (0..pane.keys.bound() as u32).collect();
                for groups in all.chunks(BATCH_ROWS) {
                    let mut columns = pane.keys.export(groups)?;
                    columns.extend(pane.accumulators.states(groups)?);
                    // Insert `slice_end` before the last column, the row count.
                    let slice_end = Int64Array::from(vec![span.0; groups.len()]);
                    columns.insert(columns.len() - 1, Arc::new(slice_end));
                    scope.emit(&this.schema, columns, "partial results")?;
                }
                Ok(())
            })?;
        }
        Ok(())
    }
}
