//! The last steps that the classifiers and regressors of `ai.onnx.ml` share: transforming scores, and choosing a label.

use super::onnx::OnnxNode;
use super::tensor::TensorValues;
use std::f32::consts::{PI, SQRT_2};

/// An operator's `post_transform`: the function that turns a row's raw scores into probabilities.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum ScoreTransform {
    None,
    Softmax,
    Logistic,
    /// A softmax in which a score of zero stays zero.
    SoftmaxZero,
    Probit,
}

impl ScoreTransform {
    /// Reads the attribute, which is a name, or a number in the operator `TreeEnsemble`.
    pub fn parse(node: &OnnxNode) -> Result<ScoreTransform, String> {
        let name = node.text("post_transform").filter(|name| !name.is_empty());
        match name.unwrap_or_else(|| node.int("post_transform").unwrap_or(0).to_string()).as_str() {
            "NONE" | "0" => Ok(ScoreTransform::None),
            "SOFTMAX" | "1" => Ok(ScoreTransform::Softmax),
            "LOGISTIC" | "2" => Ok(ScoreTransform::Logistic),
            "SOFTMAX_ZERO" | "3" => Ok(ScoreTransform::SoftmaxZero),
            "PROBIT" | "4" => Ok(ScoreTransform::Probit),
            other => Err(format!(
                "has the post_transform `{other}`; NONE, SOFTMAX, SOFTMAX_ZERO, LOGISTIC or PROBIT would be accepted"
            )),
        }
    }

    /// Transforms the scores of one row. As in onnxruntime, a softmax leaves a single score unchanged.
    #[inline]
    pub fn apply(self, scores: &mut [f32]) {
        match self {
            ScoreTransform::Logistic => scores.iter_mut().for_each(|score| *score = logistic(*score)),
            ScoreTransform::Probit => scores.iter_mut().for_each(|score| *score = probit(*score)),
            ScoreTransform::Softmax | ScoreTransform::SoftmaxZero if scores.len() > 1 => self.softmax(scores),
            _ => {}
        }
    }

    fn softmax(self, scores: &mut [f32]) {
        let max = scores.iter().copied().fold(f32::NEG_INFINITY, f32::max);
        for score in scores.iter_mut() {
            let is_zero = self == ScoreTransform::SoftmaxZero && score.abs() <= 1e-7;
            *score = if is_zero { 0.0 } else { (*score - max).exp() };
        }
        let sum: f32 = scores.iter().sum();
        if sum != 0.0 {
            scores.iter_mut().for_each(|score| *score /= sum);
        }
    }

    /// The transformed scores of both classes of a binary classifier that computes only the second class's `score`, which
    /// is either a probability or a margin.
    #[inline]
    pub fn of_both(self, score: f32, is_probability: bool) -> [f32; 2] {
        let first = if is_probability { 1.0 - score } else { -score };
        match self {
            ScoreTransform::Logistic => [logistic(-score), logistic(score)],
            ScoreTransform::Probit => [probit(first), probit(score)],
            _ => [first, score],
        }
    }
}

/// The position of the highest score, or of the first one among equals.
#[inline]
pub fn highest(scores: &[f32]) -> usize {
    (1..scores.len()).fold(0, |best, class| if scores[class] > scores[best] { class } else { best })
}

/// Reads a classifier's labels: its strings, or else the integers in the attribute `integers`.
pub fn class_labels(node: &OnnxNode, integers: &str) -> Result<TensorValues, String> {
    match (node.texts("classlabels_strings")?, node.ints(integers)) {
        (names, _) if !names.is_empty() => Ok(TensorValues::Text(names)),
        (_, []) => Err("has no class labels".into()),
        (_, numbers) => Ok(TensorValues::Int64(numbers.to_vec())),
    }
}

/// The logistic function as onnxruntime computes it: accurate for large positive and negative inputs.
#[inline]
pub fn logistic(x: f32) -> f32 {
    let y = 1.0 / (1.0 + (-x.abs()).exp());
    if x < 0.0 { 1.0 - y } else { y }
}

/// The quantile of the standard normal distribution, by Winitzki's approximation of the inverse error function, which
/// onnxruntime also uses.
fn probit(probability: f32) -> f32 {
    const A: f32 = 0.147;
    let x = 2.0 * probability - 1.0;
    let log = ((1.0 - x) * (1.0 + x)).ln();
    let middle = 2.0 / (PI * A) + log / 2.0;
    SQRT_2 * ((middle * middle - log / A).sqrt() - middle).sqrt().copysign(x)
}
