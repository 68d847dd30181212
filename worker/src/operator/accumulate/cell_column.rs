//! Turns an [`AccumulatorKind`], which defines the state ("cell") of one group, into an [`Accumulator`] for all groups.

use super::kinds::AccumulatorKind;
use super::numbers::AccumulatorState;
use super::{Accumulator, AccumulatorRows, MergedCells};
use crate::error::Result;
use arrow_array::ArrayRef;
use std::any::Any;

/// The cells of one aggregate function, indexed by group.
pub(super) struct AccumulatorColumn<K: AccumulatorKind> {
    pub kind: K,
    pub cells: Vec<K::Cell>,
    /// The heap bytes of all groups' states. The sum is updated incrementally and must be exact, because rounding
    /// errors would accumulate.
    heap_bytes: usize,
}

impl<K: AccumulatorKind> AccumulatorColumn<K> {
    pub fn new(kind: K) -> AccumulatorColumn<K> {
        AccumulatorColumn { kind, cells: Vec::new(), heap_bytes: 0 }
    }

    /// Merges `other` into a group's state and updates the `heap_bytes` total, which costs nothing for state types
    /// without heap data.
    #[inline(always)]
    fn merge_cell(&mut self, group: u32, other: &K::Cell) -> Result<()> {
        let cell = &mut self.cells[group as usize];
        let bytes_before = cell.heap_bytes();
        cell.merge(other)?;
        self.heap_bytes = self.heap_bytes + cell.heap_bytes() - bytes_before;
        Ok(())
    }
}

impl<K: AccumulatorKind> Accumulator for AccumulatorColumn<K> {
    fn resize(&mut self, groups: usize) {
        if self.cells.len() < groups {
            self.cells.resize(groups, K::Cell::default());
        }
    }

    fn update(&mut self, arg: Option<&ArrayRef>, rows: &AccumulatorRows<'_>) -> Result<()> {
        let heap_growth = self.kind.update(&mut self.cells, arg, rows)?;
        self.heap_bytes = self.heap_bytes.saturating_add_signed(heap_growth);
        Ok(())
    }

    fn merge(&mut self, cells: MergedCells<'_>, other: &dyn Accumulator) -> Result<()> {
        let other: &AccumulatorColumn<K> =
            (other as &dyn Any).downcast_ref().expect("panes of one operator have the same aggregates");
        for (i, group) in cells.target_groups.iter().enumerate() {
            let other = &other.cells[cells.source_groups.row_at(i)];
            // A sliding window undoes an earlier merge when those rows exit it. Testing the constant removes this
            // branch for the state types that cannot subtract.
            if K::Cell::SUBTRACTS && cells.subtracts {
                let cell = &mut self.cells[*group as usize];
                self.heap_bytes -= cell.heap_bytes();
                cell.subtract(other);
                self.heap_bytes += cell.heap_bytes();
            } else {
                self.merge_cell(*group, other)?;
            }
        }
        Ok(())
    }

    fn merge_partial_results(&mut self, groups: &[u32], states: &[ArrayRef]) -> Result<()> {
        let cells = self.kind.read_partial_results(states)?;
        groups.iter().zip(&cells).try_for_each(|(group, cell)| self.merge_cell(*group, cell))
    }

    fn build_partial_results(&self, groups: &[u32]) -> Result<Vec<ArrayRef>> {
        let cells: Vec<_> = groups.iter().map(|group| &self.cells[*group as usize]).collect();
        self.kind.build_partial_results(&cells)
    }

    fn build_results(&self, groups: &[u32]) -> Result<ArrayRef> {
        self.kind.build_results(&mut groups.iter().map(|group| &self.cells[*group as usize]))
    }

    fn encode(&self, group: u32, out: &mut Vec<u8>) {
        self.cells[group as usize].encode(out);
    }

    fn merge_encoded_state(&mut self, group: u32, input: &mut &[u8]) -> Result<u64> {
        let cell = K::Cell::decode(input)?;
        self.merge_cell(group, &cell)?;
        Ok(cell.max_sequence_number())
    }

    fn reset(&mut self, group: u32) {
        let cell = std::mem::take(&mut self.cells[group as usize]);
        self.heap_bytes = self.heap_bytes.saturating_sub(cell.heap_bytes());
    }

    fn clear(&mut self) {
        self.cells.clear();
        self.heap_bytes = 0;
    }

    fn memory_bytes(&self) -> usize {
        self.cells.capacity() * std::mem::size_of::<K::Cell>() + self.heap_bytes
    }
}

pub(super) fn box_accumulator<K: AccumulatorKind>(kind: K) -> Box<dyn Accumulator> {
    Box::new(AccumulatorColumn::new(kind))
}
