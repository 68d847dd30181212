//! Floating-point aggregates over rows that can be retracted: SUM, AVG, the variances, CORR and REGR_SLOPE. Their sums
//! are exact, so a retracted row has no effect on later results.

use super::AccumulatorRows;
use super::columns::as_f64;
use super::correlation::{CorrelationAccumulator, CorrelationState};
use super::exact_sum::ExactSum;
use super::kinds::{AccumulatorKind, require_argument};
use super::numbers::{AccumulatorState, SumState, VarianceState};
use super::sums::{SumAvgAccumulator, VarianceAccumulator};
use super::value_types::read_bytes;
use crate::error::Result;
use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{Array, ArrayRef};
use ef_proto::plan::{AggregateCall, AggregateFunction as F};
use ef_proto::schema::DataType;

/// SUM and AVG keep the sum of x.
pub const SINGLE_SUM: usize = 1;
/// Variances keep the sums of x and x².
pub const VARIANCE_SUMS: usize = 2;
/// CORR and REGR_SLOPE keep the sums of x, y, x², y² and xy.
pub const CORRELATION_SUMS: usize = 5;

/// Whether an aggregate's state is made of floating-point sums of all its rows.
pub fn has_float_sum_state(call: &AggregateCall) -> bool {
    if call.distinct {
        return false;
    }

    match call.function {
        F::Sum | F::Avg => matches!(call.arg_ty, DataType::Float32 | DataType::Float64),
        F::StddevPop | F::StddevSamp | F::VarPop | F::VarSamp | F::Corr | F::RegrSlope => true,
        _ => false,
    }
}

/// A row count and `N` sums. `N` is [`SINGLE_SUM`], [`VARIANCE_SUMS`] or [`CORRELATION_SUMS`].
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
    /// How many of the sums precede the row count in the encoded state.
    const SUMS_BEFORE_COUNT: usize = if N == SINGLE_SUM { 1 } else { 0 };

    pub fn add_or_retract(&mut self, x: f64, sign: i8) {
        self.count += i64::from(sign);
        self.sums[0].add_or_retract(x, sign);
        if let Some(squares) = self.sums.get_mut(1) {
            squares.add_or_retract_product(x, x, sign);
        }
    }

    fn add_or_retract_pair(&mut self, x: f64, y: f64, sign: i8) {
        self.count += i64::from(sign);
        let factors_by_sum: [(f64, f64); CORRELATION_SUMS] = [(x, 1.0), (y, 1.0), (x, x), (y, y), (x, y)];
        for (sum, (a, b)) in self.sums.iter_mut().zip(factors_by_sum) {
            sum.add_or_retract_product(a, b, sign);
        }
    }

    pub fn to_sum(&self) -> SumState<f64> {
        SumState { sum: self.sums[0].to_f64(), count: self.count }
    }

    pub fn to_variance(&self) -> VarianceState {
        let rows = self.count.max(1) as f64;
        let sum = self.sums[0].to_double_double();
        let sum_of_squares = self.sums[N - 1].to_double_double();
        // The squared deviations from the mean add up to Σx² - (Σx)² / n.
        let deviations = sum_of_squares.minus(sum.square().divided_by(rows));
        VarianceState { count: self.count, mean: sum.high / rows, squared_deviations: deviations.high }
    }

    fn to_correlation(&self) -> CorrelationState {
        CorrelationState { count: self.count, sums: std::array::from_fn(|index| self.sums[index].to_double_double()) }
    }
}

/// The encoding stays compatible with earlier releases. They wrote a single sum as one double before the count, and
/// several sums as two doubles each after the count.
impl<const N: usize> AccumulatorState for ExactMoments<N> {
    fn merge(&mut self, other: &Self) -> Result<()> {
        self.count += other.count;
        self.sums.iter_mut().zip(&other.sums).for_each(|(sum, addend)| sum.merge(addend));
        Ok(())
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let (sums_before_count, sums_after_count) = self.sums.split_at(Self::SUMS_BEFORE_COUNT);
        sums_before_count.iter().for_each(|sum| sum.encode(out));
        out.extend(self.count.to_le_bytes());
        sums_after_count.iter().for_each(|sum| sum.encode(out));
    }

    fn decode(input: &mut &[u8]) -> Result<Self> {
        let mut moments = Self::default();
        let (sums_before_count, sums_after_count) = moments.sums.split_at_mut(Self::SUMS_BEFORE_COUNT);
        for sum in sums_before_count {
            let doubles_in_old_format = 1;
            *sum = ExactSum::decode(input, doubles_in_old_format)?;
        }
        moments.count = i64::from_le_bytes(read_bytes(input)?);
        for sum in sums_after_count {
            let doubles_in_old_format = 2;
            *sum = ExactSum::decode(input, doubles_in_old_format)?;
        }
        Ok(moments)
    }
}

/// The accumulator with `N` exact sums; see [`ExactMoments`].
pub struct RetractableAccumulator<const N: usize> {
    pub call: AggregateCall,
}

impl<const N: usize> AccumulatorKind for RetractableAccumulator<N> {
    type Cell = ExactMoments<N>;

    fn update(
        &self,
        cells: &mut [ExactMoments<N>],
        arg: Option<&ArrayRef>,
        rows: &AccumulatorRows<'_>,
    ) -> Result<isize> {
        if N == CORRELATION_SUMS {
            let pairs = require_argument(arg)?.as_struct();
            let ys = pairs.column(0).as_primitive::<Float64Type>();
            let xs = pairs.column(1).as_primitive::<Float64Type>();

            rows.for_each_selected(cells, |cell, row| {
                if xs.is_valid(row) && ys.is_valid(row) {
                    cell.add_or_retract_pair(xs.value(row), ys.value(row), rows.sign(row));
                }
                Ok(())
            })?;
        } else {
            let mut converted = Vec::new();
            let values = as_f64(require_argument(arg)?, &mut converted)?;
            rows.for_each_selected(cells, |cell, row| {
                cell.add_or_retract(values[row], rows.sign(row));
                Ok(())
            })?;
        }
        Ok(0)
    }

    /// Rounds the exact sums, and lets the function's append-only accumulator compute the results from them.
    fn build_results(&self, cells: &mut dyn Iterator<Item = &ExactMoments<N>>) -> Result<ArrayRef> {
        match N {
            SINGLE_SUM => {
                let sums: Vec<_> = cells.map(ExactMoments::to_sum).collect();
                SumAvgAccumulator::<f64>::new(self.call.clone()).build_results(&mut sums.iter())
            }
            VARIANCE_SUMS => {
                let variances: Vec<_> = cells.map(ExactMoments::to_variance).collect();
                VarianceAccumulator { call: self.call.clone() }.build_results(&mut variances.iter())
            }
            _ => {
                let correlations: Vec<_> = cells.map(ExactMoments::to_correlation).collect();
                CorrelationAccumulator { function: self.call.function }.build_results(&mut correlations.iter())
            }
        }
    }
}
