//! The aggregates of a window that moves over slices, at a cost per window that does not depend on the number of slices.
//!
//! The window's slices are divided at a pivot. Newer slices are merged into one running total as they enter. Older
//! slices are given once, and then only leave, in a way that depends on the aggregate ([`SlideMethod`]). A result
//! depends only on the slices and the pivot, so floating-point sums are the same after a restart.

use super::{Accumulator, GroupAccumulators, keeps_values};
use crate::error::Result;
use crate::keys::RowSelection;
use ef_proto::plan::{AggregateCall, AggregateFunction as F};

const NONE: u32 = u32::MAX;

/// Which states a merge combines: that of the other accumulator's group `from.at(i)` goes into group `to[i]`.
#[derive(Clone, Copy)]
pub(super) struct MergedCells<'a> {
    pub to: &'a [u32],
    pub from: RowSelection<'a>,
    /// Whether an earlier merge is undone.
    pub subtracts: bool,
}

impl<'a> MergedCells<'a> {
    fn all(to: &'a [u32]) -> MergedCells<'a> {
        MergedCells { to, from: RowSelection::All(to.len()), subtracts: false }
    }

    fn some(to: &'a [u32], from: &'a [u32]) -> MergedCells<'a> {
        MergedCells { to, from: RowSelection::Some(from), subtracts: false }
    }
}

/// How an aggregate follows a window when its oldest slice leaves.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SlideMethod {
    /// A multiset subtracts the slice.
    Subtract,
    /// A state of fixed size is kept for each suffix of the older slices.
    Suffixes,
    /// Any other state is merged again from all slices.
    MergeAgain,
}

fn slide_method(of: &AggregateCall) -> SlideMethod {
    match of.function {
        _ if keeps_values(of) => SlideMethod::Subtract,
        F::ArrayAgg | F::Own | F::MlCounts | F::BitmapBuild | F::BitmapOr | F::BitmapAnd | F::BitmapXor => {
            SlideMethod::MergeAgain
        }
        _ => SlideMethod::Suffixes,
    }
}

/// The accumulators of a HOP or CUMULATE window, for each key. Slices name their groups' keys in `keys`.
pub struct SlidingAccumulators {
    methods: Vec<SlideMethod>,
    /// The whole window. Without older slices it is the running total; otherwise [`Self::window`] completes it.
    total: GroupAccumulators,
    newer: GroupAccumulators,
    /// For each key of each older slice, the aggregate from that slice up to the pivot.
    suffixes: GroupAccumulators,
    /// For each key, the suffix that starts at its oldest slice.
    oldest: Vec<u32>,
    /// For each suffix, the next shorter one of the same key.
    shorter: Vec<u32>,
}

impl SlidingAccumulators {
    pub fn new(aggregates: &[AggregateCall]) -> Result<SlidingAccumulators> {
        let new = || GroupAccumulators::new(aggregates, false);
        let methods = aggregates.iter().map(slide_method).collect();
        Ok(Self { methods, total: new()?, newer: new()?, suffixes: new()?, oldest: Vec::new(), shorter: Vec::new() })
    }

    /// Removes all slices.
    pub fn clear(&mut self) {
        [&mut self.total, &mut self.newer, &mut self.suffixes].into_iter().for_each(GroupAccumulators::clear);
        self.oldest.clear();
        self.shorter.clear();
    }

    pub fn resize(&mut self, keys: usize) {
        self.total.resize(keys);
        self.oldest.resize(keys, NONE);
    }

    fn has_older(&self) -> bool {
        !self.shorter.is_empty()
    }

    /// Adds a slice before the pivot. These come first, from the newest to the oldest.
    pub fn push_older(&mut self, keys: &[u32], slice: &GroupAccumulators) -> Result<()> {
        let first = self.shorter.len() as u32;
        let added: Vec<u32> = (first..first + keys.len() as u32).collect();
        for (key, suffix) in keys.iter().zip(&added) {
            self.shorter.push(std::mem::replace(&mut self.oldest[*key as usize], *suffix));
        }

        for (call, method) in self.methods.iter().enumerate() {
            if *method != SlideMethod::MergeAgain {
                self.total.at(call).merge(MergedCells::all(keys), slice.list[call].1.as_ref())?;
            }
            if *method == SlideMethod::Suffixes {
                self.suffixes.at(call).resize(self.shorter.len());
                self.suffixes.at(call).merge(MergedCells::some(&added, keys), self.total.at(call))?;
            }
        }
        Ok(())
    }

    /// Adds a slice after the pivot, in time order.
    pub fn push_newer(&mut self, keys: &[u32], slice: &GroupAccumulators) -> Result<()> {
        let has_older = self.has_older();
        for (call, method) in self.methods.iter().enumerate() {
            let into = match method {
                SlideMethod::MergeAgain if has_older => continue,
                SlideMethod::Suffixes if has_older => self.newer.at(call),
                _ => self.total.at(call),
            };
            into.resize(self.oldest.len());
            into.merge(MergedCells::all(keys), slice.list[call].1.as_ref())?;
        }
        Ok(())
    }

    /// Removes the oldest slice, which must be before the pivot.
    pub fn pop_older(&mut self, keys: &[u32], slice: &GroupAccumulators) -> Result<()> {
        for key in keys {
            let oldest = &mut self.oldest[*key as usize];
            *oldest = self.shorter[*oldest as usize];
        }
        for (call, _) in self.methods.iter().enumerate().filter(|(_, method)| **method == SlideMethod::Subtract) {
            let cells = MergedCells { subtracts: true, ..MergedCells::all(keys) };
            self.total.at(call).merge(cells, slice.list[call].1.as_ref())?;
        }
        Ok(())
    }

    /// Merges all of the window's slices, in time order, for the aggregates that cannot slide.
    pub fn merge_again(&mut self, slices: &mut dyn Iterator<Item = (&[u32], &GroupAccumulators)>) -> Result<()> {
        let calls = || (0..self.methods.len()).filter(|call| self.methods[*call] == SlideMethod::MergeAgain);
        if !self.has_older() || calls().next().is_none() {
            return Ok(());
        }
        calls().for_each(|call| self.total.at(call).clear());
        self.total.resize(self.oldest.len());
        for (keys, slice) in slices {
            calls()
                .try_for_each(|call| self.total.at(call).merge(MergedCells::all(keys), slice.list[call].1.as_ref()))?;
        }
        Ok(())
    }

    /// The accumulators of the whole window, which are valid for these keys.
    pub fn window(&mut self, keys: &[u32]) -> Result<&GroupAccumulators> {
        if self.has_older() {
            let older: Vec<u32> = keys.iter().copied().filter(|key| self.oldest[*key as usize] != NONE).collect();
            let suffixes: Vec<u32> = older.iter().map(|key| self.oldest[*key as usize]).collect();
            for (call, _) in self.methods.iter().enumerate().filter(|(_, method)| **method == SlideMethod::Suffixes) {
                let total = self.total.at(call);
                let newer = self.newer.at(call);
                total.clear();
                total.resize(self.oldest.len());
                newer.resize(self.oldest.len());
                total.merge(MergedCells::some(&older, &suffixes), self.suffixes.at(call))?;
                total.merge(MergedCells::some(keys, keys), newer)?;
            }
        }
        Ok(&self.total)
    }

    /// The result of the last call of [`Self::window`].
    pub fn last_window(&self) -> &GroupAccumulators {
        &self.total
    }

    pub fn memory_bytes(&self) -> usize {
        let accumulators = [&self.total, &self.newer, &self.suffixes].map(GroupAccumulators::memory_bytes);
        accumulators.iter().sum::<usize>() + 4 * (self.oldest.capacity() + self.shorter.capacity())
    }
}

impl GroupAccumulators {
    fn at(&mut self, call: usize) -> &mut dyn Accumulator {
        self.list[call].1.as_mut()
    }
}
