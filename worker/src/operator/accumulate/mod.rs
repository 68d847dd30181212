//! Columnar accumulators: for each aggregate, one vector with the state ("cell") of each group. Input arrives as
//! batches with a group index per row; results, partial results and encoded state are read per group.
//!
//! SQL semantics: COUNT of no rows is 0 and every other aggregate is NULL; NULLs are skipped; integers wrap and
//! decimals fail on overflow. The caller assigns rows to groups.

use crate::error::{Error, ErrorCode, Result};
use crate::expr::known_as;
use crate::keys::RowSelection;
use crate::operator::percentiles::PercentileFractions;
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef};
use arrow_buffer::BooleanBuffer;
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
mod sums;
mod user_defined;
mod value_types;

pub use migration::AccumulatorMigration;
pub use retractable::sums_floats;
pub use sliding::SlidingAccumulators;

use bags::MultisetAccumulator;
use cell_column::AccumulatorColumn;
use factory::{accumulator, keeps_values};
use rows::AccumulatorRows;
use sliding::MergedCells;
use value_types::AccumulatorValue;

/// The state of one aggregate function for all groups. Its methods are called once per batch, not per row, so dynamic
/// dispatch is cheap.
trait Accumulator: Any + Send {
    fn resize(&mut self, groups: usize);
    fn update(&mut self, arg: Option<&ArrayRef>, rows: &AccumulatorRows<'_>) -> Result<()>;
    fn merge(&mut self, cells: MergedCells<'_>, other: &dyn Accumulator) -> Result<()>;
    fn merge_states(&mut self, groups: &[u32], states: &[ArrayRef]) -> Result<()>;
    fn states(&self, groups: &[u32]) -> Result<Vec<ArrayRef>>;
    fn finish(&self, groups: &[u32]) -> Result<ArrayRef>;
    fn put(&self, group: u32, out: &mut Vec<u8>);
    /// Merges state encoded by `put` into the group. Returns the highest row number in that state (rows are numbered in
    /// arrival order).
    fn merge_bytes(&mut self, group: u32, input: &mut &[u8]) -> Result<u64>;
    fn reset(&mut self, group: u32);
    fn clear(&mut self);
    fn memory_bytes(&self) -> usize;
}

/// The running states of all aggregate functions of an operator, for each group of rows.
pub struct GroupAccumulators {
    list: Vec<(AggregateCall, Box<dyn Accumulator>)>,
}

impl GroupAccumulators {
    pub fn new(aggregates: &[AggregateCall], retracting: bool) -> Result<GroupAccumulators> {
        let list = aggregates.iter().map(|of| Ok((of.clone(), accumulator(of, retracting)?))).collect::<Result<_>>()?;
        Ok(GroupAccumulators { list })
    }

    /// Columns of the input that [`GroupAccumulators::update`] reads.
    pub fn columns(aggregates: &[AggregateCall]) -> Vec<usize> {
        let mut columns: Vec<usize> = aggregates.iter().flat_map(|of| of.arg.into_iter().chain(of.filter)).collect();
        columns.sort_unstable();
        columns.dedup();
        columns
    }

    /// Grows the accumulators to at least `groups` groups.
    pub fn resize(&mut self, groups: usize) {
        self.list.iter_mut().for_each(|(_, accumulator)| accumulator.resize(groups));
    }

    /// Adds row `i` of `columns` to group `groups[i]`, or retracts it if `signs[i]` is negative. `first` is the arrival
    /// sequence number of the batch's first row, and `at` holds the rows' positions in that batch.
    pub fn update(
        &mut self,
        groups: &[u32],
        columns: &[ArrayRef],
        signs: Option<&[i8]>,
        first: u64,
        at: RowSelection<'_>,
    ) -> Result<()> {
        for (of, accumulator) in &mut self.list {
            let arg = of.arg.map(|arg| &columns[arg]);
            let nulls = match arg {
                // A column of type NULL has no null buffer, although all its rows are NULL.
                Some(arg) if arg.data_type() == &arrow_schema::DataType::Null => {
                    Some(BooleanBuffer::new_unset(arg.len()))
                }
                Some(_) if of.function == F::ArrayAgg => None,
                Some(arg) => arg.nulls().filter(|nulls| nulls.null_count() > 0).map(|nulls| nulls.inner().clone()),
                None => None,
            };

            let filter = of.filter.map(|filter| known_as(columns[filter].as_boolean(), true));
            let mask = match (nulls, filter) {
                (Some(nulls), Some(filter)) => Some(&nulls & &filter),
                (nulls, filter) => nulls.or(filter),
            };
            accumulator.update(arg, &AccumulatorRows { groups, mask: mask.as_ref(), signs, first, at })?;
        }
        Ok(())
    }

    /// Merges partial results ([`AggregateCall::state_types`] for each aggregate, in order) into the groups.
    pub fn merge_states(&mut self, groups: &[u32], mut states: &[ArrayRef]) -> Result<()> {
        for (of, accumulator) in &mut self.list {
            let width = of.state_types().len();
            if states.len() < width {
                return Err(Error::new(ErrorCode::Internal, "an aggregate's partial results have too few columns"));
            }
            accumulator.merge_states(groups, &states[..width])?;
            states = &states[width..];
        }
        Ok(())
    }

    /// Returns the partial results of the groups.
    pub fn states(&self, groups: &[u32]) -> Result<Vec<ArrayRef>> {
        let mut columns = Vec::new();
        for (_, accumulator) in &self.list {
            columns.extend(accumulator.states(groups)?);
        }
        Ok(columns)
    }

    /// Returns the final results of the groups, one column per aggregate.
    pub fn finish(&self, groups: &[u32]) -> Result<Vec<ArrayRef>> {
        self.finish_for(groups, &PercentileFractions::default())
    }

    /// Like [`GroupAccumulators::finish`], but a COLLECT that only PERCENTILE reads has only the values that it needs.
    pub fn finish_for(&self, groups: &[u32], fractions: &PercentileFractions) -> Result<Vec<ArrayRef>> {
        fn around<L: AccumulatorValue>(of: &dyn Any, groups: &[u32], fractions: &[f64]) -> Option<Result<ArrayRef>> {
            let AccumulatorColumn { kind, cells, .. } =
                of.downcast_ref::<AccumulatorColumn<MultisetAccumulator<L>>>()?;
            Some(kind.collect(&mut groups.iter().map(|group| &cells[*group as usize]), Some(fractions)))
        }

        let finish = |(call, (of, accumulator)): (usize, &(AggregateCall, Box<dyn Accumulator>))| {
            let any: &dyn Any = accumulator.as_ref();
            let fractions = fractions.of_call(call).filter(|_| of.function == F::Collect && !of.distinct);
            let few =
                fractions.and_then(|at| around::<i64>(any, groups, at).or_else(|| around::<i128>(any, groups, at)));
            few.unwrap_or_else(|| accumulator.finish(groups))
        };
        self.list.iter().enumerate().map(finish).collect()
    }

    /// Appends a group's encoded state to `out`.
    pub fn put(&self, group: u32, out: &mut Vec<u8>) {
        self.list.iter().for_each(|(_, accumulator)| accumulator.put(group, out));
    }

    /// Merges state encoded by [`GroupAccumulators::put`] into a group, which restores it if the group is empty. Returns the
    /// state's highest arrival sequence number.
    pub fn merge_bytes(&mut self, group: u32, input: &mut &[u8]) -> Result<u64> {
        let mut latest = 0;
        for (_, accumulator) in &mut self.list {
            latest = latest.max(accumulator.merge_bytes(group, input)?);
        }
        Ok(latest)
    }

    /// Resets a group to its empty state.
    pub fn reset(&mut self, group: u32) {
        self.list.iter_mut().for_each(|(_, accumulator)| accumulator.reset(group));
    }

    pub fn clear(&mut self) {
        self.list.iter_mut().for_each(|(_, accumulator)| accumulator.clear());
    }

    pub fn memory_bytes(&self) -> usize {
        self.list.iter().map(|(_, accumulator)| accumulator.memory_bytes()).sum()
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
        for of in calls {
            let mut accumulators = GroupAccumulators::new(std::slice::from_ref(&of), true).unwrap();
            accumulators.resize(1);
            let empty = accumulators.memory_bytes();
            for round in 0..10 {
                // In every other round, retract the rows before adding them.
                for sign in if round % 2 == 0 { [1, -1] } else { [-1, 1] } {
                    let columns = std::slice::from_ref(&column);
                    let arrivals = matches!(of.function, F::FirstValue | F::LastValue);
                    let sign = if arrivals && round % 2 == 1 { -sign } else { sign };
                    accumulators.update(&groups, columns, Some(&[sign; 100]), 0, RowSelection::All(100)).unwrap();
                    if round == 0 && sign == 1 {
                        assert!(accumulators.memory_bytes() > empty + 100 * 30, "{:?}", of.function);
                    }
                }
            }
            assert_eq!(accumulators.memory_bytes(), empty, "{:?}", of.function);
        }
    }

    #[test]
    fn equal_values_from_many_slices_count_once_after_merging() {
        let of = AggregateCall {
            own: None,
            function: F::Count,
            arg: Some(0),
            arg_ty: DataType::String,
            filter: None,
            distinct: true,
            ty: DataType::Int64,
        };
        let make = || {
            let mut accumulators = GroupAccumulators::new(std::slice::from_ref(&of), false).unwrap();
            accumulators.resize(1);
            accumulators
        };
        let column: ArrayRef = Arc::new(StringArray::from_iter_values((0..100).map(|i| format!("value {i}"))));
        let mut slice = make();
        slice.update(&[0; 100], std::slice::from_ref(&column), None, 0, RowSelection::All(100)).unwrap();
        let mut merged = SlidingAccumulators::new(std::slice::from_ref(&of)).unwrap();
        merged.resize(1);
        (0..800).for_each(|_| merged.push_newer(&[0], &slice).unwrap());
        let merged = merged.window(&[0]).unwrap();
        assert_eq!(merged.memory_bytes(), slice.memory_bytes());
    }
}
