//! Boosted trees for more than two classes. Each class gets trees that separate it from the others, and the graph scales their
//! probabilities to a sum of 1. The classes share the limits on nodes, trees and rows.
//!
//! The `perpetual` crate has a booster for several classes, but that ignores the memory limit.

#[cfg(test)]
mod tests;

use super::{BoostedTrees, NODES_MAX, grow};
use crate::error::Result;
use crate::learn::class_labels;
use crate::learn::random::SeededRandom;
use crate::model::{OnnxGraphWriter, TreeNode};
use ef_proto::plan::LearnerConfig;

/// The most rows of other classes that the fits of all classes read together. Beyond this, they are sampled.
const OTHER_ROWS_MAX: usize = 400_000;

/// The score of a class without rows. Its probability is 0, also for a row that the trees of all other classes reject.
const ABSENT_SCORE: f64 = -1e30;

/// Fits trees and returns their ONNX file. None if the rows have fewer than two classes.
pub fn fit_classes(learner: &LearnerConfig, rows: &[f32], inputs: usize) -> Result<Option<Vec<u8>>> {
    let mut row_counts = vec![0; learner.classes.len()];
    for row in rows.chunks_exact(inputs + 1) {
        row_counts[row[inputs] as usize] += 1;
    }

    let ensembles = grow_classes(learner, rows, inputs, &row_counts, NODES_MAX, OTHER_ROWS_MAX)?;
    Ok(ensembles.map(|ensembles| write_classes(learner, &ensembles, &row_counts, inputs)))
}

/// Returns the trees of each class, which compute its log odds.
fn grow_classes(
    learner: &LearnerConfig,
    rows: &[f32],
    inputs: usize,
    row_counts: &[usize],
    nodes_max: usize,
    other_rows_max: usize,
) -> Result<Option<Vec<BoostedTrees>>> {
    let mut present: Vec<usize> = (0..row_counts.len()).filter(|class| row_counts[*class] > 0).collect();
    if present.len() < 2 {
        return Ok(None);
    }

    // Rare classes need few nodes, so they come first and pass the rest of their share on.
    present.sort_by_key(|class| row_counts[*class]);
    let mut ensembles: Vec<BoostedTrees> = row_counts.iter().map(|_| (vec![vec![TreeNode::Leaf(0.0)]], 0.0)).collect();
    let mut free_nodes = nodes_max - ensembles.len();

    for (position, &class) in present.iter().enumerate() {
        let other_count = rows.len() / (inputs + 1) - row_counts[class];
        let sample_count = other_count.min(other_rows_max / present.len());
        let sample = sample_rows(rows, inputs, class, other_count, sample_count);

        let grown = grow(learner, &sample, inputs, free_nodes / (present.len() - position))?;
        let (trees, base) = grown.expect("the sample has both labels");
        free_nodes -= trees.iter().map(Vec::len).sum::<usize>();

        // The base score undoes the factor by which sampling has raised the odds of the class.
        let (class_trees, class_base) = &mut ensembles[class];
        *class_base = base + (sample_count as f64 / other_count as f64).ln();
        if !trees.is_empty() {
            *class_trees = trees;
        }
    }
    Ok(Some(ensembles))
}

/// Returns the rows of `class` with the label 1, and a random `sample_count` of the `other_count` other rows with the label 0.
fn sample_rows(rows: &[f32], inputs: usize, class: usize, mut other_count: usize, mut sample_count: usize) -> Vec<f32> {
    let mut rng = SeededRandom(class as u64);
    let mut sample = Vec::new();

    for row in rows.chunks_exact(inputs + 1) {
        let is_member = row[inputs] as usize == class;
        if !is_member {
            let is_drawn = rng.below(other_count) < sample_count;
            other_count -= 1;
            if !is_drawn {
                continue;
            }
            sample_count -= 1;
        }

        sample.extend_from_slice(&row[..inputs]);
        sample.push(f32::from(is_member));
    }
    sample
}

fn write_classes(learner: &LearnerConfig, ensembles: &[BoostedTrees], row_counts: &[usize], inputs: usize) -> Vec<u8> {
    let classes = ensembles.len();
    let trees: Vec<&[Vec<TreeNode>]> = ensembles.iter().map(|(trees, _)| &trees[..]).collect();
    let bases: Vec<f64> = ensembles.iter().map(|(_, base)| *base).collect();
    let mut writer = OnnxGraphWriter::new(learner.algorithm.name(), inputs);
    writer.append_tree_columns(&trees, &bases);

    // The logarithm of a probability is `-softplus(-log odds)`, so the classifier's softmax divides each by their sum.
    writer.scale(vec![0.0; classes], vec![-1.0; classes]);
    writer.softplus();
    let mut coefficients = vec![0.0; classes * classes];
    for class in 0..classes {
        coefficients[class * classes + class] = -1.0;
    }

    let intercepts: Vec<f64> = row_counts.iter().map(|count| if *count == 0 { ABSENT_SCORE } else { 0.0 }).collect();
    writer.classes(&coefficients, &intercepts, &class_labels(learner), true)
}
