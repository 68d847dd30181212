//! Multiset accumulators that keep every value: for COLLECT, DISTINCT, and MIN and MAX over a changelog.

use super::AccumulatorRows;
use super::bitmaps::of_values;
use super::kinds::{AccumulatorKind, needed};
use super::numbers::{AccumulatorState, FixedWidthCell, SumState, VarianceState};
use super::retractable::ExactMoments;
use super::sums::{SumAvgAccumulator, VarianceAccumulator};
use super::value_types::{AccumulatorValue, take};
use crate::error::{Error, ErrorContext, Result};
use crate::expr::functions::percentile_place;
use crate::operator::counted_tree::CountedTree;
use arrow_array::{ArrayRef, BinaryArray, Int32Array, MapArray, StructArray};
use arrow_buffer::OffsetBuffer;
use arrow_schema::DataType as Arrow;
use ef_proto::plan::{AggregateCall, AggregateFunction as F};
use ef_proto::schema::DataType;
use std::sync::Arc;

/// An accumulator that stores each distinct value with its count: for DISTINCT aggregates, and MIN and MAX with retractions.
pub struct MultisetAccumulator<L> {
    pub of: AggregateCall,
    pub value: std::marker::PhantomData<L>,
}

/// One group's distinct values, each with the number of rows that have it.
#[derive(Clone, Default)]
pub struct MultisetState<L> {
    /// The number of rows with each value. A negative count means that a retraction arrived before its row. Zero counts
    /// are removed.
    counts: CountedTree<L>,
    /// The heap bytes of all entries, maintained incrementally.
    heap: usize,
    /// The number of distinct values that have rows, and their sum if they are integers or decimals. It wraps.
    distinct: i64,
    sum: i128,
    /// Kept for a large multiset whose results are computed in floating point.
    running: Option<Box<RunningMoments>>,
}

/// Up to this many distinct values, a floating-point result is computed from all of them.
const RECOMPUTED_MAX: i64 = 256;

/// The sums of a multiset's distinct values and of their squares. They are exact, so a result is the same whether they were kept
/// or computed again, as after a restore.
#[derive(Clone)]
struct RunningMoments {
    ty: DataType,
    sums: ExactMoments<2>,
}

impl<L: AccumulatorValue> AccumulatorState for MultisetState<L> {
    const SUBTRACTS: bool = true;

    fn merge(&mut self, other: &Self) -> Result<()> {
        other.counts.iter().for_each(|(value, n)| self.add(value.clone(), n));
        Ok(())
    }

    fn subtract(&mut self, other: &Self) {
        other.counts.iter().for_each(|(value, n)| self.add(value.clone(), -n));
    }

    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.counts.iter().count() as u32).to_le_bytes());
        for (value, n) in self.counts.iter() {
            value.put(out);
            out.extend_from_slice(&n.to_le_bytes());
        }
    }

    fn get(input: &mut &[u8]) -> Result<Self> {
        let len = u32::from_le_bytes(take(input)?);
        let mut bag = MultisetState::default();
        for _ in 0..len {
            let value = L::get(input)?;
            bag.add(value, i64::from_le_bytes(take(input)?));
        }
        Ok(bag)
    }

    fn heap_bytes(&self) -> usize {
        self.heap
    }
}

impl<L: AccumulatorValue> MultisetState<L> {
    #[inline(never)]
    fn add(&mut self, value: L, n: i64) {
        let bytes = value.heap_bytes() + std::mem::size_of::<L>() + 16;
        let number = value.to_i128();
        let double = self.running.as_ref().map(|running| value.to_f64(&running.ty));
        let before = self.counts.add(value, n, L::cmp);
        let change = i64::from(before + n > 0) - i64::from(before > 0);
        (self.distinct, self.sum) = (self.distinct + change, self.sum.wrapping_add(number.wrapping_mul(change.into())));
        if let Some((running, value)) = self.running.as_mut().zip(double).filter(|_| change != 0) {
            running.sums.change(value, change as i8);
        }

        match before {
            0 => self.heap += bytes,
            before if before + n == 0 => self.heap -= bytes,
            _ => {}
        }
    }

    fn counted(&self) -> impl Iterator<Item = (&L, i64)> {
        self.counts.iter().filter(|(_, n)| *n > 0)
    }

    fn values(&self) -> impl Iterator<Item = &L> {
        self.counted().map(|(value, _)| value)
    }

    /// Calls `each` with the values on both sides of each fraction and with the greatest value, in order. Each stands
    /// for all rows since the one before, so that these percentiles are the same as those of all values.
    fn around(&self, fractions: &[f64], each: &mut dyn FnMut(&L, i64)) {
        let rows = self.counts.rows();
        let mut passed = 0;
        let mut up_to = |rank: i64| {
            if let Some((value, reached)) = (rank >= passed).then(|| self.counts.at_rank(rank)).flatten() {
                each(value, reached - passed);
                passed = reached;
            }
        };

        for fraction in fractions {
            let place = percentile_place(*fraction, rows as f64);
            up_to(place.floor() as i64 - 1);
            up_to(place.ceil() as i64 - 1);
        }
        up_to(rows - 1);
    }

    /// Starts the running sums when the multiset has become large.
    fn keep_running_sums(&mut self, ty: &DataType) {
        if self.running.is_none() {
            self.running = self.exact_sums(ty).map(|sums| Box::new(RunningMoments { ty: ty.clone(), sums }));
        }
    }

    /// The sums of a large multiset.
    fn exact_sums(&self, ty: &DataType) -> Option<ExactMoments<2>> {
        let compute = || {
            let mut sums = ExactMoments::default();
            self.values().for_each(|value| sums.change(value.to_f64(ty), 1));
            sums
        };
        (self.distinct > RECOMPUTED_MAX)
            .then(|| self.running.as_ref().map_or_else(compute, |running| running.sums.clone()))
    }

    fn float_sum(&self, ty: &DataType) -> SumState<f64> {
        let running = self.exact_sums(ty).map(|sums| sums.to_sum().sum);
        SumState { sum: running.unwrap_or_else(|| self.values().map(|value| value.to_f64(ty)).sum()), n: self.distinct }
    }

    fn moments(&self, ty: &DataType) -> Result<VarianceState> {
        if let Some(moments) = self.exact_sums(ty).map(|sums| sums.to_variance()).filter(|it| it.m2.is_finite()) {
            return Ok(moments);
        }
        let mut moments = VarianceState::default();
        self.values().try_for_each(|value| moments.add(value.to_f64(ty)))?;
        Ok(moments)
    }
}

impl<L: AccumulatorValue> AccumulatorKind for MultisetAccumulator<L> {
    type Cell = MultisetState<L>;

    fn update(
        &self,
        cells: &mut [MultisetState<L>],
        arg: Option<&ArrayRef>,
        rows: &AccumulatorRows<'_>,
    ) -> Result<isize> {
        let mut added = 0;
        L::read(needed(arg)?, |i, value| {
            if !rows.counts(i) {
                return;
            }
            let bag = &mut cells[rows.groups[i] as usize];
            let before = bag.heap as isize;
            // A retraction may arrive before its row: the count is negative until the row arrives.
            bag.add(L::own(value), rows.signs.map_or(1, |signs| i64::from(signs[i])));
            added += bag.heap as isize - before;
        })?;

        let is_float = matches!(self.of.arg_ty, DataType::Float32 | DataType::Float64);
        let is_variance = matches!(self.of.function, F::StddevPop | F::StddevSamp | F::VarPop | F::VarSamp);
        if is_variance || is_float && matches!(self.of.function, F::Sum | F::Avg) {
            for group in rows.groups.chunk_by(|a, b| a == b) {
                cells[group[0] as usize].keep_running_sums(&self.of.arg_ty);
            }
        }
        Ok(added)
    }

    fn finish(&self, cells: &mut dyn Iterator<Item = &MultisetState<L>>) -> Result<ArrayRef> {
        let AggregateCall { function, ty, arg_ty, .. } = &self.of;
        let exact = !matches!(arg_ty, DataType::Float32 | DataType::Float64);
        match function {
            F::Min => L::build(ty, cells.map(|bag| bag.counts.at_rank(0).map(|(value, _)| value.clone())).collect()),
            F::Max => L::build(ty, cells.map(|bag| bag.counts.last().cloned()).collect()),
            F::Sum | F::Avg if exact && matches!(arg_ty, DataType::Decimal { .. }) => {
                let sums: Vec<SumState<i128>> = cells.map(exact_sum).collect::<Result<_>>()?;
                SumAvgAccumulator::<i128> { of: self.of.clone(), sum: std::marker::PhantomData }
                    .finish(&mut sums.iter())
            }
            F::Sum | F::Avg if exact => {
                let sums: Vec<SumState<i64>> = cells
                    .map(|bag| exact_sum(bag).map(|s| SumState { sum: s.sum as i64, n: s.n }))
                    .collect::<Result<_>>()?;
                SumAvgAccumulator::<i64> { of: self.of.clone(), sum: std::marker::PhantomData }.finish(&mut sums.iter())
            }
            F::Sum | F::Avg => {
                let sums: Vec<SumState<f64>> = cells.map(|bag| bag.float_sum(arg_ty)).collect();
                SumAvgAccumulator::<f64> { of: self.of.clone(), sum: std::marker::PhantomData }.finish(&mut sums.iter())
            }
            F::StddevPop | F::StddevSamp | F::VarPop | F::VarSamp => {
                let moments: Vec<VarianceState> = cells.map(|bag| bag.moments(arg_ty)).collect::<Result<_>>()?;
                VarianceAccumulator { of: self.of.clone() }.finish(&mut moments.iter())
            }
            F::Collect => self.collect(cells, None),
            F::BitmapBuild | F::BitmapOr | F::BitmapAnd | F::BitmapXor => {
                let values = |bag: &MultisetState<L>| of_values(*function, self.of.distinct, bag.counted());
                Ok(Arc::new(cells.map(values).collect::<Result<BinaryArray>>()?))
            }
            F::Count
            | F::FirstValue
            | F::LastValue
            | F::ArrayAgg
            | F::Own
            | F::MlCounts
            | F::MaxBy
            | F::MinBy
            | F::Corr
            | F::RegrSlope => {
                Err(Error::invalid(format!("the aggregate function {} does not take DISTINCT", function.sql())))
            }
        }
    }
}

impl<L: AccumulatorValue> MultisetAccumulator<L> {
    /// Builds the result of COLLECT: a map from each value to its count. With `fractions`, in ascending order, the map
    /// has only what PERCENTILE needs for them.
    pub fn collect(
        &self,
        cells: &mut dyn Iterator<Item = &MultisetState<L>>,
        fractions: Option<&[f64]>,
    ) -> Result<ArrayRef> {
        let (DataType::Map(value, _), Arrow::Map(entries, _)) = (&self.of.ty, self.of.ty.to_arrow()) else {
            return Err(Error::invalid(format!("the result type of COLLECT must be a map, not {}", self.of.ty)));
        };

        let Arrow::Struct(fields) = entries.data_type().clone() else {
            return Err(Error::invalid("the result type of COLLECT is invalid: the entries of a map are not rows"));
        };

        let mut values = Vec::new();
        let mut times = Vec::new();
        let mut lengths = Vec::new();
        for bag in cells {
            let before = values.len();
            let mut push = |value: &L, n: i64| {
                values.push(Some(value.clone()));
                times.push(n as i32);
            };

            match fractions {
                Some(fractions) => bag.around(fractions, &mut |value, mut n| {
                    while n > 0 {
                        push(value, n.min(i32::MAX.into()));
                        n -= i64::from(i32::MAX);
                    }
                }),
                None => bag.counted().for_each(|(value, n)| push(value, if self.of.distinct { 1 } else { n })),
            }
            lengths.push(values.len() - before);
        }

        let columns: Vec<ArrayRef> = vec![L::build(value, values)?, Arc::new(Int32Array::from(times))];
        let rows =
            StructArray::try_new(fields, columns, None).internal(|| "cannot build the entries of COLLECT".into())?;
        let map = MapArray::try_new(entries, OffsetBuffer::from_lengths(lengths), rows, None, false);
        Ok(Arc::new(map.internal(|| "cannot build the maps of COLLECT".into())?))
    }
}

fn exact_sum<L: AccumulatorValue>(bag: &MultisetState<L>) -> Result<SumState<i128>> {
    // The running sum is exact unless the values are so large that it may have overflowed.
    let ends = bag.counts.at_rank(0).map(|(least, _)| least).into_iter().chain(bag.counts.last());
    if ends.map(|value| value.to_i128().checked_mul(bag.distinct.into())).all(|bound| bound.is_some()) {
        return Ok(SumState { sum: bag.sum, n: bag.distinct });
    }
    let mut sum = SumState::default();
    bag.values().try_for_each(|value| sum.add(value.to_i128()))?;
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operator::accumulate::value_types::ordinal;
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    #[test]
    fn running_sums_equal_those_of_the_present_values() {
        let (mut rng, ty) = (SmallRng::seed_from_u64(1), DataType::Float64);
        let (mut bag, mut present, mut running) = (MultisetState::<i64>::default(), Vec::<f64>::new(), 0);
        for step in 0..3_000 {
            // An outlier stays for one step.
            let outlier = [1e40, f64::NAN, f64::INFINITY, -1e200].get(rng.random_range(0..100)).copied();
            present.push(f64::from(rng.random_range(0..900)) / 10.0);
            bag.add(ordinal(present[present.len() - 1]), 1);
            if step % 3 == 0 {
                bag.add(ordinal(present.swap_remove(rng.random_range(0..present.len()))), -1);
            }
            outlier.into_iter().for_each(|value| bag.add(ordinal(value), 1));
            bag.keep_running_sums(&ty);
            running += usize::from(bag.running.is_some());
            let results = |bag: &MultisetState<i64>| [bag.float_sum(&ty).sum, bag.moments(&ty).expect("doubles").m2];
            for (found, expected) in
                results(&bag).into_iter().zip(results(&MultisetState { running: None, ..bag.clone() }))
            {
                let is_same = found.to_bits() == expected.to_bits() || (found / expected - 1.0).abs() < 1e-12;
                assert!(is_same, "step {step}: {found}, expected {expected}");
            }
            outlier.into_iter().for_each(|value| bag.add(ordinal(value), -1));
        }
        assert!(running > 2_000, "{running}");
    }
}
