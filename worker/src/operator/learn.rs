//! `ML_LEARN`: for each row, its key's model first predicts and then learns. A row with a NULL input has NULL outputs;
//! a row without a label is only predicted. With `'null-inputs' = 'missing'`, boosted trees take a NULL input as missing.
//!
//! State: see `KeyedEntryState`; an entry is a protobuf-encoded `LearnedModelState`. The non-keyed checkpoint blob
//! belongs to the [`ModelVersionPublisher`]. Patch memories, Q-learning and the halves of a federated learner have operators of
//! their own.

pub(crate) mod background;
#[cfg(feature = "vision")]
mod patches;
mod policy;
mod publisher;
mod rows;
mod site_merge;
mod site_sums;
mod state;
mod versions;
mod window_trainer;

#[cfg(feature = "vision")]
pub use patches::PatchMemoryOperator;
pub use policy::QLearningOperator;
pub use publisher::ModelVersionPublisher;
pub use site_merge::SiteMergeOperator;
pub use site_sums::SiteSumsOperator;

use super::keyed::KeyedEntryState;
use super::state::AnyKeyedState;
use super::{OperatorContext, StreamOperator, key_types};
use crate::error::{Error, Result};
use crate::frame::END_OF_TIME;
use crate::keys::RowSelection;
use crate::learn::{OnlineLearner, loss};
use crate::metrics::OperatorMetrics;
use crate::state::KeyedStateStore;
use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::SchemaRef;
use ef_proto::counters::Counter;
use ef_proto::plan::{self, LearningAlgorithm};
use ef_proto::schema::Schema;
use rows::{LearnerBatch, TrainingLabel, parts, profiled_inputs};
use state::LearnedModelState;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use versions::VersionOccasion;
use window_trainer::WindowTrainer;

/// The number of rows whose models are loaded into the CPU cache together.
const PRELOADED_ROWS: usize = 32;

/// The `ML_LEARN` operator: for each row, the model of its key first predicts and then learns.
pub struct LearnOperator {
    plan: plan::Learn,
    online: OnlineLearner,
    /// Set if the model is fitted to a training window.
    trainer: Option<WindowTrainer>,
    models: KeyedEntryState<LearnedModelState>,
    publisher: Option<ModelVersionPublisher>,
    /// The processing time at which the last period of event time ended.
    period_ended_ms: Option<i64>,
    /// The positions in a row of the inputs that versions have a profile of.
    profiled: Vec<usize>,
    schema: SchemaRef,
    unlearned: u64,
}

impl LearnOperator {
    pub fn new(
        plan: &plan::Learn,
        publisher: Option<ModelVersionPublisher>,
        (input, output): (&Schema, &Schema),
        max_parallelism: u16,
    ) -> Result<LearnOperator> {
        if plan.learner.algorithm == LearningAlgorithm::PatchMemory {
            return Err(Error::not_built("'patch-memory' (cargo feature `vision`)"));
        }
        Ok(LearnOperator {
            plan: plan.clone(),
            online: OnlineLearner::new(&plan.learner, plan.columns()),
            trainer: plan.learner.has_window().then(|| WindowTrainer::new(plan)).transpose()?,
            models: KeyedEntryState::new(key_types(&plan.keys, input)?, max_parallelism, plan.ttl_ms)?,
            publisher,
            period_ended_ms: None,
            profiled: profiled_inputs(plan).map(|(_, at)| at).collect(),
            schema: output.to_arrow(),
            unlearned: 0,
        })
    }

    /// Predicts and then learns from a range of rows that all belong to the key in `slot`.
    fn learn(&mut self, slot: u32, rows: &mut LearnerBatch, range: std::ops::Range<usize>) -> Result<()> {
        let LearnOperator {
            plan: plan::Learn { learner, publish, .. },
            online,
            trainer,
            models,
            profiled,
            unlearned,
            ..
        } = self;
        models.change(slot, |model| {
            model.parameters.resize(online.parameters(), 0.0);
            if let Some(trainer) = trainer {
                trainer.predict(&model.fitted, rows)?;
            }
            let mut numbers = Vec::new();
            for at in range {
                if rows.resets(at) {
                    model.parameters.fill(0.0);
                }
                let time_ms = rows.time_ms(at);
                let Some((row, label, scores, is_scored)) = rows.get(at) else { continue };
                if trainer.is_none() {
                    *is_scored = online.predict(&model.parameters, row, scores);
                }
                let label = match label {
                    TrainingLabel::Known(label) if !*is_scored || online.learns(scores) => label,
                    TrainingLabel::Known(_) | TrainingLabel::Missing => continue,
                    TrainingLabel::Unusable => {
                        *unlearned += 1;
                        continue;
                    }
                };
                match (&trainer, learner.window_ms) {
                    (None, _) => online.learn(&mut model.parameters, row, label),
                    (Some(_), None) => model.window.get_or_insert_default().push(row, label, learner.window_rows),
                    (Some(_), Some(_)) => {
                        model.retraining.get_or_insert_default().window.push(learner, time_ms, row, label)
                    }
                }
                if let Some(publish) = publish {
                    let watch = model.watch.get_or_insert_default();
                    if learner.is_classifier() {
                        watch.learns_class(label);
                    }
                    numbers.clear();
                    numbers.extend(profiled.iter().map(|at| row[*at]));
                    watch.learned(publish, &numbers, is_scored.then(|| loss(learner, scores, label)).flatten());
                }
            }
            Ok(())
        })
    }

    /// Reads the start of these models, so that their cache misses overlap.
    fn preload(&self, slots: &[u32]) {
        let cache_lines = slots.iter().flat_map(|slot| self.models.entry(*slot).parameters.iter().step_by(8).take(8));
        std::hint::black_box(cache_lines.fold(0, |any, value| any ^ value.to_bits()));
    }

    /// Predicts and learns all rows of a batch, and emits them.
    fn process(&mut self, batch: &RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        for batch in parts(&self.plan, batch) {
            let mut rows = LearnerBatch::new(&self.plan, &batch)?;
            self.unlearned += rows.unusable();
            if self.plan.keys.is_empty() {
                let slot = self.slot(scope)?;
                self.learn(slot, &mut rows, 0..batch.num_rows())?;
            } else {
                let keys: Vec<ArrayRef> = self.plan.keys.iter().map(|key| batch.column(*key).clone()).collect();
                let slots = self.models.find(&keys, RowSelection::All(batch.num_rows()), scope.store)?;
                for (at, slot) in slots.iter().copied().enumerate() {
                    if at % PRELOADED_ROWS == 0 {
                        self.preload(&slots[at..slots.len().min(at + PRELOADED_ROWS)]);
                    }
                    let parameters = &self.models.entry(slot).parameters;
                    // A final baseline is not written again, unless that keeps it from expiring.
                    if !self.online.is_final(parameters) || rows.resets(at) || self.plan.ttl_ms.is_some() {
                        self.learn(slot, &mut rows, at..at + 1)?;
                    } else if let Some((row, _, scores, is_scored)) = rows.get(at) {
                        *is_scored = self.online.predict(parameters, row, scores);
                    }
                }
            }
            self.models.settle();
            let columns = [batch.columns(), &rows.outputs(&self.plan)?].concat();
            scope.emit(&self.schema, columns, "cannot append a model's outputs to the rows")?;
        }
        Ok(())
    }
}

impl StreamOperator for LearnOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.models.tick(scope.now_ms);
        match self.every_ms() {
            Some(every_ms) => self.process_by_period(&batch, every_ms, scope),
            None => self.process_with_first_fit(batch, scope),
        }
    }

    fn on_watermark(&mut self, watermark: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        match (self.every_ms(), watermark == END_OF_TIME) {
            (Some(_), true) => self.end_period(watermark, scope).and_then(|()| self.finish_period(true, scope)),
            (Some(_), false) => self.end_period(watermark + 1, scope),
            (None, true) => self.make_version(VersionOccasion::End, scope),
            (None, false) => Ok(()),
        }
    }

    fn before_barrier(&mut self, scope: &mut OperatorContext<'_>) -> Result<()> {
        match self.every_ms() {
            Some(_) => self.finish_period(false, scope),
            None => self.make_version(VersionOccasion::Barrier, scope),
        }
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        self.models.write(store)?;
        Ok(ModelVersionPublisher::NOTHING.to_vec())
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        if let Some(publisher) = &mut self.publisher {
            publisher.restore(blobs)?;
        }
        self.models.restore(store, blobs.is_empty())
    }

    fn keyed(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.models)
    }

    fn keyed_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.models)
    }

    fn publisher(&mut self) -> Option<&mut dyn super::CheckpointPublisher> {
        self.publisher.as_mut().map(|publisher| publisher as _)
    }

    fn set_cancelled(&mut self, flag: Arc<AtomicBool>) {
        self.publisher.iter_mut().for_each(|publisher| publisher.cancelled = flag.clone());
    }

    fn count(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::UnlearnedRows, self.unlearned);
    }
}
