//! The accumulators of the aggregate functions. Each defines a group's [`AccumulatorState`], how rows update it, and the result.
//! Each `update` is one loop over a batch, specialised by type.

use super::AccumulatorRows;
use super::columns::ints;
use super::numbers::{AccumulatorState, CountState};
use super::value_types::{AccumulatorValue, take};
use crate::error::{Error, ErrorCode, Result};
use arrow_array::{ArrayRef, Int64Array};
use std::sync::Arc;

/// The implementation of one aggregate function, which keeps one state value (cell) per group.
pub trait AccumulatorKind: Send + 'static {
    type Cell: AccumulatorState + 'static;

    /// Applies the rows to the states of their groups. Returns the net change of [`AccumulatorState::heap_bytes`] over
    /// all groups.
    fn update(&self, cells: &mut [Self::Cell], arg: Option<&ArrayRef>, rows: &AccumulatorRows<'_>) -> Result<isize>;
    fn finish(&self, cells: &mut dyn Iterator<Item = &Self::Cell>) -> Result<ArrayRef>;

    /// Returns the partial results as the planned state columns ([`ef_proto::plan::AggregateCall::state_types`]).
    fn states(&self, _cells: &mut dyn Iterator<Item = &Self::Cell>) -> Result<Vec<ArrayRef>> {
        Err(Error::new(
            ErrorCode::Internal,
            "this aggregate has no partial result: the planner must use a single phase",
        ))
    }

    fn cells(&self, _states: &[ArrayRef]) -> Result<Vec<Self::Cell>> {
        Err(Error::new(
            ErrorCode::Internal,
            "this aggregate has no partial result: the planner must use a single phase",
        ))
    }
}

/// The accumulator for COUNT.
pub struct CountAccumulator;

impl AccumulatorKind for CountAccumulator {
    type Cell = CountState;

    fn update(&self, cells: &mut [CountState], _arg: Option<&ArrayRef>, rows: &AccumulatorRows<'_>) -> Result<isize> {
        match rows.signs {
            None => rows.each(cells, |cell, _| {
                cell.n += 1;
                Ok(())
            })?,
            Some(signs) => rows.each(cells, |cell, i| {
                cell.n += i64::from(signs[i]);
                Ok(())
            })?,
        }
        Ok(0)
    }

    fn finish(&self, cells: &mut dyn Iterator<Item = &CountState>) -> Result<ArrayRef> {
        Ok(Arc::new(Int64Array::from_iter_values(cells.map(|cell| cell.n))))
    }

    fn states(&self, cells: &mut dyn Iterator<Item = &CountState>) -> Result<Vec<ArrayRef>> {
        Ok(vec![self.finish(cells)?])
    }

    fn cells(&self, states: &[ArrayRef]) -> Result<Vec<CountState>> {
        Ok(ints(&states[0])?.values().iter().map(|n| CountState { n: *n }).collect())
    }
}

pub fn put_option<L: AccumulatorValue>(value: &Option<L>, out: &mut Vec<u8>) {
    out.push(u8::from(value.is_some()));
    if let Some(value) = value {
        value.put(out);
    }
}

pub fn get_option<L: AccumulatorValue>(input: &mut &[u8]) -> Result<Option<L>> {
    let [some] = take(input)?;
    if some == 0 { Ok(None) } else { L::get(input).map(Some) }
}

pub fn needed(arg: Option<&ArrayRef>) -> Result<&ArrayRef> {
    arg.ok_or_else(|| Error::new(ErrorCode::Internal, "an aggregate lacks its argument"))
}
