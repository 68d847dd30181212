//! CORR and REGR_SLOPE, from sums in double-double precision: large values such as Unix times
//! do not cancel out.

use super::AccumulatorRows;
use super::double_double::DoubleDouble;
use super::kinds::{AccumulatorKind, needed};
use super::numbers::AccumulatorState;
use super::value_types::take;
use crate::error::{Error, Result};
use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{Array, ArrayRef, BinaryArray, Float64Array};
use ef_proto::plan::AggregateFunction;
use std::sync::Arc;

/// A sum of squared deviations below this share of the sum of squares is rounding noise: the values are constant.
const NOISE: f64 = 1e-28;

/// The accumulator for CORR or REGR_SLOPE, whose argument is a ROW of y and x.
pub struct CorrelationAccumulator(pub AggregateFunction);

/// One group's number of pairs, and its sums of x, y, x², y² and xy.
#[derive(Clone, Copy, Default)]
pub struct CorrelationState {
    pub n: i64,
    pub sums: [DoubleDouble; 5],
}

impl AccumulatorState for CorrelationState {
    fn merge(&mut self, other: &CorrelationState) -> Result<()> {
        self.n += other.n;
        self.sums.iter_mut().zip(other.sums).for_each(|(sum, more)| *sum = sum.plus(more));
        if self.n == 0 {
            *self = CorrelationState::default();
        }
        Ok(())
    }

    fn put(&self, out: &mut Vec<u8>) {
        out.extend(self.n.to_le_bytes());
        self.sums.iter().flat_map(|sum| [sum.0, sum.1]).for_each(|part| out.extend(part.to_le_bytes()));
    }

    fn get(input: &mut &[u8]) -> Result<CorrelationState> {
        let mut state = CorrelationState { n: i64::from_le_bytes(take(input)?), ..CorrelationState::default() };
        for sum in &mut state.sums {
            *sum = DoubleDouble(f64::from_le_bytes(take(input)?), f64::from_le_bytes(take(input)?));
        }
        Ok(state)
    }
}

impl CorrelationAccumulator {
    /// `None` if x is constant, or for CORR if y is.
    fn result(&self, state: &CorrelationState) -> Option<f64> {
        let [x, y, xx, yy, xy] = state.sums;
        let n = Some(state.n as f64).filter(|n| *n > 1.0)?;
        let centered = |products: DoubleDouble, a: DoubleDouble, b| products.minus(a.times(b).over(n)).0;
        let spread = |squares: DoubleDouble, sum| {
            Some(centered(squares, sum, sum)).filter(|spread| spread.is_nan() || *spread > NOISE * squares.0)
        };
        Some(match self.0 {
            AggregateFunction::Corr => {
                (centered(xy, x, y) / (spread(xx, x)?.sqrt() * spread(yy, y)?.sqrt())).clamp(-1.0, 1.0)
            }
            _ => centered(xy, x, y) / spread(xx, x)?,
        })
    }
}

impl AccumulatorKind for CorrelationAccumulator {
    type Cell = CorrelationState;

    fn update(
        &self,
        cells: &mut [CorrelationState],
        arg: Option<&ArrayRef>,
        rows: &AccumulatorRows<'_>,
    ) -> Result<isize> {
        let pairs = needed(arg)?.as_struct();
        let [ys, xs] = [0, 1].map(|field| pairs.column(field).as_primitive::<Float64Type>());
        rows.each(cells, |cell, row| {
            if xs.is_null(row) || ys.is_null(row) {
                return Ok(());
            }
            let x = DoubleDouble(xs.value(row), 0.0);
            let y = DoubleDouble(ys.value(row), 0.0);

            cell.merge(&CorrelationState { n: 1, sums: [x, y, x.times(x), y.times(y), x.times(y)] })
        })?;
        Ok(0)
    }

    fn finish(&self, cells: &mut dyn Iterator<Item = &CorrelationState>) -> Result<ArrayRef> {
        Ok(Arc::new(cells.map(|cell| self.result(cell)).collect::<Float64Array>()))
    }

    fn states(&self, cells: &mut dyn Iterator<Item = &CorrelationState>) -> Result<Vec<ArrayRef>> {
        let encode = |cell: &CorrelationState| {
            let mut bytes = Vec::new();
            cell.put(&mut bytes);
            Some(bytes)
        };
        Ok(vec![Arc::new(cells.map(encode).collect::<BinaryArray>())])
    }

    fn cells(&self, states: &[ArrayRef]) -> Result<Vec<CorrelationState>> {
        let states = states[0].as_binary_opt::<i32>();
        let states =
            states.ok_or_else(|| Error::corrupt("the partial result of a correlation is not a BYTES column"))?;
        let decode = |bytes: Option<&[u8]>| {
            bytes.map_or(Ok(CorrelationState::default()), |mut it| CorrelationState::get(&mut it))
        };
        states.iter().map(decode).collect()
    }
}
