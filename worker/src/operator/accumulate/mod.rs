//! Columnar accumulators: for each aggregate, one vector with the state ("cell") of each group. Input arrives as
//! batches with a group index per row; results, partial results and encoded state are read per group.
//!
//! SQL semantics: COUNT of no rows is 0 and every other aggregate is NULL; NULLs are skipped; integers wrap and
//! decimals fail on overflow. The caller assigns rows to groups.
//!
//! A group is the dense index of a grouping key. Partial results are states as columns, which the first phase of a
//! two-phase aggregation sends to the second. Encoded state is bytes, for checkpoints and spilling.

use crate::error::{Error, ErrorCode, Result};
use crate::expr::known_as as rows_equal_to;
use crate::keys::RowSelection;
use crate::operator::percentiles::PercentileFractions;
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef};
use arrow_buffer::BooleanBuffer;
use ef_proto::compact::CompactSort;
use ef_proto::plan::{AggregateCall, AggregateFunction as F};
use std::any::Any;

mod bags;
mod bitmaps;
mod cell_column;
mod columns;
mod correlation;
mod counts;
mod distinct_count;
mod double_double;
mod exact_sum;
mod extreme_by;
mod extremes;
mod factory;
mod first_last;
mod kinds;
mod lists;
mod migration;
mod min_max;
mod nested;
mod numbers;
mod retractable;
mod rows;
mod sliding;
mod split_sets;
mod sums;
mod user_defined;
mod value_types;

pub use migration::AccumulatorMigration;
pub use retractable::has_float_sum_state;
pub use sliding::SlidingAccumulators;
pub use split_sets::{SetStore, SplitPolicy};

use bags::MultisetAccumulator;
use cell_column::AccumulatorColumn;
use factory::{create_accumulator, keeps_distinct_values};
use rows::AccumulatorRows;
use sliding::MergedCells;
use value_types::AccumulatorValue;

/// The state of one aggregate function for all groups. Its methods are called once per batch, not per row, so dynamic
/// dispatch is cheap.
trait Accumulator: Any + Send {
    fn resize(&mut self, groups: usize);
    fn update(&mut self, arg: Option<&ArrayRef>, rows: &AccumulatorRows<'_>) -> Result<()>;
    fn merge(&mut self, cells: MergedCells<'_>, other: &dyn Accumulator) -> Result<()>;
    fn merge_partial_results(&mut self, groups: &[u32], states: &[ArrayRef]) -> Result<()>;
    fn build_partial_results(&self, groups: &[u32]) -> Result<Vec<ArrayRef>>;
    fn build_results(&self, groups: &[u32]) -> Result<ArrayRef>;
    fn encode(&self, group: u32, out: &mut Vec<u8>);
    /// Merges state encoded by `encode` into the group. Returns the highest row number in that state (rows are numbered
    /// in arrival order).
    fn merge_encoded_state(&mut self, group: u32, input: &mut &[u8]) -> Result<u64>;
    fn reset(&mut self, group: u32);
    fn clear(&mut self);
    fn memory_bytes(&self) -> usize;
}

/// The running states of all aggregate functions of an operator, for each group of rows.
#[derive(Default)]
pub struct GroupAccumulators {
    aggregates: Vec<Aggregate>,
}

/// An aggregate call and its state for all groups.
struct Aggregate {
    call: AggregateCall,
    accumulator: Box<dyn Accumulator>,
}

impl Aggregate {
    /// The rows whose argument is not NULL and whose FILTER is TRUE. None means all rows.
    fn build_row_mask(&self, columns: &[ArrayRef]) -> Option<BooleanBuffer> {
        let not_null = match self.call.arg.map(|arg| &columns[arg]) {
            // A column of type NULL has no null buffer, although all its rows are NULL.
            Some(arg) if arg.data_type() == &arrow_schema::DataType::Null => Some(BooleanBuffer::new_unset(arg.len())),
            // ARRAY_AGG collects NULLs too.
            Some(_) if self.call.function == F::ArrayAgg => None,
            Some(arg) => arg.nulls().filter(|nulls| nulls.null_count() > 0).map(|nulls| nulls.inner().clone()),
            None => None,
        };
        let filter = self.call.filter.map(|filter| rows_equal_to(columns[filter].as_boolean(), true));

        match (not_null, filter) {
            (Some(not_null), Some(filter)) => Some(&not_null & &filter),
            (not_null, filter) => not_null.or(filter),
        }
    }

    /// PERCENTILE is computed from the result of a COLLECT. Given its `fractions`, such as 0.5 for the median, that
    /// COLLECT yields only the values around them.
    fn build_results(&self, groups: &[u32], fractions: Option<&[f64]>) -> Result<ArrayRef> {
        if let Some(fractions) = fractions
            && self.call.function == F::Collect
            && !self.call.distinct
        {
            // Decimals are stored as `i128`, and all other numbers as `i64`.
            if let Some(results) = self.collect_percentile_values::<i64>(groups, fractions) {
                return results;
            }
            if let Some(results) = self.collect_percentile_values::<i128>(groups, fractions) {
                return results;
            }
        }

        self.accumulator.build_results(groups)
    }

    /// None if the accumulator is not a multiset of `V`.
    fn collect_percentile_values<V: AccumulatorValue>(
        &self,
        groups: &[u32],
        fractions: &[f64],
    ) -> Option<Result<ArrayRef>> {
        let accumulator: &dyn Any = self.accumulator.as_ref();
        let multisets = accumulator.downcast_ref::<AccumulatorColumn<MultisetAccumulator<V>>>()?;
        let mut cells = groups.iter().map(|group| &multisets.cells[*group as usize]);
        Some(multisets.kind.build_value_count_maps(&mut cells, Some(fractions)))
    }
}

impl GroupAccumulators {
    pub fn new(calls: &[AggregateCall], retracting: bool) -> Result<GroupAccumulators> {
        let mut aggregates = Vec::with_capacity(calls.len());
        for call in calls {
            aggregates.push(Aggregate { call: call.clone(), accumulator: create_accumulator(call, retracting)? });
        }
        Ok(GroupAccumulators { aggregates })
    }

    /// Columns of the input that [`GroupAccumulators::update`] reads.
    pub fn list_input_columns(aggregates: &[AggregateCall]) -> Vec<usize> {
        let mut columns: Vec<usize> =
            aggregates.iter().flat_map(|call| call.arg.into_iter().chain(call.filter)).collect();
        columns.compact_sort();
        columns.dedup();
        columns
    }

    /// Grows the accumulators to at least `groups` groups.
    pub fn resize(&mut self, groups: usize) {
        self.aggregates.iter_mut().for_each(|aggregate| aggregate.accumulator.resize(groups));
    }

    /// Adds row `i` of `columns` to group `groups[i]`, or retracts it if `signs[i]` is negative. `first_sequence` is
    /// the arrival sequence number of the batch's first row, and `batch_positions` locates the rows in that batch.
    pub fn update(
        &mut self,
        groups: &[u32],
        columns: &[ArrayRef],
        signs: Option<&[i8]>,
        first_sequence: u64,
        batch_positions: RowSelection<'_>,
    ) -> Result<()> {
        for aggregate in &mut self.aggregates {
            let arg = aggregate.call.arg.map(|arg| &columns[arg]);
            let mask = aggregate.build_row_mask(columns);
            let rows = AccumulatorRows { groups, mask: mask.as_ref(), signs, first_sequence, batch_positions };
            aggregate.accumulator.update(arg, &rows)?;
        }
        Ok(())
    }

    /// Merges partial results ([`AggregateCall::state_types`] for each aggregate, in order) into the groups.
    pub fn merge_partial_results(&mut self, groups: &[u32], mut states: &[ArrayRef]) -> Result<()> {
        for Aggregate { call, accumulator } in &mut self.aggregates {
            let width = call.state_types().len();
            if states.len() < width {
                return Err(Error::new(ErrorCode::Internal, "an aggregate's partial results have too few columns"));
            }
            accumulator.merge_partial_results(groups, &states[..width])?;
            states = &states[width..];
        }
        Ok(())
    }

    /// Returns the partial results of the groups.
    pub fn build_partial_results(&self, groups: &[u32]) -> Result<Vec<ArrayRef>> {
        let mut columns = Vec::new();
        for Aggregate { accumulator, .. } in &self.aggregates {
            columns.extend(accumulator.build_partial_results(groups)?);
        }
        Ok(columns)
    }

    /// Returns the final results of the groups, one column per aggregate.
    pub fn build_results(&self, groups: &[u32]) -> Result<Vec<ArrayRef>> {
        self.build_results_for_percentiles(groups, &PercentileFractions::default())
    }

    /// Like [`Self::build_results`], but a COLLECT that only PERCENTILE reads has only the values that it needs.
    pub fn build_results_for_percentiles(
        &self,
        groups: &[u32],
        fractions: &PercentileFractions,
    ) -> Result<Vec<ArrayRef>> {
        self.aggregates
            .iter()
            .enumerate()
            .map(|(index, aggregate)| aggregate.build_results(groups, fractions.fractions_for_call(index)))
            .collect()
    }

    /// Appends a group's encoded state to `out`.
    pub fn encode_group(&self, group: u32, out: &mut Vec<u8>) {
        self.aggregates.iter().for_each(|aggregate| aggregate.accumulator.encode(group, out));
    }

    /// Merges state encoded by [`GroupAccumulators::encode_group`] into a group, which restores it if the group is
    /// empty. Returns the state's highest arrival sequence number.
    pub fn merge_encoded_state(&mut self, group: u32, input: &mut &[u8]) -> Result<u64> {
        let mut max_sequence = 0;
        for Aggregate { accumulator, .. } in &mut self.aggregates {
            max_sequence = max_sequence.max(accumulator.merge_encoded_state(group, input)?);
        }
        Ok(max_sequence)
    }

    /// Resets a group to its empty state.
    pub fn reset(&mut self, group: u32) {
        self.aggregates.iter_mut().for_each(|aggregate| aggregate.accumulator.reset(group));
    }

    pub fn clear(&mut self) {
        self.aggregates.iter_mut().for_each(|aggregate| aggregate.accumulator.clear());
    }

    pub fn memory_bytes(&self) -> usize {
        self.aggregates.iter().map(|aggregate| aggregate.accumulator.memory_bytes()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::StringArray;
    use ef_proto::schema::DataType;
    use std::sync::Arc;

    #[test]
    fn memory_of_retracted_values_is_freed() {
        let call = |function, distinct| AggregateCall {
            own: None,
            function,
            arg: Some(0),
            arg_ty: DataType::String,
            filter: None,
            distinct,
            ty: if function == F::Count { DataType::Int64 } else { DataType::String },
        };
        let calls = [call(F::Min, false), call(F::Count, true), call(F::FirstValue, false), call(F::LastValue, false)];
        let text = |i: usize| format!("a value of some length, number {i}");
        let column: ArrayRef = Arc::new(StringArray::from_iter_values((0..100).map(text)));
        let groups = vec![0; 100];
        for aggregate in calls {
            let mut accumulators = GroupAccumulators::new(std::slice::from_ref(&aggregate), true).unwrap();
            accumulators.resize(1);
            let empty = accumulators.memory_bytes();
            for round in 0..10 {
                // In every other round, retract the rows before adding them.
                for sign in if round % 2 == 0 { [1, -1] } else { [-1, 1] } {
                    let columns = std::slice::from_ref(&column);
                    let arrivals = matches!(aggregate.function, F::FirstValue | F::LastValue);
                    let sign = if arrivals && round % 2 == 1 { -sign } else { sign };
                    accumulators.update(&groups, columns, Some(&[sign; 100]), 0, RowSelection::All(100)).unwrap();
                    if round == 0 && sign == 1 {
                        assert!(accumulators.memory_bytes() > empty + 100 * 30, "{:?}", aggregate.function);
                    }
                }
            }
            assert_eq!(accumulators.memory_bytes(), empty, "{:?}", aggregate.function);
        }
    }

    #[test]
    fn equal_values_from_many_slices_count_once_after_merging() {
        let call = AggregateCall {
            own: None,
            function: F::Count,
            arg: Some(0),
            arg_ty: DataType::String,
            filter: None,
            distinct: true,
            ty: DataType::Int64,
        };
        let make = || {
            let mut accumulators = GroupAccumulators::new(std::slice::from_ref(&call), false).unwrap();
            accumulators.resize(1);
            accumulators
        };
        let column: ArrayRef = Arc::new(StringArray::from_iter_values((0..100).map(|i| format!("value {i}"))));
        let mut slice = make();
        slice.update(&[0; 100], std::slice::from_ref(&column), None, 0, RowSelection::All(100)).unwrap();
        let mut merged = SlidingAccumulators::new(std::slice::from_ref(&call)).unwrap();
        merged.resize(1);
        (0..800).for_each(|_| merged.add_slice_after_pivot(&[0], &slice).unwrap());
        let merged = merged.compute_window(&[0]).unwrap();
        assert_eq!(merged.memory_bytes(), slice.memory_bytes());
    }
}
