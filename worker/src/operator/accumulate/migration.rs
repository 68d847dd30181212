//! Migrates accumulator state written for one list of aggregates to another list. The state of aggregates in both lists
//! is copied unchanged.
//!
//! A group's stored state is the concatenation of its aggregates' states, without lengths. So each old state is
//! decoded, into an accumulator with a single group, to find where it ends.

use super::split_sets::{AGGREGATE_INDEX_BYTES, allow_split_sets};
use super::{Accumulator, create_accumulator};
use crate::error::{Error, ErrorCode, Result};
use crate::state::HAS_DISK_STORES;
use ef_proto::plan::AggregateCall;

const ONLY_GROUP: u32 = 0;

/// Rewrites accumulator state from one list of aggregates to another, when a job's SQL is changed.
pub struct AccumulatorMigration {
    /// One accumulator for each old aggregate. They decode the old state only to find its length.
    old_accumulators: Vec<Box<dyn Accumulator>>,
    /// For each of the old aggregates, where its encoded state ends within the group that is being migrated.
    old_state_ends: Vec<usize>,
    /// For each new aggregate, where its state comes from.
    sources: Vec<MigratedStateSource>,
}

/// Where an aggregate gets its state when a job's SQL is changed: from an aggregate of the previous revision, or from
/// scratch.
enum MigratedStateSource {
    /// The state is copied from the old aggregate with this index.
    Inherited(usize),
    /// The aggregate is new and starts from this encoded empty state.
    Fresh(Vec<u8>),
}

fn create_single_group_accumulator(call: &AggregateCall, retracting: bool) -> Result<Box<dyn Accumulator>> {
    let mut accumulator = create_accumulator(call, retracting)?;
    if HAS_DISK_STORES {
        // Only summaries are decoded here, and they do not depend on the index.
        let aggregate_index = 0;
        allow_split_sets(&mut accumulator, aggregate_index, retracting);
    }
    accumulator.resize(1);
    Ok(accumulator)
}

impl AccumulatorMigration {
    /// Creates the migration. For each new aggregate, `origins` has the number of the old one, counted from 1, or 0 if
    /// there is none; see [`ef_proto::plan::StateInheritance`].
    pub fn new(
        old_calls: &[AggregateCall],
        new_calls: &[AggregateCall],
        origins: &[usize],
        retracting: bool,
    ) -> Result<AccumulatorMigration> {
        let mut sources = Vec::new();
        for (call, origin) in new_calls.iter().zip(origins) {
            let old_index = origin.checked_sub(1);
            match old_index {
                Some(index) if index < old_calls.len() => sources.push(MigratedStateSource::Inherited(index)),
                Some(_) => {
                    return Err(Error::new(
                        ErrorCode::Internal,
                        "the state inherited from the previous revision of the job lacks an aggregate",
                    ));
                }
                None => {
                    let mut empty_state = Vec::new();
                    create_single_group_accumulator(call, retracting)?.encode(ONLY_GROUP, &mut empty_state);
                    sources.push(MigratedStateSource::Fresh(empty_state));
                }
            }
        }

        let old_accumulators =
            old_calls.iter().map(|call| create_single_group_accumulator(call, retracting)).collect::<Result<_>>()?;
        Ok(AccumulatorMigration { old_accumulators, old_state_ends: Vec::new(), sources })
    }

    /// Updates the aggregate's index in the key suffix of a split set's entry. Returns false if the aggregate was
    /// removed. No two new aggregates inherit from the same old one.
    pub fn renumber_set_entry(&self, suffix: &mut [u8]) -> Result<bool> {
        let index_bytes = suffix
            .first_chunk_mut::<AGGREGATE_INDEX_BYTES>()
            .ok_or_else(|| Error::corrupt("a key of an aggregate's values is cut short"))?;
        let old_index = usize::from(u16::from_be_bytes(*index_bytes));

        let new_index = self
            .sources
            .iter()
            .position(|source| matches!(source, MigratedStateSource::Inherited(index) if *index == old_index));
        if let Some(new_index) = new_index {
            *index_bytes = (new_index as u16).to_be_bytes();
        }
        Ok(new_index.is_some())
    }

    /// Reads one group's old state from `input` and appends the migrated state to `out`.
    pub fn migrate_group_state(&mut self, input: &mut &[u8], out: &mut Vec<u8>) -> Result<()> {
        let old_state = *input;
        self.old_state_ends.clear();
        for accumulator in &mut self.old_accumulators {
            accumulator.reset(ONLY_GROUP);
            accumulator.merge_encoded_state(ONLY_GROUP, input)?;
            self.old_state_ends.push(old_state.len() - input.len());
        }

        for source in &self.sources {
            match source {
                MigratedStateSource::Inherited(index) => {
                    let start = if *index == 0 { 0 } else { self.old_state_ends[index - 1] };
                    out.extend_from_slice(&old_state[start..self.old_state_ends[*index]]);
                }
                MigratedStateSource::Fresh(empty_state) => out.extend_from_slice(empty_state),
            }
        }
        Ok(())
    }
}
