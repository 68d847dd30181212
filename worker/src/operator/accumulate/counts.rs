//! ML_COUNTS, the aggregate from which model metrics are computed: counts how often each integer occurs. Each group's
//! state (its "cell") is a map from integer to count. The result is that map as bytes, and so is the partial result of
//! a two-phase aggregation.

use super::AccumulatorRows;
use super::kinds::{AccumulatorKind, require_argument};
use super::numbers::AccumulatorState;
use super::value_types::AccumulatorValue;
use crate::error::{Error, Result};
use crate::expr::functions::metrics::{MlCounts, read as decode_counts, write as encode_counts};
use crate::operator::inline_bytes::InlineBytes;
use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, BinaryArray};
use std::sync::Arc;

/// The estimated memory of one map entry.
const ENTRY_BYTES: usize = 32;

/// The accumulator for ML_COUNTS, which counts how often each number occurs.
pub struct NumberCountsAccumulator;

/// One group's state for ML_COUNTS: how often each number has occurred.
#[derive(Clone, Default)]
pub struct NumberCountsState {
    counts: MlCounts,
}

impl NumberCountsState {
    fn add(&mut self, number: i64, occurrences: i64) {
        let count = self.counts.entry(number).or_default();
        *count += occurrences;
        if *count == 0 {
            self.counts.remove(&number);
        }
    }
}

impl AccumulatorState for NumberCountsState {
    fn merge(&mut self, other: &NumberCountsState) -> Result<()> {
        other.counts.iter().for_each(|(number, occurrences)| self.add(*number, *occurrences));
        Ok(())
    }

    fn encode(&self, out: &mut Vec<u8>) {
        InlineBytes::from(encode_counts(&self.counts).as_slice()).encode(out);
    }

    fn decode(input: &mut &[u8]) -> Result<NumberCountsState> {
        decode_counts(&InlineBytes::decode(input)?).map(|counts| NumberCountsState { counts }).map_err(Error::corrupt)
    }

    fn heap_bytes(&self) -> usize {
        self.counts.len() * ENTRY_BYTES
    }
}

impl AccumulatorKind for NumberCountsAccumulator {
    type Cell = NumberCountsState;

    fn update(
        &self,
        cells: &mut [NumberCountsState],
        arg: Option<&ArrayRef>,
        rows: &AccumulatorRows<'_>,
    ) -> Result<isize> {
        let mut heap_growth = 0;
        <i64 as AccumulatorValue>::for_each_value(require_argument(arg)?, |row, number| {
            if rows.is_selected(row) {
                let cell = &mut cells[rows.groups[row] as usize];
                let bytes_before = cell.heap_bytes() as isize;
                cell.add(number, i64::from(rows.sign(row)));
                heap_growth += cell.heap_bytes() as isize - bytes_before;
            }
        })?;
        Ok(heap_growth)
    }

    fn build_results(&self, cells: &mut dyn Iterator<Item = &NumberCountsState>) -> Result<ArrayRef> {
        Ok(Arc::new(
            cells.map(|cell| (!cell.counts.is_empty()).then(|| encode_counts(&cell.counts))).collect::<BinaryArray>(),
        ))
    }

    fn build_partial_results(&self, cells: &[&NumberCountsState]) -> Result<Vec<ArrayRef>> {
        Ok(vec![self.build_results(&mut cells.iter().copied())?])
    }

    fn read_partial_results(&self, states: &[ArrayRef]) -> Result<Vec<NumberCountsState>> {
        let states = states[0]
            .as_binary_opt::<i32>()
            .ok_or_else(|| Error::corrupt("the partial result of ML_COUNTS is not a BYTES column"))?;
        states
            .iter()
            .map(|bytes| {
                decode_counts(bytes.unwrap_or_default())
                    .map(|counts| NumberCountsState { counts })
                    .map_err(Error::corrupt)
            })
            .collect()
    }
}
