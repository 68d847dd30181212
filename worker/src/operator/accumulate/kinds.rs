//! The accumulators of the aggregate functions. Each defines a group's [`AccumulatorState`], how rows update it, and the result.
//! Each `update` is one loop over a batch, specialised by type.

use super::AccumulatorRows;
use super::columns::ints;
use super::numbers::{AccumulatorState, CountState, FixedWidthCell, MinMaxState};
use super::value_types::{AccumulatorValue, take};
use crate::error::{Error, ErrorCode, Result};
use crate::operator::inline_bytes::InlineBytes;
use arrow_array::{Array, ArrayRef, Int64Array};
use ef_proto::plan::AggregateCall;
use std::sync::Arc;

/// The implementation of one aggregate function, which keeps one state value (cell) per group.
pub trait AccumulatorKind: Send + 'static {
    type Cell: AccumulatorState + 'static;

    /// Applies the rows to the states of their groups. Returns the net change of [`AccumulatorState::heap_bytes`] over
    /// all groups.
    fn update(&self, cells: &mut [Self::Cell], arg: Option<&ArrayRef>, rows: &AccumulatorRows<'_>) -> Result<isize>;
    fn finish(&self, cells: &mut dyn Iterator<Item = &Self::Cell>) -> Result<ArrayRef>;

    /// Returns the partial results as the planned state columns ([`AggregateCall::state_types`]).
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

/// The accumulator for MIN and MAX of fixed-width values.
pub struct MinMaxAccumulator<T, const MAX: bool> {
    pub of: AggregateCall,
    pub value: std::marker::PhantomData<T>,
}

impl<T: AccumulatorValue + Copy, const MAX: bool> AccumulatorKind for MinMaxAccumulator<T, MAX>
where
    for<'a> T: AccumulatorValue<View<'a> = T>,
{
    type Cell = MinMaxState<T, MAX>;

    fn update(
        &self,
        cells: &mut [MinMaxState<T, MAX>],
        arg: Option<&ArrayRef>,
        rows: &AccumulatorRows<'_>,
    ) -> Result<isize> {
        T::read(needed(arg)?, |i, value| {
            if rows.counts(i) {
                // The result is ignored: updating a minimum or maximum of fixed-width values cannot fail.
                let _ = cells[rows.groups[i] as usize].add(value);
            }
        })?;
        Ok(0)
    }

    fn finish(&self, cells: &mut dyn Iterator<Item = &MinMaxState<T, MAX>>) -> Result<ArrayRef> {
        T::build(&self.of.ty, cells.map(|cell| cell.some.then_some(cell.value)).collect())
    }

    fn states(&self, cells: &mut dyn Iterator<Item = &MinMaxState<T, MAX>>) -> Result<Vec<ArrayRef>> {
        Ok(vec![self.finish(cells)?])
    }

    fn cells(&self, states: &[ArrayRef]) -> Result<Vec<MinMaxState<T, MAX>>> {
        let mut cells = vec![MinMaxState::default(); states[0].len()];
        T::read(&states[0], |i, value| {
            if states[0].is_valid(i) {
                cells[i] = MinMaxState { value, some: true };
            }
        })?;
        Ok(cells)
    }
}

/// The accumulator for MIN and MAX of strings and bytes.
pub struct BytesMinMaxAccumulator<const MAX: bool> {
    pub of: AggregateCall,
}

/// One group's state for MIN or MAX of strings and bytes.
#[derive(Clone, Default)]
pub struct BytesMinMaxState<const MAX: bool>(Option<InlineBytes>);

impl<const MAX: bool> BytesMinMaxState<MAX> {
    /// Updates the minimum or maximum and returns the change in heap bytes.
    fn add(&mut self, value: &[u8]) -> isize {
        let before = self.heap_bytes() as isize;
        let better = self.0.as_deref().is_none_or(|now| if MAX { value > now } else { value < now });
        if !better {
            return 0;
        }
        self.0 = Some(value.into());
        self.heap_bytes() as isize - before
    }
}

impl<const MAX: bool> AccumulatorState for BytesMinMaxState<MAX> {
    fn merge(&mut self, other: &Self) -> Result<()> {
        if let Some(value) = &other.0 {
            self.add(value);
        }
        Ok(())
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_option(&self.0, out);
    }

    fn get(input: &mut &[u8]) -> Result<Self> {
        get_option(input).map(BytesMinMaxState)
    }

    fn heap_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, AccumulatorValue::heap_bytes)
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

impl<const MAX: bool> AccumulatorKind for BytesMinMaxAccumulator<MAX> {
    type Cell = BytesMinMaxState<MAX>;

    fn update(
        &self,
        cells: &mut [BytesMinMaxState<MAX>],
        arg: Option<&ArrayRef>,
        rows: &AccumulatorRows<'_>,
    ) -> Result<isize> {
        let mut added = 0;
        InlineBytes::read(needed(arg)?, |i, value| {
            if rows.counts(i) {
                added += cells[rows.groups[i] as usize].add(value);
            }
        })?;
        Ok(added)
    }

    fn finish(&self, cells: &mut dyn Iterator<Item = &BytesMinMaxState<MAX>>) -> Result<ArrayRef> {
        AccumulatorValue::build(&self.of.ty, cells.map(|cell| cell.0.clone()).collect())
    }

    fn states(&self, cells: &mut dyn Iterator<Item = &BytesMinMaxState<MAX>>) -> Result<Vec<ArrayRef>> {
        Ok(vec![self.finish(cells)?])
    }

    fn cells(&self, states: &[ArrayRef]) -> Result<Vec<BytesMinMaxState<MAX>>> {
        let mut cells = vec![BytesMinMaxState::default(); states[0].len()];
        InlineBytes::read(&states[0], |i, value| {
            if states[0].is_valid(i) {
                cells[i] = BytesMinMaxState(Some(value.into()));
            }
        })?;
        Ok(cells)
    }
}

pub fn needed(arg: Option<&ArrayRef>) -> Result<&ArrayRef> {
    arg.ok_or_else(|| Error::new(ErrorCode::Internal, "an aggregate lacks its argument"))
}
