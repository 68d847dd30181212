//! COUNT(DISTINCT x): a hash table of the values, and a running count. The encoded state is that of a multiset (`bags`).

use super::AccumulatorRows;
use super::kinds::{AccumulatorKind, needed};
use super::numbers::AccumulatorState;
use super::value_types::{AccumulatorValue, take};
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
pub struct DistinctCountAccumulator<L>(pub PhantomData<L>);

/// One group's distinct values, each with the number of rows that have it.
#[derive(Clone, Default)]
pub struct DistinctCountState<L> {
    /// A negative count means that a retraction arrived before its row. Zero counts are removed.
    counts: HashTable<(L, i64)>,
    /// The number of positive counts.
    distinct: i64,
    heap: usize,
}

fn hash<L: AccumulatorValue>(entry: &(L, i64)) -> u64 {
    FixedState::default().hash_one(entry.0.view())
}

impl<L: AccumulatorValue> DistinctCountState<L> {
    /// The number of rows with this value.
    pub fn count(&self, value: L::View<'_>) -> i64 {
        self.counts.find(FixedState::default().hash_one(value), |(known, _)| known.equals(value)).map_or(0, |(_, n)| *n)
    }

    #[inline(never)]
    pub fn add(&mut self, value: L::View<'_>, n: i64) {
        // A hash table is between half and seven eighths full.
        let bytes = |value: &L| value.heap_bytes() + size_of::<(L, i64)>() * 3 / 2;
        let hashed = FixedState::default().hash_one(value);
        let mut before = 0;

        match self.counts.find_entry(hashed, |(known, _)| known.equals(value)) {
            Ok(mut entry) => {
                before = entry.get().1;
                entry.get_mut().1 += n;
                if before + n == 0 {
                    self.heap -= bytes(&entry.remove().0.0);
                }
            }
            Err(absent) => {
                let value = L::own(value);
                self.heap += bytes(&value);
                absent.into_table().insert_unique(hashed, (value, n), hash);
            }
        }

        self.distinct += i64::from(before + n > 0) - i64::from(before > 0);
        if self.counts.is_empty() {
            self.counts = HashTable::new();
        }
    }
}

impl<L: AccumulatorValue> AccumulatorState for DistinctCountState<L> {
    const SUBTRACTS: bool = true;

    fn merge(&mut self, other: &Self) -> Result<()> {
        // Values come in the order of their hashes, and would cluster in a smaller table.
        self.counts.reserve(other.counts.len().saturating_sub(self.counts.len()), hash);
        other.counts.iter().for_each(|(value, n)| self.add(value.view(), *n));
        Ok(())
    }

    fn subtract(&mut self, other: &Self) {
        other.counts.iter().for_each(|(value, n)| self.add(value.view(), -n));
    }

    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.counts.len() as u32).to_le_bytes());
        for (value, n) in &self.counts {
            value.put(out);
            out.extend_from_slice(&n.to_le_bytes());
        }
    }

    fn get(input: &mut &[u8]) -> Result<Self> {
        let len = u32::from_le_bytes(take(input)?) as usize;
        let mut state = Self::default();
        state.counts.reserve(len.min(input.len() / 8), hash);
        for _ in 0..len {
            let value = L::get(input)?;
            state.add(value.view(), i64::from_le_bytes(take(input)?));
        }
        Ok(state)
    }

    fn heap_bytes(&self) -> usize {
        self.heap
    }
}

impl<L: AccumulatorValue> AccumulatorKind for DistinctCountAccumulator<L> {
    type Cell = DistinctCountState<L>;

    fn update(&self, cells: &mut [Self::Cell], arg: Option<&ArrayRef>, rows: &AccumulatorRows<'_>) -> Result<isize> {
        // Adding a value to a large table waits for memory, so all of the batch's entries are requested first.
        if rows.groups.first().is_some_and(|group| cells[*group as usize].counts.len() > CACHED_MAX) {
            L::read(needed(arg)?, |i, value| {
                let hash = FixedState::default().hash_one(value);
                cells[rows.groups[i] as usize].counts.iter_hash(hash).take(1).for_each(|entry| prefetch(entry));
            })?;
        }

        let mut added = 0;
        L::read(needed(arg)?, |i, value| {
            if rows.counts(i) {
                let state = &mut cells[rows.groups[i] as usize];
                let before = state.heap as isize;
                state.add(value, rows.signs.map_or(1, |signs| i64::from(signs[i])));
                added += state.heap as isize - before;
            }
        })?;
        Ok(added)
    }

    fn finish(&self, cells: &mut dyn Iterator<Item = &Self::Cell>) -> Result<ArrayRef> {
        Ok(Arc::new(Int64Array::from(cells.map(|state| state.distinct).collect::<Vec<i64>>())))
    }
}
