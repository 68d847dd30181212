//! The isolation forest (Liu, Ting and Zhou, 2008), with the defaults and scores of scikit-learn. Random splits isolate an
//! unusual row after few steps. The score is `2^(-mean path length / usual path length)`, from 0 to 1.
//!
//! To the trees, a value far outside the fitted range is no more unusual than the range's end. Such a row gets the score 1.

use super::random::SeededRandom;
use crate::model::{OnnxGraphWriter, TreeNode};
use ef_proto::plan::LearnerConfig;
use std::f64::consts::LN_2;

const TREES: usize = 100;
const TREE_ROWS: usize = 256;

/// A value is far outside the range at this many times the range's width. A drift, such as that of the weather, stays closer.
const RANGE_MARGIN: f64 = 2.0;

/// A constant input is ignored, unless it changes by this many times its value (or 1).
const CONSTANT_MARGIN: f64 = 10.0;

/// Each value that is far outside its range multiplies the logarithm of the score by e to this power.
const OUTSIDE_EXPONENT: f32 = -20.0;

/// Only a row with a value far outside its range has a higher score.
const OUTSIDE_SCORE: f64 = 0.999;

/// Tracks whether most recent rows are unusual. Refits leave out the rows of such a fault. They do learn single unusual rows:
/// without the tails of normal rows, each refit would flag more than the last.
#[derive(Clone, PartialEq, prost::Message)]
pub struct FaultTracker {
    /// The moving average of the share of unusual rows.
    #[prost(double, tag = "1")]
    share: f64,
    #[prost(bool, tag = "2")]
    is_active: bool,
}

impl FaultTracker {
    const AVERAGED_ROWS: f64 = 16.0;
    const BEGIN_SHARE: f64 = 0.5;
    const END_SHARE: f64 = 0.15;

    /// A lower threshold flags so many normal rows that they would be taken for a fault.
    const THRESHOLD_MIN: f64 = 0.6;

    /// Returns whether refits must leave the row out.
    pub fn record_score(&mut self, score: f64, threshold: f64) -> bool {
        self.share += (f64::from(score > threshold.max(Self::THRESHOLD_MIN)) - self.share) / Self::AVERAGED_ROWS;
        self.is_active = self.share > if self.is_active { Self::END_SHARE } else { Self::BEGIN_SHARE };
        self.is_active || score > OUTSIDE_SCORE
    }
}

/// A tree that gives `OUTSIDE_EXPONENT` for a value of this input that is far outside its range in the rows, and else 0.
fn grow_range_tree(rows: &[f32], inputs: usize, feature: usize) -> Vec<TreeNode> {
    let values = rows.chunks_exact(inputs + 1).map(|row| f64::from(row[feature]));
    let low = values.clone().fold(f64::MAX, f64::min);
    let high = values.fold(f64::MIN, f64::max);

    let margin = if low < high { RANGE_MARGIN * (high - low) } else { CONSTANT_MARGIN * low.abs().max(1.0) };
    let split = |threshold: f32, yes| TreeNode::Branch { feature, threshold, yes, no: yes + 1, missing_is_yes: false };

    vec![
        split((low - margin) as f32, 1),
        TreeNode::Leaf(OUTSIDE_EXPONENT),
        split(((high + margin) as f32).next_up(), 3),
        TreeNode::Leaf(0.0),
        TreeNode::Leaf(OUTSIDE_EXPONENT),
    ]
}

/// The mean path length in a tree that isolates each of these rows.
fn path_length(rows: usize) -> f64 {
    let count = rows as f64;
    if rows <= 2 {
        count - 1.0
    } else {
        2.0 * ((count - 1.0).ln() + std::f64::consts::EULER_GAMMA) - 2.0 * (count - 1.0) / count
    }
}

struct TreeGrower {
    random: SeededRandom,
    /// For each depth, the inputs that are still to be drawn. Drawing without replacement gives each input the same number of
    /// splits, so the scores depend less on the seed.
    decks: Vec<Vec<usize>>,
    inputs: usize,
    /// What one step of a path adds to the logarithm of the score.
    step: f64,
}

impl TreeGrower {
    /// A random input that is not constant in these rows, and a random threshold with rows on both sides.
    fn split(&mut self, rows: &[&[f32]], depth: u32) -> Option<(usize, f32)> {
        let deck = self.decks.get_mut(depth as usize).filter(|_| rows.len() > 1)?;
        // The rest of this deck and a whole new one.
        (0..deck.len() + self.inputs).find_map(|_| {
            if deck.is_empty() {
                deck.extend(0..self.inputs);
            }
            let input = deck.swap_remove(self.random.below(deck.len()));
            let (low, high) =
                rows.iter().fold((f32::MAX, f32::MIN), |(low, high), row| (low.min(row[input]), high.max(row[input])));
            let threshold = f64::from(low) + self.random.fraction() * (f64::from(high) - f64::from(low));
            (low < high).then(|| (input, (threshold as f32).clamp(low.next_up(), high)))
        })
    }

    /// Appends the subtree of these rows to `tree`, and returns the position of its root.
    fn grow(&mut self, rows: &[&[f32]], depth: u32, tree: &mut Vec<TreeNode>) -> usize {
        let at = tree.len();
        tree.push(TreeNode::Leaf(((f64::from(depth) + path_length(rows.len())) * self.step) as f32));
        if let Some((feature, threshold)) = self.split(rows, depth) {
            let (below, above): (Vec<&[f32]>, _) = rows.iter().partition(|row| row[feature] < threshold);
            let yes = self.grow(&below, depth + 1, tree);
            let no = self.grow(&above, depth + 1, tree);
            tree[at] = TreeNode::Branch { feature, threshold, yes, no, missing_is_yes: false };
        }
        at
    }
}

/// Fits a forest to rows of `inputs` values and an unused label, and returns its ONNX file. None for fewer than two rows.
pub fn fit(learner: &LearnerConfig, rows: &[f32], inputs: usize) -> Option<Vec<u8>> {
    let mut numbers: Vec<usize> = (0..rows.len() / (inputs + 1)).collect();
    let count = Some(numbers.len().min(TREE_ROWS)).filter(|count| *count > 1)?;
    let depth_max = count.next_power_of_two().ilog2();
    let step = -LN_2 / (TREES as f64 * path_length(count));
    let mut grower = TreeGrower { random: SeededRandom(0), decks: vec![Vec::new(); depth_max as usize], inputs, step };
    let mut trees: Vec<Vec<TreeNode>> = (0..TREES).map(|_| Vec::new()).collect();
    for tree in &mut trees {
        let sample: Vec<&[f32]> =
            (0..count).map(|at| &rows[grower.random.draw(&mut numbers, at) * (inputs + 1)..][..inputs]).collect();
        grower.grow(&sample, 0, tree);
    }
    let mut writer = OnnxGraphWriter::new(learner.algorithm.name(), inputs);
    let matrix = writer.current();
    writer.trees(&Vec::from_iter((0..inputs).map(|input| grow_range_tree(rows, inputs, input))), 0.0);
    writer.exp();
    let range_factor = writer.current();

    writer.resume(&matrix);
    writer.trees(&trees, 0.0);
    writer.combine("Mul", &range_factor);
    writer.exp();
    writer.declare_anomaly_score(learner.anomalies?.threshold);
    Some(writer.file())
}
