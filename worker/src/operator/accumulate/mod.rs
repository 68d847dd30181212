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
use ef_proto::features::Feature;
use ef_proto::plan::{AggregateCall, AggregateFunction as F};
use ef_proto::schema::DataType;
use std::any::Any;
use std::marker::PhantomData;

mod bags;
mod bitmaps;
mod columns;
mod correlation;
mod counts;
mod distinct_count;
mod exact_sum;
mod extreme_by;
mod first_last;
mod kinds;
mod lists;
mod nested;
mod numbers;
mod retractable;
mod rewrite;
mod sliding;
mod sums;
mod user_defined;
mod value_types;
use super::inline_bytes::InlineBytes;
use bags::MultisetAccumulator;
use bitmaps::{AND, BitmapBuildAccumulator, BitmapCombineAccumulator, OR, XOR};
use counts::NumberCounts;
use distinct_count::DistinctCountAccumulator;
use first_last::FirstLastAccumulator;
use kinds::{AccumulatorKind, BytesMinMaxAccumulator, CountAccumulator, MinMaxAccumulator};
use lists::ArrayAggAccumulator;
use nested::NestedValueAccumulator;
use numbers::{AccumulatorState, FixedWidthCell};
use retractable::RetractableAccumulator;
pub use retractable::sums_floats;
pub use rewrite::AccumulatorMigration;
use sliding::MergedCells;
pub use sliding::SlidingAccumulators;
use sums::{SumAvgAccumulator, VarianceAccumulator};
use user_defined::UserDefinedAccumulator;
use value_types::AccumulatorValue;

/// The rows of a batch that an aggregate function is updated with: each row's group, which rows to skip and which are
/// retractions.
pub struct AccumulatorRows<'a> {
    groups: &'a [u32],
    /// The rows to aggregate: those whose argument is not NULL and whose FILTER is TRUE. None means all rows.
    mask: Option<&'a BooleanBuffer>,
    /// For each row, 1 if it is added and -1 if it is retracted. None means that all rows are added.
    signs: Option<&'a [i8]>,
    /// The sequence number of the batch's first row; all input rows are numbered in arrival order.
    first: u64,
    at: RowSelection<'a>,
}

impl AccumulatorRows<'_> {
    #[inline(always)]
    fn counts(&self, i: usize) -> bool {
        self.mask.is_none_or(|mask| mask.value(i))
    }

    fn sequence(&self, i: usize) -> u64 {
        self.first + self.at.at(i) as u64
    }

    #[inline(always)]
    fn each<C>(&self, cells: &mut [C], mut visit: impl FnMut(&mut C, usize) -> Result<()>) -> Result<()> {
        match self.mask {
            None => {
                for (i, group) in self.groups.iter().enumerate() {
                    visit(&mut cells[*group as usize], i)?;
                }
            }
            Some(mask) => {
                for (i, group) in self.groups.iter().enumerate() {
                    if mask.value(i) {
                        visit(&mut cells[*group as usize], i)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Adds `value(i)` to the state of row `i`'s group, or retracts it, for every row that `mask` selects.
    #[inline(always)]
    fn fold<T, C: FixedWidthCell<T>>(&self, cells: &mut [C], value: impl Fn(usize) -> T) -> Result<isize> {
        match self.signs {
            None => self.each(cells, |cell, i| cell.add(value(i)))?,
            Some(signs) => {
                self.each(cells, |cell, i| if signs[i] > 0 { cell.add(value(i)) } else { cell.retract(value(i)) })?
            }
        }
        Ok(0)
    }
}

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

struct AccumulatorColumn<K: AccumulatorKind> {
    kind: K,
    cells: Vec<K::Cell>,
    /// The heap bytes of all groups' states. The sum is updated incrementally and must be exact, because rounding
    /// errors would accumulate.
    heap: usize,
}

impl<K: AccumulatorKind> AccumulatorColumn<K> {
    /// Merges `other` into a group's state and updates the `heap` total, which costs nothing for state types without heap data.
    #[inline(always)]
    fn merge_cell(&mut self, group: u32, other: &K::Cell) -> Result<()> {
        let cell = &mut self.cells[group as usize];
        let before = cell.heap_bytes();
        cell.merge(other)?;
        self.heap = self.heap + cell.heap_bytes() - before;
        Ok(())
    }
}

impl<K: AccumulatorKind> Accumulator for AccumulatorColumn<K> {
    fn resize(&mut self, groups: usize) {
        if self.cells.len() < groups {
            self.cells.resize(groups, K::Cell::default());
        }
    }

    fn update(&mut self, arg: Option<&ArrayRef>, rows: &AccumulatorRows<'_>) -> Result<()> {
        let added = self.kind.update(&mut self.cells, arg, rows)?;
        self.heap = self.heap.saturating_add_signed(added);
        Ok(())
    }

    fn merge(&mut self, cells: MergedCells<'_>, other: &dyn Accumulator) -> Result<()> {
        let other: &AccumulatorColumn<K> =
            (other as &dyn Any).downcast_ref().expect("panes of one operator have the same aggregates");
        for (i, to) in cells.to.iter().enumerate() {
            let other = &other.cells[cells.from.at(i)];
            if K::Cell::SUBTRACTS && cells.subtracts {
                let cell = &mut self.cells[*to as usize];
                self.heap -= cell.heap_bytes();
                cell.subtract(other);
                self.heap += cell.heap_bytes();
            } else {
                self.merge_cell(*to, other)?;
            }
        }
        Ok(())
    }

    fn merge_states(&mut self, groups: &[u32], states: &[ArrayRef]) -> Result<()> {
        let cells = self.kind.cells(states)?;
        groups.iter().zip(&cells).try_for_each(|(to, cell)| self.merge_cell(*to, cell))
    }

    fn states(&self, groups: &[u32]) -> Result<Vec<ArrayRef>> {
        self.kind.states(&mut groups.iter().map(|group| &self.cells[*group as usize]))
    }

    fn finish(&self, groups: &[u32]) -> Result<ArrayRef> {
        self.kind.finish(&mut groups.iter().map(|group| &self.cells[*group as usize]))
    }

    fn put(&self, group: u32, out: &mut Vec<u8>) {
        self.cells[group as usize].put(out);
    }

    fn merge_bytes(&mut self, group: u32, input: &mut &[u8]) -> Result<u64> {
        let cell = K::Cell::get(input)?;
        self.merge_cell(group, &cell)?;
        Ok(cell.sequence())
    }

    fn reset(&mut self, group: u32) {
        let cell = std::mem::take(&mut self.cells[group as usize]);
        self.heap = self.heap.saturating_sub(cell.heap_bytes());
    }

    fn clear(&mut self) {
        self.cells.clear();
        self.heap = 0;
    }

    fn memory_bytes(&self) -> usize {
        self.cells.capacity() * std::mem::size_of::<K::Cell>() + self.heap
    }
}

fn column<K: AccumulatorKind>(kind: K) -> Box<dyn Accumulator> {
    Box::new(AccumulatorColumn { kind, cells: Vec::new(), heap: 0 })
}

/// Whether the aggregate counts the rows of each distinct value, even without retractions.
fn keeps_values(of: &AggregateCall) -> bool {
    match of.function {
        F::Collect => true,
        F::Min | F::Max | F::MinBy | F::MaxBy | F::FirstValue | F::LastValue | F::ArrayAgg | F::Own => false,
        _ => of.distinct && of.arg.is_some(),
    }
}

/// Creates the accumulator for one aggregate.
fn accumulator(of: &AggregateCall, retracting: bool) -> Result<Box<dyn Accumulator>> {
    if of.function == F::Own {
        return Ok(Box::new(UserDefinedAccumulator::new(of)?));
    }

    match of.function {
        F::MlCounts if !Feature::Learning.is_built() => return Err(Feature::Learning.missing()),
        F::MlCounts if of.distinct => {
            return Err(Error::invalid("aggregates that compute model metrics do not support DISTINCT"));
        }
        F::MlCounts => return Ok(column(NumberCounts)),
        F::MaxBy | F::MinBy | F::Corr | F::RegrSlope if !Feature::Readings.is_built() => {
            return Err(Feature::Readings.missing());
        }
        F::MaxBy | F::MinBy => return Ok(Box::new(extreme_by::ExtremeByAccumulator::new(of, retracting)?)),
        F::Corr | F::RegrSlope if of.distinct => {
            return Err(Error::invalid(format!("{} does not take DISTINCT", of.sql())));
        }
        F::Corr | F::RegrSlope if retracting => return Ok(column(RetractableAccumulator::<5>(of.clone()))),
        F::Corr | F::RegrSlope => return Ok(column(correlation::CorrelationAccumulator(of.function))),
        _ => {}
    }

    let bytes = matches!(of.arg_ty, DataType::String | DataType::Bytes);
    let decimal = matches!(of.arg_ty, DataType::Decimal { .. });
    let float = matches!(of.arg_ty, DataType::Float32 | DataType::Float64);
    let nested = matches!(of.arg_ty, DataType::Row(_) | DataType::Array(_) | DataType::Map(..) | DataType::Interval);
    if nested && (of.distinct || of.function != F::Count) {
        return Ok(Box::new(NestedValueAccumulator::new(of, retracting)?));
    }

    let of = of.clone();
    let extreme = matches!(of.function, F::Min | F::Max);
    let is_bag = keeps_values(&of);
    if is_bag && of.function == F::Count {
        return Ok(match (bytes, decimal) {
            (true, _) => column(DistinctCountAccumulator::<InlineBytes>(PhantomData)),
            (_, true) => column(DistinctCountAccumulator::<i128>(PhantomData)),
            _ => column(DistinctCountAccumulator::<i64>(PhantomData)),
        });
    }

    if of.function == F::ArrayAgg {
        return Ok(match (bytes, decimal) {
            (true, _) => column(ArrayAggAccumulator::<InlineBytes> { of, value: PhantomData }),
            (_, true) => column(ArrayAggAccumulator::<i128> { of, value: PhantomData }),
            _ => column(ArrayAggAccumulator::<i64> { of, value: PhantomData }),
        });
    }

    let is_bitmap = matches!(of.function, F::BitmapBuild | F::BitmapOr | F::BitmapAnd | F::BitmapXor);
    if is_bag || ((extreme || is_bitmap) && retracting) {
        return Ok(match (bytes, decimal) {
            (true, _) => column(MultisetAccumulator::<InlineBytes> { of, value: PhantomData }),
            (_, true) => column(MultisetAccumulator::<i128> { of, value: PhantomData }),
            _ => column(MultisetAccumulator::<i64> { of, value: PhantomData }),
        });
    }

    Ok(match of.function {
        F::Count => column(CountAccumulator),
        F::Sum | F::Avg if decimal => column(SumAvgAccumulator::<i128> { of, sum: PhantomData }),
        F::Sum | F::Avg if float && retracting => column(RetractableAccumulator::<1>(of)),
        F::Sum | F::Avg if float => column(SumAvgAccumulator::<f64> { of, sum: PhantomData }),
        F::Sum | F::Avg => column(SumAvgAccumulator::<i64> { of, sum: PhantomData }),
        F::StddevPop | F::StddevSamp | F::VarPop | F::VarSamp if retracting => column(RetractableAccumulator::<2>(of)),
        F::StddevPop | F::StddevSamp | F::VarPop | F::VarSamp => column(VarianceAccumulator { of }),
        F::Min if bytes => column(BytesMinMaxAccumulator::<false> { of }),
        F::Max if bytes => column(BytesMinMaxAccumulator::<true> { of }),
        F::Min if decimal => column(MinMaxAccumulator::<i128, false> { of, value: PhantomData }),
        F::Max if decimal => column(MinMaxAccumulator::<i128, true> { of, value: PhantomData }),
        F::Min => column(MinMaxAccumulator::<i64, false> { of, value: PhantomData }),
        F::Max => column(MinMaxAccumulator::<i64, true> { of, value: PhantomData }),
        F::FirstValue | F::LastValue if bytes => {
            column(FirstLastAccumulator::<InlineBytes> { of, retracting, value: PhantomData })
        }
        F::FirstValue | F::LastValue if decimal => {
            column(FirstLastAccumulator::<i128> { of, retracting, value: PhantomData })
        }
        F::FirstValue | F::LastValue => column(FirstLastAccumulator::<i64> { of, retracting, value: PhantomData }),
        F::BitmapBuild => column(BitmapBuildAccumulator),
        F::BitmapOr => column(BitmapCombineAccumulator::<OR>),
        F::BitmapAnd => column(BitmapCombineAccumulator::<AND>),
        F::BitmapXor => column(BitmapCombineAccumulator::<XOR>),
        F::ArrayAgg | F::Collect | F::Own | F::MlCounts | F::MaxBy | F::MinBy | F::Corr | F::RegrSlope => {
            return Err(Error::new(ErrorCode::Internal, "an aggregate has no accumulator"));
        }
    })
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
