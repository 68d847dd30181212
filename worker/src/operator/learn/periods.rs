//! `ML_LEARN` with `'publish.every'`: creates a model version at the end of each period of event time.
//!
//! Periods are aligned like tumbling windows: with one hour, the first row at or after 11:00 ends the period from
//! 10:00. A fit is one training run over the training window, the recent rows that the model keeps. A model without
//! such a window learns row by row, and is only exported.
//!
//! A fit to a training window runs in the background, and its version is created at a later barrier. While the stream
//! reads a backlog, it waits for each fit.

use super::{LearnOperator, OperatorContext};
use crate::error::Result;
use crate::operator::window_assign::read_timestamps_as_ms;
use arrow_array::RecordBatch;
use ef_proto::plan::{LearningAlgorithm, PublishPolicy};

impl LearnOperator {
    /// The length of the periods of event time, if they decide the versions.
    pub(super) fn publish_period_ms(&self) -> Option<u64> {
        match &self.plan.publish {
            Some(publish) if self.publisher.is_some() => publish.every_ms,
            _ => None,
        }
    }

    /// Processes a batch that is sorted by event time, and ends each period that it passes.
    pub(super) fn process_by_period(
        &mut self,
        batch: &RecordBatch,
        period_ms: u64,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let period_ms = period_ms as i64;
        let mut times = Vec::new();
        if let Some(column) = self.plan.time {
            read_timestamps_as_ms(batch.column(column), &mut times)?;
        }

        let mut offset = 0;
        while offset < times.len() {
            let time_ms = times[offset].unwrap_or(i64::MIN);
            self.end_period_if_due(time_ms, context)?;

            let end_ms = time_ms.saturating_add(period_ms - time_ms.rem_euclid(period_ms));

            // Take at least one row, so that the loop advances even if `end_ms` has saturated.
            let period_rows = times[offset..].partition_point(|time| *time < Some(end_ms)).max(1);
            self.predict_and_learn_batch(&batch.slice(offset, period_rows), context)?;

            let slot = self.find_unkeyed_model_slot(context)?;
            self.models
                .update_entry(slot, |model| model.retraining.get_or_insert_default().period_end_ms = Some(end_ms));
            offset += period_rows;
        }
        Ok(())
    }

    /// Creates the version of the current period, if event time has reached its end.
    pub(super) fn end_period_if_due(&mut self, time_ms: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        let slot = self.find_unkeyed_model_slot(context)?;
        let retraining = self.models.entry(slot).retraining.as_ref();
        let reached_end_ms =
            retraining.and_then(|retraining| retraining.period_end_ms).filter(|end_ms| *end_ms <= time_ms);
        let (Some(end_ms), Some(publish)) = (reached_end_ms, self.plan.publish.clone()) else {
            self.models.remove_empty_keys();
            return Ok(());
        };

        // The fit of the previous period may still run, and its version must come first.
        let should_wait = true;
        self.publish_period_fit_when_done(should_wait, context)?;
        self.models.update_entry(slot, |model| model.retraining.get_or_insert_default().period_end_ms = None);

        if self.window_trainer.is_some() {
            return self.start_period_fit(slot, end_ms, &publish, context);
        }

        let model = self.models.entry(slot);
        let is_due = model
            .publish_trigger
            .as_ref()
            .is_some_and(|trigger| trigger.rows >= publish.min_rows && trigger.has_unpublished_learning());
        if is_due && self.row_trainer.online.is_warm(&model.parameters) {
            let fitted = self.export_online_model(slot)?;
            self.publish_version(slot, Some(fitted), &describe_period(end_ms), end_ms, context.now_ms)?;
        }
        Ok(())
    }

    /// Fits a model to the training window that ends at `end_ms`, if that has enough rows.
    fn start_period_fit(
        &mut self,
        slot: u32,
        end_ms: i64,
        publish: &PublishPolicy,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let learner = &self.plan.learner;
        let rows = self.models.entry(slot).training_rows(learner, Some(end_ms));

        // A stored row is its inputs and then its label.
        let row_count = (rows.values.len() / (self.plan.columns() + 1)) as u64;
        if row_count < publish.min_rows.min(learner.window_rows) {
            return Ok(());
        }

        // In a backlog, a period of event time passes in much less processing time than its length.
        let previous_fit_started_ms = self.period_ended_ms.replace(context.now_ms);
        let may_be_backlog = match (previous_fit_started_ms, publish.every_ms) {
            (Some(started_ms), Some(period_ms)) => context.now_ms.abs_diff(started_ms) <= period_ms / 2,
            _ => true,
        };

        self.models.update_entry(slot, |model| {
            let retraining = model.retraining.get_or_insert_default();
            retraining.rows_being_fitted = Some(rows);
            retraining.fitting_end_ms = end_ms;
        });

        // An isolation forest's scores decide which rows it learns, so a replay must switch to the new forest at the
        // same row.
        let should_wait = may_be_backlog || learner.algorithm == LearningAlgorithm::IsolationForest;
        self.publish_period_fit_when_done(should_wait, context)
    }

    /// Starts the fit of the period that has ended, if it is not running, and creates its version once it has finished.
    pub(super) fn publish_period_fit_when_done(
        &mut self,
        should_wait: bool,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let slot = self.find_unkeyed_model_slot(context)?;
        let model = self.models.entry(slot);
        if let Some(window_trainer) = &mut self.window_trainer
            && let Some(retraining) = &model.retraining
            && let Some(rows) = &retraining.rows_being_fitted
        {
            if !window_trainer.is_fitting() {
                window_trainer.start_fit(model, rows.clone())?;
            }
            if let Some(fit) = window_trainer.take_finished_fit(should_wait)? {
                let end_ms = retraining.fitting_end_ms;
                self.models
                    .update_entry(slot, |model| model.retraining.get_or_insert_default().rows_being_fitted = None);
                self.publish_version(slot, fit.new_model, &describe_period(end_ms), end_ms, context.now_ms)?;
            }
        }

        self.models.remove_empty_keys();
        Ok(())
    }
}

fn describe_period(end_ms: i64) -> String {
    format!("its rows before {}", ef_proto::clock::format_timestamp(end_ms))
}
