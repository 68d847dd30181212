//! When `ML_LEARN` creates its versions: by processing time at barriers, or with `'publish.every'` at the end of each period of
//! event time.
//!
//! A fit to a training window runs in the background, and its version is created at a later barrier. The stream waits only for
//! the first and the last fit, and for each fit while it reads a backlog.

use super::rows::{column_names, profiled_inputs};
use super::state::LearnedModelState;
use super::{LearnOperator, OperatorContext};
use crate::error::Result;
use crate::keys::RowSelection;
use crate::learn::diverged;
use crate::learn::fit::FittedModel;
use crate::learn::publish_trigger::{PublishTrigger, VersionStatistics};
use arrow_array::RecordBatch;

/// Until the first model exists, a batch is learned in parts of at least this many rows.
const PART_ROWS_MIN: u64 = 64;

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
    pub(super) fn slot(&mut self, scope: &mut OperatorContext<'_>) -> Result<u32> {
        self.models.tick(scope.now_ms);
        Ok(self.models.find(&[], RowSelection::All(1), scope.store)?[0])
    }

    /// The number of rows still to learn before the first fit. None if the learner waits for none.
    fn rows_until_first_fit(&mut self, scope: &mut OperatorContext<'_>) -> Result<Option<u64>> {
        let (Some(publish), Some(_), Some(_)) = (self.plan.publish.clone(), &self.trainer, &self.publisher) else {
            return Ok(None);
        };
        let slot = self.slot(scope)?;
        let rows =
            self.models.entry(slot).watch.as_deref().map_or(Some(publish.min_rows), |it| it.rows_until_first(&publish));
        self.models.settle();
        Ok(rows)
    }

    /// Processes a batch. A file may be read to its end before the first barrier, so the first fit does not wait for one.
    pub(super) fn process_with_first_fit(
        &mut self,
        mut batch: RecordBatch,
        scope: &mut OperatorContext<'_>,
    ) -> Result<()> {
        while let Some(missing) = self.rows_until_first_fit(scope)? {
            let rows = missing.max(PART_ROWS_MIN).min(batch.num_rows() as u64) as usize;
            self.process(&batch.slice(0, rows), scope)?;
            self.make_version(VersionOccasion::FirstFit, scope)?;
            if rows == batch.num_rows() {
                return Ok(());
            }
            batch = batch.slice(rows, batch.num_rows() - rows);
        }
        self.process(&batch, scope)
    }

    /// Creates a model version if one is due by processing time.
    pub(super) fn make_version(&mut self, occasion: VersionOccasion, scope: &mut OperatorContext<'_>) -> Result<()> {
        let is_last = occasion == VersionOccasion::End;
        let waits = occasion != VersionOccasion::Barrier;
        let is_possible = self.publisher.as_ref().is_some_and(|publisher| is_last || publisher.has_capacity());
        let Some(publish) = self.plan.publish.clone().filter(|_| is_possible) else { return Ok(()) };
        let slot = self.slot(scope)?;
        let model = self.models.entry(slot);
        let name = &self.plan.model.name;
        let watch = model.watch.as_deref();
        let is_warm = self.training.online.is_warm(&model.parameters);
        if is_last && watch.is_some_and(PublishTrigger::knows_one_class) {
            tracing::warn!("no version of model `{name}` is published: all its training rows have the same label");
        } else if is_last && watch.is_some() && !is_warm {
            tracing::warn!("the input has ended during the warm-up of model `{name}`, so no version is published");
        }

        let is_held_back = self.publisher.as_ref().is_some_and(|publisher| publisher.describe_held_version().is_some());
        let retry = watch
            .filter(|watch| is_held_back && watch.is_retry_due(&publish) && watch.has_news())
            .map(|_| "its last version was held back");
        let due = watch.and_then(|watch| watch.due(&publish, scope.now_ms)).or(retry).map(str::to_owned);
        let is_due = is_warm && if is_last { watch.is_some_and(PublishTrigger::has_news) } else { due.is_some() };

        let made = match &mut self.trainer {
            Some(trainer) => {
                if is_due && (waits || !trainer.is_fitting()) {
                    trainer.start(model, model.training_rows(&self.plan.learner, None))?;
                }
                trainer.finish(waits)?
            }
            None => is_due.then(|| self.online_model(slot)).transpose()?.map(Some),
        };

        if let Some(made) = made {
            self.publish(slot, made, (&due.unwrap_or_else(|| "its input has ended".into()), 0), scope.now_ms)?;
        }

        self.models.settle();
        Ok(())
    }

    pub(super) fn online_model(&mut self, slot: u32) -> Result<FittedModel> {
        let file = self
            .training
            .online
            .write(&self.models.entry(slot).parameters, &column_names(&self.plan))
            .ok_or_else(diverged)?;

        let learner = &self.plan.learner;
        let select_rows = |model: &mut LearnedModelState| {
            model.recent.get_or_insert_default().select_rows(learner, self.plan.columns())
        };
        let validation = learner.has_gate().then(|| self.models.change(slot, select_rows));
        Ok(FittedModel { file, compared: Vec::new(), validation })
    }

    /// Makes a model the current one and passes it to the publisher. None: a fit has kept the old one.
    pub(super) fn publish(
        &mut self,
        slot: u32,
        made: Option<FittedModel>,
        (why, window_end_ms): (&str, i64),
        now_ms: i64,
    ) -> Result<()> {
        let LearnOperator { plan, models, publisher: Some(publisher), trainer, .. } = self else { return Ok(()) };
        models.change(slot, |model| {
            let names: Vec<&str> = profiled_inputs(plan).map(|(name, _)| name).collect();
            let first_version_ms = model.watch.as_deref().and_then(PublishTrigger::find_first_version_ms);
            let statistics = model.watch.get_or_insert_default().make(&names, now_ms);
            let Some(FittedModel { file, compared, mut validation }) = made else { return Ok(()) };

            if let Some(validation) = validation.as_mut().filter(|_| plan.learner.algorithm.needs_window()) {
                validation.memorized_since_ms = first_version_ms;
            }
            if trainer.is_some() {
                model.fitted.clone_from(&file);
            }
            if let Some(chosen) = compared.iter().find(|it| it.chosen) {
                model.retraining.get_or_insert_default().leader.clone_from(&chosen.name);
            }
            publisher.add(
                plan,
                file,
                VersionStatistics { window_end_ms, compared, validation, ..statistics },
                why,
                now_ms,
            )
        })
    }
}
