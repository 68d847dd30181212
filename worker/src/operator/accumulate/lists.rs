//! ARRAY_AGG: collects all values of a group in arrival order, including NULLs.

use super::AccumulatorRows;
use super::kinds::{AccumulatorKind, get_option, needed, put_option};
use super::numbers::AccumulatorState;
use super::value_types::{AccumulatorValue, take};
use crate::error::{Error, ErrorContext, Result};
use arrow_array::{Array, ArrayRef, ListArray};
use arrow_buffer::{NullBuffer, OffsetBuffer};
use ef_proto::plan::AggregateCall;
use ef_proto::schema::DataType;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The accumulator for ARRAY_AGG.
pub struct ArrayAggAccumulator<L> {
    pub of: AggregateCall,
    pub value: std::marker::PhantomData<L>,
}

/// One group's state for ARRAY_AGG: its values in arrival order.
#[derive(Clone, Default)]
pub struct ArrayAggState<L> {
    /// The values, each with its arrival sequence number.
    values: Vec<(u64, Option<L>)>,
    heap: usize,
}

fn bytes<L: AccumulatorValue>(value: &Option<L>) -> usize {
    value.as_ref().map_or(0, AccumulatorValue::heap_bytes) + size_of::<(u64, Option<L>)>()
}

impl<L: AccumulatorValue> ArrayAggState<L> {
    fn push(&mut self, sequence: u64, value: Option<L>) {
        self.heap += bytes(&value);
        self.values.push((sequence, value));
    }
}

impl<L: AccumulatorValue> AccumulatorState for ArrayAggState<L> {
    fn merge(&mut self, other: &Self) -> Result<()> {
        // Only the values that arrived after the first of `other` have to move.
        let Some((first, _)) = other.values.first() else { return Ok(()) };
        let from = self.values.partition_point(|(sequence, _)| sequence <= first);
        other.values.iter().for_each(|(sequence, value)| self.push(*sequence, value.clone()));
        self.values[from..].sort_by_key(|(sequence, _)| *sequence);
        Ok(())
    }

    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.values.len() as u32).to_le_bytes());
        for (sequence, value) in &self.values {
            out.extend_from_slice(&sequence.to_le_bytes());
            put_option(value, out);
        }
    }

    fn get(input: &mut &[u8]) -> Result<Self> {
        let mut list = ArrayAggState::default();
        for _ in 0..u32::from_le_bytes(take(input)?) {
            let sequence = u64::from_le_bytes(take(input)?);
            list.push(sequence, get_option(input)?);
        }
        Ok(list)
    }

    fn heap_bytes(&self) -> usize {
        self.heap
    }

    fn sequence(&self) -> u64 {
        self.values.last().map_or(0, |(sequence, _)| *sequence)
    }
}

impl<L: AccumulatorValue> AccumulatorKind for ArrayAggAccumulator<L> {
    type Cell = ArrayAggState<L>;

    fn update(
        &self,
        cells: &mut [ArrayAggState<L>],
        arg: Option<&ArrayRef>,
        rows: &AccumulatorRows<'_>,
    ) -> Result<isize> {
        let column = needed(arg)?;
        let mut added = 0;
        L::read(column, |i, value| {
            if !rows.counts(i) {
                return;
            }
            let list = &mut cells[rows.groups[i] as usize];
            let before = list.heap as isize;
            let value = column.is_valid(i).then(|| L::own(value));
            if rows.signs.is_none_or(|signs| signs[i] > 0) {
                list.push(rows.sequence(i), value);
            } else if let Some(at) = list.values.iter().position(|(_, kept)| *kept == value) {
                list.heap -= bytes(&list.values.remove(at).1);
            }
            added += list.heap as isize - before;
        })?;
        Ok(added)
    }

    /// Builds the arrays. A group without rows yields NULL.
    fn finish(&self, cells: &mut dyn Iterator<Item = &ArrayAggState<L>>) -> Result<ArrayRef> {
        let (DataType::Array(item), arrow_schema::DataType::List(field)) = (&self.of.ty, self.of.ty.to_arrow()) else {
            return Err(Error::invalid(format!("the result type of ARRAY_AGG must be an array, not {}", self.of.ty)));
        };

        let mut values = Vec::new();
        let mut lengths = Vec::new();
        let mut valid = Vec::new();
        for list in cells {
            let before = values.len();
            let mut seen = BTreeSet::new();
            for (_, value) in &list.values {
                if !self.of.distinct || seen.insert(value) {
                    values.push(value.clone());
                }
            }
            valid.push(!list.values.is_empty());
            lengths.push(values.len() - before);
        }

        let offsets = OffsetBuffer::from_lengths(lengths);
        let nulls = NullBuffer::from(valid);
        let list = ListArray::try_new(field, offsets, L::build(item, values)?, Some(nulls));
        Ok(Arc::new(list.internal(|| "cannot build the arrays of ARRAY_AGG".into())?))
    }
}
