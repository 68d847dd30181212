//! What `ML_LEARN` does with one row and the model of its key: predict it, screen it for outliers, and learn it.
//!
//! An online model learns the row at once; other models add it to their training window for a later fit. A guard keeps
//! outliers, such as a sensor's error codes, from being learned. A detector is a model that scores anomalies: either a
//! baseline, which learns online, or an isolation forest, which has a window.

use super::lasting_alarms::LastingAlarms;
use super::rows::{LearnerBatch, LearnerRow, TrainingLabel, list_scalar_inputs};
use super::state::LearnedModelState;
use super::warnings::{OutlierCounts, OutlyingSites};
use crate::learn::guard::{GuardSettings, LabelledRow, OutlierGuard, Screening};
use crate::learn::site_levels::SiteScreening;
use crate::learn::{OnlineLearner, compute_prediction_loss};
use crate::metrics::OperatorMetrics;
use arrow_array::{ArrayRef, StringArray};
use ef_proto::counters::Counter;
use ef_proto::plan::{Learn, LearningAlgorithm};
use ef_proto::rpc::InputWarning;

const BASELINE_REMEDY: &str = "Check the machine. If it is healthy, its baseline is from another state, such as a \
    stop: start a new warm-up with 'reset'.";
const FOREST_REMEDY: &str =
    "Check the machines. If they are healthy, set 'outliers' = 'learn' until the model has their new state.";

/// The position of the parameter in which an online model counts the rows that it has learned.
const ROW_COUNT_PARAMETER: usize = 0;
/// The position of the anomaly score among a detector's outputs for a row.
const ANOMALY_SCORE: usize = 0;

/// The key and the site of each row of a batch, and the processing time.
pub struct BatchContext<'a> {
    pub keys: &'a [ArrayRef],
    pub sites: Option<&'a StringArray>,
    pub now_ms: i64,
}

/// Trains the models of all keys, and counts what they skip.
pub struct RowTrainer {
    plan: Learn,
    pub online: OnlineLearner,
    /// None: rows are not screened for outliers.
    guard_settings: Option<GuardSettings>,
    has_window: bool,
    /// The positions in a row of the inputs whose distribution (profile) is stored with each model version.
    profiled_offsets: Vec<usize>,
    /// A reused buffer for the values at these positions.
    profiled_values: Vec<f64>,
    pub unlearned_rows: u64,
    warm_up_rows: u64,
    outliers: OutlierCounts,
    pub outlying_sites: OutlyingSites,
    pub alarms: LastingAlarms,
}

impl RowTrainer {
    pub fn new(plan: &Learn) -> RowTrainer {
        RowTrainer {
            plan: plan.clone(),
            online: OnlineLearner::new(&plan.learner, plan.columns()),
            guard_settings: GuardSettings::new(&plan.learner),
            has_window: plan.learner.has_window(),
            profiled_offsets: list_scalar_inputs(plan).map(|(_, offset)| offset).collect(),
            profiled_values: Vec::new(),
            unlearned_rows: 0,
            warm_up_rows: 0,
            outliers: OutlierCounts::default(),
            outlying_sites: OutlyingSites::default(),
            alarms: LastingAlarms::default(),
        }
    }

    /// Scores a row with a baseline that learns no more. Returns the key's new count of consecutive unusual rows.
    #[inline]
    pub fn score_without_learning(
        &mut self,
        model: &LearnedModelState,
        rows: &mut LearnerBatch,
        row_index: usize,
        batch: &BatchContext,
    ) -> u32 {
        let mut unusual_rows = model.unusual_rows;
        if let Some(LearnerRow { inputs, scores, is_scored, .. }) = rows.get_usable_row(row_index) {
            *is_scored = self.online.predict(&model.parameters, inputs, scores);
            let is_unusual =
                self.plan.learner.anomalies.is_some_and(|detector| scores[ANOMALY_SCORE] > detector.threshold);
            self.alarms.record_row(&mut unusual_rows, is_unusual, batch.keys, row_index, batch.now_ms);
        }
        unusual_rows
    }

    /// Predicts and learns a row. A model with a training window has predicted it already.
    #[inline]
    pub fn predict_and_learn_row(
        &mut self,
        model: &mut LearnedModelState,
        rows: &mut LearnerBatch,
        row_index: usize,
        batch: &BatchContext,
    ) {
        if rows.is_reset_row(row_index) {
            model.parameters.fill(0.0);
            model.guard = OutlierGuard::default();
        }

        let time_ms = rows.time_ms(row_index);
        let Some(LearnerRow { inputs, label, scores, is_scored }) = rows.get_usable_row(row_index) else { return };
        if !self.has_window {
            *is_scored = self.online.predict(&model.parameters, inputs, scores);
        }
        let scores = is_scored.then_some(&*scores);

        let is_fault = self.track_alarm_and_detect_fault(model, scores, row_index, batch);
        let TrainingLabel::Known(label) = label else {
            self.unlearned_rows += u64::from(matches!(label, TrainingLabel::Unusable));
            return;
        };
        let row = LabelledRow { inputs, label, time_ms };

        // A row is screened for outliers once: here if its site is known, and otherwise just before it is learned.
        if let Some(sites) = batch.sites
            && !self.passes_site_outlier_guard(model, sites.value(row_index), row)
        {
            return;
        }
        if is_fault {
            self.outliers.rows += 1;
        } else if scores.is_none_or(|scores| self.online.should_learn_row(scores)) {
            self.learn_row_unless_outlier(model, row, scores);
        }
    }

    /// Follows the alarm of a detector. Returns whether the row belongs to a fault that a forest must not learn.
    #[inline]
    fn track_alarm_and_detect_fault(
        &mut self,
        model: &mut LearnedModelState,
        scores: Option<&[f64]>,
        row_index: usize,
        batch: &BatchContext,
    ) -> bool {
        let Some(detector) = &self.plan.learner.anomalies else { return false };
        self.warm_up_rows += u64::from(scores.is_none());

        let score = scores.map_or(0.0, |scores| scores[ANOMALY_SCORE]);
        let is_fault = self.plan.learner.algorithm == LearningAlgorithm::IsolationForest
            && self.guard_settings.is_some()
            && model.retraining.get_or_insert_default().fault.record_score(score, detector.threshold);

        let is_unusual = is_fault || score > detector.threshold;
        self.alarms.record_row(&mut model.unusual_rows, is_unusual, batch.keys, row_index, batch.now_ms);
        is_fault
    }

    /// Returns whether the row may be learned.
    fn passes_site_outlier_guard(&mut self, model: &mut LearnedModelState, site: &str, row: LabelledRow) -> bool {
        let Some(settings) = &self.guard_settings else { return true };

        match model.site_guards.get_or_insert_default().screen_row(settings, site, row) {
            SiteScreening::Learn => {
                self.outliers.record_screening(&Screening::Learn);
                return true;
            }
            SiteScreening::Wait => self.unlearned_rows += 1,
            SiteScreening::SkipRow(column) => self.outliers.record_screening(&Screening::Skip(column)),
            SiteScreening::SkipSite => self.outliers.rows += 1,
            SiteScreening::Restart => {
                self.unlearned_rows += 1;

                // The model has learned from a site whose values have turned out to be far from the others. Boosted
                // trees need no restart: they separate such rows by themselves, and their window may hold rare
                // examples.
                if self.plan.learner.algorithm != LearningAlgorithm::BoostedTrees {
                    tracing::warn!(
                        "model `{}` starts again, because it has learned an outlying site",
                        self.plan.model.name
                    );
                    model.forget_rows();
                }
            }
        }
        false
    }

    #[inline]
    fn learn_row_unless_outlier(&mut self, model: &mut LearnedModelState, row: LabelledRow, scores: Option<&[f64]>) {
        // A row with a site was already screened by the guard of that site.
        let (Some(settings), None) = (&self.guard_settings, self.plan.site) else {
            model.guard = OutlierGuard::default();
            return self.learn_row(model, row, scores);
        };

        // A model with a window has a publish trigger from its first row on.
        let has_learned =
            model.parameters[ROW_COUNT_PARAMETER] > 0.0 || (self.has_window && model.publish_trigger.is_some());
        let screening = model.guard.screen_row(settings, row, has_learned);
        self.outliers.record_screening(&screening);

        match screening {
            Screening::Learn => self.learn_row(model, row, scores),
            Screening::Skip(_) => {}
            Screening::Relearn(screened) => {
                model.forget_rows();
                for row in screened.iter() {
                    self.learn_row(model, row, None);
                }
            }
        }

        // A model that learns no more needs no guard, so free its memory.
        if self.online.has_finished_learning(&model.parameters) {
            model.guard = OutlierGuard::default();
        }
    }

    fn learn_row(&mut self, model: &mut LearnedModelState, row: LabelledRow, scores: Option<&[f64]>) {
        let learner = &self.plan.learner;
        if !self.has_window {
            self.online.learn(&mut model.parameters, row.inputs, row.label);
        } else if learner.window_ms.is_some() {
            model.retraining.get_or_insert_default().window.push(learner, row.time_ms, row.inputs, row.label);
        } else {
            model.window.get_or_insert_default().push(row.inputs, row.label, learner.window_rows);
        }

        self.record_row_for_next_version(model, row, scores);
    }

    /// Adds a learned row to the next version's validation rows, and to the statistics that make that version due.
    #[inline]
    fn record_row_for_next_version(&mut self, model: &mut LearnedModelState, row: LabelledRow, scores: Option<&[f64]>) {
        let learner = &self.plan.learner;
        let Some(publish) = &self.plan.publish else { return };
        if let Some(scores) = scores
            && learner.has_gate()
            && !self.has_window
        {
            model.recent_predictions.get_or_insert_default().add_row(learner, row, scores);
        }

        let trigger = model.publish_trigger.get_or_insert_default();
        if learner.is_classifier() {
            trigger.record_class(row.label);
        }

        let mut profiled_values = row.inputs;
        if self.profiled_offsets.len() < row.inputs.len() {
            self.profiled_values.clear();
            self.profiled_values.extend(self.profiled_offsets.iter().map(|offset| row.inputs[*offset]));
            profiled_values = &self.profiled_values;
        }
        trigger.record_learned_row(
            publish,
            profiled_values,
            scores.and_then(|scores| compute_prediction_loss(learner, scores, row.label)),
        );
    }

    pub fn update_metrics(&self, metrics: &OperatorMetrics, held_version: Option<InputWarning>) {
        metrics.set(Counter::UnlearnedRows, self.unlearned_rows);
        metrics.set(Counter::OutlierRows, self.outliers.rows);
        metrics.set(Counter::WarmUpRows, self.warm_up_rows);

        let alarms = self.alarms.build_warning(if self.has_window { FOREST_REMEDY } else { BASELINE_REMEDY });
        let warnings =
            [held_version, self.outlying_sites.warning.clone(), self.outliers.build_warning(&self.plan), alarms];
        metrics.set_warnings(warnings.into_iter().flatten().collect());
    }
}
