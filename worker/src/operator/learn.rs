//! `ML_LEARN`: for each row, its key's model first predicts and then learns. A row with a NULL input has NULL outputs;
//! a row without a label is only predicted. With `'null-inputs' = 'missing'`, boosted trees take a NULL input as
//! missing.
//!
//! A model either learns online, one row at a time, or is fitted repeatedly to a training window of recent rows. Its
//! versions are published to the model registry at barriers (`versions`), or at the end of each period of event time
//! (`periods`). A slot is the index of a key's model in the keyed state.
//!
//! State: see `KeyedEntryState`; an entry is a protobuf-encoded `LearnedModelState`. The non-keyed checkpoint blob
//! belongs to the [`ModelVersionPublisher`]. Patch memories, Q-learning and the halves of a federated learner have
//! operators of their own.

pub(crate) mod background;
mod gatekeeper;
mod lasting_alarms;
mod monitor;
#[cfg(feature = "vision")]
mod patches;
mod periods;
mod policy;
mod publisher;
mod registry_writer;
mod rows;
mod site_merge;
mod site_report;
mod site_sums;
mod state;
mod training;
mod versions;
mod warnings;
mod window_trainer;

pub use monitor::MonitorOperator;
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
use crate::metrics::OperatorMetrics;
use crate::state::KeyedStateStore;
use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::SchemaRef;
use ef_proto::plan::{self, LearningAlgorithm};
use ef_proto::schema::Schema;
use rows::{LearnerBatch, split_batch};
use state::LearnedModelState;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use training::{BatchContext, RowTrainer};
use versions::VersionOccasion;
use window_trainer::WindowTrainer;

/// The number of rows whose models are loaded into the CPU cache together.
const PRELOADED_ROWS: usize = 32;

/// The `ML_LEARN` operator: for each row, the model of its key first predicts and then learns.
pub struct LearnOperator {
    plan: plan::Learn,
    row_trainer: RowTrainer,
    /// Set if the model is fitted to a training window.
    window_trainer: Option<WindowTrainer>,
    models: KeyedEntryState<LearnedModelState>,
    publisher: Option<ModelVersionPublisher>,
    /// The processing time at which the last period of event time ended.
    period_ended_ms: Option<i64>,
    schema: SchemaRef,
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

        let row_trainer = RowTrainer::new(plan);
        let window_trainer = if plan.learner.has_window() { Some(WindowTrainer::new(plan)?) } else { None };
        Ok(LearnOperator {
            plan: plan.clone(),
            row_trainer,
            window_trainer,
            models: KeyedEntryState::new(key_types(&plan.keys, input)?, max_parallelism, plan.ttl_ms)?,
            publisher,
            period_ended_ms: None,
            schema: output.to_arrow(),
        })
    }

    /// Predicts and learns the rows of a learner without PARTITION BY.
    fn train_unkeyed_model(
        &mut self,
        slot: u32,
        rows: &mut LearnerBatch,
        row_count: usize,
        batch: &BatchContext,
    ) -> Result<()> {
        self.models.update_entry(slot, |model| {
            model.parameters.resize(self.row_trainer.online.parameter_count(), 0.0);
            if let Some(window_trainer) = &mut self.window_trainer {
                window_trainer.predict(&model.fitted_file, rows)?;
            }

            for row_index in 0..row_count {
                self.row_trainer.predict_and_learn_row(model, rows, row_index, batch);
            }

            // If rows name the edge site they come from, the model warns of sites whose data differs from the rest.
            // A restored model may still have such statistics although its rows no longer name a site.
            if batch.sites.is_none() {
                model.site_guards = None;
            }
            if let Some(sites) = &model.site_guards {
                self.row_trainer.outlying_sites.update_warning(&self.plan, &sites.outlying);
            }
            Ok(())
        })
    }

    /// Predicts and learns each row with the model in its slot.
    fn train_keyed_models(&mut self, slots: &[u32], rows: &mut LearnerBatch, batch: &BatchContext) {
        let parameter_count = self.row_trainer.online.parameter_count();

        for (row_index, slot) in slots.iter().copied().enumerate() {
            if row_index % PRELOADED_ROWS == 0 {
                self.prefetch_models(&slots[row_index..slots.len().min(row_index + PRELOADED_ROWS)]);
            }

            // An anomaly detector that has finished learning only scores. Its state is not marked as changed, which
            // keeps checkpoints small, unless its alarm count changes or a TTL must be refreshed.
            let model = self.models.entry(slot);
            if self.row_trainer.online.has_finished_learning(&model.parameters)
                && !rows.is_reset_row(row_index)
                && self.plan.ttl_ms.is_none()
            {
                let unusual_rows = self.row_trainer.score_without_learning(model, rows, row_index, batch);
                if unusual_rows != model.unusual_rows {
                    self.models.update_entry(slot, |model| model.unusual_rows = unusual_rows);
                }
                continue;
            }

            self.models.update_entry(slot, |model| {
                model.parameters.resize(parameter_count, 0.0);
                self.row_trainer.predict_and_learn_row(model, rows, row_index, batch);
            });
        }
    }

    /// Loads the first parameters and the last outlier statistics of these models into the CPU cache, so that their
    /// cache misses overlap.
    fn prefetch_models(&self, slots: &[u32]) {
        const VALUES_PER_CACHE_LINE: usize = 8;
        const PARAMETER_LINES: usize = 8;
        const STATISTICS_LINES: usize = 3;

        // The values are combined only so that the reads are not optimized out.
        let mut bits = 0;
        for model in slots.iter().map(|slot| self.models.entry(*slot)) {
            let parameters = model.parameters.iter().step_by(VALUES_PER_CACHE_LINE);
            parameters.take(PARAMETER_LINES).for_each(|value| bits ^= value.to_bits());
            let outlier_statistics = model.guard.values.iter().rev().step_by(VALUES_PER_CACHE_LINE);
            outlier_statistics.take(STATISTICS_LINES).for_each(|value| bits ^= value.to_bits());
        }
        std::hint::black_box(bits);
    }

    /// Predicts and learns all rows of a batch, and emits them.
    fn predict_and_learn_batch(&mut self, batch: &RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        self.row_trainer.alarms.expire_keys(context.now_ms);

        for batch in split_batch(&self.plan, batch) {
            let mut rows = LearnerBatch::new(&self.plan, &batch)?;
            self.row_trainer.unlearned_rows += rows.count_unusable_rows();

            let keys: Vec<ArrayRef> = self.plan.keys.iter().map(|key| batch.column(*key).clone()).collect();
            let sites = self.plan.site.map(|site| batch.column(site).as_string());
            let batch_context = BatchContext { keys: &keys, sites, now_ms: context.now_ms };
            if keys.is_empty() {
                let slot = self.find_unkeyed_model_slot(context)?;
                self.train_unkeyed_model(slot, &mut rows, batch.num_rows(), &batch_context)?;
            } else {
                let slots =
                    self.models.find_or_load_slots(&keys, RowSelection::All(batch.num_rows()), context.store)?;
                self.train_keyed_models(&slots, &mut rows, &batch_context);
            }
            self.models.remove_empty_keys();

            let columns = [batch.columns(), &rows.into_output_columns(&self.plan)?].concat();
            context.emit(&self.schema, columns, "cannot append a model's outputs to the rows")?;
        }
        Ok(())
    }
}

impl StreamOperator for LearnOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        self.models.advance_ttl_clock(context.now_ms);
        match self.publish_period_ms() {
            Some(every_ms) => self.process_by_period(&batch, every_ms, context),
            // A model with a training window is first fitted as soon as it has enough rows, even within a batch.
            None => self.process_with_first_fit(batch, context),
        }
    }

    fn on_watermark(&mut self, watermark: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        let has_input_ended = watermark == END_OF_TIME;
        match self.publish_period_ms() {
            Some(_) if has_input_ended => {
                self.end_period_if_due(watermark, context)?;
                let should_wait = true;
                self.publish_period_fit_when_done(should_wait, context)
            }

            // A period's end is exclusive, so it is reached when the watermark is at the period's last millisecond.
            Some(_) => self.end_period_if_due(watermark + 1, context),
            None if has_input_ended => self.create_version_if_due(VersionOccasion::End, context),
            None => Ok(()),
        }
    }

    fn before_barrier(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        match self.publish_period_ms() {
            Some(_) => {
                let should_wait = false;
                self.publish_period_fit_when_done(should_wait, context)
            }
            None => self.create_version_if_due(VersionOccasion::Barrier, context),
        }
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        self.models.write_to_store(store)?;
        Ok(ModelVersionPublisher::EMPTY_STATE.to_vec())
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        if let Some(publisher) = &mut self.publisher {
            publisher.restore(blobs)?;
        }
        self.models.restore(store, blobs.is_empty())
    }

    fn keyed_state(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.models)
    }

    fn keyed_state_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.models)
    }

    fn checkpoint_publisher(&mut self) -> Option<&mut dyn super::CheckpointPublisher> {
        self.publisher.as_mut().map(|publisher| publisher as _)
    }

    fn set_cancellation_flag(&mut self, flag: Arc<AtomicBool>) {
        if let Some(publisher) = &mut self.publisher {
            publisher.cancelled = flag;
        }
    }

    fn report_metrics(&self, metrics: &OperatorMetrics) {
        let held_version = self.publisher.as_ref().and_then(ModelVersionPublisher::describe_held_version);
        self.row_trainer.update_metrics(metrics, held_version);
    }
}
