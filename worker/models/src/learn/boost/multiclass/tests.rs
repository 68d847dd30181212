//! Trees for several classes, checked through their ONNX graph.

use super::*;
use crate::learn::boost::{fit, predict};
use crate::model::ModelRunner;
use ef_proto::plan::LearningAlgorithm;

fn configure_trees(classes: usize) -> LearnerConfig {
    LearnerConfig {
        algorithm: LearningAlgorithm::BoostedTrees,
        classes: (0..classes).map(|class| class.to_string()).collect(),
        positive_weight: 1.0,
        budget: 1.0,
        only_better: true,
        ..LearnerConfig::default()
    }
}

/// Rows with one input from 0 to 5, whose class is its remainder by 3. No linear model separates them.
fn generate_stripes() -> Vec<f32> {
    let mut rng = SeededRandom(1);
    (0..300).map(|_| rng.below(6) as f32).flat_map(|input| [input, input % 3.0]).collect()
}

fn predict_row(file: &[u8], input: f32) -> Vec<f64> {
    predict(&ModelRunner::from_learned_file(file, 1).unwrap(), vec![input], 1).unwrap()
}

#[test]
fn classes_are_learned_beside_absent_ones_and_one_with_a_single_row() {
    let mut rows = generate_stripes();
    rows.extend([9.0, 4.0]);

    for classes in [5, 256] {
        let file = fit(&configure_trees(classes), &rows, 1, None).unwrap().unwrap();
        for input in 0..6 {
            let probabilities = predict_row(&file, input as f32);
            assert_eq!(probabilities.len(), classes);
            assert!(probabilities[input % 3] > 0.8, "{input}: {probabilities:?}");
            assert_eq!(probabilities[3], 0.0);
            assert!((probabilities.iter().sum::<f64>() - 1.0).abs() < 1e-5);
        }
    }
}

#[test]
fn fit_needs_two_classes_with_one_row_each() {
    let learner = configure_trees(3);
    assert!(fit(&learner, &[], 1, None).unwrap().is_none());
    assert!(fit(&learner, &[0.0, 2.0, 1.0, 2.0], 1, None).unwrap().is_none());

    let file = fit(&learner, &[0.0, 1.0, 1.0, 2.0], 1, None).unwrap().unwrap();
    assert!(predict_row(&file, 1.0)[2] >= 0.5);
}

#[test]
fn useless_input_gives_the_frequencies_of_the_classes_also_from_samples() {
    let learner = configure_trees(3);
    let row_counts = [160, 30, 10];
    let rows: Vec<f32> = (0..3).flat_map(|class| [7.0, class as f32].repeat(row_counts[class])).collect();

    for other_rows_max in [OTHER_ROWS_MAX, 90] {
        let ensembles = grow_classes(&learner, &rows, 1, &row_counts, NODES_MAX, other_rows_max).unwrap().unwrap();
        let probabilities = predict_row(&write_classes(&learner, &ensembles, &row_counts, 1), 7.0);
        for (probability, frequency) in probabilities.iter().zip([0.8, 0.15, 0.05]) {
            assert!((probability - frequency).abs() < 1e-3, "{probabilities:?}");
        }
    }
}

#[test]
fn classes_share_the_limit_on_nodes() {
    let rows = [0.0, 0.0, 1.0, 1.0, 2.0, 2.0].repeat(50);
    let ensembles = grow_classes(&configure_trees(3), &rows, 1, &[50; 3], 60, OTHER_ROWS_MAX).unwrap().unwrap();

    let node_counts: Vec<usize> = ensembles.iter().map(|(trees, _)| trees.iter().map(Vec::len).sum()).collect();
    assert!(node_counts.iter().sum::<usize>() <= 60 && node_counts.iter().all(|count| *count > 10), "{node_counts:?}");
}

#[test]
fn only_better_trees_replace_the_old_ones() {
    let learner = configure_trees(3);
    let rows = generate_stripes();
    let file = fit(&learner, &rows[..rows.len() / 5 * 4], 1, None).unwrap().unwrap();
    let old = ModelRunner::from_learned_file(&file, 1).unwrap();
    assert!(fit(&learner, &rows, 1, Some(&old)).unwrap().is_none());

    let relabelled: Vec<f32> = rows.chunks(2).flat_map(|row| [row[0], 2.0 - row[1]]).collect();
    assert!(fit(&learner, &relabelled, 1, Some(&old)).unwrap().is_some());
}
