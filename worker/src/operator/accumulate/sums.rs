//! The accumulators for SUM, AVG, STDDEV and VAR.

use super::AccumulatorRows;
use super::columns::{as_f64, decimals, doubles, ints, scale_of, wide, wrapped};
use super::kinds::{AccumulatorKind, needed};
use super::numbers::{AccumulatorState, FixedWidthCell, SumState, VarianceState, too_large};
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
    pub of: AggregateCall,
    pub sum: std::marker::PhantomData<S>,
}

/// A numeric type in which sums are accumulated.
pub trait SumValue: Copy + Default + Send + 'static {
    /// Returns a column's values: borrowed if possible, otherwise converted into the buffer `wide`.
    fn values<'a>(column: &'a ArrayRef, wide: &'a mut Vec<Self>) -> Result<&'a [Self]>;
    fn column(ty: &DataType, sums: impl Iterator<Item = Option<Self>>) -> Result<ArrayRef>;
    fn means<'a>(of: &AggregateCall, cells: impl Iterator<Item = &'a SumState<Self>>) -> Result<ArrayRef>;
}

impl SumValue for i64 {
    fn values<'a>(column: &'a ArrayRef, wide: &'a mut Vec<i64>) -> Result<&'a [i64]> {
        Ok(as_i64(column, wide))
    }

    fn column(ty: &DataType, sums: impl Iterator<Item = Option<i64>>) -> Result<ArrayRef> {
        wrapped(ty, sums)
    }

    fn means<'a>(of: &AggregateCall, cells: impl Iterator<Item = &'a SumState<i64>>) -> Result<ArrayRef> {
        match &of.ty {
            DataType::Float32 | DataType::Float64 | DataType::Decimal { .. } => {
                doubles(&of.ty, cells.map(|cell| (cell.n != 0).then(|| cell.sum as f64 / cell.n as f64)))
            }
            ty => wrapped(ty, cells.map(|cell| (cell.n != 0).then(|| cell.sum.wrapping_div(cell.n)))),
        }
    }
}

impl SumValue for f64 {
    fn values<'a>(column: &'a ArrayRef, wide: &'a mut Vec<f64>) -> Result<&'a [f64]> {
        as_f64(column, wide)
    }

    fn column(ty: &DataType, sums: impl Iterator<Item = Option<f64>>) -> Result<ArrayRef> {
        doubles(ty, sums)
    }

    fn means<'a>(of: &AggregateCall, cells: impl Iterator<Item = &'a SumState<f64>>) -> Result<ArrayRef> {
        doubles(&of.ty, cells.map(|cell| (cell.n != 0).then(|| cell.sum / cell.n as f64)))
    }
}

impl SumValue for i128 {
    fn values<'a>(column: &'a ArrayRef, _: &'a mut Vec<i128>) -> Result<&'a [i128]> {
        Ok(decimals(column)?.values())
    }

    fn column(ty: &DataType, sums: impl Iterator<Item = Option<i128>>) -> Result<ArrayRef> {
        wide(ty, sums.map(Ok))
    }

    fn means<'a>(of: &AggregateCall, cells: impl Iterator<Item = &'a SumState<i128>>) -> Result<ArrayRef> {
        if let DataType::Decimal { scale, .. } = of.ty {
            let more = i32::from(scale) - i32::from(scale_of(&of.arg_ty));
            return wide(&of.ty, cells.map(|cell| mean(cell, more)));
        }
        let unit = 10f64.powi(i32::from(scale_of(&of.arg_ty)));
        doubles(&of.ty, cells.map(|cell| (cell.n != 0).then(|| cell.sum as f64 / unit / cell.n as f64)))
    }
}

impl<S: SumValue> AccumulatorKind for SumAvgAccumulator<S>
where
    SumState<S>: FixedWidthCell<S> + AccumulatorState,
{
    type Cell = SumState<S>;

    fn update(&self, cells: &mut [SumState<S>], arg: Option<&ArrayRef>, rows: &AccumulatorRows<'_>) -> Result<isize> {
        let mut wide = Vec::new();
        let values = S::values(needed(arg)?, &mut wide)?;
        rows.fold(cells, |i| values[i])
    }

    fn finish(&self, cells: &mut dyn Iterator<Item = &SumState<S>>) -> Result<ArrayRef> {
        match self.of.function {
            F::Avg => S::means(&self.of, cells),
            _ => S::column(&self.of.ty, cells.map(|cell| (cell.n != 0).then_some(cell.sum))),
        }
    }

    /// Returns the partial sums and, for AVG, their counts. For SUM, NULL marks a group without values.
    fn states(&self, cells: &mut dyn Iterator<Item = &SumState<S>>) -> Result<Vec<ArrayRef>> {
        let avg = self.of.function == F::Avg;
        let cells = cells.collect::<Vec<_>>();
        let ty = self.of.state_types().into_iter().next().unwrap_or(DataType::Null);
        let mut states = vec![S::column(&ty, cells.iter().map(|cell| (avg || cell.n != 0).then_some(cell.sum)))?];
        if avg {
            states.push(Arc::new(Int64Array::from_iter_values(cells.iter().map(|cell| cell.n))));
        }
        Ok(states)
    }

    fn cells(&self, states: &[ArrayRef]) -> Result<Vec<SumState<S>>> {
        let counts = match self.of.function {
            F::Avg => ints(&states[1])?.values().to_vec(),
            _ => (0..states[0].len()).map(|i| i64::from(states[0].is_valid(i))).collect(),
        };
        let mut wide = Vec::new();
        let sums = S::values(&states[0], &mut wide)?;
        Ok(counts
            .into_iter()
            .zip(sums)
            .map(|(n, sum)| SumState { sum: if n == 0 { S::default() } else { *sum }, n })
            .collect())
    }
}

/// The mean of decimals, with the scale increased by `more` digits and rounded half up.
fn mean(cell: &SumState<i128>, more: i32) -> Result<Option<i128>> {
    if cell.n == 0 {
        return Ok(None);
    }
    let power = 10i128.checked_pow(more.unsigned_abs()).ok_or_else(too_large)?;
    let (sum, n) = if more >= 0 {
        (cell.sum.checked_mul(power).ok_or_else(too_large)?, i128::from(cell.n))
    } else {
        (cell.sum, i128::from(cell.n).checked_mul(power).ok_or_else(too_large)?)
    };
    let whole = sum / n;
    let rest = sum % n;
    Ok(Some(if rest.unsigned_abs() * 2 >= n.unsigned_abs() { whole + rest.signum() * n.signum() } else { whole }))
}

/// The accumulator for STDDEV and VAR.
pub struct VarianceAccumulator {
    pub of: AggregateCall,
}

/// Computes the variance or standard deviation. NULL without rows, and for the sample forms also with one row.
fn spread(function: F, cell: &VarianceState) -> Option<f64> {
    let sample = matches!(function, F::StddevSamp | F::VarSamp);
    if cell.n <= i64::from(sample) {
        return None;
    }
    // Retraction can leave a slightly negative value. Do not use `max`: NaN must stay NaN.
    let m2 = if cell.m2 < 0.0 { 0.0 } else { cell.m2 };
    let variance = m2 / (cell.n - i64::from(sample)) as f64;
    Some(if matches!(function, F::StddevPop | F::StddevSamp) { variance.sqrt() } else { variance })
}

impl AccumulatorKind for VarianceAccumulator {
    type Cell = VarianceState;

    fn update(&self, cells: &mut [VarianceState], arg: Option<&ArrayRef>, rows: &AccumulatorRows<'_>) -> Result<isize> {
        let mut wide = Vec::new();
        let values = as_f64(needed(arg)?, &mut wide)?;
        rows.fold(cells, |i| values[i])
    }

    fn finish(&self, cells: &mut dyn Iterator<Item = &VarianceState>) -> Result<ArrayRef> {
        doubles(&self.of.ty, cells.map(|cell| spread(self.of.function, cell)))
    }

    fn states(&self, cells: &mut dyn Iterator<Item = &VarianceState>) -> Result<Vec<ArrayRef>> {
        let cells: Vec<&VarianceState> = cells.collect();
        Ok(vec![
            Arc::new(Int64Array::from_iter_values(cells.iter().map(|cell| cell.n))),
            Arc::new(Float64Array::from_iter_values(cells.iter().map(|cell| cell.mean))),
            Arc::new(Float64Array::from_iter_values(cells.iter().map(|cell| cell.m2))),
        ])
    }

    fn cells(&self, states: &[ArrayRef]) -> Result<Vec<VarianceState>> {
        let n = ints(&states[0])?;
        let mean = states[1].as_primitive::<Float64Type>();
        let m2 = states[2].as_primitive::<Float64Type>();
        Ok((0..n.len()).map(|i| VarianceState { n: n.value(i), mean: mean.value(i), m2: m2.value(i) }).collect())
    }
}
