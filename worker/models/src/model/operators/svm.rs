//! Support vector machines as libsvm, and therefore scikit-learn, trains them.

use super::linear::{check_features, dot};
use super::operands::{Operator, OperatorResult};
use crate::model::onnx::OnnxNode;
use crate::model::scores::{ScoreTransform, class_labels, highest, logistic};
use crate::model::tensor::{Tensor, TensorValues, value_count};

const MISFIT: &str = "has support vectors, coefficients and classes that do not fit together";

/// The similarity of a row and a support vector, given the parameters gamma, coef0 and degree.
type Kernel = fn(&[f32], &[f32], [f32; 3]) -> f32;

struct SupportVectors {
    values: Vec<f32>,
    features: usize,
    kernel: Kernel,
    parameters: [f32; 3],
}

impl SupportVectors {
    fn parse(node: &OnnxNode, count: usize) -> OperatorResult<SupportVectors> {
        let kernel: Kernel = match node.text("kernel_type").as_deref() {
            None | Some("LINEAR") => |row, vector, _| dot(row, vector),
            Some("POLY") => |row, vector, [gamma, offset, degree]| (gamma * dot(row, vector) + offset).powf(degree),
            Some("SIGMOID") => |row, vector, [gamma, offset, _]| (gamma * dot(row, vector) + offset).tanh(),
            Some("RBF") => |row, vector, [gamma, ..]| {
                (-gamma * row.iter().zip(vector).map(|(a, b)| (a - b) * (a - b)).sum::<f32>()).exp()
            },
            Some(other) => {
                return Err(format!("has the kernel `{other}`; LINEAR, POLY, RBF or SIGMOID would be accepted"));
            }
        };

        let values = node.floats("support_vectors").to_vec();
        if values.is_empty() || !values.len().is_multiple_of(count) {
            return Err(MISFIT.into());
        }

        let parameters = node.floats("kernel_params").first_chunk().copied().unwrap_or_default();
        Ok(SupportVectors { features: values.len() / count, values, kernel, parameters })
    }

    /// Calls `visit` with each row's similarities to all support vectors, and returns the number of rows.
    fn each_row(&self, input: &Tensor, visit: &mut dyn FnMut(&[f32])) -> OperatorResult<usize> {
        let rows = check_features(input, self.features)?;
        let mut similarities = Vec::new();
        for row in input.floats()?.chunks_exact(self.features) {
            similarities.clear();
            let vectors = self.values.chunks_exact(self.features);
            similarities.extend(vectors.map(|vector| (self.kernel)(row, vector, self.parameters)));
            visit(&similarities);
        }
        Ok(rows)
    }
}

fn weighted_sum(weights: &[f32], values: &[f32]) -> f64 {
    weights.iter().zip(values).map(|(weight, value)| f64::from(weight * value)).sum()
}

pub fn regressor(node: &OnnxNode) -> OperatorResult<Operator> {
    let mut coefficients = node.floats("coefficients").to_vec();
    let vectors = match node.int("n_supports").unwrap_or(0) {
        // Without support vectors, the coefficients are those of a linear model.
        0 if !coefficients.is_empty() => {
            let features = coefficients.len();
            let values = std::mem::replace(&mut coefficients, vec![1.0]);
            SupportVectors { values, features, kernel: |row, vector, _| dot(row, vector), parameters: [0.0; 3] }
        }
        count if count == coefficients.len() as i64 => SupportVectors::parse(node, coefficients.len())?,
        _ => return Err(MISFIT.into()),
    };

    let offset = *node.floats("rho").first().ok_or(MISFIT)?;
    let is_one_class = node.flag("one_class");
    let transform = ScoreTransform::parse(node)?;
    Ok(Box::new(move |operands| {
        let mut scores = Vec::new();
        let rows = vectors.each_row(operands.get(0)?, &mut |similarities| {
            let mut score = [weighted_sum(&coefficients, similarities) as f32 + offset];
            match score {
                _ if !is_one_class => transform.apply(&mut score),
                [value] => score = [if value > 0.0 { 1.0 } else { -1.0 }],
            }
            scores.extend(score);
        })?;
        Ok(vec![Tensor::new(vec![rows, 1], TensorValues::Float32(scores))])
    }))
}

/// A classifier with one decision function for each pair of classes. The pairs vote for the label.
pub fn classifier(node: &OnnxNode) -> OperatorResult<Operator> {
    let labels = class_labels(node, "classlabels_ints")?;
    let transform = ScoreTransform::parse(node)?;
    let [coefficients, offsets, slopes, shifts] =
        ["coefficients", "rho", "prob_a", "prob_b"].map(|name| node.floats(name).to_vec());

    // The support vectors of class `i` are `starts[i]..starts[i + 1]`.
    let mut starts = vec![0];
    let mut count = 0usize;
    for vectors in node.ints("vectors_per_class") {
        count = count.saturating_add(usize::try_from(*vectors).unwrap_or(usize::MAX));
        starts.push(count);
    }

    let classes = labels.len();
    let pairs = value_count(&[classes, classes - 1])? / 2;
    if count == 0 {
        return Err("has no support vectors; export a linear model as LinearClassifier".into());
    }

    let vectors = SupportVectors::parse(node, count)?;
    if starts.len() != classes + 1
        || coefficients.len() / count != classes - 1
        || offsets.len() != pairs
        || !(slopes.is_empty() || [slopes.len(), shifts.len()] == [pairs; 2])
        || pairs == 0
    {
        return Err(MISFIT.into());
    }

    let width = if slopes.is_empty() { pairs.max(2) } else { classes };
    Ok(Box::new(move |operands| {
        let input = operands.get(0)?;
        let mut scores = Vec::with_capacity(value_count(&[input.matrix()?.0, width])?);
        let mut winners = Vec::new();
        let rows = vectors.each_row(input, &mut |similarities| {
            // The part of class `own` in its decision against the class whose coefficients are in row `other`.
            let part = |own: usize, other: usize| {
                weighted_sum(&coefficients[other * count + starts[own]..], &similarities[starts[own]..starts[own + 1]])
            };
            let mut votes = vec![0.0; classes];
            let mut decisions = Vec::with_capacity(pairs);
            for ((first, second), offset) in class_pairs(classes).zip(&offsets) {
                let decision = part(first, second - 1) + part(second, first) + f64::from(*offset);
                votes[if decision > 0.0 { first } else { second }] += 1.0;
                decisions.push(decision as f32);
            }

            winners.push(highest(&votes));
            if !slopes.is_empty() {
                let calibrations = decisions.iter().zip(slopes.iter().zip(&shifts));
                let wins = calibrations.map(|(decision, (slope, shift))| 1.0 - logistic(decision * slope + shift));
                decisions = couple(classes, wins);
            } else if let [decision] = decisions[..] {
                return scores.extend(transform.of_both(decision, transform != ScoreTransform::None));
            }

            transform.apply(&mut decisions);
            scores.extend(decisions);
        })?;

        Ok(vec![
            Tensor::picked(vec![rows], &labels, &winners)?,
            Tensor::new(vec![rows, width], TensorValues::Float32(scores)),
        ])
    }))
}

fn class_pairs(classes: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..classes).flat_map(move |first| (first + 1..classes).map(move |second| (first, second)))
}

/// Estimates class probabilities from the probability, for each pair of classes, that the first one wins. This is the
/// second method of Wu, Lin and Weng (2004), which minimizes `p · Qp`, with libsvm's criterion for stopping.
fn couple(classes: usize, wins: impl Iterator<Item = f32>) -> Vec<f32> {
    let mut q = vec![0.0; classes * classes];
    for ((first, second), win) in class_pairs(classes).zip(wins) {
        let win = win.clamp(1e-7, 1.0 - 1e-7);
        q[first * classes + first] += (1.0 - win) * (1.0 - win);
        q[second * classes + second] += win * win;
        q[first * classes + second] = -win * (1.0 - win);
        q[second * classes + first] = -win * (1.0 - win);
    }

    let gradient = |p: &[f32]| {
        let qp: Vec<f32> = q.chunks_exact(classes).map(|row| dot(row, p)).collect();
        let objective = dot(p, &qp);
        qp.into_iter().map(|value| value - objective).collect::<Vec<f32>>()
    };
    let mut p = vec![1.0 / classes as f32; classes];

    for _ in 0..100 {
        if gradient(&p).iter().all(|error| error.abs() < 0.005 / classes as f32) {
            break;
        }
        for class in 0..classes {
            let step = -gradient(&p)[class] / q[class * classes + class];
            p[class] += step;
            p.iter_mut().for_each(|probability| *probability /= 1.0 + step);
        }
    }
    p
}
