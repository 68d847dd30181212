//! The aggregates of a window that slides over slices (consecutive time spans), at a cost per window that does not
//! depend on the number of slices. This is the "two stacks" algorithm.
//!
//! A time called the pivot divides the slices, as in `a b c | d e`. The newer ones are merged into a running total,
//! `de`. For the older ones, each suffix is precomputed: `c`, `bc`, `abc`. The window is `abc + de`, and the next one
//! is `bc + def`, so nothing has to be subtracted. Aggregates with large states use another [`SlideMethod`].
//!
//! A result depends only on the slices and the pivot, so floating-point sums are the same after a restart.

use super::{Accumulator, GroupAccumulators, keeps_distinct_values};
use crate::error::Result;
use crate::keys::RowSelection;
use ef_proto::plan::{AggregateCall, AggregateFunction as F};

/// Ends a key's list of suffixes: the key is in no further slice before the pivot.
const NO_SUFFIX: u32 = u32::MAX;

/// Which states a merge combines: the other accumulator's i-th source group goes into the i-th target group.
#[derive(Clone, Copy)]
pub(super) struct MergedCells<'a> {
    pub target_groups: &'a [u32],
    pub source_groups: RowSelection<'a>,
    /// Whether an earlier merge is undone.
    pub subtracts: bool,
}

impl<'a> MergedCells<'a> {
    fn from_all_groups(to: &'a [u32]) -> MergedCells<'a> {
        MergedCells { target_groups: to, source_groups: RowSelection::All(to.len()), subtracts: false }
    }

    fn from_selected_groups(to: &'a [u32], from: &'a [u32]) -> MergedCells<'a> {
        MergedCells { target_groups: to, source_groups: RowSelection::Some(from), subtracts: false }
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

fn choose_slide_method(call: &AggregateCall) -> SlideMethod {
    match call.function {
        _ if keeps_distinct_values(call) => SlideMethod::Subtract,
        F::ArrayAgg | F::Own | F::MlCounts | F::BitmapBuild | F::BitmapOr | F::BitmapAnd | F::BitmapXor => {
            SlideMethod::MergeAgain
        }
        _ => SlideMethod::Suffixes,
    }
}

/// The indexes of the aggregate calls that slide by this method.
fn find_calls_with_method(methods: &[SlideMethod], method: SlideMethod) -> impl Iterator<Item = usize> {
    (0..methods.len()).filter(move |call| methods[*call] == method)
}

/// The accumulators of a HOP or CUMULATE window, for each key. A slice numbers its keys in its own way, so it is passed
/// with `keys`, which maps those numbers to the key indexes used here.
pub struct SlidingAccumulators {
    methods: Vec<SlideMethod>,
    /// The whole window. Without older slices it is the running total; otherwise [`Self::compute_window`] completes it.
    total: GroupAccumulators,
    /// The running total of the slices after the pivot, while there are older ones.
    newer: GroupAccumulators,
    /// For each key of each older slice, the aggregate from that slice up to the pivot.
    suffixes: GroupAccumulators,
    /// For each key, the suffix that starts at its oldest slice.
    longest_suffix: Vec<u32>,
    /// For each suffix, the next shorter one of the same key.
    next_suffix: Vec<u32>,
}

impl SlidingAccumulators {
    pub fn new(aggregates: &[AggregateCall]) -> Result<SlidingAccumulators> {
        let retracting = false;
        Ok(SlidingAccumulators {
            methods: aggregates.iter().map(choose_slide_method).collect(),
            total: GroupAccumulators::new(aggregates, retracting)?,
            newer: GroupAccumulators::new(aggregates, retracting)?,
            suffixes: GroupAccumulators::new(aggregates, retracting)?,
            longest_suffix: Vec::new(),
            next_suffix: Vec::new(),
        })
    }

    /// Removes all slices.
    pub fn clear(&mut self) {
        self.total.clear();
        self.newer.clear();
        self.suffixes.clear();
        self.longest_suffix.clear();
        self.next_suffix.clear();
    }

    pub fn resize(&mut self, keys: usize) {
        self.total.resize(keys);
        self.longest_suffix.resize(keys, NO_SUFFIX);
    }

    fn has_older_slices(&self) -> bool {
        !self.next_suffix.is_empty()
    }

    /// Adds a slice before the pivot. These come first, from the newest to the oldest.
    pub fn add_slice_before_pivot(&mut self, keys: &[u32], slice: &GroupAccumulators) -> Result<()> {
        // Each key of the slice gets a new suffix, at the head of its linked list.
        let first_suffix = self.next_suffix.len() as u32;
        let new_suffixes: Vec<u32> = (first_suffix..first_suffix + keys.len() as u32).collect();
        for (key, suffix) in keys.iter().zip(&new_suffixes) {
            let shorter_suffix = std::mem::replace(&mut self.longest_suffix[*key as usize], *suffix);
            self.next_suffix.push(shorter_suffix);
        }

        for (call, method) in self.methods.iter().enumerate() {
            if *method != SlideMethod::MergeAgain {
                self.total.accumulator_mut(call).merge(MergedCells::from_all_groups(keys), slice.accumulator(call))?;
            }
            // `total` now covers this slice up to the pivot, so the new suffixes are copies of it.
            if *method == SlideMethod::Suffixes {
                self.suffixes.accumulator_mut(call).resize(self.next_suffix.len());
                self.suffixes
                    .accumulator_mut(call)
                    .merge(MergedCells::from_selected_groups(&new_suffixes, keys), self.total.accumulator_mut(call))?;
            }
        }
        Ok(())
    }

    /// Adds a slice after the pivot, in time order.
    pub fn add_slice_after_pivot(&mut self, keys: &[u32], slice: &GroupAccumulators) -> Result<()> {
        let has_older_slices = self.has_older_slices();
        for (call, method) in self.methods.iter().enumerate() {
            let target = match method {
                // Left to `recompute_non_sliding_aggregates`.
                SlideMethod::MergeAgain if has_older_slices => continue,
                SlideMethod::Suffixes if has_older_slices => self.newer.accumulator_mut(call),
                _ => self.total.accumulator_mut(call),
            };
            target.resize(self.longest_suffix.len());
            target.merge(MergedCells::from_all_groups(keys), slice.accumulator(call))?;
        }
        Ok(())
    }

    /// Removes the oldest slice, which must be before the pivot.
    pub fn remove_oldest_slice(&mut self, keys: &[u32], slice: &GroupAccumulators) -> Result<()> {
        for key in keys {
            let longest_suffix = &mut self.longest_suffix[*key as usize];
            *longest_suffix = self.next_suffix[*longest_suffix as usize];
        }

        for call in find_calls_with_method(&self.methods, SlideMethod::Subtract) {
            let cells = MergedCells { subtracts: true, ..MergedCells::from_all_groups(keys) };
            self.total.accumulator_mut(call).merge(cells, slice.accumulator(call))?;
        }
        Ok(())
    }

    /// Merges all of the window's slices, in time order, for the aggregates that cannot slide.
    pub fn recompute_non_sliding_aggregates(
        &mut self,
        slices: &mut dyn Iterator<Item = (&[u32], &GroupAccumulators)>,
    ) -> Result<()> {
        // Without older slices, none has been removed, so the running total is still right.
        if !self.has_older_slices() || !self.methods.contains(&SlideMethod::MergeAgain) {
            return Ok(());
        }

        for call in find_calls_with_method(&self.methods, SlideMethod::MergeAgain) {
            self.total.accumulator_mut(call).clear();
        }
        self.total.resize(self.longest_suffix.len());

        for (keys, slice) in slices {
            for call in find_calls_with_method(&self.methods, SlideMethod::MergeAgain) {
                self.total.accumulator_mut(call).merge(MergedCells::from_all_groups(keys), slice.accumulator(call))?;
            }
        }
        Ok(())
    }

    /// The accumulators of the whole window, which are valid for these keys.
    pub fn compute_window(&mut self, keys: &[u32]) -> Result<&GroupAccumulators> {
        if !self.has_older_slices() {
            return Ok(&self.total);
        }

        let key_count = self.longest_suffix.len();
        let older_keys: Vec<u32> =
            keys.iter().copied().filter(|key| self.longest_suffix[*key as usize] != NO_SUFFIX).collect();
        let suffixes: Vec<u32> = older_keys.iter().map(|key| self.longest_suffix[*key as usize]).collect();

        for call in find_calls_with_method(&self.methods, SlideMethod::Suffixes) {
            let total = self.total.accumulator_mut(call);
            let newer = self.newer.accumulator_mut(call);
            total.clear();
            total.resize(key_count);
            newer.resize(key_count);

            // A key's window is its longest suffix of the older slices, plus the total of the newer ones.
            total.merge(MergedCells::from_selected_groups(&older_keys, &suffixes), self.suffixes.accumulator(call))?;
            total.merge(MergedCells::from_selected_groups(keys, keys), newer)?;
        }
        Ok(&self.total)
    }

    /// The result of the last call of [`Self::compute_window`].
    pub fn last_computed_window(&self) -> &GroupAccumulators {
        &self.total
    }

    pub fn memory_bytes(&self) -> usize {
        let accumulators = [&self.total, &self.newer, &self.suffixes].map(GroupAccumulators::memory_bytes);
        accumulators.iter().sum::<usize>()
            + size_of::<u32>() * (self.longest_suffix.capacity() + self.next_suffix.capacity())
    }
}

impl GroupAccumulators {
    fn accumulator(&self, call: usize) -> &dyn Accumulator {
        self.aggregates[call].accumulator.as_ref()
    }

    fn accumulator_mut(&mut self, call: usize) -> &mut dyn Accumulator {
        self.aggregates[call].accumulator.as_mut()
    }
}
