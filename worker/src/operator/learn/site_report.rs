//! Computes what a site sends for a federated model: the sums of its training window, and its evidence for the
//! promotion gate.
//!
//! In federated learning, rows stay at the site. Sums are statistics of its recent rows (the training window), from
//! which the parent merges a model. The gate decides whether a merged version may replace the champion, the version in
//! production. Evidence is how well each of them predicts this site's rows.

use super::rows::column_names;
use crate::error::Result;
use crate::learn::boost;
use crate::learn::federated::{SiteSums, merge_site_sums};
use crate::learn::gate::GateEvidence;
use crate::learn::site_gate::SiteValidation;
use crate::learn::validation::{HELD_OUT_STRIDE, ValidationRows, count_rows_max};
use crate::model::{LoadedVersions, ModelRunner};
use ef_proto::keys::hash_u64;
use ef_proto::plan::{Learn, LearningAlgorithm};
use std::sync::Arc;

/// A version is validated on the rows since the site's last sums, if there are this many.
const NEW_ROWS_MIN: usize = 100;

/// The version number of a model that is not in the registry.
const UNREGISTERED_VERSION: u32 = 0;

/// What a site knows when a report is due.
pub struct SiteReport {
    pub plan: Learn,
    /// The training window, oldest row first. A row is its inputs, then its label.
    pub rows: Vec<f32>,
    /// The number of all rows that have entered the window, and of those since the last sums.
    pub learned_rows: u64,
    pub new_rows: u64,
    /// The merged versions from the parent. `validated` describes the one to validate, and `candidate` runs it.
    pub versions: Arc<LoadedVersions>,
    /// The site's input has ended.
    pub has_ended: bool,
}

/// A training window, divided into the rows to fit and those that no version ever learns.
#[derive(Default)]
struct HoldOutSplit {
    fitted: Vec<f32>,
    held_out: Vec<f32>,
}

impl SiteReport {
    /// Computes the statistics from which the parent site merges a model. None if no trees fit the rows.
    pub fn compute_sums(&self) -> Result<Option<SiteSums>> {
        let learner = &self.plan.learner;
        let inputs = self.plan.columns();
        if !learner.has_gate() {
            return SiteSums::from_training_rows(learner, &self.rows, inputs, &self.versions.parameters);
        }

        let split = (learner.algorithm == LearningAlgorithm::BoostedTrees).then(|| self.split_rows());
        let fitted_rows = split.as_ref().map_or(&self.rows, |split| &split.fitted);
        let held_out_rows = split.as_ref().map(|split| split.held_out.as_slice());
        let Some(mut sums) = SiteSums::from_training_rows(learner, fitted_rows, inputs, &self.versions.parameters)?
        else {
            return Ok(None);
        };

        // The reported count includes the held-out rows.
        sums.rows = (self.rows.len() / self.row_length()) as u64;

        let validation = if self.has_ended {
            self.validate_own_model(&sums, held_out_rows)
        } else {
            self.validate_version(held_out_rows)
        };
        sums.validation = Some(SiteValidation { has_ended: self.has_ended, ..validation.unwrap_or_default() });
        Ok(Some(sums))
    }

    /// The number of values in a row: its inputs and its label.
    fn row_length(&self) -> usize {
        self.plan.columns() + 1
    }

    /// Trees can memorize their rows, so some are held out to validate them.
    fn split_rows(&self) -> HoldOutSplit {
        let rows = self.rows.chunks_exact(self.row_length());
        let earlier_rows = self.learned_rows - rows.len() as u64;

        let mut split = HoldOutSplit::default();
        for (number, row) in (earlier_rows + 1..).zip(rows) {
            // A row keeps its number as the window slides, so the same rows are held out each time.
            if hash_u64(number).is_multiple_of(HELD_OUT_STRIDE as u64) {
                split.held_out.extend_from_slice(row);
            } else {
                split.fitted.extend_from_slice(row);
            }
        }
        split
    }

    /// Validates the version that the parent has sent. None if there is none, or if it was trained for other inputs or
    /// classes.
    fn validate_version(&self, held_out_rows: Option<&[f32]>) -> Option<SiteValidation> {
        let version = self.versions.validated.as_ref()?;
        let runner = self.versions.candidate.as_ref()?;

        // The constant prediction that the version must beat has one value for each class, or one for a regression.
        if version.constant.len() != self.plan.learner.classes.len().max(1) {
            return None;
        }

        let row_length = self.row_length();
        let new_rows = (self.new_rows as usize).min(self.rows.len() / row_length);
        // Validate on rows that the version has not learned: preferably the newest, or else the held-out ones.
        let unlearned_rows = if new_rows >= NEW_ROWS_MIN {
            Some(&self.rows[self.rows.len() - new_rows * row_length..])
        } else {
            held_out_rows
        };

        let evidence = self.collect_evidence(unlearned_rows, version.constant.clone(), |rows| {
            runner.score_learner_rows(&self.plan, rows.rows())
        })?;
        Some(SiteValidation { version: version.number, evidence, has_ended: false })
    }

    /// Validates a model of this site's sums alone, because a site whose input has ended receives no further version.
    /// None if its rows alone make no model.
    fn validate_own_model(&self, sums: &SiteSums, held_out_rows: Option<&[f32]>) -> Option<SiteValidation> {
        let inputs = self.plan.columns();
        let model = merge_site_sums(&self.plan.learner, std::slice::from_ref(sums), &column_names(&self.plan), &[])?;

        let constant = sums.labels.compute_constant(&self.plan.learner);
        let evidence = self.collect_evidence(held_out_rows, constant, |rows| {
            let values = rows.rows().flat_map(|row| &row[..inputs]).copied().collect();
            boost::predict(&ModelRunner::from_learned_file(&model.file, inputs)?, values, inputs)
        })?;

        Some(SiteValidation { version: UNREGISTERED_VERSION, evidence, has_ended: true })
    }

    /// Compares the scores of `score_rows` with the champion's, and with the `constant` prediction.
    /// Without unlearned rows, the whole window is used, and the gate demands a larger gain.
    fn collect_evidence(
        &self,
        unlearned_rows: Option<&[f32]>,
        constant: Vec<f64>,
        score_rows: impl Fn(&ValidationRows) -> Result<Vec<f64>>,
    ) -> Option<GateEvidence> {
        let learner = &self.plan.learner;
        let inputs = self.plan.columns();
        let values = unlearned_rows.unwrap_or(&self.rows);

        let mut rows = ValidationRows::new(learner, inputs, constant);
        let row_count = values.len() / self.row_length();
        let stride = row_count.div_ceil(count_rows_max(learner, inputs)).max(1);
        rows.hold_out(values, stride);

        let champion = self.versions.champion.as_ref();
        let champion_scores = champion.and_then(|champion| champion.score_learner_rows(&self.plan, rows.rows()).ok());
        let mut evidence = GateEvidence::collect(&rows, &score_rows(&rows).ok()?, &champion_scores.unwrap_or_default());

        // On its own training rows, a model looks better the more parameters it has. The gate corrects for that.
        if unlearned_rows.is_none() {
            let is_bayes = learner.algorithm == LearningAlgorithm::NaiveBayes;
            let parameters_per_input = if is_bayes { 2 * (learner.classes.len() - 1) } else { 1 };
            evidence.fitted_parameters = (inputs * parameters_per_input) as u32;
        }
        Some(evidence)
    }
}
