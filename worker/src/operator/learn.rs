//! `ML_LEARN`: for each row, its key's model first predicts and then learns. A row with a NULL input has NULL outputs;
//! a row without a label is only predicted. With `'null-inputs' = 'missing'`, boosted trees take a NULL input as missing.
//!
//! State: see `KeyedEntryState`; an entry is a protobuf-encoded `LearnedModelState`. The non-keyed checkpoint blob
//! belongs to the [`ModelVersionPublisher`]. Model versions
//! are staged at a barrier, so that each is based only on rows that a checkpoint covers.

#[cfg(feature = "vision")]
mod patches;
mod publisher;
mod rows;
mod trees;

#[cfg(feature = "vision")]
pub use patches::PatchMemoryOperator;
pub use publisher::ModelVersionPublisher;

use super::keyed::{KeyedEntryState, KeyedStateEntry};
use super::state::AnyKeyedState;
use super::{OperatorContext, StreamOperator, key_types};
use crate::error::{Error, ErrorContext, Result};
use crate::frame::END_OF_TIME;
use crate::keys::RowSelection;
use crate::learn::boost::TrainingWindow;
use crate::learn::publish_trigger::PublishTrigger;
use crate::learn::{OnlineLearner, loss, width};
use crate::metrics::OperatorMetrics;
use crate::state::KeyedStateStore;
use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::SchemaRef;
use ef_proto::counters::Counter;
use ef_proto::plan::{self, LearningAlgorithm};
use ef_proto::schema::Schema;
use prost::Message;
use rows::{LearnerBatch, TrainingLabel};
use trees::BoostedTreeTrainer;

/// Until the first trees exist, a batch is learned in parts of at least this many rows.
const PART_ROWS_MIN: u64 = 64;

/// The moment at which a learner may create a model version.
#[derive(Clone, Copy, PartialEq, Eq)]
enum VersionOccasion {
    /// Before a barrier. Trees are fitted in the background.
    Barrier,
    /// Between two rows, while there are no trees to predict with. The next row waits for them.
    FirstTrees,
    /// The input has ended, so anything learned since the last version makes one due.
    End,
}

/// The model that `ML_LEARN` trains for one key, as kept in keyed state.
#[derive(Clone, PartialEq, Message)]
struct LearnedModelState {
    /// The model's parameters, if its algorithm learns one row at a time.
    #[prost(double, repeated, tag = "1")]
    parameters: Vec<f64>,
    /// The state that decides when the model publishes its next version.
    #[prost(message, optional, boxed, tag = "2")]
    watch: Option<Box<PublishTrigger>>,
    /// For boosted trees: the training window, and the ONNX file of the current trees.
    #[prost(message, optional, boxed, tag = "3")]
    window: Option<Box<TrainingWindow>>,
    #[prost(bytes = "vec", tag = "4")]
    trees: Vec<u8>,
}

impl KeyedStateEntry for LearnedModelState {
    const OWNER: &'static str = "an ML_LEARN";

    fn put(&self, out: &mut Vec<u8>) {
        self.encode(out).expect("a vector grows");
    }

    fn get(bytes: &mut &[u8]) -> Result<LearnedModelState> {
        LearnedModelState::decode(bytes).corrupt(|| "cannot decode the state of a model of ML_LEARN".into())
    }

    fn is_empty(&self) -> bool {
        self.parameters.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        let (watch, window) = (self.watch.as_deref(), self.window.as_deref());
        8 * self.parameters.len()
            + watch.map_or(0, PublishTrigger::heap_bytes)
            + window.map_or(0, TrainingWindow::heap_bytes)
            + self.trees.len()
    }

    fn due_ms(&self) -> Option<i64> {
        None
    }
}

/// The `ML_LEARN` operator: for each row, the model of its key first predicts and then learns.
pub struct LearnOperator {
    plan: plan::Learn,
    online: OnlineLearner,
    trees: Option<BoostedTreeTrainer>,
    models: KeyedEntryState<LearnedModelState>,
    publisher: Option<ModelVersionPublisher>,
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
        let inputs = plan.args.len();
        let has_trees = plan.learner.algorithm == LearningAlgorithm::BoostedTrees;
        Ok(LearnOperator {
            plan: plan.clone(),
            online: OnlineLearner::new(&plan.learner, inputs),
            trees: has_trees.then(|| BoostedTreeTrainer::new(&plan.learner, inputs)).transpose()?,
            models: KeyedEntryState::new(key_types(&plan.keys, input)?, max_parallelism, plan.ttl_ms)?,
            publisher,
            schema: output.to_arrow(),
            unlearned: 0,
        })
    }

    /// Predicts and then learns from a range of rows that all belong to the key in `slot`.
    fn learn(&mut self, slot: u32, rows: &mut LearnerBatch, range: std::ops::Range<usize>) -> Result<()> {
        let LearnOperator { plan: plan::Learn { learner, publish, .. }, online, trees, models, unlearned, .. } = self;
        let classifies = !learner.classes.is_empty() && learner.algorithm != LearningAlgorithm::KMeans;
        models.change(slot, |model| {
            model.parameters.resize(online.parameters(), 0.0);
            if let Some(trees) = trees {
                trees.predict(&model.trees, rows)?;
            }
            for at in range {
                let Some((row, label, scores, is_scored)) = rows.get(at) else { continue };
                if trees.is_none() {
                    *is_scored = online.predict(&model.parameters, row, scores);
                }
                let label = match label {
                    TrainingLabel::Known(label) => label,
                    TrainingLabel::Missing => continue,
                    TrainingLabel::Unusable => {
                        *unlearned += 1;
                        continue;
                    }
                };
                match trees {
                    Some(_) => model.window.get_or_insert_default().push(row, label, learner.window_rows),
                    None => online.learn(&mut model.parameters, row, label),
                }
                if let Some(publish) = publish {
                    let loss = is_scored.then(|| loss(learner, scores, label));
                    let watch = model.watch.get_or_insert_default();
                    if classifies {
                        watch.learns_class(label);
                    }
                    watch.learned(publish, row, loss);
                }
            }
            Ok(())
        })
    }

    /// Predicts and learns all rows of a batch, and emits them.
    fn process(&mut self, batch: &RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        let mut rows = LearnerBatch::new(&self.plan, batch, width(&self.plan.learner))?;
        self.unlearned += rows.is_whole.iter().filter(|is_whole| !**is_whole).count() as u64;
        if self.plan.keys.is_empty() {
            let slot = self.models.find(&[], RowSelection::All(1), scope.store)?[0];
            self.learn(slot, &mut rows, 0..batch.num_rows())?;
        } else {
            let keys: Vec<ArrayRef> = self.plan.keys.iter().map(|key| batch.column(*key).clone()).collect();
            for (at, slot) in
                self.models.find(&keys, RowSelection::All(batch.num_rows()), scope.store)?.into_iter().enumerate()
            {
                self.learn(slot, &mut rows, at..at + 1)?;
            }
        }
        self.models.settle();
        scope.emit(
            &self.schema,
            [batch.columns(), &rows.outputs(&self.plan)?].concat(),
            "cannot append a model's outputs to the rows",
        )
    }

    /// The number of rows still to learn before the first trees are fitted. None if the learner waits for none.
    fn rows_until_first_trees(&mut self, scope: &mut OperatorContext<'_>) -> Result<Option<u64>> {
        let (Some(publish), Some(_), Some(_)) = (&self.plan.publish, &self.trees, &self.publisher) else {
            return Ok(None);
        };
        let slot = self.models.find(&[], RowSelection::All(1), scope.store)?[0];
        let watch = self.models.entry(slot).watch.as_deref();
        let rows = watch.map_or(Some(publish.min_rows), |watch| watch.rows_until_first(publish));
        self.models.settle();
        Ok(rows)
    }

    /// Creates a model version if one is due.
    fn make_version(&mut self, occasion: VersionOccasion, scope: &mut OperatorContext<'_>) -> Result<()> {
        let (is_last, waits) = (occasion == VersionOccasion::End, occasion != VersionOccasion::Barrier);
        let LearnOperator { plan, online, trees, models, publisher: Some(publisher), .. } = self else { return Ok(()) };
        let Some(publish) = plan.publish.as_ref().filter(|_| is_last || publisher.has_capacity()) else {
            return Ok(());
        };
        models.tick(scope.now_ms);
        let slot = models.find(&[], RowSelection::All(1), scope.store)?[0];
        let is_due = |watch: &PublishTrigger| {
            if is_last { watch.has_news() } else { watch.due(publish, scope.now_ms).is_some() }
        };
        let watch = models.entry(slot).watch.as_deref();
        if is_last && watch.is_some_and(PublishTrigger::knows_one_class) {
            tracing::warn!(
                "no version of model `{}` is published: all its training rows have the same label",
                plan.model.name
            );
        }
        let is_due = watch.is_some_and(is_due);
        let fitted = trees.as_mut().map(|trees| trees.fit(models.entry(slot), is_due, waits)).transpose()?;
        if fitted.as_ref().map_or(is_due, Option::is_some) {
            models.change(slot, |model| {
                let watch = model.watch.get_or_insert_default();
                let why = watch.due(publish, scope.now_ms).unwrap_or("its input has ended").to_string();
                let names: Vec<&str> = plan.model.inputs.fields.iter().map(|field| field.name.as_str()).collect();
                let made = watch.make(&names, scope.now_ms);
                let file = match fitted.flatten() {
                    Some(Some(file)) => {
                        model.trees.clone_from(&file);
                        file
                    }
                    Some(None) => return Ok(()),
                    None if model.parameters.iter().all(|value| (*value as f32).is_finite()) => {
                        online.write(&model.parameters)
                    }
                    None => {
                        return Err(Error::invalid(
                            "the model's parameters have diverged to infinity; lower 'learning-rate' or \
                             'clip', or set 'scale' = 'standard'",
                        ));
                    }
                };
                publisher.add(plan, file, made, &why, scope.now_ms);
                Ok(())
            })?;
        }
        models.settle();
        Ok(())
    }
}

impl StreamOperator for LearnOperator {
    fn on_batch(&mut self, _input: usize, mut batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.models.tick(scope.now_ms);
        // A file may be read to its end before the first barrier, so the first trees do not wait for one.
        while let Some(missing) = self.rows_until_first_trees(scope)? {
            let rows = missing.max(PART_ROWS_MIN).min(batch.num_rows() as u64) as usize;
            self.process(&batch.slice(0, rows), scope)?;
            self.make_version(VersionOccasion::FirstTrees, scope)?;
            if rows == batch.num_rows() {
                return Ok(());
            }
            batch = batch.slice(rows, batch.num_rows() - rows);
        }
        self.process(&batch, scope)
    }

    fn on_watermark(&mut self, watermark: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        if watermark == END_OF_TIME { self.make_version(VersionOccasion::End, scope) } else { Ok(()) }
    }

    fn before_barrier(&mut self, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.make_version(VersionOccasion::Barrier, scope)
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

    fn count(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::UnlearnedRows, self.unlearned);
    }
}
