//! COUNT(DISTINCT x). Each group's state (its "cell") is a hash table from value to row count, so that rows can be
//! retracted. It is encoded in the same format as the sorted multiset in `bags.rs`.

use super::AccumulatorRows;
use super::kinds::{AccumulatorKind, require_argument};
use super::numbers::AccumulatorState;
use super::value_types::{AccumulatorValue, read_bytes};
use crate::error::Result;
use crate::keys::prefetch;
use arrow_array::{ArrayRef, Int64Array};
use foldhash::fast::FixedState;
use hashbrown::HashTable;
use std::hash::BuildHasher;
use std::marker::PhantomData;
use std::sync::Arc;

/// A table with more values does not fit into the CPU cache.
const CACHED_MAX: usize = 1 << 15;

/// The accumulator for COUNT(DISTINCT x).
pub struct DistinctCountAccumulator<V>(pub PhantomData<V>);

/// One group's distinct values, each with the number of rows that have it.
#[derive(Clone, Default)]
pub struct DistinctCountState<V> {
    /// A negative count means that a retraction arrived before its row. Zero counts are removed.
    pub(super) counts: HashTable<(V, i64)>,
    /// The number of positive counts.
    pub(super) distinct: i64,
    heap_bytes: usize,
}

fn hash_entry<V: AccumulatorValue>((value, _): &(V, i64)) -> u64 {
    FixedState::default().hash_one(value.as_view())
}

#[inline]
fn estimate_entry_bytes<V: AccumulatorValue>(value: &V) -> usize {
    // A hash table is between half and seven eighths full.
    value.heap_bytes() + size_of::<(V, i64)>() * 3 / 2
}

impl<V: AccumulatorValue> DistinctCountState<V> {
    /// The number of rows with this value.
    pub fn count_occurrences(&self, value: V::View<'_>) -> i64 {
        let hash = FixedState::default().hash_one(value);
        self.counts.find(hash, |(stored, _)| stored.equals(value)).map_or(0, |(_, count)| *count)
    }

    #[inline(never)]
    pub fn add(&mut self, value: V::View<'_>, count_change: i64) {
        let hash = FixedState::default().hash_one(value);
        let mut previous_count = 0;

        match self.counts.find_entry(hash, |(stored, _)| stored.equals(value)) {
            Ok(mut entry) => {
                let (_, count) = entry.get_mut();
                previous_count = *count;
                *count += count_change;
                if *count == 0 {
                    let ((removed, _), _) = entry.remove();
                    self.heap_bytes -= estimate_entry_bytes(&removed);
                }
            }
            Err(absent) => {
                let value = V::from_view(value);
                self.heap_bytes += estimate_entry_bytes(&value);
                absent.into_table().insert_unique(hash, (value, count_change), hash_entry);
            }
        }

        // This adds 1 if the value got its first row, and subtracts 1 if it lost its last one.
        self.distinct += i64::from(previous_count + count_change > 0) - i64::from(previous_count > 0);
        if self.counts.is_empty() {
            // Free the empty table's memory.
            self.counts = HashTable::new();
        }
    }
}

impl<V: AccumulatorValue> AccumulatorState for DistinctCountState<V> {
    const SUBTRACTS: bool = true;

    fn merge(&mut self, other: &Self) -> Result<()> {
        // Values come in the order of their hashes, and would cluster in a smaller table.
        self.counts.reserve(other.counts.len().saturating_sub(self.counts.len()), hash_entry);
        other.counts.iter().for_each(|(value, count)| self.add(value.as_view(), *count));
        Ok(())
    }

    fn subtract(&mut self, other: &Self) {
        other.counts.iter().for_each(|(value, count)| self.add(value.as_view(), -count));
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.counts.len() as u32).to_le_bytes());
        for (value, count) in &self.counts {
            value.encode(out);
            out.extend_from_slice(&count.to_le_bytes());
        }
    }

    fn decode(input: &mut &[u8]) -> Result<Self> {
        let len = u32::from_le_bytes(read_bytes(input)?) as usize;
        let mut state = Self::default();
        // An entry takes at least 8 bytes, which limits the allocation if the length is corrupt.
        state.counts.reserve(len.min(input.len() / 8), hash_entry);
        for _ in 0..len {
            let value = V::decode(input)?;
            state.add(value.as_view(), i64::from_le_bytes(read_bytes(input)?));
        }
        Ok(state)
    }

    fn heap_bytes(&self) -> usize {
        self.heap_bytes
    }
}

impl<V: AccumulatorValue> AccumulatorKind for DistinctCountAccumulator<V> {
    type Cell = DistinctCountState<V>;

    fn update(&self, cells: &mut [Self::Cell], arg: Option<&ArrayRef>, rows: &AccumulatorRows<'_>) -> Result<isize> {
        // Lookups in a large table miss the CPU cache, so prefetch the entries of all rows. The first row's group
        // serves as a sample of the table sizes.
        if rows.groups.first().is_some_and(|group| cells[*group as usize].counts.len() > CACHED_MAX) {
            V::for_each_value(require_argument(arg)?, |row, value| {
                let hash = FixedState::default().hash_one(value);
                cells[rows.groups[row] as usize].counts.iter_hash(hash).take(1).for_each(|entry| prefetch(entry));
            })?;
        }

        let mut heap_growth = 0;
        V::for_each_value(require_argument(arg)?, |row, value| {
            if rows.is_selected(row) {
                let state = &mut cells[rows.groups[row] as usize];
                let bytes_before = state.heap_bytes as isize;
                state.add(value, i64::from(rows.sign(row)));
                heap_growth += state.heap_bytes as isize - bytes_before;
            }
        })?;
        Ok(heap_growth)
    }

    fn build_results(&self, cells: &mut dyn Iterator<Item = &Self::Cell>) -> Result<ArrayRef> {
        Ok(Arc::new(Int64Array::from(cells.map(|state| state.distinct).collect::<Vec<i64>>())))
    }
}
