//! Counts the rows written to a table with `'connector' = 'model-guard'`. A row adds its counts to those of its model
//! version; a retraction subtracts them. During a rollout the counts are also kept by the time at which the rows were
//! scored, so that both versions are compared over the same span.
//!
//! A rollout replaces the model version in production step by step. A guard is a quality check that can stop it, such
//! as the share of wrong predictions. The input row `(3, 100, 4)` means that version 3 has scored 100 rows, of which 4
//! are bad for the first guard.

#[cfg(test)]
mod tests;

use super::batches::take_retraction_flags;
use super::guard_counts::ModelGuardCounts;
use super::{OperatorContext, StreamOperator};
use crate::error::Result;
use crate::frame::END_OF_TIME;
use crate::model::ActiveModelVersions;
use crate::state::KeyedStateStore;
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{Array, Int64Array, RecordBatch};
use ef_proto::plan;
use std::collections::BTreeMap;

/// The operator behind a `'model-guard'` table, which sums its rows into counts per ML model version. The coordinator
/// uses the counts to decide whether a new version may be rolled out.
pub struct ModelGuardOperator {
    plan: plan::Guard,
    versions: ActiveModelVersions,
    guard_counts: ModelGuardCounts,
}

impl ModelGuardOperator {
    pub fn new(plan: &plan::Guard, versions: ActiveModelVersions, subtask: u32) -> ModelGuardOperator {
        ModelGuardOperator {
            plan: plan.clone(),
            versions,
            guard_counts: ModelGuardCounts::new(&plan.reference.model, subtask),
        }
    }
}

/// The sums of one model version's input rows.
struct VersionSums {
    scored_rows: i64,
    bad_rows_by_guard: Vec<i64>,
}

fn sum_by_version(batch: &RecordBatch, retractions: &[bool]) -> BTreeMap<u32, VersionSums> {
    let columns: Vec<_> = batch.columns().iter().map(|column| column.as_primitive::<Int64Type>()).collect();
    let versions = columns[0];
    let scored_rows = columns[1];
    let bad_rows_by_guard = &columns[2..];

    let mut sums_by_version: BTreeMap<u32, VersionSums> = BTreeMap::new();
    for (row, is_retraction) in retractions.iter().enumerate() {
        let version = u32::try_from(value_or_zero(versions, row)).unwrap_or(0);
        let sums = sums_by_version
            .entry(version)
            .or_insert_with(|| VersionSums { scored_rows: 0, bad_rows_by_guard: vec![0; bad_rows_by_guard.len()] });

        add_or_retract(&mut sums.scored_rows, value_or_zero(scored_rows, row), *is_retraction);
        for (bad_rows, sum) in bad_rows_by_guard.iter().zip(&mut sums.bad_rows_by_guard) {
            add_or_retract(sum, value_or_zero(bad_rows, row), *is_retraction);
        }
    }
    sums_by_version
}

#[inline]
fn add_or_retract(sum: &mut i64, count: i64, is_retraction: bool) {
    *sum = if is_retraction { sum.saturating_sub(count) } else { sum.saturating_add(count) };
}

/// Treats NULL as 0: a sum over no rows is NULL, and so is the version of rows that arrived before the first model
/// version.
#[inline]
fn value_or_zero(column: &Int64Array, row: usize) -> i64 {
    if column.is_valid(row) { column.value(row) } else { 0 }
}

impl StreamOperator for ModelGuardOperator {
    fn on_batch(&mut self, _input: usize, mut batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        let retractions = take_retraction_flags(&mut batch, self.plan.changelog)?;
        let rollout = self.versions.loaded().served.rollout;

        // Rows carry no time, so estimate when they were scored: normally just now. With `late_labels`, an upstream
        // join has delayed each prediction until its true outcome was known. That join emits in time order, so its
        // last watermark is close to the time of these rows.
        let scored_ms =
            if self.plan.late_labels { self.guard_counts.watermark_ms.unwrap_or(i64::MIN) } else { context.now_ms };

        for (version, VersionSums { scored_rows, bad_rows_by_guard }) in sum_by_version(&batch, &retractions) {
            for (guard, bad_rows) in self.plan.guards.iter().zip(&bad_rows_by_guard) {
                self.guard_counts.add_counts_at_time(scored_ms, version, guard, rollout, (scored_rows, *bad_rows));
            }
        }
        Ok(())
    }

    fn on_watermark(&mut self, watermark: i64, _: &mut OperatorContext<'_>) -> Result<()> {
        if self.plan.late_labels && watermark != END_OF_TIME {
            self.guard_counts.watermark_ms = Some(watermark);
        }
        Ok(())
    }

    fn on_model_generation(&mut self, generation: u32) -> Result<()> {
        self.versions.switch_to_generation(generation)
    }

    fn snapshot(&mut self, _: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        Ok(self.guard_counts.encode_snapshot())
    }

    fn restore(&mut self, _: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        self.guard_counts.restore(blobs)
    }
}
