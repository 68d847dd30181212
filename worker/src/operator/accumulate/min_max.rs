//! MIN and MAX over append-only input, where each group keeps one value. For a changelog, see `bags.rs`.

use super::AccumulatorRows;
use super::kinds::{AccumulatorKind, get_option, needed, put_option};
use super::numbers::{AccumulatorState, FixedWidthCell, MinMaxState};
use super::value_types::AccumulatorValue;
use crate::error::Result;
use crate::operator::inline_bytes::InlineBytes;
use arrow_array::{Array, ArrayRef};
use ef_proto::plan::AggregateCall;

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
