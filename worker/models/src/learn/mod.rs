//! The algorithms of `ML_LEARN`, `ML_RECOMMEND` and `ML_CHANGE`, and the rules for when a trained model is published as a new
//! version. Everything here is pure. This file has the online models, which learn one row at a time.
//!
//! The parameters of an online model are one `f64` vector: the number of rows learned, the scaler's means and
//! variances, then the algorithm's own. The arithmetic matches that of the Python library River row by row, so that
//! results can be compared. It differs where River fails: on diverging steps, constant inputs and rare categories.

mod bayes;
pub mod boost;
mod cholesky;
pub mod detect;
pub mod federated;
pub mod fit;
pub mod forest;
pub mod gate;
pub mod guard;
pub mod item_graph;
mod kmeans;
mod mahalanobis;
mod moments;
pub mod monitor;
mod newton;
pub mod publish_trigger;
pub mod q_table;
mod random;
mod sgd;
pub mod site_gate;
pub mod site_levels;
#[cfg(test)]
mod tests;
pub mod validation;
pub mod window;

use crate::error::Error;
use crate::model::{OnnxGraphWriter, TensorValues};
use bayes::BayesModel;
use ef_proto::plan::{AnomalySettings, BaselineAdaptation, LearnerConfig, LearningAlgorithm};

/// An algorithm that trains a model one row at a time, for a fixed number of inputs. It holds no model state, so one
/// instance serves all keys.
pub struct OnlineLearner {
    learner: LearnerConfig,
    inputs: usize,
    /// Whether each column is one of a category.
    is_category: Vec<bool>,
    /// The least variance by which each column is standardized.
    variances_min: Vec<f64>,
    /// A reused buffer with the current row's inputs after scaling.
    scaled: Vec<f64>,
    /// A reused buffer with the model's score for each class.
    scores: Vec<f64>,
    /// A reused buffer with the frozen copy of a baseline that still learns.
    frozen: Vec<f64>,
}

/// A classifier's class labels, as stored in its ONNX graph.
pub fn class_labels(learner: &LearnerConfig) -> TensorValues {
    learner.numbered_classes().map_or_else(|| TensorValues::Text(learner.classes.clone()), TensorValues::Int64)
}

/// The number of values that a model outputs per row: one per class, a single number, the scaled inputs, or a score with the
/// position of its cause.
pub fn count_scores_per_row(learner: &LearnerConfig, inputs: usize) -> usize {
    match learner.algorithm {
        LearningAlgorithm::StandardScaler => inputs,
        LearningAlgorithm::Mahalanobis => 2,
        _ => learner.classes.len().max(1),
    }
}

/// The error for parameters that no longer fit into a published model.
pub fn divergence_error() -> Error {
    Error::invalid(
        "the model's parameters have diverged to infinity; lower 'learning-rate' or 'clip', or set 'scale' = 'standard'",
    )
}

/// The index of the highest score; the first one on a tie.
#[inline]
pub fn index_of_highest_score(scores: &[f64]) -> usize {
    (1..scores.len()).fold(0, |best, class| if scores[class] > scores[best] { class } else { best })
}

/// The loss of a prediction, with which a learner monitors its own quality. `label` is the class index or the regression target.
#[inline]
pub fn compute_prediction_loss(learner: &LearnerConfig, scores: &[f64], label: f64) -> Option<f64> {
    Some(match learner.algorithm {
        LearningAlgorithm::StandardScaler => return None,
        _ if learner.has_window() && !learner.algorithm.needs_label() => return None,
        // The loss of k-means is the distance to the nearest centre, and that of a baseline is the score.
        LearningAlgorithm::KMeans => (-scores[index_of_highest_score(scores)]).sqrt(),
        _ if learner.classes.is_empty() => (scores[0] - label).abs(),
        _ => 1.0 - scores[label as usize],
    })
}

fn dot(left: &[f64], right: &[f64]) -> f64 {
    left.iter().zip(right).map(|(left, right)| left * right).sum()
}

fn softmax(scores: &mut [f64]) {
    let most = scores[index_of_highest_score(scores)];
    scores.iter_mut().for_each(|score| *score = (*score - most).exp());
    let sum: f64 = scores.iter().sum();
    scores.iter_mut().for_each(|score| *score /= sum);
}

/// The training weight of a row with this class label.
fn weight(learner: &LearnerConfig, label: f64) -> f64 {
    if learner.classes.len() == 2 && label == 1.0 { learner.positive_weight } else { 1.0 }
}

/// Welford's update of means and variances with one row. `rows` is the total weight so far, divided by this row's weight.
fn add_moments(means: &mut [f64], variances: &mut [f64], row: &[f64], rows: f64) {
    for ((mean, variance), value) in means.iter_mut().zip(variances).zip(row) {
        let before = value - *mean;
        *mean += before / rows;
        *variance += (before * (value - *mean) - *variance) / rows;
    }
}

/// Whether a column varies by more than rounding. The moving average of a constant does not.
#[inline]
fn has_variance(mean: f64, variance: f64) -> bool {
    variance > 1e-26 * mean * mean
}

/// Has no branch, so that the roots and quotients of several columns are computed at once.
fn standardize(row: &[f64], means: &[f64], variances: &[f64], variances_min: &[f64], scaled: &mut [f64]) {
    let columns = means.iter().zip(variances).zip(variances_min);
    for ((scaled, value), ((&mean, &variance), &least)) in scaled.iter_mut().zip(row).zip(columns) {
        let quotient = (value - mean) / variance.max(least).sqrt();
        let mask = if has_variance(mean, variance) { u64::MAX } else { 0 };
        *scaled = f64::from_bits(quotient.to_bits() & mask);
    }
}

/// Whether these are the moments of values that are all 0 or 1.
fn is_flag(mean: f64, variance: f64) -> bool {
    (variance - mean * (1.0 - mean)).abs() < 1e-9
}

/// With its own variance, a rare category would be so far from all other rows that it takes a cluster from them.
const CLUSTERED_CATEGORY_VARIANCE: f64 = 0.1;

/// The score of a class that has no rows yet; it yields probability 0.
const NEVER: f64 = -1e30;

impl OnlineLearner {
    pub fn new(learner: &LearnerConfig, inputs: usize) -> OnlineLearner {
        let encodings = learner.encodings.iter();
        let mut is_category =
            Vec::from_iter(encodings.flat_map(|input| vec![!input.categories.is_empty(); input.columns()]));
        is_category.resize(inputs, false);

        let category_variance =
            if learner.algorithm == LearningAlgorithm::KMeans { CLUSTERED_CATEGORY_VARIANCE } else { 0.0 };
        OnlineLearner {
            learner: learner.clone(),
            inputs,
            variances_min: is_category.iter().map(|is_category| f64::from(*is_category) * category_variance).collect(),
            is_category,
            scaled: vec![0.0; inputs],
            scores: vec![0.0; count_scores_per_row(learner, inputs)],
            frozen: Vec::new(),
        }
    }

    /// The length of the model's parameter vector. In a new model all parameters are 0.
    #[inline]
    pub fn parameter_count(&self) -> usize {
        let inputs = self.inputs;
        let classes = self.scores.len();
        let own = match self.learner.algorithm {
            LearningAlgorithm::Linear | LearningAlgorithm::Logistic => 1 + inputs,
            LearningAlgorithm::Softmax => classes * (2 + inputs),
            LearningAlgorithm::NaiveBayes => classes * (1 + 2 * inputs),
            LearningAlgorithm::KMeans => classes * (1 + inputs),
            LearningAlgorithm::Mahalanobis => mahalanobis::length(inputs),
            _ => 0,
        };
        self.head() + own
    }

    /// The number of leading values in the parameter vector that all algorithms have: the row count and the input
    /// scaler's statistics.
    #[inline]
    fn head(&self) -> usize {
        1 + if self.learner.scales { 2 * self.inputs } else { 0 }
    }

    /// Standardizes a row. An input with zero variance becomes 0.
    #[inline]
    fn scale(&mut self, parameters: &[f64], row: &[f64]) {
        if !self.learner.scales {
            return self.scaled.copy_from_slice(row);
        }
        let (means, variances) = parameters[1..].split_at(self.inputs);
        standardize(row, means, variances, &self.variances_min, &mut self.scaled);
    }

    /// Whether the model has learned the rows that it needs to predict.
    #[inline]
    pub fn is_warm(&self, parameters: &[f64]) -> bool {
        parameters.first().is_some_and(|rows| self.learner.anomalies.is_none_or(|it| *rows >= it.warm_up_rows as f64))
    }

    /// Whether the model is a baseline that learns no further rows.
    #[inline]
    pub fn has_finished_learning(&self, parameters: &[f64]) -> bool {
        self.learner.anomalies.is_some_and(|it| it.adapt == BaselineAdaptation::Never) && self.is_warm(parameters)
    }

    /// Whether the model learns a row for which it has predicted these scores.
    #[inline]
    pub fn should_learn_row(&self, scores: &[f64]) -> bool {
        match self.learner.anomalies {
            Some(AnomalySettings { adapt: BaselineAdaptation::Never, .. }) => false,
            Some(AnomalySettings { adapt: BaselineAdaptation::Normal, threshold, .. }) => scores[0] <= threshold,
            _ => true,
        }
    }

    /// Writes [`count_scores_per_row`] scores to `out`; for k-means, the negative squared distances. Returns false if
    /// the model cannot predict yet.
    pub fn predict(&mut self, parameters: &[f64], input: &[f64], out: &mut [f64]) -> bool {
        self.scale(parameters, input);
        let own = &parameters[self.head()..];
        let row = &self.scaled;
        match self.learner.algorithm {
            LearningAlgorithm::Linear => out[0] = sgd::score(own, row),
            LearningAlgorithm::Logistic => sgd::probabilities(own, row, out),
            _ if parameters[0] == 0.0 => return false,
            LearningAlgorithm::Softmax => sgd::class_probabilities(own, row, out),
            LearningAlgorithm::NaiveBayes => {
                BayesModel { parameters: own, is_category: &self.is_category }.compute_probabilities(row, out)
            }
            LearningAlgorithm::KMeans => kmeans::nearness(own, row, out),
            LearningAlgorithm::StandardScaler => out.copy_from_slice(row),
            LearningAlgorithm::Mahalanobis if self.is_warm(parameters) => {
                let mut baseline = own;
                if !mahalanobis::is_frozen(own) {
                    own.clone_into(&mut self.frozen);
                    mahalanobis::freeze(&mut self.frozen, self.inputs);
                    baseline = &self.frozen;
                }
                let (score, cause) = mahalanobis::score(baseline, input, &mut self.scaled);
                out.copy_from_slice(&[score, cause as f64]);
            }
            _ => return false,
        }
        true
    }

    /// Learns from one row. `label` is the class index or the regression target; an unsupervised model ignores it.
    pub fn learn(&mut self, parameters: &mut [f64], row: &[f64], label: f64) {
        parameters[0] += 1.0;
        let rows = parameters[0];
        let head = self.head();
        if self.learner.algorithm == LearningAlgorithm::Mahalanobis {
            mahalanobis::learn(&mut parameters[head..], row, rows, &mut self.scaled);
            if self.has_finished_learning(parameters) {
                mahalanobis::freeze(&mut parameters[head..], self.inputs);
            }
            return;
        }

        if self.learner.scales {
            let (means, variances) = parameters[1..head].split_at_mut(self.inputs);
            add_moments(means, variances, row, rows);
        }

        self.scale(parameters, row);
        let own = &mut parameters[head..];
        let row = &self.scaled;
        let learner = &self.learner;

        match learner.algorithm {
            LearningAlgorithm::Linear => sgd::learn_number(learner, own, row, label),
            LearningAlgorithm::Logistic => sgd::learn_flag(learner, own, row, label),
            LearningAlgorithm::Softmax => sgd::learn_class(learner, own, row, label, &mut self.scores),
            LearningAlgorithm::NaiveBayes => bayes::learn(own, row, label as usize, weight(learner, label)),
            LearningAlgorithm::KMeans => kmeans::learn(own, row, learner.rate, &mut self.scores),
            _ => {}
        }
    }

    /// Exports the model, including its scaler, as an ONNX file. `names` are those of the inputs. None if the model has diverged.
    pub fn export_onnx(&self, parameters: &[f64], names: &[String]) -> Option<Vec<u8>> {
        // A baseline's parameters are not written as they are, and may be larger.
        if !parameters.iter().all(|value| (*value as f32).is_finite() || self.learner.anomalies.is_some()) {
            return None;
        }

        let inputs = self.inputs;
        let labels = class_labels(&self.learner);
        let mut writer = OnnxGraphWriter::new(self.learner.algorithm.name(), inputs);
        if self.learner.scales {
            let (means, variances) = parameters[1..self.head()].split_at(inputs);
            let compute_scale = |column: usize| {
                let deviation = variances[column].max(self.variances_min[column]).sqrt();
                if has_variance(means[column], variances[column]) { deviation.recip() } else { 0.0 }
            };
            writer.scale(means.iter().copied(), (0..inputs).map(compute_scale));
        }

        let own = &parameters[self.head()..];
        Some(match self.learner.algorithm {
            LearningAlgorithm::Linear => {
                writer.linear(&own[1..], &own[..1]);
                writer.value()
            }
            LearningAlgorithm::Logistic => {
                writer.classes(&[&vec![0.0; inputs], &own[1..]].concat(), &[0.0, own[0]], &labels, true)
            }
            LearningAlgorithm::Softmax => sgd::write_classes(writer, own, inputs, &labels),
            LearningAlgorithm::NaiveBayes => {
                BayesModel { parameters: own, is_category: &self.is_category }.write(writer, &labels)
            }
            LearningAlgorithm::KMeans => kmeans::write(writer, own, inputs, &labels, self.learner.has_distance),
            LearningAlgorithm::StandardScaler => writer.output("scaled", inputs),
            LearningAlgorithm::Mahalanobis => mahalanobis::write(writer, own, names, self.learner.anomalies?.threshold),
            other => unreachable!("'{}' does not learn row by row", other.name()),
        })
    }
}
