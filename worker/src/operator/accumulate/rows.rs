//! The input of one accumulator update: the group of each row, and whether the row is added, retracted or skipped.

use super::numbers::FixedWidthCell;
use crate::error::Result;
use crate::keys::RowSelection;
use arrow_buffer::BooleanBuffer;

/// The rows of a batch that an aggregate function is updated with: each row's group, which rows to skip and which are
/// retractions.
pub struct AccumulatorRows<'a> {
    pub(super) groups: &'a [u32],
    /// The rows to aggregate: those whose argument is not NULL and whose FILTER is TRUE. None means all rows.
    pub(super) mask: Option<&'a BooleanBuffer>,
    /// For each row, 1 if it is added and -1 if it is retracted. None means that all rows are added.
    pub(super) signs: Option<&'a [i8]>,
    /// The sequence number of the batch's first row; all input rows are numbered in arrival order.
    pub(super) first_sequence: u64,
    /// The position of each row in the input batch.
    pub(super) batch_positions: RowSelection<'a>,
}

impl AccumulatorRows<'_> {
    #[inline(always)]
    pub(super) fn is_selected(&self, row: usize) -> bool {
        self.mask.is_none_or(|mask| mask.value(row))
    }

    /// 1 if the row is added, and -1 if it is retracted.
    #[inline(always)]
    pub(super) fn sign(&self, row: usize) -> i8 {
        self.signs.map_or(1, |signs| signs[row])
    }

    pub(super) fn sequence_number(&self, row: usize) -> u64 {
        self.first_sequence + self.batch_positions.row_at(row) as u64
    }

    #[inline(always)]
    pub(super) fn for_each_selected<C>(
        &self,
        cells: &mut [C],
        mut visit: impl FnMut(&mut C, usize) -> Result<()>,
    ) -> Result<()> {
        match self.mask {
            None => {
                for (row, group) in self.groups.iter().enumerate() {
                    visit(&mut cells[*group as usize], row)?;
                }
            }
            Some(mask) => {
                for (row, group) in self.groups.iter().enumerate() {
                    if mask.value(row) {
                        visit(&mut cells[*group as usize], row)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Adds each selected row's value to the state of its group, or retracts it. Returns the growth of the heap, which
    /// is 0 for fixed-width state.
    #[inline(always)]
    pub(super) fn accumulate_values<T, C: FixedWidthCell<T>>(
        &self,
        cells: &mut [C],
        value_at: impl Fn(usize) -> T,
    ) -> Result<isize> {
        match self.signs {
            None => self.for_each_selected(cells, |cell, row| cell.add(value_at(row)))?,
            Some(signs) => self.for_each_selected(cells, |cell, row| {
                if signs[row] > 0 { cell.add(value_at(row)) } else { cell.retract(value_at(row)) }
            })?,
        }
        Ok(0)
    }
}
