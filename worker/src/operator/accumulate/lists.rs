//! ARRAY_AGG: collects all values of a group in arrival order, including NULLs.

use super::AccumulatorRows;
use super::kinds::{AccumulatorKind, decode_option, encode_option, require_argument};
use super::numbers::AccumulatorState;
use super::value_types::{AccumulatorValue, read_bytes};
use crate::error::{Error, ErrorContext, Result};
use arrow_array::{Array, ArrayRef, ListArray};
use arrow_buffer::{NullBuffer, OffsetBuffer};
use ef_proto::plan::AggregateCall;
use ef_proto::schema::DataType;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The accumulator for ARRAY_AGG.
pub struct ArrayAggAccumulator<V> {
    pub call: AggregateCall,
    pub value: std::marker::PhantomData<V>,
}

/// One group's state for ARRAY_AGG: its values in arrival order.
#[derive(Clone, Default)]
pub struct ArrayAggState<V> {
    /// The values, each with its arrival sequence number.
    values: Vec<(u64, Option<V>)>,
    heap_bytes: usize,
}

fn estimate_entry_bytes<V: AccumulatorValue>(value: &Option<V>) -> usize {
    value.as_ref().map_or(0, AccumulatorValue::heap_bytes) + size_of::<(u64, Option<V>)>()
}

impl<V: AccumulatorValue> ArrayAggState<V> {
    fn push(&mut self, sequence: u64, value: Option<V>) {
        self.heap_bytes += estimate_entry_bytes(&value);
        self.values.push((sequence, value));
    }
}

impl<V: AccumulatorValue> AccumulatorState for ArrayAggState<V> {
    fn merge(&mut self, other: &Self) -> Result<()> {
        // Only the values that arrived after the first of `other` have to move.
        let Some((first_sequence, _)) = other.values.first() else { return Ok(()) };
        let first_moved = self.values.partition_point(|(sequence, _)| sequence <= first_sequence);
        other.values.iter().for_each(|(sequence, value)| self.push(*sequence, value.clone()));
        self.values[first_moved..].sort_by_key(|(sequence, _)| *sequence);
        Ok(())
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.values.len() as u32).to_le_bytes());
        for (sequence, value) in &self.values {
            out.extend_from_slice(&sequence.to_le_bytes());
            encode_option(value, out);
        }
    }

    fn decode(input: &mut &[u8]) -> Result<Self> {
        let mut list = ArrayAggState::default();
        for _ in 0..u32::from_le_bytes(read_bytes(input)?) {
            let sequence = u64::from_le_bytes(read_bytes(input)?);
            list.push(sequence, decode_option(input)?);
        }
        Ok(list)
    }

    fn heap_bytes(&self) -> usize {
        self.heap_bytes
    }

    fn max_sequence_number(&self) -> u64 {
        self.values.last().map_or(0, |(sequence, _)| *sequence)
    }
}

impl<V: AccumulatorValue> AccumulatorKind for ArrayAggAccumulator<V> {
    type Cell = ArrayAggState<V>;

    fn update(
        &self,
        cells: &mut [ArrayAggState<V>],
        arg: Option<&ArrayRef>,
        rows: &AccumulatorRows<'_>,
    ) -> Result<isize> {
        let column = require_argument(arg)?;
        let mut heap_growth = 0;
        V::for_each_value(column, |row, value| {
            if !rows.is_selected(row) {
                return;
            }

            let list = &mut cells[rows.groups[row] as usize];
            let bytes_before = list.heap_bytes as isize;
            let value = column.is_valid(row).then(|| V::from_view(value));
            if rows.sign(row) > 0 {
                list.push(rows.sequence_number(row), value);
            } else if let Some(index) = list.values.iter().position(|(_, stored)| *stored == value) {
                let (_, removed) = list.values.remove(index);
                list.heap_bytes -= estimate_entry_bytes(&removed);
            }
            heap_growth += list.heap_bytes as isize - bytes_before;
        })?;
        Ok(heap_growth)
    }

    /// Builds the arrays. A group without rows yields NULL.
    fn build_results(&self, cells: &mut dyn Iterator<Item = &ArrayAggState<V>>) -> Result<ArrayRef> {
        let (DataType::Array(item_type), arrow_schema::DataType::List(field)) =
            (&self.call.ty, self.call.ty.to_arrow())
        else {
            return Err(Error::invalid(format!("the result type of ARRAY_AGG must be an array, not {}", self.call.ty)));
        };

        let mut values = Vec::new();
        let mut lengths = Vec::new();
        let mut valid = Vec::new();
        for list in cells {
            let list_start = values.len();
            let mut seen = BTreeSet::new();
            for (_, value) in &list.values {
                if !self.call.distinct || seen.insert(value) {
                    values.push(value.clone());
                }
            }
            valid.push(!list.values.is_empty());
            lengths.push(values.len() - list_start);
        }

        let offsets = OffsetBuffer::from_lengths(lengths);
        let nulls = NullBuffer::from(valid);
        let list = ListArray::try_new(field, offsets, V::build_column(item_type, values)?, Some(nulls));
        Ok(Arc::new(list.internal(|| "cannot build the arrays of ARRAY_AGG".into())?))
    }
}
