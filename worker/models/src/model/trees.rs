//! Tree ensembles as flat arrays, with onnxruntime's arithmetic: sums in 32-bit floats, trees in order. Labels are derived
//! from the scores. `parse` reads the ONNX operators `TreeEnsembleClassifier`, `TreeEnsembleRegressor` and `TreeEnsemble`.

mod flat;
mod parse;

use super::scores::{ScoreTransform, highest};
use super::tensor::{Tensor, TensorValues, value_count};
use flat::BranchFreeTrees;
use std::borrow::Cow;

const BLOCK_ROWS: usize = 128;

#[derive(Debug, Clone, Copy)]
enum SplitMode {
    Leq,
    Lt,
    Gte,
    Gt,
    Eq,
    Neq,
    /// A leaf. In a leaf node, the child fields `yes` and `no` instead hold the start and end of its entries in the
    /// list of leaf weights.
    Leaf,
}

#[derive(Debug, Clone, Copy)]
struct Node {
    feature: u32,
    value: f32,
    yes: u32,
    no: u32,
    mode: SplitMode,
    nan_is_yes: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Aggregate {
    Sum,
    Average,
    Min,
    Max,
}

/// The decision trees of an ONNX tree ensemble, as flat arrays.
#[derive(Debug)]
pub struct TreeEnsemble {
    nodes: Vec<Node>,
    roots: Vec<u32>,
    /// The outputs of all leaves, each as the index of a class or regression target and the weight to add to its score.
    weights: Vec<(u32, f32)>,
    /// The weight of each leaf at the node's index, if a row has one score that is the sum of one weight per tree, as in
    /// most models. Otherwise empty.
    summands: Vec<f32>,
    /// The minimum number of features in a row.
    features: usize,
    aggregate: Aggregate,
    transform: ScoreTransform,
    base: Vec<f32>,
    /// The number of scores per row: classes or targets, or 1 for a binary classifier whose weights all belong to one class.
    scores: usize,
    output: EnsembleKind,
    /// The distinct thresholds in ascending order, if they have 64 bits; otherwise empty. The nodes then hold, and the
    /// inputs are converted to, their [`rank`], which compares exactly in 32 bits.
    wide_thresholds: Vec<f64>,
    /// The branch-free form of the trees, which is faster. None if any node tests for equality instead of a threshold.
    flat: Option<BranchFreeTrees>,
}

#[derive(Debug)]
enum EnsembleKind {
    /// `all_positive`: no leaf weight is negative.
    Classifier {
        labels: TensorValues,
        all_positive: bool,
    },
    Regressor,
}

impl TreeEnsemble {
    /// The leaf that `row` reaches.
    fn leaf(&self, root: u32, row: &[f32]) -> u32 {
        let mut at = root;
        loop {
            let node = &self.nodes[at as usize];
            let x = row[node.feature as usize];
            let yes = match node.mode {
                SplitMode::Leq => x <= node.value,
                SplitMode::Lt => x < node.value,
                SplitMode::Gte => x >= node.value,
                SplitMode::Gt => x > node.value,
                SplitMode::Eq => x == node.value,
                SplitMode::Neq => x != node.value,
                SplitMode::Leaf => return at,
            } || (node.nan_is_yes && x.is_nan());
            at = if yes { node.yes } else { node.no };
        }
    }

    /// Computes the scores of all rows, in row-major order. Rows pass through each tree in blocks that stay in the
    /// cache with the tree.
    fn scores(&self, input: &[f32], columns: usize) -> Vec<f32> {
        let none = match self.aggregate {
            Aggregate::Sum | Aggregate::Average => 0.0,
            Aggregate::Min => f32::INFINITY,
            Aggregate::Max => f32::NEG_INFINITY,
        };
        let mut all = vec![none; input.len() / columns * self.scores];

        for (rows, scores) in input.chunks(BLOCK_ROWS * columns).zip(all.chunks_mut(BLOCK_ROWS * self.scores)) {
            let flat = self.flat.as_ref().filter(|_| !rows.iter().any(|value| value.is_nan()));
            let leaves = &mut [0; BLOCK_ROWS][..rows.len() / columns];
            for (tree, root) in self.roots.iter().enumerate() {
                let walked = flat.map_or(0, |flat| flat.walk(tree, *root, rows, columns, leaves));
                for (leaf, row) in leaves[walked..].iter_mut().zip(rows[walked * columns..].chunks_exact(columns)) {
                    *leaf = self.leaf(*root, row);
                }

                if !self.summands.is_empty() {
                    scores.iter_mut().zip(&*leaves).for_each(|(score, leaf)| *score += self.summands[*leaf as usize]);
                    continue;
                }

                for (row, leaf) in leaves.iter().enumerate() {
                    let leaf = &self.nodes[*leaf as usize];
                    for (class, weight) in &self.weights[leaf.yes as usize..leaf.no as usize] {
                        let score = &mut scores[row * self.scores + *class as usize];
                        match self.aggregate {
                            Aggregate::Sum | Aggregate::Average => *score += weight,
                            Aggregate::Min => *score = score.min(*weight),
                            Aggregate::Max => *score = score.max(*weight),
                        }
                    }
                }
            }
        }

        for score in &mut all {
            if self.aggregate == Aggregate::Average {
                *score /= self.roots.len() as f32;
            } else if self.aggregate != Aggregate::Sum && *score == none {
                *score = 0.0; // no leaf has a weight for this target
            }
        }
        all
    }

    /// Converts a binary classifier's single score to the winning class and the scores of both classes.
    fn binary(&self, score: f32, all_positive: bool) -> (usize, [f32; 2]) {
        let score = score + self.base.last().copied().unwrap_or(0.0);
        // A forest's leaves are probabilities. Those of boosted trees are margins, even if they all happen to be positive.
        let is_probability = all_positive && self.base.len() != 2 && self.transform != ScoreTransform::Logistic;
        (usize::from(score > if is_probability { 0.5 } else { 0.0 }), self.transform.of_both(score, is_probability))
    }

    /// Returns the labels, if this is a classifier, and the scores.
    pub fn eval(&self, input: &Tensor) -> Result<Vec<Tensor>, String> {
        let (rows, columns) = input.matrix()?;
        if columns < self.features {
            return Err(format!("expects {} features, but the input has {columns}", self.features));
        }

        let input = match &self.wide_thresholds[..] {
            [] => input.floats()?,
            thresholds => Cow::Owned(input.numbers()?.iter().map(|value| rank(thresholds, *value)).collect()),
        };
        let width = if let EnsembleKind::Classifier { labels, .. } = &self.output { labels.len() } else { self.scores };
        let mut out = Vec::with_capacity(value_count(&[rows, width])?);
        let mut winners = Vec::with_capacity(rows);

        for scores in self.scores(&input, columns).chunks_exact_mut(self.scores) {
            match self.output {
                EnsembleKind::Classifier { all_positive, .. } if width > self.scores => {
                    let (winner, both) = self.binary(scores[0], all_positive);
                    winners.push(winner);
                    out.extend(both);
                }
                _ => {
                    scores.iter_mut().zip(&self.base).for_each(|(score, base)| *score += base);
                    winners.push(highest(scores));
                    self.transform.apply(scores);
                    out.extend(&*scores);
                }
            }
        }

        let out = Tensor::new(vec![rows, width], TensorValues::Float32(out));
        Ok(match &self.output {
            EnsembleKind::Classifier { labels, .. } => vec![Tensor::picked(vec![rows], labels, &winners)?, out],
            EnsembleKind::Regressor => vec![out],
        })
    }
}

/// The position of `value` among the ascending `thresholds`: odd if it equals a threshold, and even between two.
fn rank(thresholds: &[f64], value: f64) -> f32 {
    let below = thresholds.partition_point(|threshold| *threshold < value);
    if value.is_nan() { f32::NAN } else { (2 * below + usize::from(thresholds.get(below) == Some(&value))) as f32 }
}
