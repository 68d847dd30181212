//! Linear, logistic and softmax regression by stochastic gradient descent. A `line` is an intercept followed by one
//! weight per input. Softmax regression stores a row count and a `line` for each class.

use super::{NEVER, dot, softmax, weight};
use crate::model::{OnnxGraphWriter, TensorValues};
use ef_proto::plan::LearnerConfig;

pub fn score(line: &[f64], row: &[f64]) -> f64 {
    dot(&line[1..], row) + line[0]
}

/// One step against the gradient of the loss.
fn descend(learner: &LearnerConfig, line: &mut [f64], row: &[f64], gradient: f64) {
    let gradient = gradient.clamp(-learner.clip, learner.clip);
    line[0] -= learner.intercept_rate * gradient;
    for (weight, value) in line[1..].iter_mut().zip(row) {
        *weight -= learner.rate * (gradient * value + learner.l2 * *weight);
    }
}

/// One linear regression step, with squared error as the loss.
pub fn learn_number(learner: &LearnerConfig, line: &mut [f64], row: &[f64], label: f64) {
    let error = score(line, row) - label;
    let gradient = (2.0 * error).clamp(-learner.clip, learner.clip);

    // A step moves the row's prediction by `gradient * leverage`. If that would leave a larger error than before, as for a rare
    // category, the weights would diverge. The step then corrects half of the error.
    let leverage = learner.intercept_rate + learner.rate * dot(row, row);
    let overshoots = gradient.abs() * leverage > 2.0 * error.abs();
    descend(learner, line, row, if overshoots { 0.5 * error / leverage } else { gradient });
}

fn logistic(score: f64) -> f64 {
    1.0 / (1.0 + (-score).exp())
}

pub fn probabilities(line: &[f64], row: &[f64], out: &mut [f64]) {
    out[1] = logistic(score(line, row));
    out[0] = 1.0 - out[1];
}

/// One logistic regression step, with log loss.
pub fn learn_flag(learner: &LearnerConfig, line: &mut [f64], row: &[f64], label: f64) {
    descend(learner, line, row, (logistic(score(line, row)) - label) * weight(learner, label));
}

pub fn class_probabilities(classes: &[f64], row: &[f64], out: &mut [f64]) {
    for (class, out) in classes.chunks_exact(2 + row.len()).zip(&mut *out) {
        *out = if class[0] > 0.0 { score(&class[1..], row) } else { NEVER };
    }
    softmax(out);
}

/// One softmax regression step, with cross-entropy loss. A class has probability 0 until its first row.
pub fn learn_class(learner: &LearnerConfig, classes: &mut [f64], row: &[f64], label: f64, scores: &mut [f64]) {
    class_probabilities(classes, row, scores);
    for (at, (class, probability)) in classes.chunks_exact_mut(2 + row.len()).zip(scores).enumerate() {
        let was_seen = class[0] > 0.0;
        let is_label = f64::from(at == label as usize);
        class[0] += is_label;
        if class[0] > 0.0 {
            let probability = if was_seen { *probability } else { 0.0 };
            descend(learner, &mut class[1..], row, (probability - is_label) * weight(learner, label));
        }
    }
}

pub fn write_classes(writer: OnnxGraphWriter, classes: &[f64], inputs: usize, labels: &TensorValues) -> Vec<u8> {
    let classes = classes.chunks_exact(2 + inputs);
    let intercepts: Vec<f64> = classes.clone().map(|class| if class[0] > 0.0 { class[1] } else { NEVER }).collect();
    writer.classes(&classes.flat_map(|class| &class[2..]).copied().collect::<Vec<_>>(), &intercepts, labels, true)
}
