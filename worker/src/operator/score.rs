//! `ML_PREDICT` with a registry model: appends to each row the outputs of the model version that its key is routed to.
//!
//! The champion is the version in production. A candidate that is being rolled out scores a share of the keys. With a
//! share of 0 it runs as a shadow: it scores all rows, but its outputs are only compared with the champion's.
//!
//! A model version never fails the task, because the job would restart with the same version and the same row. A row
//! that cannot be scored gets NULL outputs and counts for the rollout's `errors` guard. This depends only on the row
//! and the assigned model versions, so a replay yields the same rows.

use super::batches::gather_rows;
use super::guard_counts::ModelGuardCounts;
use super::{OperatorContext, StreamOperator};
use crate::error::{ErrorContext, Result};
use crate::keys::hash_rows;
use crate::metrics::OperatorMetrics;
use crate::model::{ActiveModelVersions, ModelPredictions, ModelRunner, numbers};
use crate::state::KeyedStateStore;
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, Int64Array, RecordBatch, StringArray, UInt32Array, new_null_array};
use arrow_schema::SchemaRef;
use ef_columns::select::interleave;
use ef_proto::counters::Counter;
use ef_proto::model::bucket;
use ef_proto::plan;
use ef_proto::schema::{DataType, Schema};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

/// The first error of each model version is logged, for at most this many versions.
const LOGGED_MAX: usize = 64;

/// A model's first output is its prediction, on which alerts are counted and versions are compared.
const MAIN_OUTPUT: usize = 0;

/// A numeric prediction above this value stands for the positive class, which counts as an alert.
const POSITIVE_THRESHOLD: f64 = 0.5;

/// The `ML_PREDICT` operator for a model in the registry, whose version can change while the job runs.
pub struct RegistryPredictOperator {
    plan: plan::Score,
    versions: ActiveModelVersions,
    guard_counts: ModelGuardCounts,
    schema: SchemaRef,
    /// The number of rows that got NULL outputs because they could not be scored.
    unscored_rows: u64,
    logged_versions: BTreeSet<u32>,
    /// Injects a bug for the tests to find: switching model versions without a barrier.
    switches_at_once: bool,
}

/// The outputs of one model version for some rows.
struct VersionOutputs {
    columns: Vec<ArrayRef>,
    unscored_rows: u64,
}

/// The model outputs of a whole batch.
struct BatchOutputs {
    columns: Vec<ArrayRef>,
    /// For each row, whether the candidate has scored it. Empty if the candidate has no share of the rows.
    uses_candidate: Vec<bool>,
}

impl RegistryPredictOperator {
    pub fn new(
        plan: &plan::Score,
        versions: ActiveModelVersions,
        subtask: u32,
        output: &Schema,
        switches_at_once: bool,
    ) -> RegistryPredictOperator {
        let guard_counts = ModelGuardCounts::new(&plan.reference.model, subtask);
        let schema = output.to_arrow();
        RegistryPredictOperator {
            plan: plan.clone(),
            versions,
            guard_counts,
            schema,
            unscored_rows: 0,
            logged_versions: BTreeSet::new(),
            switches_at_once,
        }
    }

    fn build_null_outputs(&self, rows: usize) -> Vec<ArrayRef> {
        self.plan.model.outputs.fields.iter().map(|field| new_null_array(&field.ty.to_arrow(), rows)).collect()
    }

    /// Scores rows with one model version, and updates the counts that the rollout's guards check.
    fn score_with_version(&mut self, version: u32, runner: &ModelRunner, args: &[ArrayRef]) -> Result<VersionOutputs> {
        #[expect(
            clippy::disallowed_methods,
            reason = "the model guard `latency` measures real time on this machine; no output row depends on it"
        )]
        let started = Instant::now();
        let ModelPredictions { columns, skipped, failed, error } = runner.predict_or_null(args, args[0].len())?;
        let is_slow = started.elapsed().as_millis() > u128::from(self.plan.slow_ms);

        if let Some(error) = error
            && self.logged_versions.len() < LOGGED_MAX
            && self.logged_versions.insert(version)
        {
            tracing::warn!("version {version} of {error}; rows on which the model fails have NULL outputs");
        }

        self.update_guard_counts(version, &columns, args[0].len(), skipped, failed, is_slow)?;
        Ok(VersionOutputs { columns, unscored_rows: (skipped + failed) as u64 })
    }

    fn update_guard_counts(
        &mut self,
        version: u32,
        columns: &[ArrayRef],
        input_rows: usize,
        skipped: usize,
        failed: usize,
        is_slow: bool,
    ) -> Result<()> {
        // A guard is a check that can stop a rollout. Count the bad rows for the three built-in ones: `errors`,
        // `latency` and `alerts`. Rows that were skipped for a NULL input do not count.
        let rows = input_rows - skipped;
        let fields = &self.plan.model.outputs.fields;
        let first_float = fields.iter().position(|field| matches!(field.ty, DataType::Float32 | DataType::Float64));
        let non_finite_rows = match first_float {
            Some(index) => count_matching_values(&columns[index], |value| !value.is_finite())?,
            // A BOOLEAN is NULL where its score is NaN.
            None => columns[MAIN_OUTPUT].null_count() - skipped - failed,
        };
        let alert_rows = match &fields[MAIN_OUTPUT].ty {
            DataType::Boolean => columns[MAIN_OUTPUT].as_boolean().true_count(),
            ty if ty.is_numeric() => count_matching_values(&columns[MAIN_OUTPUT], |value| value > POSITIVE_THRESHOLD)?,
            _ => 0,
        };
        let slow_rows = if is_slow { rows } else { 0 };

        let rollout = self.versions.loaded().served.rollout;
        let bad_rows_by_guard = [
            (plan::Score::ERRORS, failed + non_finite_rows),
            (plan::Score::LATENCY, slow_rows),
            (plan::Score::ALERTS, alert_rows),
        ];
        for (guard, bad_rows) in bad_rows_by_guard {
            self.guard_counts.add_counts(version, guard, rollout, (rows as i64, bad_rows as i64));
        }
        Ok(())
    }

    /// Scores each row with the model version that its key is routed to.
    fn score_batch(&mut self, batch: &RecordBatch) -> Result<BatchOutputs> {
        let loaded = self.versions.loaded().clone();
        // `served` describes the versions and the rollout, and `loaded` has the runner of each version.
        let served = &loaded.served;
        let args = select_columns(batch, &self.plan.args);

        // Until the model has a version in production, all outputs are NULL.
        let (Some(champion), Some(champion_runner)) = (&served.champion, &loaded.champion) else {
            self.unscored_rows += batch.num_rows() as u64;
            return Ok(BatchOutputs { columns: self.build_null_outputs(batch.num_rows()), uses_candidate: Vec::new() });
        };
        let candidate = served.candidate.as_ref().zip(loaded.candidate.as_ref());

        if let Some((candidate, candidate_runner)) = candidate
            && served.share > 0
        {
            let mut hashes = Vec::new();
            hash_rows(&select_columns(batch, &self.plan.split_keys), &mut hashes)?;
            let uses_candidate: Vec<bool> =
                hashes.iter().map(|hash| bucket(served.rollout, *hash) < served.share).collect();

            let versions: [(u32, &ModelRunner); 2] =
                [(champion.number, champion_runner), (candidate.number, candidate_runner)];
            let columns = self.score_split_between_versions(versions, &args, &uses_candidate)?;
            return Ok(BatchOutputs { columns, uses_candidate });
        }

        let outputs = self.score_with_version(champion.number, champion_runner, &args)?;
        self.unscored_rows += outputs.unscored_rows;

        if let Some((shadow, shadow_runner)) = candidate {
            let shadow_outputs = self.score_with_version(shadow.number, shadow_runner, &args)?;
            let counts = count_disagreements(&outputs.columns[MAIN_OUTPUT], &shadow_outputs.columns[MAIN_OUTPUT])?;
            self.guard_counts.add_counts(shadow.number, plan::Score::DISAGREES, served.rollout, counts);
        }
        Ok(BatchOutputs { columns: outputs.columns, uses_candidate: Vec::new() })
    }

    /// Scores each row with one of `versions`, the champion or the candidate. The outputs keep the order of the rows.
    fn score_split_between_versions(
        &mut self,
        versions: [(u32, &ModelRunner); 2],
        args: &[ArrayRef],
        uses_candidate: &[bool],
    ) -> Result<Vec<ArrayRef>> {
        let mut rows_by_version = [Vec::new(), Vec::new()];
        let mut output_positions = Vec::with_capacity(uses_candidate.len());
        for (row, is_candidate) in (0..).zip(uses_candidate) {
            let version_index = usize::from(*is_candidate);
            output_positions.push((version_index, rows_by_version[version_index].len()));
            rows_by_version[version_index].push(row);
        }

        let mut columns_by_version = Vec::new();
        for (rows, (version, runner)) in rows_by_version.into_iter().zip(versions) {
            let version_args =
                gather_rows(args, &UInt32Array::from(rows), "cannot select the input rows of a model version")?;
            let outputs = self.score_with_version(version, runner, &version_args)?;
            self.unscored_rows += outputs.unscored_rows;
            columns_by_version.push(outputs.columns);
        }

        let mut columns = Vec::new();
        for (champion, candidate) in columns_by_version[0].iter().zip(&columns_by_version[1]) {
            let column = interleave(&[champion, candidate], &output_positions)
                .internal(|| "cannot combine the outputs of two model versions".into())?;
            columns.push(column);
        }
        Ok(columns)
    }
}

/// Returns the number of rows for which two model versions both predict a class, and for how many the classes differ.
fn count_disagreements(champion: &ArrayRef, shadow: &ArrayRef) -> Result<(i64, i64)> {
    let champion_classes = to_class_ids(champion)?;
    let shadow_classes = to_class_ids(shadow)?;

    let mut compared_rows = 0;
    let mut differing_rows = 0;
    for (row, (champion_class, shadow_class)) in champion_classes.iter().zip(&shadow_classes).enumerate() {
        if champion.is_valid(row) && shadow.is_valid(row) {
            compared_rows += 1;
            differing_rows += i64::from(champion_class != shadow_class);
        }
    }
    Ok((compared_rows, differing_rows))
}

/// Maps each prediction to a number that identifies its class. Nested values have no classes.
fn to_class_ids(predictions: &ArrayRef) -> Result<Vec<u64>> {
    let mut classes = Vec::new();
    if predictions.data_type().is_floating() {
        classes.extend(numbers(predictions)?.into_iter().map(|value| u64::from(value > POSITIVE_THRESHOLD)));
    } else if !predictions.data_type().is_nested() {
        hash_rows(std::slice::from_ref(predictions), &mut classes)?;
    }
    Ok(classes)
}

fn select_columns(batch: &RecordBatch, indices: &[usize]) -> Vec<ArrayRef> {
    indices.iter().map(|index| batch.column(*index).clone()).collect()
}

/// The number of values that are not NULL and meet the condition.
fn count_matching_values(column: &ArrayRef, condition: impl Fn(f64) -> bool) -> Result<usize> {
    let values = numbers(column)?;
    Ok(match column.nulls() {
        None => values.iter().filter(|value| condition(**value)).count(),
        Some(valid) => valid.valid_indices().filter(|row| condition(values[*row])).count(),
    })
}

impl StreamOperator for RegistryPredictOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        if self.switches_at_once {
            self.versions.switch_without_barrier()?;
        }

        let outputs = self.score_batch(&batch)?;
        let served = &self.versions.loaded().served;
        let row_versions = (0..batch.num_rows()).map(|row| match outputs.uses_candidate.get(row) {
            Some(true) => (served.candidate.as_ref(), "candidate"),
            _ => (served.champion.as_ref(), "champion"),
        });

        // `plan.metadata` has an entry for each appended column: its METADATA key, or "" for the model's next output.
        let mut model_columns = outputs.columns.into_iter();
        let mut columns = batch.columns().to_vec();
        for key in &self.plan.metadata {
            match key.as_str() {
                plan::Score::VERSION => {
                    let numbers: Int64Array = row_versions
                        .clone()
                        .map(|(version, _)| version.map(|version| i64::from(version.number)))
                        .collect();
                    columns.push(Arc::new(numbers));
                }
                plan::Score::VARIANT => {
                    let names: StringArray =
                        row_versions.clone().map(|(version, name)| version.map(|_| name)).collect();
                    columns.push(Arc::new(names));
                }
                _ => columns.extend(model_columns.next()),
            }
        }
        context.emit(&self.schema, columns, "cannot append a model's outputs to the rows")
    }

    fn on_model_generation(&mut self, generation: u32) -> Result<()> {
        if self.switches_at_once {
            return Ok(());
        }
        self.versions.switch_to_generation(generation)
    }

    fn snapshot(&mut self, _: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        Ok(self.guard_counts.encode_snapshot())
    }

    fn restore(&mut self, _: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        self.guard_counts.restore(blobs)
    }

    fn report_metrics(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::UnscoredRows, self.unscored_rows);
        let champion = self.versions.loaded().champion.as_ref();
        metrics.set_runtime(champion.map(|runner| runner.describe_runtime()).unwrap_or_default());
    }
}
