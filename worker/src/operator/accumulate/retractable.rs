//! Floating-point aggregates over rows that can be retracted: SUM, AVG, the variances, CORR and REGR_SLOPE. Their sums are
//! exact, so a row that has left has no effect on later results.

use super::AccumulatorRows;
use super::columns::as_f64;
use super::correlation::{CorrelationAccumulator, CorrelationState};
use super::exact_sum::ExactSum;
use super::kinds::{AccumulatorKind, needed};
use super::numbers::{AccumulatorState, SumState, VarianceState};
use super::sums::{SumAvgAccumulator, VarianceAccumulator};
use super::value_types::take;
use crate::error::Result;
use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{Array, ArrayRef};
use ef_proto::plan::{AggregateCall, AggregateFunction as F};
use ef_proto::schema::DataType;

/// Whether an aggregate's state is made of floating-point sums of all its rows.
pub fn sums_floats(call: &AggregateCall) -> bool {
    !call.distinct
        && match call.function {
            F::Sum | F::Avg => matches!(call.arg_ty, DataType::Float32 | DataType::Float64),
            F::StddevPop | F::StddevSamp | F::VarPop | F::VarSamp | F::Corr | F::RegrSlope => true,
            _ => false,
        }
}

/// A row count and `N` sums: of x; of x and x²; or of x, y, x², y² and xy.
#[derive(Clone)]
pub struct ExactMoments<const N: usize> {
    count: i64,
    sums: [ExactSum; N],
}

impl<const N: usize> Default for ExactMoments<N> {
    fn default() -> Self {
        ExactMoments { count: 0, sums: std::array::from_fn(|_| ExactSum::default()) }
    }
}

impl<const N: usize> ExactMoments<N> {
    pub fn change(&mut self, x: f64, sign: i8) {
        self.count += i64::from(sign);
        self.sums[0].change(x, sign);
        if let Some(squares) = self.sums.get_mut(1) {
            squares.change_by_product(x, x, sign);
        }
    }

    fn change_pair(&mut self, x: f64, y: f64, sign: i8) {
        self.count += i64::from(sign);
        for (sum, (a, b)) in self.sums.iter_mut().zip([(x, 1.0), (y, 1.0), (x, x), (y, y), (x, y)]) {
            sum.change_by_product(a, b, sign);
        }
    }

    pub fn to_sum(&self) -> SumState<f64> {
        SumState { sum: self.sums[0].round(), n: self.count }
    }

    pub fn to_variance(&self) -> VarianceState {
        let rows = self.count.max(1) as f64;
        let sum = self.sums[0].round_wide();
        let deviations = self.sums[N - 1].round_wide().minus(sum.square().over(rows));
        VarianceState { n: self.count, mean: sum.0 / rows, m2: deviations.0 }
    }

    fn to_correlation(&self) -> CorrelationState {
        CorrelationState { n: self.count, sums: std::array::from_fn(|index| self.sums[index].round_wide()) }
    }
}

/// As in earlier releases, the count follows a single sum and precedes several.
impl<const N: usize> AccumulatorState for ExactMoments<N> {
    fn merge(&mut self, other: &Self) -> Result<()> {
        self.count += other.count;
        self.sums.iter_mut().zip(&other.sums).for_each(|(sum, more)| sum.merge(more));
        Ok(())
    }

    fn put(&self, out: &mut Vec<u8>) {
        let (before, after) = self.sums.split_at(usize::from(N == 1));
        before.iter().for_each(|sum| sum.put(out));
        out.extend(self.count.to_le_bytes());
        after.iter().for_each(|sum| sum.put(out));
    }

    fn get(input: &mut &[u8]) -> Result<Self> {
        let mut moments = Self::default();
        let (before, after) = moments.sums.split_at_mut(usize::from(N == 1));
        for sum in before {
            *sum = ExactSum::get(input, 1)?;
        }
        moments.count = i64::from_le_bytes(take(input)?);
        for sum in after {
            *sum = ExactSum::get(input, 2)?;
        }
        Ok(moments)
    }
}

/// The accumulator with `N` exact sums; see [`ExactMoments`].
pub struct RetractableAccumulator<const N: usize>(pub AggregateCall);

impl<const N: usize> AccumulatorKind for RetractableAccumulator<N> {
    type Cell = ExactMoments<N>;

    fn update(
        &self,
        cells: &mut [ExactMoments<N>],
        arg: Option<&ArrayRef>,
        rows: &AccumulatorRows<'_>,
    ) -> Result<isize> {
        let sign = |row: usize| rows.signs.map_or(1, |signs| signs[row]);
        if N > 2 {
            let pairs = needed(arg)?.as_struct();
            let [ys, xs] = [0, 1].map(|field| pairs.column(field).as_primitive::<Float64Type>());
            rows.each(cells, |cell, row| {
                if xs.is_valid(row) && ys.is_valid(row) {
                    cell.change_pair(xs.value(row), ys.value(row), sign(row));
                }
                Ok(())
            })?;
        } else {
            let mut converted = Vec::new();
            let values = as_f64(needed(arg)?, &mut converted)?;
            rows.each(cells, |cell, row| {
                cell.change(values[row], sign(row));
                Ok(())
            })?;
        }
        Ok(0)
    }

    fn finish(&self, cells: &mut dyn Iterator<Item = &ExactMoments<N>>) -> Result<ArrayRef> {
        let of = self.0.clone();
        match N {
            1 => SumAvgAccumulator::<f64> { of, sum: Default::default() }
                .finish(&mut cells.map(ExactMoments::to_sum).collect::<Vec<_>>().iter()),
            2 => {
                VarianceAccumulator { of }.finish(&mut cells.map(ExactMoments::to_variance).collect::<Vec<_>>().iter())
            }
            _ => CorrelationAccumulator(of.function)
                .finish(&mut cells.map(ExactMoments::to_correlation).collect::<Vec<_>>().iter()),
        }
    }
}
