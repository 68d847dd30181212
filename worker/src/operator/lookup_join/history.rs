//! Remembers what a lookup join has found for each row of a changelog. A retraction must repeat that result exactly,
//! even if the external table has changed since. The state is keyed by the columns that identify an input row.
//!
//! State: see `KeyedEntryState`; an entry has for each copy of the input row the number of table rows (u32), and for
//! each of those its length (u32) and its values in Arrow's row format.

use super::NO_KEY;
use super::cache::LookupResultRows;
use crate::error::Result;
use crate::keys::RowSelection;
use crate::operator::batches::{select_columns, take_retraction_flags};
use crate::operator::keyed::{KeyedEntryState, KeyedStateEntry, put_bytes, take_bytes, take_u32};
use crate::operator::{OperatorContext, key_types};
use arrow_array::RecordBatch;
use ef_proto::plan::LookupJoin;
use ef_proto::schema::Schema;
use std::collections::VecDeque;

/// The estimated memory per result and per row, in addition to the data.
const OVERHEAD_BYTES: usize = 32;

/// The result for each copy of one input row, oldest first.
#[derive(Default)]
pub struct JoinedResults {
    results: VecDeque<LookupResultRows>,
    bytes: usize,
}

impl JoinedResults {
    fn push(&mut self, result: LookupResultRows) {
        self.bytes += estimate_bytes(&result);
        self.results.push_back(result);
    }

    fn pop(&mut self) -> Option<LookupResultRows> {
        self.results.pop_front().inspect(|result| self.bytes -= estimate_bytes(result))
    }
}

fn estimate_bytes(result: &LookupResultRows) -> usize {
    result.iter().map(|row| row.len() + OVERHEAD_BYTES).sum::<usize>() + OVERHEAD_BYTES
}

impl KeyedStateEntry for JoinedResults {
    const OWNER: &'static str = "a lookup join";

    fn encode_entry(&self, out: &mut Vec<u8>) {
        for result in &self.results {
            out.extend_from_slice(&(result.len() as u32).to_le_bytes());
            result.iter().for_each(|row| put_bytes(row, out));
        }
    }

    fn decode_entry(bytes: &mut &[u8]) -> Result<JoinedResults> {
        let mut joined = JoinedResults::default();
        while !bytes.is_empty() {
            joined.push((0..take_u32(bytes)?).map(|_| take_bytes(bytes)).collect::<Result<_>>()?);
        }
        Ok(joined)
    }

    fn is_empty(&self) -> bool {
        self.results.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        self.bytes
    }

    fn next_timer_ms(&self) -> Option<i64> {
        None
    }
}

/// Gives each retraction the lookup result of the row that it retracts.
pub struct LookupHistory {
    row_key: Vec<usize>,
    pub state: KeyedEntryState<JoinedResults>,
    pub unmatched_retractions: u64,
}

impl LookupHistory {
    pub fn new(plan: &LookupJoin, input: &Schema, max_parallelism: u16) -> Result<LookupHistory> {
        let state = KeyedEntryState::new(key_types(&plan.row_key, input)?, max_parallelism, plan.ttl_ms)?;
        Ok(LookupHistory { row_key: plan.row_key.clone(), state, unmatched_retractions: 0 })
    }

    /// Stores the result of each added row. `result_of_row` has each row's index in `results`. For a retraction, the
    /// stored result is appended to `results`, and its index is changed to that. A retraction of an unknown row keeps
    /// the table's current rows, as in Flink.
    pub fn record_inserts_and_resolve_retractions(
        &mut self,
        batch: &RecordBatch,
        result_of_row: &mut [u32],
        results: &mut Vec<LookupResultRows>,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        self.state.advance_ttl_clock(context.now_ms);
        let is_changelog = true;
        let is_retraction = take_retraction_flags(&mut batch.clone(), is_changelog)?;
        let keys = select_columns(batch, &self.row_key);
        let slots = self.state.find_or_load_slots(&keys, RowSelection::All(batch.num_rows()), context.store)?;

        for (row, result) in result_of_row.iter_mut().enumerate() {
            if *result == NO_KEY {
                // A NULL key never matches, so there is nothing to store.
            } else if !is_retraction[row] {
                self.state.update_entry(slots[row], |joined| joined.push(results[*result as usize].clone()));
            } else if let Some(stored) = self.state.update_entry(slots[row], JoinedResults::pop) {
                *result = results.len() as u32;
                results.push(stored);
            } else {
                self.unmatched_retractions += 1;
            }
            self.state.mark_maybe_empty(slots[row]);
        }

        self.state.remove_empty_keys();
        Ok(())
    }
}
