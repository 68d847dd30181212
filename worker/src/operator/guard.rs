//! Counts the rows written to a table with `'connector' = 'model-guard'`. A row adds its counts to those of its model
//! version; a retraction subtracts them. During a rollout the counts are also kept by the time at which the rows were
//! scored, so that both versions are compared over the same span.

#[cfg(test)]
mod tests;

use super::batches::take_retractions;
use super::guard_counts::ModelGuardCounts;
use super::{OperatorContext, StreamOperator};
use crate::error::Result;
use crate::frame::END_OF_TIME;
use crate::model::ActiveModelVersions;
use crate::state::KeyedStateStore;
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{Array, RecordBatch};
use ef_proto::plan;
use std::collections::BTreeMap;

/// The operator behind a `'model-guard'` table, which sums its rows into counts per ML model version. The coordinator
/// uses the counts to decide whether a new version may be rolled out.
pub struct ModelGuardOperator {
    plan: plan::Guard,
    versions: ActiveModelVersions,
    tallies: ModelGuardCounts,
}

impl ModelGuardOperator {
    pub fn new(plan: &plan::Guard, versions: ActiveModelVersions, subtask: u32) -> ModelGuardOperator {
        ModelGuardOperator {
            plan: plan.clone(),
            versions,
            tallies: ModelGuardCounts::new(&plan.reference.model, subtask),
        }
    }
}

impl StreamOperator for ModelGuardOperator {
    fn on_batch(&mut self, _input: usize, mut batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        let retractions = take_retractions(&mut batch, self.plan.changelog)?;
        let columns: Vec<_> = batch.columns().iter().map(|column| column.as_primitive::<Int64Type>()).collect();
        let mut sums: BTreeMap<u32, Vec<i64>> = BTreeMap::new();
        for (row, retracts) in retractions.into_iter().enumerate() {
            // Treat NULL as 0: a sum over no rows is NULL, and so is the version of rows that arrived before the first
            // model version.
            let number = |column: usize| if columns[column].is_valid(row) { columns[column].value(row) } else { 0 };
            let sums = sums.entry(u32::try_from(number(0)).unwrap_or(0)).or_insert_with(|| vec![0; columns.len() - 1]);
            for (column, sum) in (1..).zip(sums) {
                *sum = if retracts { sum.saturating_sub(number(column)) } else { sum.saturating_add(number(column)) };
            }
        }

        let rollout = self.versions.loaded().served.rollout;
        // The join releases rows just before the watermark that passes them, so they were scored just after the last one.
        let scored_ms =
            if self.plan.late_labels { self.tallies.watermark_ms.unwrap_or(i64::MIN) } else { scope.now_ms };
        for (version, sums) in sums {
            for (guard, bad) in self.plan.guards.iter().zip(&sums[1..]) {
                self.tallies.count_at(scored_ms, version, guard, rollout, (sums[0], *bad));
            }
        }
        Ok(())
    }

    fn on_watermark(&mut self, watermark: i64, _: &mut OperatorContext<'_>) -> Result<()> {
        if self.plan.late_labels && watermark != END_OF_TIME {
            self.tallies.watermark_ms = Some(watermark);
        }
        Ok(())
    }

    fn on_generation(&mut self, generation: u32) -> Result<()> {
        self.versions.switch(generation)
    }

    fn snapshot(&mut self, _: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        Ok(self.tallies.blob())
    }

    fn restore(&mut self, _: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        self.tallies.restore(blobs)
    }
}
