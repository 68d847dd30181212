//! The accumulators for SUM, AVG, STDDEV and VAR. A "cell" is the state of one group. Partial results are cells as
//! columns, which the first phase of a two-phase aggregation sends to the second.

use super::AccumulatorRows;
use super::columns::{
    as_count_array, as_decimal_array, as_f64, build_column_from_doubles, build_column_from_integers,
    build_decimal_column, decimal_scale,
};
use super::kinds::{AccumulatorKind, require_argument};
use super::numbers::{AccumulatorState, FixedWidthCell, SumState, VarianceState, decimal_overflow_error};
use crate::error::Result;
use crate::keys::as_i64;
use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{Array, ArrayRef, Float64Array, Int64Array};
use ef_proto::plan::{AggregateCall, AggregateFunction as F};
use ef_proto::schema::DataType;
use std::sync::Arc;

/// The accumulator for SUM and AVG; `S` is the type of the sum.
pub struct SumAvgAccumulator<S> {
    call: AggregateCall,
    sum_type: std::marker::PhantomData<S>,
}

impl<S> SumAvgAccumulator<S> {
    pub fn new(call: AggregateCall) -> Self {
        SumAvgAccumulator { call, sum_type: std::marker::PhantomData }
    }
}

/// A numeric type in which sums are accumulated.
pub trait SumValue: Copy + Default + Send + 'static {
    /// Returns a column's values: borrowed if possible, otherwise converted into `buffer`.
    fn read_values<'a>(column: &'a ArrayRef, buffer: &'a mut Vec<Self>) -> Result<&'a [Self]>;
    fn build_sum_column(ty: &DataType, sums: impl Iterator<Item = Option<Self>>) -> Result<ArrayRef>;
    fn build_mean_column<'a>(call: &AggregateCall, cells: impl Iterator<Item = &'a SumState<Self>>)
    -> Result<ArrayRef>;
}

impl SumValue for i64 {
    fn read_values<'a>(column: &'a ArrayRef, buffer: &'a mut Vec<i64>) -> Result<&'a [i64]> {
        Ok(as_i64(column, buffer))
    }

    fn build_sum_column(ty: &DataType, sums: impl Iterator<Item = Option<i64>>) -> Result<ArrayRef> {
        build_column_from_integers(ty, sums)
    }

    fn build_mean_column<'a>(call: &AggregateCall, cells: impl Iterator<Item = &'a SumState<i64>>) -> Result<ArrayRef> {
        match &call.ty {
            DataType::Float32 | DataType::Float64 | DataType::Decimal { .. } => build_column_from_doubles(
                &call.ty,
                cells.map(|cell| (cell.count != 0).then(|| cell.sum as f64 / cell.count as f64)),
            ),
            ty => build_column_from_integers(
                ty,
                cells.map(|cell| (cell.count != 0).then(|| cell.sum.wrapping_div(cell.count))),
            ),
        }
    }
}

impl SumValue for f64 {
    fn read_values<'a>(column: &'a ArrayRef, buffer: &'a mut Vec<f64>) -> Result<&'a [f64]> {
        as_f64(column, buffer)
    }

    fn build_sum_column(ty: &DataType, sums: impl Iterator<Item = Option<f64>>) -> Result<ArrayRef> {
        build_column_from_doubles(ty, sums)
    }

    fn build_mean_column<'a>(call: &AggregateCall, cells: impl Iterator<Item = &'a SumState<f64>>) -> Result<ArrayRef> {
        build_column_from_doubles(&call.ty, cells.map(|cell| (cell.count != 0).then(|| cell.sum / cell.count as f64)))
    }
}

impl SumValue for i128 {
    fn read_values<'a>(column: &'a ArrayRef, _: &'a mut Vec<i128>) -> Result<&'a [i128]> {
        Ok(as_decimal_array(column)?.values())
    }

    fn build_sum_column(ty: &DataType, sums: impl Iterator<Item = Option<i128>>) -> Result<ArrayRef> {
        build_decimal_column(ty, sums.map(Ok))
    }

    fn build_mean_column<'a>(
        call: &AggregateCall,
        cells: impl Iterator<Item = &'a SumState<i128>>,
    ) -> Result<ArrayRef> {
        if let DataType::Decimal { scale, .. } = call.ty {
            let extra_scale = i32::from(scale) - i32::from(decimal_scale(&call.arg_ty));
            return build_decimal_column(&call.ty, cells.map(|cell| compute_decimal_mean(cell, extra_scale)));
        }
        let unit = 10f64.powi(i32::from(decimal_scale(&call.arg_ty)));
        build_column_from_doubles(
            &call.ty,
            cells.map(|cell| (cell.count != 0).then(|| cell.sum as f64 / unit / cell.count as f64)),
        )
    }
}

impl<S: SumValue> AccumulatorKind for SumAvgAccumulator<S>
where
    SumState<S>: FixedWidthCell<S> + AccumulatorState,
{
    type Cell = SumState<S>;

    fn update(&self, cells: &mut [SumState<S>], arg: Option<&ArrayRef>, rows: &AccumulatorRows<'_>) -> Result<isize> {
        let mut buffer = Vec::new();
        let values = S::read_values(require_argument(arg)?, &mut buffer)?;
        rows.accumulate_values(cells, |row| values[row])
    }

    fn build_results(&self, cells: &mut dyn Iterator<Item = &SumState<S>>) -> Result<ArrayRef> {
        match self.call.function {
            F::Avg => S::build_mean_column(&self.call, cells),
            _ => S::build_sum_column(&self.call.ty, cells.map(|cell| (cell.count != 0).then_some(cell.sum))),
        }
    }

    /// Returns the partial sums and, for AVG, their counts. For SUM, NULL marks a group without values.
    fn build_partial_results(&self, cells: &[&SumState<S>]) -> Result<Vec<ArrayRef>> {
        let is_avg = self.call.function == F::Avg;
        let ty = self.call.state_types().into_iter().next().unwrap_or(DataType::Null);
        let mut states =
            vec![S::build_sum_column(&ty, cells.iter().map(|cell| (is_avg || cell.count != 0).then_some(cell.sum)))?];
        if is_avg {
            states.push(Arc::new(Int64Array::from_iter_values(cells.iter().map(|cell| cell.count))));
        }
        Ok(states)
    }

    fn read_partial_results(&self, states: &[ArrayRef]) -> Result<Vec<SumState<S>>> {
        let counts = match self.call.function {
            F::Avg => as_count_array(&states[1])?.values().to_vec(),
            // SUM only needs to know whether there was any value, so a count of 0 or 1 is enough.
            _ => (0..states[0].len()).map(|row| i64::from(states[0].is_valid(row))).collect(),
        };
        let mut buffer = Vec::new();
        let sums = S::read_values(&states[0], &mut buffer)?;
        Ok(counts
            .into_iter()
            .zip(sums)
            .map(|(count, sum)| SumState { sum: if count == 0 { S::default() } else { *sum }, count })
            .collect())
    }
}

/// The mean of decimals, with the scale increased by `extra_scale` digits and rounded half up.
fn compute_decimal_mean(cell: &SumState<i128>, extra_scale: i32) -> Result<Option<i128>> {
    if cell.count == 0 {
        return Ok(None);
    }

    let power = 10i128.checked_pow(extra_scale.unsigned_abs()).ok_or_else(decimal_overflow_error)?;
    let mut dividend = cell.sum;
    let mut divisor = i128::from(cell.count);
    if extra_scale >= 0 {
        dividend = dividend.checked_mul(power).ok_or_else(decimal_overflow_error)?;
    } else {
        divisor = divisor.checked_mul(power).ok_or_else(decimal_overflow_error)?;
    }

    let mut quotient = dividend / divisor;
    let remainder = dividend % divisor;
    if remainder.unsigned_abs() * 2 >= divisor.unsigned_abs() {
        quotient += remainder.signum() * divisor.signum();
    }
    Ok(Some(quotient))
}

/// The accumulator for STDDEV and VAR.
pub struct VarianceAccumulator {
    pub call: AggregateCall,
}

/// Computes the variance or standard deviation. NULL without rows, and for the sample forms also with one row.
fn compute_variance_or_stddev(function: F, cell: &VarianceState) -> Option<f64> {
    let is_sample = matches!(function, F::StddevSamp | F::VarSamp);
    let degrees_of_freedom = if is_sample { cell.count.saturating_sub(1) } else { cell.count };
    if degrees_of_freedom <= 0 {
        return None;
    }
    // Retraction can leave a slightly negative value. Do not use `max`: NaN must stay NaN.
    let squared_deviations = if cell.squared_deviations < 0.0 { 0.0 } else { cell.squared_deviations };
    let variance = squared_deviations / degrees_of_freedom as f64;
    Some(if matches!(function, F::StddevPop | F::StddevSamp) { variance.sqrt() } else { variance })
}

impl AccumulatorKind for VarianceAccumulator {
    type Cell = VarianceState;

    fn update(&self, cells: &mut [VarianceState], arg: Option<&ArrayRef>, rows: &AccumulatorRows<'_>) -> Result<isize> {
        let mut buffer = Vec::new();
        let values = as_f64(require_argument(arg)?, &mut buffer)?;
        rows.accumulate_values(cells, |row| values[row])
    }

    fn build_results(&self, cells: &mut dyn Iterator<Item = &VarianceState>) -> Result<ArrayRef> {
        build_column_from_doubles(&self.call.ty, cells.map(|cell| compute_variance_or_stddev(self.call.function, cell)))
    }

    fn build_partial_results(&self, cells: &[&VarianceState]) -> Result<Vec<ArrayRef>> {
        Ok(vec![
            Arc::new(Int64Array::from_iter_values(cells.iter().map(|cell| cell.count))),
            Arc::new(Float64Array::from_iter_values(cells.iter().map(|cell| cell.mean))),
            Arc::new(Float64Array::from_iter_values(cells.iter().map(|cell| cell.squared_deviations))),
        ])
    }

    fn read_partial_results(&self, states: &[ArrayRef]) -> Result<Vec<VarianceState>> {
        let count = as_count_array(&states[0])?;
        let mean = states[1].as_primitive::<Float64Type>();
        let squared_deviations = states[2].as_primitive::<Float64Type>();
        Ok((0..count.len())
            .map(|row| VarianceState {
                count: count.value(row),
                mean: mean.value(row),
                squared_deviations: squared_deviations.value(row),
            })
            .collect())
    }
}
