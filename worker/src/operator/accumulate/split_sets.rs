//! Large sets of values in a GROUP BY with a disk store: those of DISTINCT aggregates, and of MIN and MAX with
//! retractions. A small set is "whole": it is part of its group's value. A large one is "split": the group's value has
//! only a summary that yields the result, and the set's values are child entries, which are read and written singly.
//!
//! `column` decides which sets are split, `set` caches one set's entries, and `entries` states their bytes.

mod column;
mod entries;
mod gaps;
mod rules;
mod set;
mod summary;
mod whole;

pub use column::SetStore;
pub use entries::AGGREGATE_INDEX_BYTES;
pub use rules::SplitPolicy;

use super::extreme_by::ExtremeByAccumulator;
use super::nested::NestedValueAccumulator;
use super::{Accumulator, GroupAccumulators};
use crate::error::Result;
use crate::operator::inline_bytes::InlineBytes;
use crate::operator::store_keys::SortedStoreKeys;
use column::{AnySetColumn, SetColumn};
use std::any::Any;

impl GroupAccumulators {
    /// Lets the accumulators, which must be empty, hold split sets. Returns whether any of them has sets.
    pub fn allow_split_sets(&mut self, retracting: bool) -> bool {
        for (aggregate, index) in self.aggregates.iter_mut().zip(0..=u16::MAX) {
            allow_split_sets(&mut aggregate.accumulator, index, retracting);
        }
        self.iter_set_columns().next().is_some()
    }

    /// Reads what the split sets need after [`Self::update`]. Their results are not valid until then.
    pub fn finish_set_updates(&mut self, store: &mut SetStore<'_>) -> Result<()> {
        self.iter_set_columns().try_for_each(|column| column.finish_updates(store))
    }

    /// Splits the large sets of these groups, and writes the changes of their split sets. Returns the groups that had
    /// entries to write; their encoded state has changed.
    pub fn write_split_sets(
        &mut self,
        groups: impl Iterator<Item = u32>,
        policy: SplitPolicy,
        store: &mut SetStore<'_>,
    ) -> Result<Vec<u32>> {
        let mut columns: Vec<_> = self.iter_set_columns().collect();
        columns.iter_mut().for_each(|column| column.set_memory_share(store.memory_share));

        let mut sorted_groups = SortedStoreKeys::default();
        for group in groups.filter(|group| columns.iter().any(|column| column.may_need_write(*group))) {
            sorted_groups.push(group, |out| store.keys.encode_child_key_prefix(group, out));
        }
        sorted_groups.sort();

        let mut written_groups = Vec::new();
        for (_, group) in sorted_groups.iter() {
            for column in &mut columns {
                if column.split_and_write(group, policy, store)? {
                    written_groups.push(group);
                }
            }
        }
        Ok(written_groups)
    }

    /// Makes all sets of a group whole, by moving their entries from the store into memory.
    pub fn load_whole_sets(&mut self, group: u32, store: &mut SetStore<'_>) -> Result<()> {
        self.iter_set_columns().try_for_each(|column| column.load_whole_set(group, store))
    }

    fn iter_set_columns(&mut self) -> impl Iterator<Item = &mut dyn AnySetColumn> {
        self.aggregates.iter_mut().filter_map(|aggregate| find_set_column(&mut aggregate.accumulator))
    }
}

/// Replaces an empty accumulator whose sets can be split with one that does so.
pub(super) fn allow_split_sets(accumulator: &mut Box<dyn Accumulator>, aggregate_index: u16, retracting: bool) {
    let accumulator = find_innermost_accumulator(accumulator);
    SetColumn::<i64>::replace_if_suitable(accumulator, aggregate_index, retracting);
    SetColumn::<i128>::replace_if_suitable(accumulator, aggregate_index, retracting);
    SetColumn::<InlineBytes>::replace_if_suitable(accumulator, aggregate_index, retracting);
}

/// Uses downcasts rather than methods of [`Accumulator`], so that a binary without disk stores has none of this code.
fn find_set_column(accumulator: &mut Box<dyn Accumulator>) -> Option<&mut dyn AnySetColumn> {
    let accumulator: &mut dyn Any = find_innermost_accumulator(accumulator).as_mut();
    if accumulator.is::<SetColumn<i64>>() {
        Some(accumulator.downcast_mut::<SetColumn<i64>>()?)
    } else if accumulator.is::<SetColumn<i128>>() {
        Some(accumulator.downcast_mut::<SetColumn<i128>>()?)
    } else {
        Some(accumulator.downcast_mut::<SetColumn<InlineBytes>>()?)
    }
}

/// Skips an accumulator that only encodes its argument as bytes for another one.
fn find_innermost_accumulator(accumulator: &mut Box<dyn Accumulator>) -> &mut Box<dyn Accumulator> {
    let outer: &dyn Any = accumulator.as_ref();
    if outer.is::<NestedValueAccumulator>() {
        let outer: &mut dyn Any = accumulator.as_mut();
        &mut outer.downcast_mut::<NestedValueAccumulator>().expect("the type was checked").inner
    } else if outer.is::<ExtremeByAccumulator>() {
        let outer: &mut dyn Any = accumulator.as_mut();
        &mut outer.downcast_mut::<ExtremeByAccumulator>().expect("the type was checked").inner
    } else {
        accumulator
    }
}
