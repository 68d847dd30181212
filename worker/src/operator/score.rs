//! `ML_PREDICT` with a registry model: appends to each row the outputs of the model version that its key is routed to.
//!
//! The champion is the version in production. A candidate that is being rolled out scores a share of the keys. With a
//! share of 0 it runs as a shadow: it scores all rows, but its outputs are only compared with the champion's.
//!
//! A model version never fails the task, because the job would restart with the same version and the same row. A row
//! that cannot be scored gets NULL outputs and counts for the rollout's `errors` guard. This depends only on the row
//! and the assigned model versions, so a replay yields the same rows. A failure of the device is not the version's, and
//! does fail the task.

use super::OperatorContext;
use super::batches::gather_rows;
use super::guard_counts::ModelGuardCounts;
use super::scoring::BatchScorer;
use crate::error::{ErrorContext, Result};
use crate::keys::hash_rows;
use crate::metrics::OperatorMetrics;
use crate::model::{ActiveModelVersions, ModelPredictions, ModelRunner, PendingPredictions, numbers};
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
use std::time::{Duration, Instant};

/// The first error of each model version is logged, for at most this many versions.
const LOGGED_MAX: usize = 64;

/// A model's first output is its prediction, on which alerts are counted and versions are compared.
const MAIN_OUTPUT: usize = 0;

/// A numeric prediction above this value stands for the positive class, which counts as an alert.
const POSITIVE_THRESHOLD: f64 = 0.5;

/// Appends the outputs of a model in the registry, whose version can change while the job runs.
pub struct RegistryScorer {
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

/// Rows that one model version is scoring.
struct PendingVersion {
    version: u32,
    rows: usize,
    predictions: PendingPredictions,
    /// The time that starting has taken.
    spent: Duration,
}

/// A batch that the model's versions are scoring.
pub struct PendingVersions {
    /// The champion, and the candidate if there is one. Empty until the model has a version in production.
    versions: Vec<PendingVersion>,
    /// For each row, whether the candidate scores it. None if the candidate has no share of the rows.
    uses_candidate: Option<Vec<bool>>,
}

impl RegistryScorer {
    pub fn new(
        plan: &plan::Score,
        versions: ActiveModelVersions,
        subtask: u32,
        output: &Schema,
        switches_at_once: bool,
    ) -> RegistryScorer {
        let guard_counts = ModelGuardCounts::new(&plan.reference.model, subtask);
        let schema = output.to_arrow();
        RegistryScorer {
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

    /// Waits for the outputs of one model version, and updates the counts that the rollout's guards check.
    fn finish_version(&mut self, pending: PendingVersion) -> Result<VersionOutputs> {
        let PendingVersion { version, rows, predictions, spent } = pending;
        let (predictions, waited) = measure_time(|| predictions.wait());
        let ModelPredictions { columns, skipped, failed, error } = predictions?;
        let is_slow = (spent + waited).as_millis() > u128::from(self.plan.slow_ms);

        if let Some(error) = error
            && self.logged_versions.len() < LOGGED_MAX
            && self.logged_versions.insert(version)
        {
            tracing::warn!("version {version} of {error}; rows on which the model fails have NULL outputs");
        }

        self.update_guard_counts(version, &columns, rows, skipped, failed, is_slow)?;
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

    /// The model's outputs for a batch of `rows` rows, in their order.
    fn finish_versions(
        &mut self,
        rows: usize,
        pending: Vec<PendingVersion>,
        uses_candidate: Option<&[bool]>,
    ) -> Result<Vec<ArrayRef>> {
        let mut pending = pending.into_iter();
        let Some(champion) = pending.next() else {
            self.unscored_rows += rows as u64;
            return Ok(self.build_null_outputs(rows));
        };
        let champion = self.finish_version(champion)?;
        self.unscored_rows += champion.unscored_rows;

        let Some(candidate) = pending.next() else { return Ok(champion.columns) };
        let version = candidate.version;
        let candidate = self.finish_version(candidate)?;
        let Some(uses_candidate) = uses_candidate else {
            let counts = count_disagreements(&champion.columns[MAIN_OUTPUT], &candidate.columns[MAIN_OUTPUT])?;
            self.guard_counts.add_counts(
                version,
                plan::Score::DISAGREES,
                self.versions.loaded().served.rollout,
                counts,
            );
            return Ok(champion.columns);
        };
        self.unscored_rows += candidate.unscored_rows;

        let mut taken = [0, 0];
        let mut positions = Vec::with_capacity(rows);
        for side in uses_candidate.iter().map(|is_candidate| usize::from(*is_candidate)) {
            positions.push((side, taken[side]));
            taken[side] += 1;
        }

        let combine = |(champion, candidate): (&ArrayRef, &ArrayRef)| {
            interleave(&[champion, candidate], &positions)
                .internal(|| "cannot combine the outputs of two model versions".into())
        };
        champion.columns.iter().zip(&candidate.columns).map(combine).collect()
    }
}

fn start_version(version: u32, runner: &ModelRunner, args: &[ArrayRef]) -> Result<PendingVersion> {
    let rows = args[0].len();
    let (predictions, spent) = measure_time(|| runner.start_predictions(args, rows));
    Ok(PendingVersion { version, rows, predictions: predictions?, spent })
}

fn measure_time<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    #[expect(
        clippy::disallowed_methods,
        reason = "the model guard `latency` measures real time on this machine; no output row depends on it"
    )]
    let started = Instant::now();
    (work(), started.elapsed())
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

impl BatchScorer for RegistryScorer {
    type Pending = PendingVersions;

    /// Gives each row to the model version that its key is routed to.
    fn start_batch(&mut self, batch: &RecordBatch) -> Result<PendingVersions> {
        if self.switches_at_once {
            self.versions.switch_without_barrier()?;
        }

        // `served` describes the versions and the rollout, and `loaded` has the runner of each version.
        let loaded = self.versions.loaded();
        let served = &loaded.served;
        let Some(champion) = served.champion.as_ref().zip(loaded.champion.as_ref()) else {
            return Ok(PendingVersions { versions: Vec::new(), uses_candidate: None });
        };
        let candidate = served.candidate.as_ref().zip(loaded.candidate.as_ref());

        let mut uses_candidate = None;
        if candidate.is_some() && served.share > 0 {
            let mut hashes = Vec::new();
            hash_rows(&select_columns(batch, &self.plan.split_keys), &mut hashes)?;
            uses_candidate =
                Some(Vec::from_iter(hashes.iter().map(|hash| bucket(served.rollout, *hash) < served.share)));
        }

        let mut versions = Vec::new();
        for ((version, runner), is_candidate) in [champion].into_iter().chain(candidate).zip([false, true]) {
            let mut args = select_columns(batch, &self.plan.args);
            if let Some(uses_candidate) = &uses_candidate {
                let rows = (0..).zip(uses_candidate).filter(|(_, uses)| **uses == is_candidate).map(|(row, _)| row);
                args = gather_rows(
                    &args,
                    &UInt32Array::from_iter_values(rows),
                    "cannot select the input rows of a model version",
                )?;
            }
            versions.push(start_version(version.number, runner, &args)?);
        }
        Ok(PendingVersions { versions, uses_candidate })
    }

    fn is_ready(pending: &PendingVersions) -> bool {
        pending.versions.iter().all(|version| version.predictions.is_ready())
    }

    fn count_rows_in_flight_max(&self) -> usize {
        self.versions.loaded().champion.as_ref().map_or(0, |runner| runner.count_rows_in_flight_max())
    }

    fn finish_batch(
        &mut self,
        batch: RecordBatch,
        pending: PendingVersions,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let uses_candidate = pending.uses_candidate.as_deref();
        let outputs = self.finish_versions(batch.num_rows(), pending.versions, uses_candidate)?;
        let served = &self.versions.loaded().served;
        let row_versions = (0..batch.num_rows()).map(|row| match uses_candidate.map(|rows| rows[row]) {
            Some(true) => (served.candidate.as_ref(), "candidate"),
            _ => (served.champion.as_ref(), "champion"),
        });

        // `plan.metadata` has an entry for each appended column: its METADATA key, or "" for the model's next output.
        let mut model_columns = outputs.into_iter();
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

    fn snapshot(&mut self) -> Vec<u8> {
        self.guard_counts.encode_snapshot()
    }

    fn restore(&mut self, blobs: &[Vec<u8>]) -> Result<()> {
        self.guard_counts.restore(blobs)
    }

    fn report_metrics(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::UnscoredRows, self.unscored_rows);
        let champion = self.versions.loaded().champion.as_ref();
        metrics.set_runtime(champion.map(|runner| runner.describe_runtime()).unwrap_or_default());
    }
}
