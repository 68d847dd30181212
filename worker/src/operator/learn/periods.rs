//! `ML_LEARN` with `'publish.every'`: creates a model version at the end of each period of event time.
//!
//! A fit to a training window runs in the background, and its version is created at a later barrier. While the stream
//! reads a backlog, it waits for each fit.

use super::{LearnOperator, OperatorContext};
use crate::error::Result;
use crate::operator::window_assign::times_ms;
use arrow_array::RecordBatch;
use ef_proto::plan::LearningAlgorithm;

impl LearnOperator {
    /// The length of the periods of event time, if they decide the versions.
    pub(super) fn every_ms(&self) -> Option<u64> {
        self.publisher.as_ref().and(self.plan.publish.as_ref()?.every_ms)
    }

    /// Processes a batch that is sorted by event time, and ends each period that it passes.
    pub(super) fn process_by_period(
        &mut self,
        batch: &RecordBatch,
        every_ms: u64,
        scope: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let mut times = Vec::new();
        let mut from = 0;
        let every_ms = every_ms as i64;
        self.plan.time.map_or(Ok(()), |time| times_ms(batch.column(time), &mut times))?;

        while let Some(time_ms) = times.get(from).map(|time| time.unwrap_or(i64::MIN)) {
            self.end_period(time_ms, scope)?;
            let end_ms = time_ms.saturating_add(every_ms - time_ms.rem_euclid(every_ms));
            let rows = times[from..].partition_point(|time| *time < Some(end_ms)).max(1);
            self.process(&batch.slice(from, rows), scope)?;
            let slot = self.slot(scope)?;
            self.models.change(slot, |model| model.retraining.get_or_insert_default().period_end_ms = Some(end_ms));
            from += rows;
        }
        Ok(())
    }

    /// Creates the version of the current period, if event time has reached its end.
    pub(super) fn end_period(&mut self, time_ms: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        let slot = self.slot(scope)?;
        let end_ms = self.models.entry(slot).retraining.as_ref().and_then(|it| it.period_end_ms);
        let (Some(end_ms), Some(publish)) = (end_ms.filter(|end_ms| *end_ms <= time_ms), self.plan.publish.clone())
        else {
            self.models.settle();
            return Ok(());
        };
        self.finish_period(true, scope)?;
        self.models.change(slot, |model| model.retraining.get_or_insert_default().period_end_ms = None);
        let model = self.models.entry(slot);
        let learner = &self.plan.learner;
        if self.trainer.is_none() {
            let is_due = model.watch.as_ref().is_some_and(|it| it.rows >= publish.min_rows && it.has_news());
            if is_due && self.training.online.is_warm(&model.parameters) {
                let made = self.online_model(slot)?;
                self.publish(slot, Some(made), (&period_reason(end_ms), end_ms), scope.now_ms)?;
            }
            return Ok(());
        }
        let rows = model.training_rows(learner, Some(end_ms));
        if ((rows.values.len() / (self.plan.columns() + 1)) as u64) < publish.min_rows.min(learner.window_rows) {
            return Ok(());
        }
        // In a backlog, a period passes in much less than its length.
        let is_live = self
            .period_ended_ms
            .zip(publish.every_ms)
            .is_some_and(|(ended_ms, every_ms)| scope.now_ms.abs_diff(ended_ms) > every_ms / 2);
        self.period_ended_ms = Some(scope.now_ms);
        self.models.change(slot, |model| {
            let retraining = model.retraining.get_or_insert_default();
            (retraining.fitting, retraining.fitting_end_ms) = (Some(rows), end_ms);
        });

        // A forest's scores decide which rows it learns, so a replay must switch to the new one at the same row.
        self.finish_period(!is_live || self.plan.learner.algorithm == LearningAlgorithm::IsolationForest, scope)
    }

    /// Starts the fit of the period that has ended, if it is not running, and creates its version once it has finished.
    pub(super) fn finish_period(&mut self, waits: bool, scope: &mut OperatorContext<'_>) -> Result<()> {
        let slot = self.slot(scope)?;
        let model = self.models.entry(slot);
        if let (Some(trainer), Some(retraining)) = (&mut self.trainer, &model.retraining)
            && let Some(rows) = &retraining.fitting
        {
            if !trainer.is_fitting() {
                trainer.start(model, rows.clone())?;
            }
            if let (Some(made), end_ms) = (trainer.finish(waits)?, retraining.fitting_end_ms) {
                self.models.change(slot, |model| model.retraining.get_or_insert_default().fitting = None);
                self.publish(slot, made, (&period_reason(end_ms), end_ms), scope.now_ms)?;
            }
        }

        self.models.settle();
        Ok(())
    }
}

fn period_reason(end_ms: i64) -> String {
    format!("its rows before {}", ef_proto::losses::shown(end_ms))
}
