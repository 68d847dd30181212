//! `ML_PREDICT` with a registry model: appends to each row the outputs of the model version that its key is routed to.
//!
//! A model version never fails the task, because the job would restart with the same version and the same row. A row
//! that cannot be scored gets NULL outputs and counts for the rollout's `errors` guard. This depends only on the row
//! and the assigned model versions, so a replay yields the same rows.

use super::batches::pick;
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
use ef_proto::model::{PinnedVersion, bucket};
use ef_proto::plan;
use ef_proto::schema::{DataType, Schema};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

/// The first error of each model version is logged, for at most this many versions.
const LOGGED_MAX: usize = 64;

/// The `ML_PREDICT` operator for a model in the registry, whose version can change while the job runs.
pub struct RegistryPredictOperator {
    plan: plan::Score,
    versions: ActiveModelVersions,
    tallies: ModelGuardCounts,
    schema: SchemaRef,
    /// The number of rows that got NULL outputs because they could not be scored.
    unscored: u64,
    logged: BTreeSet<u32>,
    /// Injects a bug for the tests to find: switching model versions without a barrier.
    switches_at_once: bool,
}

impl RegistryPredictOperator {
    pub fn new(
        plan: &plan::Score,
        versions: ActiveModelVersions,
        subtask: u32,
        output: &Schema,
        switches_at_once: bool,
    ) -> RegistryPredictOperator {
        let tallies = ModelGuardCounts::new(&plan.reference.model, subtask);
        let schema = output.to_arrow();
        RegistryPredictOperator {
            plan: plan.clone(),
            versions,
            tallies,
            schema,
            unscored: 0,
            logged: BTreeSet::new(),
            switches_at_once,
        }
    }

    fn nulls(&self, rows: usize) -> Vec<ArrayRef> {
        self.plan.model.outputs.fields.iter().map(|field| new_null_array(&field.ty.to_arrow(), rows)).collect()
    }

    /// Scores rows with one model version and updates the counts that the rollout's guards check. Returns the outputs and
    /// the number of rows that could not be scored.
    fn score(&mut self, version: u32, runner: &ModelRunner, args: &[ArrayRef]) -> Result<(Vec<ArrayRef>, usize)> {
        #[expect(
            clippy::disallowed_methods,
            reason = "the model guard `latency` measures real time on this machine; no output row depends on it"
        )]
        let began = Instant::now();
        let ModelPredictions { columns: outputs, skipped, failed, error } =
            runner.predict_or_null(args, args[0].len())?;
        let is_slow = began.elapsed().as_millis() > u128::from(self.plan.slow_ms);
        if let Some(error) = error.filter(|_| self.logged.len() < LOGGED_MAX && self.logged.insert(version)) {
            tracing::warn!("version {version} of {error}; rows on which the model fails have NULL outputs");
        }

        let rows = args[0].len() - skipped;
        let is_float = |field: &ef_proto::schema::Field| matches!(field.ty, DataType::Float32 | DataType::Float64);
        let fields = &self.plan.model.outputs.fields;
        let not_numbers = match fields.iter().position(is_float) {
            Some(float) => counted(&outputs[float], |value| !value.is_finite())?,
            // A BOOLEAN is NULL where its score is NaN.
            None => outputs[0].null_count() - skipped - failed,
        };
        let alerts = match &fields[0].ty {
            DataType::Boolean => outputs[0].as_boolean().true_count(),
            ty if ty.is_numeric() => counted(&outputs[0], |value| value > 0.5)?,
            _ => 0,
        };
        let rollout = self.versions.loaded().served.rollout;
        let slow = if is_slow { rows } else { 0 };
        for (guard, bad) in plan::Score::GUARDS.into_iter().zip([failed + not_numbers, slow, alerts]) {
            self.tallies.count(version, guard, rollout, (rows as i64, bad as i64));
        }
        Ok((outputs, skipped + failed))
    }

    /// Returns the model outputs of all rows, and for each row whether it was scored by the version being rolled out
    /// rather than the one in production. That list is empty if no row was.
    fn outputs(&mut self, batch: &RecordBatch) -> Result<(Vec<ArrayRef>, Vec<bool>)> {
        let columns = |at: &[usize]| at.iter().map(|column| batch.column(*column).clone()).collect::<Vec<_>>();
        let loaded = self.versions.loaded().clone();
        let args = columns(&self.plan.args);
        let rows = batch.num_rows();
        let Some((champion, runner)) = loaded.served.champion.as_ref().zip(loaded.champion.as_ref()) else {
            self.unscored += rows as u64;
            return Ok((self.nulls(rows), Vec::new()));
        };

        let candidate = loaded.served.candidate.as_ref().zip(loaded.candidate.as_ref());
        let Some((candidate, other)) = candidate.filter(|_| loaded.served.share > 0) else {
            let (outputs, unscored) = self.score(champion.number, runner, &args)?;
            self.unscored += unscored as u64;
            if let Some((shadow, other)) = candidate {
                let (unseen, _) = self.score(shadow.number, other, &args)?;
                let counts = disagreements(&outputs[0], &unseen[0])?;
                self.tallies.count(shadow.number, plan::Score::DISAGREES, loaded.served.rollout, counts);
            }
            return Ok((outputs, Vec::new()));
        };

        let mut hashes = Vec::new();
        hash_rows(&columns(&self.plan.split_keys), &mut hashes)?;
        let is_chosen = |hash: &u64| bucket(loaded.served.rollout, *hash) < loaded.served.share;
        let chosen: Vec<bool> = hashes.iter().map(is_chosen).collect();
        let mut parts = [Vec::new(), Vec::new()];
        let mut places = Vec::with_capacity(rows);
        for (row, part) in (0..).zip(chosen.iter().map(|chosen| usize::from(*chosen))) {
            places.push((part, parts[part].len()));
            parts[part].push(row);
        }

        let mut scored = Vec::new();
        for (rows, (version, runner)) in parts.into_iter().zip([(champion, runner), (candidate, other)]) {
            let args = pick(&args, &UInt32Array::from(rows), "cannot select the input rows of a model version")?;
            let (outputs, unscored) = self.score(version.number, runner, &args)?;
            self.unscored += unscored as u64;
            scored.push(outputs);
        }

        let both = scored[0].iter().zip(&scored[1]).map(|(old, new)| interleave(&[old, new], &places));
        Ok((
            both.collect::<std::result::Result<_, _>>()
                .internal(|| "cannot combine the outputs of two model versions".into())?,
            chosen,
        ))
    }
}

/// Returns the number of rows for which two model versions both predict a class, and for how many the classes differ.
/// As in the guard `alerts`, a float stands for the second class if it is above 0.5.
fn disagreements(one: &ArrayRef, other: &ArrayRef) -> Result<(i64, i64)> {
    let classes = |column: &ArrayRef| -> Result<Vec<u64>> {
        let mut classes = Vec::new();
        match column.data_type() {
            ty if ty.is_floating() => classes.extend(numbers(column)?.into_iter().map(|value| u64::from(value > 0.5))),
            ty if ty.is_nested() => {}
            _ => hash_rows(std::slice::from_ref(column), &mut classes)?,
        }
        Ok(classes)
    };
    let pairs = classes(one)?.into_iter().zip(classes(other)?).enumerate();
    let pairs = pairs.filter(|(row, _)| one.is_valid(*row) && other.is_valid(*row));
    Ok(pairs.fold((0, 0), |(rows, differing), (_, (one, other))| (rows + 1, differing + i64::from(one != other))))
}

/// The number of values that are not NULL and meet the condition.
fn counted(column: &ArrayRef, condition: impl Fn(f64) -> bool) -> Result<usize> {
    let values = numbers(column)?;
    Ok(match column.nulls() {
        None => values.iter().filter(|value| condition(**value)).count(),
        Some(valid) => valid.valid_indices().filter(|row| condition(values[*row])).count(),
    })
}

impl StreamOperator for RegistryPredictOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        if self.switches_at_once {
            self.versions.switch_at_once()?;
        }

        let (outputs, chosen) = self.outputs(&batch)?;
        let served = &self.versions.loaded().served;
        let variants = (0..batch.num_rows()).map(|row| match chosen.get(row) {
            Some(true) => (served.candidate.as_ref(), "candidate"),
            _ => (served.champion.as_ref(), "champion"),
        });
        let number = |(version, _): (Option<&PinnedVersion>, _)| version.map(|version| i64::from(version.number));
        let mut outputs = outputs.into_iter();
        let mut columns = batch.columns().to_vec();

        columns.extend(self.plan.metadata.iter().filter_map(|key| -> Option<ArrayRef> {
            Some(match key.as_str() {
                plan::Score::VERSION => Arc::new(variants.clone().map(number).collect::<Int64Array>()),
                plan::Score::VARIANT => {
                    Arc::new(variants.clone().map(|(version, name)| version.map(|_| name)).collect::<StringArray>())
                }
                _ => outputs.next()?,
            })
        }));
        scope.emit(&self.schema, columns, "cannot append a model's outputs to the rows")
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

    fn count(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::UnscoredRows, self.unscored);
        metrics
            .set_runtime(self.versions.loaded().champion.as_ref().map(|runner| runner.runtime()).unwrap_or_default());
    }
}
