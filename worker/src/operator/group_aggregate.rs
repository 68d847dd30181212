//! GROUP BY without a window, and SELECT DISTINCT. The output is a changelog: per input batch and key at most one +I,
//! one -U/+U pair or one -D, and nothing if the result is unchanged and no state downstream has a TTL.

mod changed;
#[cfg(test)]
mod tests;
mod values;

use super::DownstreamState;
use super::accumulate::GroupAccumulators;
use super::accumulate::sums_floats;
use super::percentiles::{ColumnFractions, PercentileFractions};
use super::state::{AnyKeyedState, KeyedState};
use super::{OperatorContext, StreamOperator, key_types};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::keys::RowSelection;
use crate::metrics::OperatorMetrics;
use crate::state::KeyedStateStore;
use arrow_array::cast::AsArray;
use arrow_array::types::Int8Type;
use arrow_array::{ArrayRef, Int8Array, RecordBatch, UInt32Array};
use arrow_schema::SchemaRef;
use changed::mark_changes;
use ef_columns::select::{concat, take};
use ef_proto::counters::Counter;
use ef_proto::plan;
use ef_proto::schema::{RowKind, Schema};
use values::GroupAggregateValues;

/// GROUP BY without a window, and SELECT DISTINCT. Emits a changelog.
pub struct GroupAggregateOperator {
    plan: plan::GroupAggregate,
    schema: SchemaRef,
    state: KeyedState<GroupAggregateValues>,
    fractions: PercentileFractions,
    /// For each group, the number of the last batch that updated it, so that a batch lists each updated group only once.
    touched_in: Vec<u32>,
    batch: u32,
    touched: Vec<u32>,
    groups: Vec<u32>,
    signs: Vec<i8>,
    /// Whether a key with new rows emits its result even if that is unchanged, so that it does not expire downstream.
    repeats_results: bool,
    unmatched_retractions: u64,
}

impl GroupAggregateOperator {
    pub fn new(
        plan: &plan::GroupAggregate,
        input: &Schema,
        output: &Schema,
        max_parallelism: u16,
    ) -> Result<GroupAggregateOperator> {
        let groups = GroupAggregateValues {
            aggregates: plan.aggregates.clone(),
            retracting: plan.retracting,
            accumulators: GroupAccumulators::new(&plan.aggregates, plan.retracting)?,
            rows: Vec::new(),
            arrived: 0,
        };

        Ok(GroupAggregateOperator {
            plan: plan.clone(),
            schema: output.to_arrow(),
            state: KeyedState::of(groups, key_types(&plan.keys, input)?, max_parallelism, plan.ttl_ms)?,
            fractions: PercentileFractions::default(),
            touched_in: Vec::new(),
            batch: 0,
            touched: Vec::new(),
            groups: Vec::new(),
            signs: Vec::new(),
            repeats_results: false,
            unmatched_retractions: 0,
        })
    }
}

impl StreamOperator for GroupAggregateOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        let rows = batch.num_rows();
        if rows == 0 {
            return Ok(());
        }
        // Advance the TTL clock first: looking up the keys checks whether they have expired, and rows can arrive before
        // the first clock tick.
        self.state.tick(scope.now_ms);
        let columns: Vec<ArrayRef> = self.plan.keys.iter().map(|key| batch.column(*key).clone()).collect();
        let mut groups = std::mem::take(&mut self.groups);
        self.state.find_into(&columns, RowSelection::All(rows), &mut groups, scope.store)?;
        if self.touched_in.len() < self.state.keys().slots() {
            self.touched_in.resize(self.state.keys().slots(), 0);
        }

        self.batch = self.batch.wrapping_add(1).max(1);
        if self.batch == 1 {
            self.touched_in.fill(0);
        }
        self.touched.clear();
        for group in &groups {
            let seen = &mut self.touched_in[*group as usize];
            if *seen != self.batch {
                *seen = self.batch;
                self.touched.push(*group);
            }
        }
        let touched = std::mem::take(&mut self.touched);
        // The previous results of the keys that already existed.
        let known: Vec<u32> = touched.iter().copied().filter(|group| self.state.is_live(*group)).collect();
        let values = &mut self.state.values;
        let old = values.accumulators.finish_for(&known, &self.fractions)?;

        let signs = if self.plan.retracting {
            let ops = batch.column(batch.num_columns() - 1).as_primitive_opt::<Int8Type>();
            let ops = ops.ok_or_else(|| Error::new(ErrorCode::Internal, "a changelog lacks its `_op` column"))?;
            self.signs.clear();
            self.signs.extend(ops.values().iter().map(|op| {
                let retracts = *op == RowKind::UpdateBefore as i8 || *op == RowKind::Delete as i8;
                if retracts { -1 } else { 1 }
            }));

            for (group, sign) in groups.iter().zip(&self.signs) {
                let rows = &mut values.rows[*group as usize];
                *rows += i64::from(*sign);
                self.unmatched_retractions += u64::from(*rows < 0 && *sign < 0);
            }
            Some(self.signs.as_slice())
        } else {
            None
        };
        values.accumulators.update(&groups, batch.columns(), signs, values.arrived, RowSelection::All(rows))?;
        values.arrived += rows as u64;
        let new = values.accumulators.finish_for(&touched, &self.fractions)?;

        // Each output row is collected as three values: an index into the concatenation of the old and new results, the
        // index of its key among the updated keys, and its row kind.
        let mut changed = vec![self.repeats_results; known.len()];
        let mut positions = Vec::with_capacity(known.len());
        positions.extend((0..touched.len()).filter(|i| self.state.is_live(touched[*i])));
        for (old, new) in old.iter().zip(&new) {
            mark_changes(old, new, &positions, &mut changed);
        }
        let mut values = Vec::new();
        let mut keys = Vec::new();
        let mut kinds = Vec::new();
        let mut at_old = 0u32;
        let mut gone = Vec::new();
        for (i, group) in touched.iter().enumerate() {
            let i = i as u32;
            // Whether the key has a result downstream: a +I was emitted for it, and no -D since.
            let emitted = self.state.is_live(*group);
            let exists = !self.plan.retracting || self.state.values.rows[*group as usize] > 0;
            let mut row = |position: u32, kind: RowKind| {
                values.push(position);
                keys.push(i);
                kinds.push(kind as i8);
            };
            let after = known.len() as u32 + i;

            match (emitted, exists) {
                (false, true) => row(after, RowKind::Insert),
                (true, true) if changed[at_old as usize] => {
                    row(at_old, RowKind::UpdateBefore);
                    row(after, RowKind::UpdateAfter);
                }
                (true, true) => {}
                (true, false) => row(at_old, RowKind::Delete),
                // Ignore a retraction for an unknown key, whose state has expired.
                (false, false) => {}
            }

            at_old += u32::from(emitted);
            if exists {
                self.state.changed(*group);
            } else {
                gone.push(*group);
            }
        }
        if !kinds.is_empty() {
            let keys = UInt32Array::from(keys);
            let values = UInt32Array::from(values);
            let plain = keys.len() == touched.len() && known.is_empty() && gone.is_empty();
            let mut columns = self.state.keys().export(&touched)?;

            if plain {
                columns.extend(new);
            } else {
                for column in &mut columns {
                    *column = take(column, &keys).internal(|| "keys of changes".into())?;
                }
                for (old, new) in old.iter().zip(&new) {
                    let both = concat(&[old, new]).internal(|| "values of changes".into())?;
                    columns.push(take(&both, &values).internal(|| "values of changes".into())?);
                }
            }

            columns.push(std::sync::Arc::new(Int8Array::from(kinds)));
            scope.emit(&self.schema, columns, "group aggregate's output")?;
        }
        gone.into_iter().for_each(|group| self.state.remove(group));
        self.state.settle();
        self.groups = groups;
        self.touched = touched;
        Ok(())
    }

    fn set_percentile_fractions(&mut self, of_column: &ColumnFractions<'_>) {
        let columns = self.plan.keys.len()..self.plan.keys.len() + self.plan.aggregates.len();
        self.fractions = PercentileFractions::new(&mut columns.into_iter(), of_column);
    }

    fn set_downstream(&mut self, downstream: DownstreamState) {
        self.repeats_results = downstream.expires;
    }

    fn count(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::UnmatchedRetractions, self.unmatched_retractions);
    }

    fn keyed(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.state)
    }

    fn keyed_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.state)
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        self.state.write(store)?;
        let has_exact_sums = self.plan.retracting && self.plan.aggregates.iter().any(sums_floats);
        let version = if has_exact_sums { VERSION_EXACT_SUMS } else { VERSION };
        Ok([&[version][..], &self.state.values.arrived.to_le_bytes()].concat())
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        for blob in blobs {
            match blob.split_first() {
                Some((&(VERSION | VERSION_EXACT_SUMS), rest)) if rest.len() == 8 => {
                    let arrived = u64::from_le_bytes(rest.try_into().expect("8 bytes"));
                    self.state.values.arrived = self.state.values.arrived.max(arrived);
                }
                _ => return Err(self.state.unknown_form()),
            }
        }
        self.state.restore(store, blobs.is_empty())
    }

    fn spill(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        self.state.spill(store)?;
        self.touched_in = Vec::new();
        Ok(())
    }

    fn memory_bytes(&self) -> usize {
        self.state.memory_bytes() + self.touched_in.capacity() * 4
    }
}

/// The format version of the operator's checkpoint blob (its non-keyed state).
const VERSION: u8 = 1;
/// The accumulators may hold exact sums, which a reader of version 1 would misread.
const VERSION_EXACT_SUMS: u8 = 2;
