//! The trait that aggregate functions implement, and COUNT as the simplest one. Each defines a group's
//! [`AccumulatorState`], how rows update it, and the result. Each `update` is one loop over a batch, specialised by
//! type.
//!
//! A group is the index of a grouping key, and its state is called a cell. Partial results are cells as columns, which
//! the first phase of a two-phase aggregation sends to the second.

use super::AccumulatorRows;
use super::columns::as_count_array;
use super::numbers::{AccumulatorState, CountState};
use super::value_types::{AccumulatorValue, read_bytes};
use crate::error::{Error, ErrorCode, Result};
use arrow_array::{ArrayRef, Int64Array};
use std::sync::Arc;

/// The implementation of one aggregate function, which keeps one state value (cell) per group.
pub trait AccumulatorKind: Send + 'static {
    type Cell: AccumulatorState + 'static;

    /// Applies the rows to the states of their groups. Returns the net change of [`AccumulatorState::heap_bytes`] over
    /// all groups.
    fn update(&self, cells: &mut [Self::Cell], arg: Option<&ArrayRef>, rows: &AccumulatorRows<'_>) -> Result<isize>;
    fn build_results(&self, cells: &mut dyn Iterator<Item = &Self::Cell>) -> Result<ArrayRef>;

    /// Returns the partial results as the planned state columns ([`ef_proto::plan::AggregateCall::state_types`]).
    fn build_partial_results(&self, _cells: &[&Self::Cell]) -> Result<Vec<ArrayRef>> {
        Err(no_partial_result_error())
    }

    fn read_partial_results(&self, _states: &[ArrayRef]) -> Result<Vec<Self::Cell>> {
        Err(no_partial_result_error())
    }
}

/// The accumulator for COUNT.
pub struct CountAccumulator;

impl AccumulatorKind for CountAccumulator {
    type Cell = CountState;

    fn update(&self, cells: &mut [CountState], _arg: Option<&ArrayRef>, rows: &AccumulatorRows<'_>) -> Result<isize> {
        match rows.signs {
            None => rows.for_each_selected(cells, |cell, _| {
                cell.count += 1;
                Ok(())
            })?,
            Some(signs) => rows.for_each_selected(cells, |cell, row| {
                cell.count += i64::from(signs[row]);
                Ok(())
            })?,
        }
        Ok(0)
    }

    fn build_results(&self, cells: &mut dyn Iterator<Item = &CountState>) -> Result<ArrayRef> {
        Ok(Arc::new(Int64Array::from_iter_values(cells.map(|cell| cell.count))))
    }

    fn build_partial_results(&self, cells: &[&CountState]) -> Result<Vec<ArrayRef>> {
        Ok(vec![Arc::new(Int64Array::from_iter_values(cells.iter().map(|cell| cell.count)))])
    }

    fn read_partial_results(&self, states: &[ArrayRef]) -> Result<Vec<CountState>> {
        Ok(as_count_array(&states[0])?.values().iter().map(|count| CountState { count: *count }).collect())
    }
}

pub fn encode_option<V: AccumulatorValue>(value: &Option<V>, out: &mut Vec<u8>) {
    out.push(u8::from(value.is_some()));
    if let Some(value) = value {
        value.encode(out);
    }
}

pub fn decode_option<V: AccumulatorValue>(input: &mut &[u8]) -> Result<Option<V>> {
    let [is_some] = read_bytes(input)?;
    if is_some == 0 { Ok(None) } else { V::decode(input).map(Some) }
}

pub fn require_argument(arg: Option<&ArrayRef>) -> Result<&ArrayRef> {
    arg.ok_or_else(|| Error::new(ErrorCode::Internal, "an aggregate lacks its argument"))
}

pub fn no_partial_result_error() -> Error {
    Error::new(ErrorCode::Internal, "this aggregate has no partial result: the planner must use a single phase")
}
