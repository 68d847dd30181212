//! FIRST_VALUE and LAST_VALUE. Values carry a sequence number, so that merging window slices and retractions preserve
//! arrival order. Without retractions only one value is stored. A retraction removes the oldest equal value.
//!
//! Usually that value is near the front of the queue. If it is not, the group switches to lazy removal: retractions are
//! only counted, and a retracted value is removed when it reaches either end, or when most values are retracted.

use super::AccumulatorRows;
use super::distinct_count::DistinctCountState;
use super::kinds::{AccumulatorKind, require_argument};
use super::numbers::AccumulatorState;
use super::value_types::{AccumulatorValue, read_bytes};
use crate::error::Result;
use arrow_array::ArrayRef;
use ef_proto::plan::{AggregateCall, AggregateFunction as F};
use std::collections::VecDeque;

/// A value to retract is searched among this many of the oldest. Lower in tests.
const SCANNED_MAX: usize = if cfg!(test) { 3 } else { 64 };

/// The bits of the byte that starts an encoded state.
const LAST_VALUE_FLAG: u8 = 1;
const KEEPS_ALL_FLAG: u8 = 2;

const ENTRY_OVERHEAD_BYTES: usize = 40;

/// The accumulator for FIRST_VALUE and LAST_VALUE.
pub struct FirstLastAccumulator<V> {
    pub call: AggregateCall,
    pub retracting: bool,
    pub value: std::marker::PhantomData<V>,
}

/// One group's state for FIRST_VALUE or LAST_VALUE.
#[derive(Clone, Default)]
pub struct FirstLastState<V> {
    /// The values with their sequence numbers, in arrival order. Retracted values may remain, but not at either end.
    values: VecDeque<(u64, V)>,
    /// Set while retracted values are removed lazily.
    lazy_removal: Option<Box<ValueCounts<V>>>,
    heap_bytes: usize,
    is_last_value: bool,
    /// Whether all values are stored, because any of them may be retracted.
    keeps_all_values: bool,
}

/// How often each value of a group is live, and how often it is retracted but not removed yet.
#[derive(Clone, Default)]
struct ValueCounts<V> {
    live: DistinctCountState<V>,
    retracted: DistinctCountState<V>,
    /// The sum of the counts in `retracted`.
    retractions: usize,
}

/// The estimated memory of one stored value.
fn estimate_entry_bytes<V: AccumulatorValue>(value: &V) -> usize {
    value.heap_bytes() + ENTRY_OVERHEAD_BYTES
}

impl<V: AccumulatorValue> ValueCounts<V> {
    /// Whether a retraction of this value is pending. If so, the caller must remove the value.
    fn consume_pending_retraction(&mut self, value: &V) -> bool {
        let is_retracted = self.retracted.count_occurrences(value.as_view()) > 0;
        if is_retracted {
            self.retracted.add(value.as_view(), -1);
            self.retractions -= 1;
        }
        is_retracted
    }
}

impl<V: AccumulatorValue> FirstLastState<V> {
    fn push(&mut self, sequence: u64, value: V) {
        self.heap_bytes += estimate_entry_bytes(&value);
        if let Some(counts) = &mut self.lazy_removal {
            counts.live.add(value.as_view(), 1);
        }
        self.values.push_back((sequence, value));
    }

    fn remove(&mut self, index: usize) {
        if let Some((_, value)) = self.values.remove(index) {
            self.heap_bytes -= estimate_entry_bytes(&value);
        }
    }

    fn retract(&mut self, value: V::View<'_>) {
        if self.lazy_removal.is_none() {
            match self.values.iter().take(SCANNED_MAX).position(|(_, stored)| stored.equals(value)) {
                Some(index) => return self.remove(index),
                // All values were searched, so there is nothing to retract.
                None if self.values.len() <= SCANNED_MAX => return,
                None => {}
            }
        }

        // Searching further would be slow, so only count the retraction and remove the value later.
        let mut counts = self.lazy_removal.take().unwrap_or_else(|| self.count_values());
        if counts.live.count_occurrences(value) > 0 {
            counts.live.add(value, -1);
            counts.retracted.add(value, 1);
            counts.retractions += 1;
        }
        self.trim_retracted_ends(&mut counts);

        let is_sparse = counts.retractions > self.values.len() / 2;
        self.lazy_removal = Some(counts);
        if is_sparse {
            self.remove_retracted_values();
        }
    }

    fn count_values(&self) -> Box<ValueCounts<V>> {
        let mut counts: Box<ValueCounts<V>> = Box::default();
        self.values.iter().for_each(|(_, value)| counts.live.add(value.as_view(), 1));
        counts
    }

    /// Removes retracted values from both ends, where the results are read.
    #[inline]
    fn trim_retracted_ends(&mut self, counts: &mut ValueCounts<V>) {
        while let Some((_, first)) = self.values.front()
            && counts.consume_pending_retraction(first)
        {
            self.remove(0);
        }

        // Retractions apply to the oldest equal value, so they reach the last one only if no equal value is live.
        while let Some((_, last)) = self.values.back()
            && counts.live.count_occurrences(last.as_view()) == 0
            && counts.consume_pending_retraction(last)
        {
            self.remove(self.values.len() - 1);
        }
    }

    /// Removes all retracted values.
    fn remove_retracted_values(&mut self) {
        let Some(mut counts) = self.lazy_removal.take() else { return };
        self.heap_bytes = 0;
        for (sequence, value) in std::mem::take(&mut self.values) {
            if !counts.consume_pending_retraction(&value) {
                self.push(sequence, value);
            }
        }
    }

    fn without_retracted_values(&self) -> std::borrow::Cow<'_, Self> {
        let mut state = std::borrow::Cow::Borrowed(self);
        if self.lazy_removal.is_some() {
            state.to_mut().remove_retracted_values();
        }
        state
    }
}

impl<V: AccumulatorValue> AccumulatorState for FirstLastState<V> {
    fn merge(&mut self, other: &Self) -> Result<()> {
        if other.values.is_empty() {
            return Ok(());
        }

        // An empty state does not know yet which function it belongs to.
        self.is_last_value = other.is_last_value;
        self.keeps_all_values = other.keeps_all_values;
        self.remove_retracted_values();
        for (sequence, value) in &other.without_retracted_values().values {
            self.heap_bytes += estimate_entry_bytes(value);
            let index = self.values.partition_point(|(stored, _)| stored <= sequence);
            self.values.insert(index, (*sequence, value.clone()));
        }

        while !self.keeps_all_values && self.values.len() > 1 {
            self.remove(if self.is_last_value { 0 } else { self.values.len() - 1 });
        }
        Ok(())
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let state = self.without_retracted_values();
        let last_value_flag = if self.is_last_value { LAST_VALUE_FLAG } else { 0 };
        let keeps_all_flag = if self.keeps_all_values { KEEPS_ALL_FLAG } else { 0 };
        out.push(last_value_flag | keeps_all_flag);
        out.extend_from_slice(&(state.values.len() as u32).to_le_bytes());
        for (sequence, value) in &state.values {
            out.extend_from_slice(&sequence.to_le_bytes());
            value.encode(out);
        }
    }

    fn decode(input: &mut &[u8]) -> Result<Self> {
        let [flags] = read_bytes(input)?;
        let mut state = FirstLastState {
            is_last_value: flags & LAST_VALUE_FLAG != 0,
            keeps_all_values: flags & KEEPS_ALL_FLAG != 0,
            ..FirstLastState::default()
        };
        for _ in 0..u32::from_le_bytes(read_bytes(input)?) {
            state.push(u64::from_le_bytes(read_bytes(input)?), V::decode(input)?);
        }
        Ok(state)
    }

    fn heap_bytes(&self) -> usize {
        self.heap_bytes
            + self.lazy_removal.as_ref().map_or(0, |counts| counts.live.heap_bytes() + counts.retracted.heap_bytes())
    }

    fn max_sequence_number(&self) -> u64 {
        self.values.back().map_or(0, |(sequence, _)| *sequence)
    }
}

impl<V: AccumulatorValue> AccumulatorKind for FirstLastAccumulator<V> {
    type Cell = FirstLastState<V>;

    fn update(&self, cells: &mut [Self::Cell], arg: Option<&ArrayRef>, rows: &AccumulatorRows<'_>) -> Result<isize> {
        let is_last_value = self.call.function == F::LastValue;
        let mut heap_growth = 0;
        V::for_each_value(require_argument(arg)?, |row, value| {
            if !rows.is_selected(row) {
                return;
            }

            let cell = &mut cells[rows.groups[row] as usize];
            cell.is_last_value = is_last_value;
            cell.keeps_all_values = self.retracting;
            heap_growth -= cell.heap_bytes() as isize;
            if rows.sign(row) < 0 {
                cell.retract(value);
            } else if cell.values.is_empty() || self.retracting {
                cell.push(rows.sequence_number(row), V::from_view(value));
            } else if is_last_value {
                // Without retractions, the new value replaces the only stored one.
                let value = V::from_view(value);
                cell.heap_bytes = estimate_entry_bytes(&value);
                cell.values[0] = (rows.sequence_number(row), value);
            }
            heap_growth += cell.heap_bytes() as isize;
        })?;
        Ok(heap_growth)
    }

    fn build_results(&self, cells: &mut dyn Iterator<Item = &Self::Cell>) -> Result<ArrayRef> {
        let is_last_value = self.call.function == F::LastValue;
        let results = cells.map(|cell| {
            let entry = if is_last_value { cell.values.back() } else { cell.values.front() };
            entry.map(|(_, value)| value.clone())
        });
        V::build_column(&self.call.ty, results.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn retractions_in_any_order_equal_removal_from_a_list() {
        for seed in 0..200 {
            let rng = &mut SmallRng::seed_from_u64(seed);
            let (mut state, mut list) =
                (FirstLastState::<i64> { keeps_all_values: true, ..FirstLastState::default() }, Vec::new());
            for sequence in 0..400 {
                let value = rng.random_range(0..2 + seed as i64 % 30);
                if rng.random_bool(if sequence < 150 { 0.7 } else { 0.3 }) {
                    state.push(sequence, value);
                    list.push((sequence, value));
                } else {
                    state.retract(value);
                    _ = list.iter().position(|(_, kept)| *kept == value).map(|at| list.remove(at));
                }
                assert_eq!((state.values.front(), state.values.back()), (list.first(), list.last()), "seed {seed}");
                assert!(
                    state.values.len() <= 2 * list.len() && state.heap_bytes == 40 * state.values.len(),
                    "seed {seed}"
                );
                let mut bytes = Vec::new();
                state.encode(&mut bytes);
                assert_eq!(FirstLastState::<i64>::decode(&mut &bytes[..]).unwrap().values, list, "seed {seed}");
            }
        }
    }
}
