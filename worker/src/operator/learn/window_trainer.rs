//! Models that `ML_LEARN` fits to a training window, such as boosted trees. A background thread fits them, and rows are
//! predicted with the graph of the last finished fit.

use super::background::BackgroundFit;
use super::rows::{LearnerBatch, column_names};
use super::state::LearnedModelState;
use crate::error::Result;
use crate::learn::boost;
use crate::learn::fit::{FittedModel, PreviousModel, fit};
use crate::learn::window::TrainingRows;
use crate::model::ModelRunner;
use ef_proto::plan::{self, LearnerConfig, LearningAlgorithm};
use std::sync::Arc;

/// The result of one training run.
pub struct FinishedFit {
    /// None if the old model is kept.
    pub new_model: Option<FittedModel>,
}

/// Fits a model to a training window on a background thread, and predicts with the current one.
pub struct WindowTrainer {
    learner: LearnerConfig,
    column_names: Vec<String>,
    /// The current model, loaded lazily from the file in the state.
    runner: Option<Arc<ModelRunner>>,
    fitting: BackgroundFit<Option<FittedModel>>,
}

impl WindowTrainer {
    pub fn new(plan: &plan::Learn) -> Result<WindowTrainer> {
        if !boost::IS_BUILT
            && matches!(plan.learner.algorithm, LearningAlgorithm::BoostedTrees | LearningAlgorithm::Auto)
        {
            return Err(boost::not_built());
        }
        Ok(WindowTrainer {
            learner: plan.learner.clone(),
            column_names: column_names(plan),
            runner: None,
            fitting: BackgroundFit::default(),
        })
    }

    /// Returns None if `file` is empty, which means that no model has been fitted yet.
    fn get_or_load_runner(&mut self, file: &[u8]) -> Result<Option<Arc<ModelRunner>>> {
        if file.is_empty() {
            self.runner = None;
        } else if self.runner.is_none() {
            self.runner = Some(Arc::new(ModelRunner::from_learned_file(file, self.column_names.len())?));
        }
        Ok(self.runner.clone())
    }

    /// Predicts all rows, if a model has been fitted yet.
    pub fn predict(&mut self, file: &[u8], rows: &mut LearnerBatch) -> Result<()> {
        let Some(runner) = self.get_or_load_runner(file)? else { return Ok(()) };
        rows.predict_with(&runner, &self.learner)
    }

    pub fn is_fitting(&self) -> bool {
        self.fitting.is_started()
    }

    pub fn start_fit(&mut self, model: &LearnedModelState, rows: TrainingRows) -> Result<()> {
        let learner = self.learner.clone();
        let column_names = self.column_names.clone();
        let runner = self.get_or_load_runner(&model.fitted_file)?;
        // The algorithm that `'algorithm' = 'auto'` chose last time, if any.
        let leader =
            model.retraining.as_ref().map(|retraining| retraining.chosen_algorithm.clone()).unwrap_or_default();

        self.fitting.start(move || {
            let previous = PreviousModel { runner: runner.as_deref(), leader: &leader };
            fit(&learner, &rows, &column_names, &previous)
        })
    }

    /// Returns None unless a fit has finished.
    pub fn take_finished_fit(&mut self, should_wait: bool) -> Result<Option<FinishedFit>> {
        let Some(new_model) = self.fitting.take_result(should_wait)? else { return Ok(None) };
        if new_model.is_some() {
            // Unload the old model, so that the next prediction loads the new file.
            self.runner = None;
        } else {
            tracing::info!(
                "keeping the old model: all rows of the training window have the same label, or the new trees are \
                 no better"
            );
        }
        Ok(Some(FinishedFit { new_model }))
    }
}
