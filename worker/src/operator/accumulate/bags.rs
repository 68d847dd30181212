//! Multiset accumulators that keep every value: for COLLECT, DISTINCT, and MIN and MAX over a changelog.
//!
//! Each group's state (its "cell") is a sorted map from value to row count. To avoid a scan for each result of
//! `SUM(DISTINCT x)` and the like, it also maintains sums of its distinct values.

use super::AccumulatorRows;
use super::bitmaps::build_bitmap_from_values;
use super::kinds::{AccumulatorKind, require_argument};
use super::numbers::{AccumulatorState, FixedWidthCell, SumState, VarianceState};
use super::retractable::{ExactMoments, VARIANCE_SUMS};
use super::sums::{SumAvgAccumulator, VarianceAccumulator};
use super::value_types::{AccumulatorValue, read_bytes};
use crate::error::{Error, ErrorContext, Result};
use crate::expr::functions::percentile_place;
use crate::operator::counted_tree::CountedTree;
use arrow_array::{ArrayRef, BinaryArray, Int32Array, MapArray, StructArray};
use arrow_buffer::OffsetBuffer;
use arrow_schema::DataType as Arrow;
use ef_proto::plan::{AggregateCall, AggregateFunction as F};
use ef_proto::schema::DataType;
use std::sync::Arc;

/// An accumulator that stores each distinct value with its count: for DISTINCT aggregates, and MIN and MAX with
/// retractions.
pub struct MultisetAccumulator<V> {
    pub call: AggregateCall,
    pub value: std::marker::PhantomData<V>,
}

/// One group's distinct values, each with the number of rows that have it.
#[derive(Clone, Default)]
pub struct MultisetState<V> {
    /// The number of rows with each value. A negative count means that a retraction arrived before its row. Zero counts
    /// are removed.
    pub(super) counts: CountedTree<V>,
    /// The heap bytes of all entries, maintained incrementally.
    heap_bytes: usize,
    /// The number of distinct values that have rows.
    pub(super) distinct_count: i64,
    /// The wrapping sum of those values, if they are integers or decimals.
    distinct_sum: i128,
    /// Kept for a large multiset whose results are computed in floating point.
    running_moments: Option<Box<RunningMoments>>,
}

const ENTRY_OVERHEAD_BYTES: usize = 16;

/// Up to this many distinct values, a floating-point result is computed from all of them.
pub(super) const RECOMPUTED_MAX: i64 = 256;

/// The sums of a multiset's distinct values and of their squares. They are exact, so a result is the same whether they
/// were kept or computed again, as after a restore.
#[derive(Clone)]
struct RunningMoments {
    ty: DataType,
    sums: ExactMoments<VARIANCE_SUMS>,
}

impl<V: AccumulatorValue> AccumulatorState for MultisetState<V> {
    const SUBTRACTS: bool = true;

    fn merge(&mut self, other: &Self) -> Result<()> {
        other.counts.iter().for_each(|(value, count)| self.add(value.clone(), count));
        Ok(())
    }

    fn subtract(&mut self, other: &Self) {
        other.counts.iter().for_each(|(value, count)| self.add(value.clone(), -count));
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.counts.iter().count() as u32).to_le_bytes());
        for (value, count) in self.counts.iter() {
            value.encode(out);
            out.extend_from_slice(&count.to_le_bytes());
        }
    }

    fn decode(input: &mut &[u8]) -> Result<Self> {
        let len = u32::from_le_bytes(read_bytes(input)?);
        let mut multiset = MultisetState::default();
        for _ in 0..len {
            let value = V::decode(input)?;
            multiset.add(value, i64::from_le_bytes(read_bytes(input)?));
        }
        Ok(multiset)
    }

    fn heap_bytes(&self) -> usize {
        self.heap_bytes
    }
}

impl<V: AccumulatorValue> MultisetState<V> {
    /// Creates a stand-in for a multiset whose values are on disk. It serves only to build a result.
    pub fn from_summary(
        distinct_count: i64,
        distinct_sum: i128,
        moments: Option<&ExactMoments<VARIANCE_SUMS>>,
        extreme: Option<&V>,
        ty: &DataType,
    ) -> Self {
        let mut multiset = MultisetState::default();
        if let Some(extreme) = extreme {
            multiset.add(extreme.clone(), 1);
        }

        let running_moments = moments.map(|sums| Box::new(RunningMoments { ty: ty.clone(), sums: sums.clone() }));
        MultisetState { distinct_count, distinct_sum, running_moments, ..multiset }
    }

    #[inline(never)]
    fn add(&mut self, value: V, count_change: i64) {
        let entry_bytes = value.heap_bytes() + size_of::<V>() + ENTRY_OVERHEAD_BYTES;
        let integer = value.to_i128();
        let double = self.running_moments.as_ref().map(|running| value.to_f64(&running.ty));
        let previous_count = self.counts.add(value, count_change, V::cmp);
        let new_count = previous_count + count_change;

        // 1 if the value got its first row, and -1 if it lost its last one.
        let distinct_change = i64::from(new_count > 0) - i64::from(previous_count > 0);
        self.distinct_count += distinct_change;
        self.distinct_sum = self.distinct_sum.wrapping_add(integer.wrapping_mul(distinct_change.into()));
        if distinct_change != 0
            && let Some(running) = &mut self.running_moments
            && let Some(double) = double
        {
            running.sums.add_or_retract(double, distinct_change as i8);
        }

        if previous_count == 0 {
            self.heap_bytes += entry_bytes;
        } else if new_count == 0 {
            self.heap_bytes -= entry_bytes;
        }
    }

    fn iter_values_with_counts(&self) -> impl Iterator<Item = (&V, i64)> {
        self.counts.iter().filter(|(_, count)| *count > 0)
    }

    fn min_value(&self) -> Option<&V> {
        self.counts.find_value_at_rank(0).map(|(value, _)| value)
    }

    fn iter_distinct_values(&self) -> impl Iterator<Item = &V> {
        self.iter_values_with_counts().map(|(value, _)| value)
    }

    /// Visits a reduced multiset that has the same percentiles at these fractions: the values on both sides of each
    /// fraction, and the greatest value. Each one's count includes the skipped rows before it, so ranks are preserved.
    /// For the median of 1, 2, 3, 4, 5, it visits 3 with count 3, and 5 with count 2.
    fn visit_percentile_neighbors(&self, fractions: &[f64], visit: &mut dyn FnMut(&V, i64)) {
        let row_count = self.counts.count_rows();
        let mut visited_rows = 0;
        let mut visit_rank = |rank: i64| {
            if rank >= visited_rows
                && let Some((value, rows_through_value)) = self.counts.find_value_at_rank(rank)
            {
                visit(value, rows_through_value - visited_rows);
                visited_rows = rows_through_value;
            }
        };

        for fraction in fractions {
            // Positions count from 1, and ranks from 0.
            let position = percentile_place(*fraction, row_count as f64);
            visit_rank(position.floor() as i64 - 1);
            visit_rank(position.ceil() as i64 - 1);
        }
        visit_rank(row_count - 1);
    }

    /// Starts the running sums when the multiset has become large.
    fn start_running_sums_if_large(&mut self, ty: &DataType) {
        if self.running_moments.is_none() {
            self.running_moments =
                self.exact_sums_if_large(ty).map(|sums| Box::new(RunningMoments { ty: ty.clone(), sums }));
        }
    }

    /// The sums of the distinct values and of their squares. None if the multiset is small enough to scan.
    fn exact_sums_if_large(&self, ty: &DataType) -> Option<ExactMoments<VARIANCE_SUMS>> {
        if self.distinct_count <= RECOMPUTED_MAX {
            return None;
        }
        if let Some(running) = &self.running_moments {
            return Some(running.sums.clone());
        }

        let mut sums = ExactMoments::default();
        self.iter_distinct_values().for_each(|value| sums.add_or_retract(value.to_f64(ty), 1));
        Some(sums)
    }

    fn sum_distinct_floats(&self, ty: &DataType) -> SumState<f64> {
        let sum = match self.exact_sums_if_large(ty) {
            Some(sums) => sums.to_sum().sum,
            None => self.iter_distinct_values().map(|value| value.to_f64(ty)).sum(),
        };
        SumState { sum, count: self.distinct_count }
    }

    fn compute_variance_state(&self, ty: &DataType) -> Result<VarianceState> {
        if let Some(moments) = self.exact_sums_if_large(ty).map(|sums| sums.to_variance())
            && moments.squared_deviations.is_finite()
        {
            return Ok(moments);
        }

        // The multiset is small, or its sum of squares is not finite.
        let mut moments = VarianceState::default();
        self.iter_distinct_values().try_for_each(|value| moments.add(value.to_f64(ty)))?;
        Ok(moments)
    }
}

impl<V: AccumulatorValue> AccumulatorKind for MultisetAccumulator<V> {
    type Cell = MultisetState<V>;

    fn update(
        &self,
        cells: &mut [MultisetState<V>],
        arg: Option<&ArrayRef>,
        rows: &AccumulatorRows<'_>,
    ) -> Result<isize> {
        let mut heap_growth = 0;
        V::for_each_value(require_argument(arg)?, |row, value| {
            if !rows.is_selected(row) {
                return;
            }
            let multiset = &mut cells[rows.groups[row] as usize];
            let bytes_before = multiset.heap_bytes as isize;
            // A retraction may arrive before its row: the count is negative until the row arrives.
            multiset.add(V::from_view(value), i64::from(rows.sign(row)));
            heap_growth += multiset.heap_bytes as isize - bytes_before;
        })?;

        // Only results that are computed in floating point need the running sums.
        let is_float = matches!(self.call.arg_ty, DataType::Float32 | DataType::Float64);
        let is_variance = matches!(self.call.function, F::StddevPop | F::StddevSamp | F::VarPop | F::VarSamp);
        let is_float_sum = is_float && matches!(self.call.function, F::Sum | F::Avg);
        if is_variance || is_float_sum {
            // Consecutive rows of the same group need only one check.
            for run in rows.groups.chunk_by(|a, b| a == b) {
                cells[run[0] as usize].start_running_sums_if_large(&self.call.arg_ty);
            }
        }
        Ok(heap_growth)
    }

    fn build_results(&self, cells: &mut dyn Iterator<Item = &MultisetState<V>>) -> Result<ArrayRef> {
        let AggregateCall { function, ty, arg_ty, .. } = &self.call;
        let is_exact = !matches!(arg_ty, DataType::Float32 | DataType::Float64);
        match function {
            F::Min => V::build_column(ty, cells.map(|multiset| multiset.min_value().cloned()).collect()),
            F::Max => V::build_column(ty, cells.map(|multiset| multiset.counts.max_value().cloned()).collect()),
            F::Sum | F::Avg if matches!(arg_ty, DataType::Decimal { .. }) => {
                let sums: Vec<SumState<i128>> = cells.map(sum_distinct_integers).collect::<Result<_>>()?;
                SumAvgAccumulator::<i128>::new(self.call.clone()).build_results(&mut sums.iter())
            }
            F::Sum | F::Avg if is_exact => {
                let sums: Vec<SumState<i64>> = cells
                    .map(|multiset| {
                        sum_distinct_integers(multiset)
                            .map(|state| SumState { sum: state.sum as i64, count: state.count })
                    })
                    .collect::<Result<_>>()?;
                SumAvgAccumulator::<i64>::new(self.call.clone()).build_results(&mut sums.iter())
            }
            F::Sum | F::Avg => {
                let sums: Vec<SumState<f64>> = cells.map(|multiset| multiset.sum_distinct_floats(arg_ty)).collect();
                SumAvgAccumulator::<f64>::new(self.call.clone()).build_results(&mut sums.iter())
            }
            F::StddevPop | F::StddevSamp | F::VarPop | F::VarSamp => {
                let moments: Vec<VarianceState> =
                    cells.map(|multiset| multiset.compute_variance_state(arg_ty)).collect::<Result<_>>()?;
                VarianceAccumulator { call: self.call.clone() }.build_results(&mut moments.iter())
            }
            F::Collect => self.build_value_count_maps(cells, None),
            F::BitmapBuild | F::BitmapOr | F::BitmapAnd | F::BitmapXor => {
                let bitmaps = cells.map(|multiset| {
                    build_bitmap_from_values(*function, self.call.distinct, multiset.iter_values_with_counts())
                });
                Ok(Arc::new(bitmaps.collect::<Result<BinaryArray>>()?))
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

impl<V: AccumulatorValue> MultisetAccumulator<V> {
    /// Builds the result of COLLECT: a map from each value to its count. With `fractions`, in ascending order, the map
    /// has only what PERCENTILE needs for them.
    pub fn build_value_count_maps(
        &self,
        cells: &mut dyn Iterator<Item = &MultisetState<V>>,
        fractions: Option<&[f64]>,
    ) -> Result<ArrayRef> {
        let (DataType::Map(value_type, _), Arrow::Map(entries, _)) = (&self.call.ty, self.call.ty.to_arrow()) else {
            return Err(Error::invalid(format!("the result type of COLLECT must be a map, not {}", self.call.ty)));
        };

        let Arrow::Struct(fields) = entries.data_type().clone() else {
            return Err(Error::invalid("the result type of COLLECT is invalid: the entries of a map are not rows"));
        };

        let mut values = Vec::new();
        let mut counts = Vec::new();
        let mut lengths = Vec::new();
        for multiset in cells {
            let map_start = values.len();
            self.visit_map_entries(multiset, fractions, |value, count| {
                values.push(Some(value.clone()));
                counts.push(count as i32);
            });
            lengths.push(values.len() - map_start);
        }

        let columns: Vec<ArrayRef> = vec![V::build_column(value_type, values)?, Arc::new(Int32Array::from(counts))];
        let rows =
            StructArray::try_new(fields, columns, None).internal(|| "cannot build the entries of COLLECT".into())?;
        let map = MapArray::try_new(entries, OffsetBuffer::from_lengths(lengths), rows, None, false);
        Ok(Arc::new(map.internal(|| "cannot build the maps of COLLECT".into())?))
    }

    #[inline]
    fn visit_map_entries(
        &self,
        multiset: &MultisetState<V>,
        fractions: Option<&[f64]>,
        mut visit: impl FnMut(&V, i64),
    ) {
        let Some(fractions) = fractions else {
            multiset
                .iter_values_with_counts()
                .for_each(|(value, count)| visit(value, if self.call.distinct { 1 } else { count }));
            return;
        };

        multiset.visit_percentile_neighbors(fractions, &mut |value, mut count| {
            // The map's counts are 32 bits wide, so a larger count takes several entries.
            while count > 0 {
                visit(value, count.min(i32::MAX.into()));
                count -= i64::from(i32::MAX);
            }
        });
    }
}

fn sum_distinct_integers<V: AccumulatorValue>(multiset: &MultisetState<V>) -> Result<SumState<i128>> {
    // The running sum is exact unless the values are so large that it may have overflowed.
    let mut extremes = multiset.min_value().into_iter().chain(multiset.counts.max_value());
    let is_running_sum_exact =
        extremes.all(|value| value.to_i128().checked_mul(multiset.distinct_count.into()).is_some());
    if is_running_sum_exact {
        return Ok(SumState { sum: multiset.distinct_sum, count: multiset.distinct_count });
    }
    let mut sum = SumState::default();
    multiset.iter_distinct_values().try_for_each(|value| sum.add(value.to_i128()))?;
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operator::accumulate::value_types::float_to_ordered_bits;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn running_sums_equal_those_of_the_present_values() {
        let (mut rng, ty) = (SmallRng::seed_from_u64(1), DataType::Float64);
        let (mut multiset, mut present, mut running) = (MultisetState::<i64>::default(), Vec::<f64>::new(), 0);
        for step in 0..3_000 {
            // An outlier stays for one step.
            let outlier = [1e40, f64::NAN, f64::INFINITY, -1e200].get(rng.random_range(0..100)).copied();
            present.push(f64::from(rng.random_range(0..900)) / 10.0);
            multiset.add(float_to_ordered_bits(present[present.len() - 1]), 1);
            if step % 3 == 0 {
                multiset.add(float_to_ordered_bits(present.swap_remove(rng.random_range(0..present.len()))), -1);
            }
            outlier.into_iter().for_each(|value| multiset.add(float_to_ordered_bits(value), 1));
            multiset.start_running_sums_if_large(&ty);
            running += usize::from(multiset.running_moments.is_some());
            let results = |multiset: &MultisetState<i64>| {
                [
                    multiset.sum_distinct_floats(&ty).sum,
                    multiset.compute_variance_state(&ty).expect("doubles").squared_deviations,
                ]
            };
            for (found, expected) in results(&multiset)
                .into_iter()
                .zip(results(&MultisetState { running_moments: None, ..multiset.clone() }))
            {
                let is_same = found.to_bits() == expected.to_bits() || (found / expected - 1.0).abs() < 1e-12;
                assert!(is_same, "step {step}: {found}, expected {expected}");
            }
            outlier.into_iter().for_each(|value| multiset.add(float_to_ordered_bits(value), -1));
        }
        assert!(running > 2_000, "{running}");
    }
}
