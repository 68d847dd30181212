//! Gives the accumulators of a GROUP BY access to the store for their large sets of values, which are "split" into
//! child entries. The entries are always written before the groups' values, which summarize them.

use super::values::GroupAggregateValues;
use crate::error::Result;
use crate::operator::accumulate::{GroupAccumulators, SetStore, SplitPolicy};
use crate::operator::state::{AnyKeyedState, KeyedState};
use crate::state::KeyedStateStore;

/// Checkpoints split no sets of a smaller state: it is quickly rewritten, and stays readable by earlier releases.
const SMALL_STATE_BYTES: usize = 8 << 20;

/// The state of a GROUP BY and its store, for the duration of one call.
pub struct StoredSets<'a> {
    pub state: &'a mut KeyedState<GroupAggregateValues>,
    pub store: &'a mut dyn KeyedStateStore,
    pub memory_share: usize,
}

impl StoredSets<'_> {
    pub fn finish_updates(mut self) -> Result<()> {
        self.call_accumulators(|accumulators, _, store| accumulators.finish_set_updates(store))
    }

    pub fn write_for_checkpoint(self) -> Result<()> {
        let is_small = self.state.memory_bytes() < SMALL_STATE_BYTES.min(self.memory_share / 4);
        self.write_sets(if is_small { SplitPolicy::Never } else { SplitPolicy::StableOrHuge })
    }

    pub fn write_for_spill(self) -> Result<()> {
        self.write_sets(SplitPolicy::Always)
    }

    fn write_sets(mut self, policy: SplitPolicy) -> Result<()> {
        let written_groups = self.call_accumulators(|accumulators, state, store| {
            // A spill also splits unchanged sets, which their next row would otherwise load whole.
            let groups = (0..state.keys().slot_bound() as u32)
                .filter(|group| state.has_value(*group) && (policy == SplitPolicy::Always || state.is_dirty(*group)));
            accumulators.write_split_sets(groups, policy, store)
        })?;

        for group in written_groups {
            self.state.values.mark_as_parent(group);
            self.state.mark_dirty(group);
        }
        Ok(())
    }

    /// Makes all sets whole, after a memory store has restored what a disk store wrote.
    pub fn load_whole_sets(mut self) -> Result<()> {
        self.call_accumulators(|accumulators, state, store| {
            (0..state.keys().slot_bound() as u32).try_for_each(|group| accumulators.load_whole_sets(group, store))
        })?;

        self.state.values.is_parent = Vec::new();
        self.state.values.has_split_sets = false;
        self.state.values.has_set_gaps = false;
        Ok(())
    }

    /// Takes the accumulators out of the state during the call, so that they can read its keys.
    fn call_accumulators<T>(
        &mut self,
        call: impl FnOnce(&mut GroupAccumulators, &KeyedState<GroupAggregateValues>, &mut SetStore<'_>) -> T,
    ) -> T {
        let mut accumulators = std::mem::take(&mut self.state.values.accumulators);
        let mut store =
            SetStore { entries: self.store, keys: self.state.keys(), memory_share: self.memory_share, has_gaps: false };
        let result = call(&mut accumulators, self.state, &mut store);
        self.state.values.has_set_gaps |= store.has_gaps;
        self.state.values.accumulators = accumulators;
        result
    }
}
