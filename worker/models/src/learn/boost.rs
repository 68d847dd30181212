//! Gradient-boosted trees, fitted to a window of rows with the `perpetual` crate (cargo feature `boosting`).

#[cfg(feature = "boosting")]
mod multiclass;

use super::class_labels;
use crate::error::{Error, Result};
use crate::model::{ModelRunner, OnnxGraphWriter, Tensor, TensorValues, TreeNode};
use ef_proto::plan::LearnerConfig;

/// If the learner's option `only_better` is set, the newest `1 / HELD_OUT` of the rows are held out to compare the old
/// and new trees.
const HELD_OUT: usize = 5;

/// The maximum number of tree nodes in a model, which is limited because the model file is stored in the checkpoint
/// manifest. A node takes about 32 bytes.
pub const NODES_MAX: usize = 40_000;

/// Predicts for each row of a matrix the probability of each class, or the regression value.
pub fn predict(trees: &ModelRunner, values: Vec<f32>, inputs: usize) -> Result<Vec<f64>> {
    let outputs = trees.run(Tensor::new(vec![values.len() / inputs, inputs], TensorValues::Float32(values)))?;
    Ok(outputs.last().and_then(|scores| scores.values.float64()).unwrap_or_default().into_owned())
}

/// Fits new trees and returns their ONNX file. None if the rows have only one class, or if `only_better` is set and the
/// `old` trees are as good.
pub fn fit(learner: &LearnerConfig, rows: &[f32], inputs: usize, old: Option<&ModelRunner>) -> Result<Option<Vec<u8>>> {
    let old = old.filter(|_| learner.only_better);
    let held_out = if old.is_some() { rows.len() / (inputs + 1) / HELD_OUT } else { 0 };
    let (fitted, newest) = rows.split_at(rows.len() - held_out * (inputs + 1));
    let Some(file) = fit_graph(learner, fitted, inputs)? else { return Ok(None) };

    let is_worse = match old.filter(|_| held_out > 0) {
        Some(old) => {
            mean_loss(&ModelRunner::from_learned_file(&file, inputs)?, newest, inputs)?
                >= mean_loss(old, newest, inputs)?
        }
        None => false,
    };
    Ok((!is_worse).then_some(file))
}

fn fit_graph(learner: &LearnerConfig, rows: &[f32], inputs: usize) -> Result<Option<Vec<u8>>> {
    #[cfg(feature = "boosting")]
    if learner.classes.len() > 2 {
        return multiclass::fit_classes(learner, rows, inputs);
    }

    Ok(grow(learner, rows, inputs, NODES_MAX)?.map(|(trees, base)| write(learner, &trees, base, inputs)))
}

/// Trees, and the base score to which their leaves are added.
pub type BoostedTrees = (Vec<Vec<TreeNode>>, f64);

/// Fits trees, and returns the first ones that have at most `nodes_max` nodes together. None if all rows have the same label.
/// The labels of a classifier must be 0 or 1.
pub fn grow(learner: &LearnerConfig, rows: &[f32], inputs: usize, nodes_max: usize) -> Result<Option<BoostedTrees>> {
    let targets: Vec<f64> = rows.chunks_exact(inputs + 1).map(|row| f64::from(row[inputs])).collect();
    if targets.iter().all(|target| Some(target) == targets.first()) {
        return Ok(None);
    }
    let columns =
        (0..inputs).flat_map(|input| rows.iter().skip(input).step_by(inputs + 1).map(|value| f64::from(*value)));
    let columns: Vec<f64> = columns.collect();
    let grown = std::panic::catch_unwind(|| library::grow(learner, &columns, &targets));
    let (mut trees, base) = grown
        .map_err(|_| Error::invalid("cannot train boosted trees: no trees can be fitted to these training rows"))??;
    truncate(&mut trees, nodes_max);
    Ok(Some((trees, base)))
}

/// Keeps the first trees, up to this many nodes.
pub fn truncate(trees: &mut Vec<Vec<TreeNode>>, nodes_max: usize) {
    let mut nodes = 0;
    trees.retain(|tree| {
        nodes += tree.len();
        nodes <= nodes_max
    });
}

/// Returns the ONNX file of a regression, or of a classifier with two classes.
pub fn write(learner: &LearnerConfig, trees: &[Vec<TreeNode>], base: f64, inputs: usize) -> Vec<u8> {
    let mut writer = OnnxGraphWriter::new(learner.algorithm.name(), inputs);
    let constant = [vec![TreeNode::Leaf(0.0)]];
    writer.trees(if trees.is_empty() { &constant } else { trees }, base);
    if learner.classes.is_empty() {
        writer.value()
    } else {
        writer.classes(&[0.0, 1.0], &[0.0, 0.0], &class_labels(learner), true)
    }
}

/// The mean log loss for a classifier, or the mean squared error for a regression.
fn mean_loss(trees: &ModelRunner, rows: &[f32], inputs: usize) -> Result<f64> {
    let rows = rows.chunks_exact(inputs + 1);
    let scores = predict(trees, rows.clone().flat_map(|row| &row[..inputs]).copied().collect(), inputs)?;
    let loss = |(scores, row): (&[f64], &[f32])| match scores {
        [value] => (value - f64::from(row[inputs])).powi(2),
        probabilities => -probabilities[row[inputs] as usize].max(1e-7).ln(),
    };
    let count = rows.len();
    Ok(scores.chunks_exact(scores.len() / count).zip(rows).map(loss).sum::<f64>() / count as f64)
}

pub const IS_BUILT: bool = cfg!(feature = "boosting");

pub fn not_built() -> Error {
    Error::not_built("'algorithm' = 'boosted-trees': the library that fits trees (cargo feature `boosting`)")
}

#[cfg(not(feature = "boosting"))]
mod library {
    use super::*;

    pub fn grow(_: &LearnerConfig, _: &[f64], _: &[f64]) -> Result<BoostedTrees> {
        Err(not_built())
    }
}

#[cfg(feature = "boosting")]
pub(super) mod library {
    use super::*;
    use crate::error::ErrorContext;
    use perpetual::objective::Objective;
    use perpetual::{Matrix, PerpetualBooster};
    use std::borrow::Cow;

    /// The memory limit by which the `perpetual` crate sizes its histograms. Its default is the machine's free memory.
    const MEMORY_GB: f32 = 0.125;
    const TREES_MAX: usize = 500;

    /// More than two classes share this many trees, but each may have [`CLASS_TREES_MIN`].
    const SHARED_TREES: usize = 2000;

    /// The trees that a class needs at the budget 1. With a budget that is higher by 1, a tree takes a tenth of the step.
    const CLASS_TREES_MIN: usize = 32;

    /// Fits a booster. `columns` holds the inputs in column-major order.
    pub fn booster(learner: &LearnerConfig, columns: &[f64], targets: &[f64]) -> Result<PerpetualBooster> {
        let mut booster = PerpetualBooster::default();
        let config = &mut booster.cfg;
        config.objective = if learner.classes.is_empty() { Objective::SquaredLoss } else { Objective::LogLoss };
        (config.budget, config.num_threads) = (learner.budget as f32, Some(1));
        (config.memory_limit, config.iteration_limit) = (Some(MEMORY_GB), Some(TREES_MAX));

        if learner.classes.len() > 2 {
            let trees_max = (SHARED_TREES / learner.classes.len()).clamp(CLASS_TREES_MIN, TREES_MAX);
            config.iteration_limit = Some(trees_max);
            config.budget = config.budget.min(1.0 + (trees_max as f32 / CLASS_TREES_MIN as f32).log10());
            // Weights would inflate the probabilities of rare classes.
            config.auto_class_weights = false;
        }

        let weights: Vec<f64> = targets.iter().map(|target| crate::learn::weight(learner, *target)).collect();
        let weights = (learner.positive_weight != 1.0).then_some(&weights[..]);
        let matrix = Matrix::new(columns, targets.len(), columns.len() / targets.len());
        booster.fit(&matrix, targets, weights, None).invalid(|| "fitting trees".into())?;
        Ok(booster)
    }

    /// Fits the trees and returns them with the base score.
    pub fn grow(learner: &LearnerConfig, columns: &[f64], targets: &[f64]) -> Result<BoostedTrees> {
        let inputs = columns.len() / targets.len();
        let (columns, incomplete_inputs) = append_missing_indicators(columns, targets.len());
        let booster = booster(learner, &columns, targets)?;

        let from_the_root = |tree: &perpetual::tree::core::Tree| {
            let mut order = vec![0];
            let mut nodes = Vec::new();
            while let Some(node) = order.get(nodes.len()).map(|number| &tree.nodes[number]) {
                if node.is_leaf {
                    nodes.push(TreeNode::Leaf(node.weight_value));
                    continue;
                }

                let (feature, threshold, missing_is_yes) = match node.split_feature.checked_sub(inputs) {
                    Some(indicator) => {
                        let threshold = if node.split_value > 0.0 { f32::MAX } else { f32::MIN };
                        (incomplete_inputs[indicator], threshold, node.split_value > 1.0)
                    }
                    None => (node.split_feature, round_up(node.split_value), node.missing_node == node.left_child),
                };
                nodes.push(TreeNode::Branch {
                    feature,
                    threshold,
                    yes: order.len(),
                    no: order.len() + 1,
                    missing_is_yes,
                });
                order.extend([node.left_child, node.right_child]);
            }
            nodes
        };
        Ok((booster.trees.iter().map(from_the_root).collect(), booster.base_score))
    }

    /// The library splits only between values, so it cannot separate the missing values of an input from all others.
    /// Appends a column for each input with missing values, which is 1 for them and otherwise 0. Also returns the inputs.
    fn append_missing_indicators(columns: &[f64], rows: usize) -> (Cow<'_, [f64]>, Vec<usize>) {
        let mut extended = Cow::Borrowed(columns);
        let mut incomplete_inputs = Vec::new();

        for (input, values) in columns.chunks_exact(rows).enumerate() {
            if values.iter().any(|value| value.is_nan()) {
                extended.to_mut().extend(values.iter().map(|value| f64::from(value.is_nan())));
                incomplete_inputs.push(input);
            }
        }
        (extended, incomplete_inputs)
    }

    /// For any `f32` input, `input < threshold` keeps its result.
    fn round_up(threshold: f64) -> f32 {
        let near = threshold as f32;
        if f64::from(near) < threshold { near.next_up() } else { near }
    }
}
