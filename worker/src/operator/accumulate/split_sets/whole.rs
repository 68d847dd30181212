//! One interface to the two accumulators of whole sets: the hash tables of COUNT, and the sorted multisets.

use super::entries::SetValue;
use super::summary::SetSummary;
use crate::error::Result;
use crate::operator::accumulate::Accumulator;
use crate::operator::accumulate::bags::{MultisetAccumulator, MultisetState};
use crate::operator::accumulate::cell_column::AccumulatorColumn;
use crate::operator::accumulate::distinct_count::DistinctCountAccumulator;
use crate::operator::accumulate::kinds::AccumulatorKind;
use crate::operator::accumulate::numbers::AccumulatorState;
use arrow_array::{ArrayRef, Int64Array};
use std::borrow::Cow;
use std::sync::Arc;

/// A group, and its summary if its set is split.
pub type GroupWithSummary<'a, V> = (u32, Option<&'a SetSummary<V>>);

pub(super) trait WholeSets<V>: Accumulator {
    /// Returns the number of distinct values and the heap bytes.
    fn measure_set(&self, group: u32) -> (usize, usize);

    /// Visits each value with its row count, which may be negative.
    fn visit_values(&self, group: u32, visit: &mut dyn FnMut(&V, i64));

    fn build_mixed_results(&self, groups: &[GroupWithSummary<'_, V>]) -> Result<ArrayRef>;
}

impl<V: SetValue> WholeSets<V> for AccumulatorColumn<DistinctCountAccumulator<V>> {
    fn measure_set(&self, group: u32) -> (usize, usize) {
        let cell = &self.cells[group as usize];
        (cell.distinct as usize, cell.heap_bytes())
    }

    fn visit_values(&self, group: u32, visit: &mut dyn FnMut(&V, i64)) {
        self.cells[group as usize].counts.iter().for_each(|(value, rows)| visit(value, *rows));
    }

    fn build_mixed_results(&self, groups: &[GroupWithSummary<'_, V>]) -> Result<ArrayRef> {
        let counts = groups.iter().map(|(group, summary)| match summary {
            Some(summary) => summary.count,
            None => self.cells[*group as usize].distinct,
        });
        Ok(Arc::new(Int64Array::from_iter_values(counts)))
    }
}

impl<V: SetValue> WholeSets<V> for AccumulatorColumn<MultisetAccumulator<V>> {
    fn measure_set(&self, group: u32) -> (usize, usize) {
        let cell = &self.cells[group as usize];
        (cell.distinct_count as usize, cell.heap_bytes())
    }

    fn visit_values(&self, group: u32, visit: &mut dyn FnMut(&V, i64)) {
        self.cells[group as usize].counts.iter().for_each(|(value, rows)| visit(value, rows));
    }

    fn build_mixed_results(&self, groups: &[GroupWithSummary<'_, V>]) -> Result<ArrayRef> {
        let cells = groups.iter().map(|(group, summary)| match summary {
            Some(SetSummary { count, sum, moments, extremes, .. }) => {
                let ty = &self.kind.call.arg_ty;
                Cow::Owned(MultisetState::from_summary(*count, *sum, moments.as_deref(), extremes.first(), ty))
            }
            None => Cow::Borrowed(&self.cells[*group as usize]),
        });
        let cells: Vec<Cow<'_, MultisetState<V>>> = cells.collect();
        self.kind.build_results(&mut cells.iter().map(Cow::as_ref))
    }
}
