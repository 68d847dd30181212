//! FIRST_VALUE and LAST_VALUE. Values carry a sequence number, so that merging window slices and retractions preserve
//! arrival order. Without retractions only one value is stored. A retraction removes the oldest equal value.

use super::AccumulatorRows;
use super::distinct_count::DistinctCountState;
use super::kinds::{AccumulatorKind, needed};
use super::numbers::AccumulatorState;
use super::value_types::{AccumulatorValue, take};
use crate::error::Result;
use arrow_array::ArrayRef;
use ef_proto::plan::{AggregateCall, AggregateFunction as F};
use std::collections::VecDeque;

/// A value to retract is searched among this many of the oldest. Lower in tests.
const SCANNED_MAX: usize = if cfg!(test) { 3 } else { 64 };

/// The accumulator for FIRST_VALUE and LAST_VALUE.
pub struct FirstLastAccumulator<L> {
    pub of: AggregateCall,
    pub retracting: bool,
    pub value: std::marker::PhantomData<L>,
}

/// One group's state for FIRST_VALUE or LAST_VALUE.
#[derive(Clone, Default)]
pub struct FirstLastState<L> {
    /// The values with their sequence numbers, in arrival order. The first and the last one are never retracted.
    values: VecDeque<(u64, L)>,
    /// Set once a value to retract was not among the oldest.
    counts: Option<Box<ValueCounts<L>>>,
    heap: usize,
    last: bool,
    all: bool,
}

/// How often each value of a group is live, and how often it is retracted but not removed yet.
#[derive(Clone, Default)]
struct ValueCounts<L> {
    live: DistinctCountState<L>,
    retracted: DistinctCountState<L>,
    retractions: usize,
}

/// The estimated memory of one stored value.
fn arrival_bytes<L: AccumulatorValue>(value: &L) -> usize {
    value.heap_bytes() + 40
}

impl<L: AccumulatorValue> ValueCounts<L> {
    /// Whether a retraction of this value is pending. If so, the caller must remove the value.
    fn take_retraction(&mut self, value: &L) -> bool {
        let is_retracted = self.retracted.count(value.view()) > 0;
        if is_retracted {
            self.retracted.add(value.view(), -1);
            self.retractions -= 1;
        }
        is_retracted
    }
}

impl<L: AccumulatorValue> FirstLastState<L> {
    fn push(&mut self, sequence: u64, value: L) {
        self.heap += arrival_bytes(&value);
        self.counts.iter_mut().for_each(|counts| counts.live.add(value.view(), 1));
        self.values.push_back((sequence, value));
    }

    fn remove(&mut self, at: usize) {
        self.heap -= self.values.remove(at).map_or(0, |(_, value)| arrival_bytes(&value));
    }

    fn retract(&mut self, value: L::View<'_>) {
        if self.counts.is_none() {
            match self.values.iter().take(SCANNED_MAX).position(|(_, kept)| kept.equals(value)) {
                Some(at) => return self.remove(at),
                None if self.values.len() <= SCANNED_MAX => return,
                None => {}
            }
        }

        let mut counts = self.counts.take().unwrap_or_else(|| {
            let mut counts: Box<ValueCounts<L>> = Box::default();
            self.values.iter().for_each(|(_, value)| counts.live.add(value.view(), 1));
            counts
        });
        if counts.live.count(value) > 0 {
            counts.live.add(value, -1);
            counts.retracted.add(value, 1);
            counts.retractions += 1;
        }

        while self.values.front().is_some_and(|(_, first)| counts.take_retraction(first)) {
            self.remove(0);
        }

        let is_gone =
            |counts: &mut ValueCounts<L>, last: &L| counts.live.count(last.view()) == 0 && counts.take_retraction(last);
        while self.values.back().is_some_and(|(_, last)| is_gone(&mut counts, last)) {
            self.remove(self.values.len() - 1);
        }

        let is_sparse = counts.retractions > self.values.len() / 2;
        self.counts = Some(counts);
        if is_sparse {
            self.compact();
        }
    }

    /// Removes all retracted values.
    fn compact(&mut self) {
        let Some(mut counts) = self.counts.take() else { return };
        self.heap = 0;
        for (sequence, value) in std::mem::take(&mut self.values) {
            if !counts.take_retraction(&value) {
                self.push(sequence, value);
            }
        }
    }

    fn compacted(&self) -> std::borrow::Cow<'_, Self> {
        let mut state = std::borrow::Cow::Borrowed(self);
        if self.counts.is_some() {
            state.to_mut().compact();
        }
        state
    }
}

impl<L: AccumulatorValue> AccumulatorState for FirstLastState<L> {
    fn merge(&mut self, other: &Self) -> Result<()> {
        if other.values.is_empty() {
            return Ok(());
        }

        (self.last, self.all) = (other.last, other.all);
        self.compact();
        for (sequence, value) in &other.compacted().values {
            self.heap += arrival_bytes(value);
            self.values.insert(self.values.partition_point(|(known, _)| known <= sequence), (*sequence, value.clone()));
        }

        while !self.all && self.values.len() > 1 {
            self.remove(if self.last { 0 } else { self.values.len() - 1 });
        }
        Ok(())
    }

    fn put(&self, out: &mut Vec<u8>) {
        let state = self.compacted();
        out.push(u8::from(self.last) | u8::from(self.all) << 1);
        out.extend_from_slice(&(state.values.len() as u32).to_le_bytes());
        for (sequence, value) in &state.values {
            out.extend_from_slice(&sequence.to_le_bytes());
            value.put(out);
        }
    }

    fn get(input: &mut &[u8]) -> Result<Self> {
        let [flags] = take(input)?;
        let mut state = FirstLastState { last: flags & 1 != 0, all: flags & 2 != 0, ..FirstLastState::default() };
        for _ in 0..u32::from_le_bytes(take(input)?) {
            state.push(u64::from_le_bytes(take(input)?), L::get(input)?);
        }
        Ok(state)
    }

    fn heap_bytes(&self) -> usize {
        self.heap + self.counts.as_ref().map_or(0, |counts| counts.live.heap_bytes() + counts.retracted.heap_bytes())
    }

    fn sequence(&self) -> u64 {
        self.values.back().map_or(0, |(sequence, _)| *sequence)
    }
}

impl<L: AccumulatorValue> AccumulatorKind for FirstLastAccumulator<L> {
    type Cell = FirstLastState<L>;

    fn update(&self, cells: &mut [Self::Cell], arg: Option<&ArrayRef>, rows: &AccumulatorRows<'_>) -> Result<isize> {
        let last = self.of.function == F::LastValue;
        let mut added = 0;
        L::read(needed(arg)?, |i, value| {
            if !rows.counts(i) {
                return;
            }

            let cell = &mut cells[rows.groups[i] as usize];
            (cell.last, cell.all) = (last, self.retracting);
            added -= cell.heap_bytes() as isize;
            if rows.signs.is_some_and(|signs| signs[i] < 0) {
                cell.retract(value);
            } else if cell.values.is_empty() || self.retracting {
                cell.push(rows.sequence(i), L::own(value));
            } else if last {
                cell.values[0] = (rows.sequence(i), L::own(value));
                cell.heap = arrival_bytes(&cell.values[0].1);
            }
            added += cell.heap_bytes() as isize;
        })?;
        Ok(added)
    }

    fn finish(&self, cells: &mut dyn Iterator<Item = &Self::Cell>) -> Result<ArrayRef> {
        let last = self.of.function == F::LastValue;
        let pick =
            |cell: &Self::Cell| if last { cell.values.back() } else { cell.values.front() }.map(|(_, v)| v.clone());
        L::build(&self.of.ty, cells.map(pick).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    #[test]
    fn retractions_in_any_order_equal_removal_from_a_list() {
        for seed in 0..200 {
            let rng = &mut SmallRng::seed_from_u64(seed);
            let (mut state, mut list) = (FirstLastState::<i64> { all: true, ..FirstLastState::default() }, Vec::new());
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
                assert!(state.values.len() <= 2 * list.len() && state.heap == 40 * state.values.len(), "seed {seed}");
                let mut bytes = Vec::new();
                state.put(&mut bytes);
                assert_eq!(FirstLastState::<i64>::get(&mut &bytes[..]).unwrap().values, list, "seed {seed}");
            }
        }
    }
}
