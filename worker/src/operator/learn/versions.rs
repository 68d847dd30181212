//! Creates the model versions of `ML_LEARN` at barriers, by processing time. For `'publish.every'`, see `periods`.
//!
//! A version is an ONNX file of the model for the registry. The model's [`PublishTrigger`] decides when one is due. A
//! model is warm once it has learned enough rows to predict. A version is held back if it has failed validation.
//!
//! A fit to a training window runs in the background, and its version is created at a later barrier. The stream waits
//! only for the first and the last fit.

use super::rows::{column_names, list_scalar_inputs};
use super::{LearnOperator, OperatorContext};
use crate::error::Result;
use crate::learn::divergence_error;
use crate::learn::fit::FittedModel;
use crate::learn::publish_trigger::{PublishTrigger, VersionStatistics};
use arrow_array::RecordBatch;
use ef_proto::plan::PublishPolicy;

/// Until the first model exists, a batch is learned in parts of at least this many rows.
const PART_ROWS_MIN: u64 = 64;

/// The window end of a version that belongs to no period of event time.
pub(super) const NO_PERIOD: i64 = 0;

/// The moment at which a learner may create a model version.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum VersionOccasion {
    /// Before a barrier. A training window is fitted in the background.
    Barrier,
    /// Between two rows, while there is no fitted model to predict with. The next row waits for it.
    FirstFit,
    /// The input has ended, so anything learned since the last version makes one due.
    End,
}

impl LearnOperator {
    /// The slot of the only model of a learner without PARTITION BY.
    pub(super) fn find_unkeyed_model_slot(&mut self, context: &mut OperatorContext<'_>) -> Result<u32> {
        self.models.advance_ttl_clock(context.now_ms);
        self.models.find_or_load_unkeyed_slot(context.store)
    }

    /// The number of rows still to learn before the first fit. None if the learner waits for none.
    fn rows_until_first_fit(&mut self, context: &mut OperatorContext<'_>) -> Result<Option<u64>> {
        if self.window_trainer.is_none() || self.publisher.is_none() {
            return Ok(None);
        }
        let Some(publish) = self.plan.publish.clone() else { return Ok(None) };

        let slot = self.find_unkeyed_model_slot(context)?;
        let rows = match &self.models.entry(slot).publish_trigger {
            Some(trigger) => trigger.rows_until_first_version(&publish),
            None => Some(publish.min_rows),
        };
        self.models.remove_empty_keys();
        Ok(rows)
    }

    /// Processes a batch, and pauses for the first fit as soon as there are enough rows. If that fit waited for a
    /// barrier, a short input could end without any predictions.
    pub(super) fn process_with_first_fit(
        &mut self,
        mut batch: RecordBatch,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        while let Some(missing) = self.rows_until_first_fit(context)? {
            let rows = missing.max(PART_ROWS_MIN).min(batch.num_rows() as u64) as usize;
            self.predict_and_learn_batch(&batch.slice(0, rows), context)?;
            self.create_version_if_due(VersionOccasion::FirstFit, context)?;
            if rows == batch.num_rows() {
                return Ok(());
            }
            batch = batch.slice(rows, batch.num_rows() - rows);
        }
        self.predict_and_learn_batch(&batch, context)
    }

    /// Creates a model version if one is due by processing time.
    pub(super) fn create_version_if_due(
        &mut self,
        occasion: VersionOccasion,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let has_input_ended = occasion == VersionOccasion::End;
        let Some(publish) = self.plan.publish.clone() else { return Ok(()) };
        let Some(publisher) = &self.publisher else { return Ok(()) };
        if !has_input_ended && !publisher.has_capacity() {
            return Ok(());
        }

        let slot = self.find_unkeyed_model_slot(context)?;
        let model = self.models.entry(slot);
        let trigger = model.publish_trigger.as_deref();
        let is_warm = self.row_trainer.online.is_warm(&model.parameters);
        if has_input_ended && let Some(trigger) = trigger {
            self.warn_if_unpublishable(trigger, is_warm);
        }

        let due_reason = trigger.and_then(|trigger| self.find_reason_to_publish(trigger, &publish, context.now_ms));
        let is_triggered = if has_input_ended {
            trigger.is_some_and(PublishTrigger::has_unpublished_learning)
        } else {
            due_reason.is_some()
        };
        let is_due = is_warm && is_triggered;
        let reason = due_reason.as_deref().unwrap_or("its input has ended");

        if self.window_trainer.is_some() {
            self.fit_window_and_publish(slot, occasion, is_due, reason, context.now_ms)?;
        } else if is_due {
            let fitted = self.export_online_model(slot)?;
            self.publish_version(slot, Some(fitted), reason, NO_PERIOD, context.now_ms)?;
        }

        self.models.remove_empty_keys();
        Ok(())
    }

    /// Starts a fit if a version is due, and publishes a fit that has finished, even one from an earlier barrier.
    fn fit_window_and_publish(
        &mut self,
        slot: u32,
        occasion: VersionOccasion,
        is_due: bool,
        reason: &str,
        now_ms: i64,
    ) -> Result<()> {
        let Some(trainer) = &mut self.window_trainer else { return Ok(()) };
        let should_wait = occasion != VersionOccasion::Barrier;

        let can_start = should_wait || !trainer.is_fitting();
        if is_due && can_start {
            let model = self.models.entry(slot);
            let window_end_ms = None;
            trainer.start_fit(model, model.training_rows(&self.plan.learner, window_end_ms))?;
        }

        let Some(fit) = trainer.take_finished_fit(should_wait)? else { return Ok(()) };
        self.publish_version(slot, fit.new_model, reason, NO_PERIOD, now_ms)
    }

    fn warn_if_unpublishable(&self, trigger: &PublishTrigger, is_warm: bool) {
        let name = &self.plan.model.name;
        if trigger.knows_one_class() {
            tracing::warn!("no version of model `{name}` is published: all its training rows have the same label");
        } else if !is_warm {
            tracing::warn!("the input has ended during the warm-up of model `{name}`, so no version is published");
        }
    }

    fn find_reason_to_publish(&self, trigger: &PublishTrigger, publish: &PublishPolicy, now_ms: i64) -> Option<String> {
        if let Some(reason) = trigger.find_due_reason(publish, now_ms) {
            return Some(reason.to_owned());
        }

        let is_held_back = self.publisher.as_ref().is_some_and(|publisher| publisher.describe_held_version().is_some());
        let should_retry = is_held_back && trigger.is_retry_due(publish) && trigger.has_unpublished_learning();
        should_retry.then(|| "its last version was held back".to_owned())
    }

    /// Writes the ONNX file of a model that learns row by row, and selects its validation rows.
    pub(super) fn export_online_model(&mut self, slot: u32) -> Result<FittedModel> {
        let parameters = &self.models.entry(slot).parameters;
        let file =
            self.row_trainer.online.export_onnx(parameters, &column_names(&self.plan)).ok_or_else(divergence_error)?;

        let mut fitted = FittedModel { file, compared: Vec::new(), validation: None };
        let learner = &self.plan.learner;
        if learner.has_gate() {
            let rows = self.models.update_entry(slot, |model| {
                model.recent_predictions.get_or_insert_default().select_rows(learner, self.plan.columns())
            });
            fitted.validation = Some(rows);
        }
        Ok(fitted)
    }

    /// Makes a model the current one and passes it to the publisher. If `fitted` is None, a fit has kept the old model,
    /// and only the trigger is reset. `window_end_ms` is the end of the version's period of event time, or
    /// [`NO_PERIOD`].
    pub(super) fn publish_version(
        &mut self,
        slot: u32,
        fitted: Option<FittedModel>,
        reason: &str,
        window_end_ms: i64,
        now_ms: i64,
    ) -> Result<()> {
        let LearnOperator { plan, models, publisher: Some(publisher), window_trainer, .. } = self else {
            return Ok(());
        };
        models.update_entry(slot, |model| {
            let names: Vec<&str> = list_scalar_inputs(plan).map(|(name, _)| name).collect();
            let first_version_ms = model.publish_trigger.as_deref().and_then(PublishTrigger::find_first_version_ms);
            let statistics = model.publish_trigger.get_or_insert_default().record_new_version(&names, now_ms);
            let Some(FittedModel { file, compared, mut validation }) = fitted else { return Ok(()) };

            // Earlier versions were fitted to overlapping windows, so they may have memorized some validation rows.
            if let Some(validation) = &mut validation
                && plan.learner.algorithm.needs_window()
            {
                validation.memorized_since_ms = first_version_ms;
            }
            if window_trainer.is_some() {
                model.fitted_file.clone_from(&file);
            }
            if let Some(chosen) = compared.iter().find(|algorithm| algorithm.chosen) {
                model.retraining.get_or_insert_default().chosen_algorithm.clone_from(&chosen.name);
            }

            let statistics = VersionStatistics { window_end_ms, compared, validation, ..statistics };
            publisher.add_version(plan, file, statistics, reason, now_ms)
        })
    }
}
