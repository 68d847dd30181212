//! CORR and REGR_SLOPE, from sums in double-double precision: large values such as Unix times
//! do not cancel out.

use super::AccumulatorRows;
use super::double_double::DoubleDouble;
use super::kinds::{AccumulatorKind, require_argument};
use super::numbers::AccumulatorState;
use super::value_types::read_bytes;
use crate::error::{Error, Result};
use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{Array, ArrayRef, BinaryArray, Float64Array};
use ef_proto::plan::AggregateFunction;
use std::sync::Arc;

/// A sum of squared deviations below this share of the sum of squares is rounding noise: the values are constant.
const NOISE: f64 = 1e-28;

/// The accumulator for CORR or REGR_SLOPE, whose argument is a ROW of y and x.
pub struct CorrelationAccumulator {
    pub function: AggregateFunction,
}

/// One group's number of pairs, and its sums of x, y, x², y² and xy.
#[derive(Clone, Copy, Default)]
pub struct CorrelationState {
    pub count: i64,
    pub sums: [DoubleDouble; 5],
}

impl AccumulatorState for CorrelationState {
    fn merge(&mut self, other: &CorrelationState) -> Result<()> {
        self.count += other.count;
        self.sums.iter_mut().zip(other.sums).for_each(|(sum, addend)| *sum = sum.plus(addend));
        if self.count == 0 {
            *self = CorrelationState::default();
        }
        Ok(())
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend(self.count.to_le_bytes());
        self.sums.iter().flat_map(|sum| [sum.high, sum.low]).for_each(|part| out.extend(part.to_le_bytes()));
    }

    fn decode(input: &mut &[u8]) -> Result<CorrelationState> {
        let mut state =
            CorrelationState { count: i64::from_le_bytes(read_bytes(input)?), ..CorrelationState::default() };
        for sum in &mut state.sums {
            *sum = DoubleDouble {
                high: f64::from_le_bytes(read_bytes(input)?),
                low: f64::from_le_bytes(read_bytes(input)?),
            };
        }
        Ok(state)
    }
}

impl CorrelationAccumulator {
    /// `None` if x is constant, or for CORR if y is.
    fn compute_correlation_or_slope(&self, state: &CorrelationState) -> Option<f64> {
        if state.count <= 1 {
            return None;
        }

        let [x, y, xx, yy, xy] = state.sums;
        let count = state.count as f64;
        let xy_deviations = sum_deviation_products(xy, x, y, count);
        let x_deviations = sum_squared_deviations(xx, x, count)?;
        if self.function != AggregateFunction::Corr {
            return Some(xy_deviations / x_deviations);
        }

        let y_deviations = sum_squared_deviations(yy, y, count)?;
        Some((xy_deviations / (x_deviations.sqrt() * y_deviations.sqrt())).clamp(-1.0, 1.0))
    }
}

/// The sum of `(x - mean of x) * (y - mean of y)` over all pairs.
fn sum_deviation_products(sum_xy: DoubleDouble, sum_x: DoubleDouble, sum_y: DoubleDouble, count: f64) -> f64 {
    sum_xy.minus(sum_x.times(sum_y).divided_by(count)).high
}

/// `None` if the values are constant, apart from rounding noise.
fn sum_squared_deviations(sum_of_squares: DoubleDouble, sum: DoubleDouble, count: f64) -> Option<f64> {
    let deviations = sum_deviation_products(sum_of_squares, sum, sum, count);
    if deviations.is_nan() || deviations > NOISE * sum_of_squares.high { Some(deviations) } else { None }
}

impl AccumulatorKind for CorrelationAccumulator {
    type Cell = CorrelationState;

    fn update(
        &self,
        cells: &mut [CorrelationState],
        arg: Option<&ArrayRef>,
        rows: &AccumulatorRows<'_>,
    ) -> Result<isize> {
        let pairs = require_argument(arg)?.as_struct();
        let ys = pairs.column(0).as_primitive::<Float64Type>();
        let xs = pairs.column(1).as_primitive::<Float64Type>();

        rows.for_each_selected(cells, |cell, row| {
            if xs.is_null(row) || ys.is_null(row) {
                return Ok(());
            }
            let x = DoubleDouble { high: xs.value(row), low: 0.0 };
            let y = DoubleDouble { high: ys.value(row), low: 0.0 };

            cell.merge(&CorrelationState { count: 1, sums: [x, y, x.times(x), y.times(y), x.times(y)] })
        })?;
        Ok(0)
    }

    fn build_results(&self, cells: &mut dyn Iterator<Item = &CorrelationState>) -> Result<ArrayRef> {
        Ok(Arc::new(cells.map(|cell| self.compute_correlation_or_slope(cell)).collect::<Float64Array>()))
    }

    fn build_partial_results(&self, cells: &[&CorrelationState]) -> Result<Vec<ArrayRef>> {
        let encoded_cells = cells.iter().map(|cell| {
            let mut bytes = Vec::new();
            cell.encode(&mut bytes);
            Some(bytes)
        });
        Ok(vec![Arc::new(encoded_cells.collect::<BinaryArray>())])
    }

    fn read_partial_results(&self, states: &[ArrayRef]) -> Result<Vec<CorrelationState>> {
        let encoded_cells = states[0]
            .as_binary_opt::<i32>()
            .ok_or_else(|| Error::corrupt("the partial result of a correlation is not a BYTES column"))?;

        encoded_cells
            .iter()
            .map(|encoded| match encoded {
                Some(mut bytes) => CorrelationState::decode(&mut bytes),
                None => Ok(CorrelationState::default()),
            })
            .collect()
    }
}
