//! MIN and MAX over append-only input, where each group keeps one value. For a changelog, see `bags.rs`.

use super::AccumulatorRows;
use super::kinds::{AccumulatorKind, decode_option, encode_option, require_argument};
use super::numbers::{AccumulatorState, FixedWidthCell, MinMaxState};
use super::value_types::AccumulatorValue;
use crate::error::Result;
use crate::operator::inline_bytes::InlineBytes;
use arrow_array::{Array, ArrayRef};
use ef_proto::plan::AggregateCall;

/// The accumulator for MIN and MAX of fixed-width values.
pub struct MinMaxAccumulator<T, const MAX: bool> {
    pub call: AggregateCall,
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
        T::for_each_value(require_argument(arg)?, |row, value| {
            if rows.is_selected(row) {
                // The result is ignored: updating a minimum or maximum of fixed-width values cannot fail.
                let _ = cells[rows.groups[row] as usize].add(value);
            }
        })?;
        Ok(0)
    }

    fn build_results(&self, cells: &mut dyn Iterator<Item = &MinMaxState<T, MAX>>) -> Result<ArrayRef> {
        T::build_column(&self.call.ty, cells.map(|cell| cell.has_value.then_some(cell.value)).collect())
    }

    fn build_partial_results(&self, cells: &[&MinMaxState<T, MAX>]) -> Result<Vec<ArrayRef>> {
        Ok(vec![self.build_results(&mut cells.iter().copied())?])
    }

    fn read_partial_results(&self, states: &[ArrayRef]) -> Result<Vec<MinMaxState<T, MAX>>> {
        let mut cells = vec![MinMaxState::default(); states[0].len()];
        T::for_each_value(&states[0], |row, value| {
            if states[0].is_valid(row) {
                cells[row] = MinMaxState { value, has_value: true };
            }
        })?;
        Ok(cells)
    }
}

/// The accumulator for MIN and MAX of strings and bytes.
pub struct BytesMinMaxAccumulator<const MAX: bool> {
    pub call: AggregateCall,
}

/// One group's state for MIN or MAX of strings and bytes.
#[derive(Clone, Default)]
pub struct BytesMinMaxState<const MAX: bool> {
    extreme: Option<InlineBytes>,
}

impl<const MAX: bool> BytesMinMaxState<MAX> {
    /// Updates the minimum or maximum and returns the change in heap bytes.
    fn add(&mut self, value: &[u8]) -> isize {
        let is_new_extreme =
            self.extreme.as_deref().is_none_or(|extreme| if MAX { value > extreme } else { value < extreme });
        if !is_new_extreme {
            return 0;
        }

        let bytes_before = self.heap_bytes() as isize;
        self.extreme = Some(value.into());
        self.heap_bytes() as isize - bytes_before
    }
}

impl<const MAX: bool> AccumulatorState for BytesMinMaxState<MAX> {
    fn merge(&mut self, other: &Self) -> Result<()> {
        if let Some(value) = &other.extreme {
            self.add(value);
        }
        Ok(())
    }

    fn encode(&self, out: &mut Vec<u8>) {
        encode_option(&self.extreme, out);
    }

    fn decode(input: &mut &[u8]) -> Result<Self> {
        decode_option(input).map(|extreme| BytesMinMaxState { extreme })
    }

    fn heap_bytes(&self) -> usize {
        self.extreme.as_ref().map_or(0, AccumulatorValue::heap_bytes)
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
        let mut heap_growth = 0;
        InlineBytes::for_each_value(require_argument(arg)?, |row, value| {
            if rows.is_selected(row) {
                heap_growth += cells[rows.groups[row] as usize].add(value);
            }
        })?;
        Ok(heap_growth)
    }

    fn build_results(&self, cells: &mut dyn Iterator<Item = &BytesMinMaxState<MAX>>) -> Result<ArrayRef> {
        AccumulatorValue::build_column(&self.call.ty, cells.map(|cell| cell.extreme.clone()).collect())
    }

    fn build_partial_results(&self, cells: &[&BytesMinMaxState<MAX>]) -> Result<Vec<ArrayRef>> {
        Ok(vec![self.build_results(&mut cells.iter().copied())?])
    }

    fn read_partial_results(&self, states: &[ArrayRef]) -> Result<Vec<BytesMinMaxState<MAX>>> {
        let mut cells = vec![BytesMinMaxState::default(); states[0].len()];
        InlineBytes::for_each_value(&states[0], |row, value| {
            if states[0].is_valid(row) {
                cells[row] = BytesMinMaxState { extreme: Some(value.into()) };
            }
        })?;
        Ok(cells)
    }
}
