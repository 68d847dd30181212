//! Online models that learn one row at a time, change detectors, and the rules for when a trained model is published as
//! a new version.
//! Everything is pure except for the thread that fits trees.
//!
//! The parameters of an online model are one `f64` vector: the number of rows learned, the scaler's means and
//! variances, then the algorithm's own. The arithmetic matches that of the Python library River row by row, so that
//! results can be compared.

mod bayes;
pub mod boost;
pub mod detect;
mod kmeans;
pub mod publish_trigger;
mod sgd;
#[cfg(test)]
mod tests;

use crate::model::{OnnxGraphWriter, TensorValues};
use ef_proto::plan::{LearnerConfig, LearningAlgorithm};

/// An algorithm that trains a model one row at a time, for a fixed number of inputs. It holds no model state, so one
/// instance serves all keys.
pub struct OnlineLearner {
    learner: LearnerConfig,
    inputs: usize,
    /// A reused buffer with the current row's inputs after scaling.
    scaled: Vec<f64>,
    /// A reused buffer with the model's score for each class.
    scores: Vec<f64>,
}

/// A classifier's class labels, as stored in its ONNX graph.
pub fn labels(learner: &LearnerConfig) -> TensorValues {
    learner.numbered_classes().map_or_else(|| TensorValues::Text(learner.classes.clone()), TensorValues::Int64)
}

/// The number of values that a model outputs per row: one probability per class, or a single number.
pub fn width(learner: &LearnerConfig) -> usize {
    learner.classes.len().max(1)
}

/// The index of the highest score; the first one on a tie.
pub fn winner(scores: &[f64]) -> usize {
    (1..scores.len()).fold(0, |best, class| if scores[class] > scores[best] { class } else { best })
}

/// The loss of a prediction, with which a learner monitors its own quality. `label` is the class index or the regression target.
pub fn loss(learner: &LearnerConfig, scores: &[f64], label: f64) -> f64 {
    match learner.algorithm {
        // The loss of k-means is the distance to the nearest centre.
        LearningAlgorithm::KMeans => (-scores[winner(scores)]).sqrt(),
        _ if learner.classes.is_empty() => (scores[0] - label).abs(),
        _ => 1.0 - scores[label as usize],
    }
}

fn dot(left: &[f64], right: &[f64]) -> f64 {
    left.iter().zip(right).map(|(left, right)| left * right).sum()
}

fn softmax(scores: &mut [f64]) {
    let most = scores[winner(scores)];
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

/// The score of a class that has no rows yet; it yields probability 0.
const NEVER: f64 = -1e30;

impl OnlineLearner {
    pub fn new(learner: &LearnerConfig, inputs: usize) -> OnlineLearner {
        OnlineLearner { learner: learner.clone(), inputs, scaled: vec![0.0; inputs], scores: vec![0.0; width(learner)] }
    }

    /// The length of the model's parameter vector. In a new model all parameters are 0.
    pub fn parameters(&self) -> usize {
        let (inputs, classes) = (self.inputs, self.scores.len());
        let own = match self.learner.algorithm {
            LearningAlgorithm::Linear | LearningAlgorithm::Logistic => 1 + inputs,
            LearningAlgorithm::Softmax => classes * (2 + inputs),
            LearningAlgorithm::NaiveBayes => classes * (1 + 2 * inputs),
            LearningAlgorithm::KMeans => classes * (1 + inputs),
            LearningAlgorithm::BoostedTrees | LearningAlgorithm::PatchMemory => 0,
        };
        self.head() + own
    }

    /// The number of leading values in the parameter vector that all algorithms have: the row count and the input
    /// scaler's statistics.
    fn head(&self) -> usize {
        1 + if self.learner.scales { 2 * self.inputs } else { 0 }
    }

    /// Standardizes a row. An input with zero variance becomes 0.
    fn scale(&mut self, parameters: &[f64], row: &[f64]) {
        if !self.learner.scales {
            return self.scaled.copy_from_slice(row);
        }
        let (means, variances) = parameters[1..].split_at(self.inputs);
        for (((scaled, value), mean), variance) in self.scaled.iter_mut().zip(row).zip(means).zip(variances) {
            *scaled = if *variance > 0.0 { (value - mean) / variance.sqrt() } else { 0.0 };
        }
    }

    /// Writes [`width`] scores to `out`; for k-means, the negative squared distances. Returns false if the model cannot
    /// predict yet.
    pub fn predict(&mut self, parameters: &[f64], row: &[f64], out: &mut [f64]) -> bool {
        self.scale(parameters, row);
        let (own, row) = (&parameters[self.head()..], &self.scaled);
        match self.learner.algorithm {
            LearningAlgorithm::Linear => out[0] = sgd::score(own, row),
            LearningAlgorithm::Logistic => sgd::probabilities(own, row, out),
            _ if parameters[0] == 0.0 => return false,
            LearningAlgorithm::Softmax => sgd::class_probabilities(own, row, out),
            LearningAlgorithm::NaiveBayes => bayes::probabilities(own, row, out),
            LearningAlgorithm::KMeans => kmeans::nearness(own, row, out),
            LearningAlgorithm::BoostedTrees | LearningAlgorithm::PatchMemory => return false,
        }
        true
    }

    /// Learns from one row. `label` is the class index or the regression target; k-means ignores it.
    pub fn learn(&mut self, parameters: &mut [f64], row: &[f64], label: f64) {
        parameters[0] += 1.0;
        let (rows, head) = (parameters[0], self.head());
        if self.learner.scales {
            let (means, variances) = parameters[1..head].split_at_mut(self.inputs);
            add_moments(means, variances, row, rows);
        }
        self.scale(parameters, row);
        let (own, row, learner) = (&mut parameters[head..], &self.scaled, &self.learner);
        match learner.algorithm {
            LearningAlgorithm::Linear => sgd::learn_number(learner, own, row, label),
            LearningAlgorithm::Logistic => sgd::learn_flag(learner, own, row, label),
            LearningAlgorithm::Softmax => sgd::learn_class(learner, own, row, label, &mut self.scores),
            LearningAlgorithm::NaiveBayes => bayes::learn(own, row, label as usize, weight(learner, label)),
            LearningAlgorithm::KMeans => kmeans::learn(own, row, learner.rate, &mut self.scores),
            LearningAlgorithm::BoostedTrees | LearningAlgorithm::PatchMemory => {}
        }
    }

    /// Exports the model, including its scaler, as an ONNX file.
    pub fn write(&self, parameters: &[f64]) -> Vec<u8> {
        let (inputs, labels) = (self.inputs, labels(&self.learner));
        let mut writer = OnnxGraphWriter::new(self.learner.algorithm.name(), inputs);
        if self.learner.scales {
            let (means, variances) = parameters[1..self.head()].split_at(inputs);
            let scale = |variance: &f64| if *variance > 0.0 { variance.sqrt().recip() } else { 0.0 };
            writer.scale(means.iter().copied(), variances.iter().map(scale));
        }
        let own = &parameters[self.head()..];
        match self.learner.algorithm {
            LearningAlgorithm::Linear => {
                writer.linear(&own[1..], &own[..1]);
                writer.value()
            }
            LearningAlgorithm::Logistic => {
                writer.classes(&[&vec![0.0; inputs], &own[1..]].concat(), &[0.0, own[0]], &labels, true)
            }
            LearningAlgorithm::Softmax => sgd::write_classes(writer, own, inputs, &labels),
            LearningAlgorithm::NaiveBayes => bayes::write(writer, own, inputs, &labels),
            LearningAlgorithm::KMeans => kmeans::write(writer, own, inputs, &labels),
            LearningAlgorithm::BoostedTrees | LearningAlgorithm::PatchMemory => {
                unreachable!("boosted trees and patch memories are written to ONNX by their own operators")
            }
        }
    }
}
