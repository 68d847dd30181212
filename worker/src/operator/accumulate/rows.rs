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
    pub(super) first: u64,
    pub(super) at: RowSelection<'a>,
}

impl AccumulatorRows<'_> {
    #[inline(always)]
    pub(super) fn counts(&self, i: usize) -> bool {
        self.mask.is_none_or(|mask| mask.value(i))
    }

    pub(super) fn sequence(&self, i: usize) -> u64 {
        self.first + self.at.at(i) as u64
    }

    #[inline(always)]
    pub(super) fn each<C>(&self, cells: &mut [C], mut visit: impl FnMut(&mut C, usize) -> Result<()>) -> Result<()> {
        match self.mask {
            None => {
                for (i, group) in self.groups.iter().enumerate() {
                    visit(&mut cells[*group as usize], i)?;
                }
            }
            Some(mask) => {
                for (i, group) in self.groups.iter().enumerate() {
                    if mask.value(i) {
                        visit(&mut cells[*group as usize], i)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Adds `value(i)` to the state of row `i`'s group, or retracts it, for every row that `mask` selects.
    #[inline(always)]
    pub(super) fn fold<T, C: FixedWidthCell<T>>(&self, cells: &mut [C], value: impl Fn(usize) -> T) -> Result<isize> {
        match self.signs {
            None => self.each(cells, |cell, i| cell.add(value(i)))?,
            Some(signs) => {
                self.each(cells, |cell, i| if signs[i] > 0 { cell.add(value(i)) } else { cell.retract(value(i)) })?
            }
        }
        Ok(0)
    }
}
