//! Baselines, compared with a recomputation from their rows.

use super::*;
use crate::learn::random::SeededRandom;

fn baseline(adapt: BaselineAdaptation, inputs: usize) -> OnlineLearner {
    let anomalies = Some(AnomalySettings { threshold: 3.0, warm_up_rows: 20, adapt });
    OnlineLearner::new(
        &LearnerConfig { algorithm: LearningAlgorithm::Mahalanobis, anomalies, ..LearnerConfig::default() },
        inputs,
    )
}

/// The score and the cause of a row, by Gauss-Jordan elimination.
fn recomputed(rows: &[Vec<f64>], row: &[f64]) -> [f64; 2] {
    let (inputs, count) = (0..row.len(), rows.len() as f64);
    let means: Vec<f64> = inputs.clone().map(|at| rows.iter().map(|row| row[at]).sum::<f64>() / count).collect();
    let covariance = |i: usize, j: usize| {
        rows.iter().map(|row| (row[i] - means[i]) * (row[j] - means[j])).sum::<f64>() / count
            * if i == j { 1.000_001 } else { 1.0 }
    };
    let mut system: Vec<Vec<f64>> =
        inputs.clone().map(|i| inputs.clone().map(|j| covariance(i, j)).chain([row[i] - means[i]]).collect()).collect();
    for (pivot, other) in
        inputs.clone().flat_map(|pivot| inputs.clone().map(move |other| (pivot, other))).filter(|(a, b)| a != b)
    {
        let (factor, by) = (system[other][pivot] / system[pivot][pivot], system[pivot].clone());
        system[other].iter_mut().zip(by).for_each(|(value, by)| *value -= factor * by);
    }
    let terms: Vec<f64> = inputs.map(|at| (row[at] - means[at]) * system[at][row.len()] / system[at][at]).collect();
    [(terms.iter().sum::<f64>() / row.len() as f64).sqrt(), index_of_highest_score(&terms) as f64]
}

#[test]
fn scores_equal_a_recomputation_also_when_a_frozen_baseline_learns_again() {
    for inputs in 1..8 {
        let (mut random, mut rows, mut found) = (SeededRandom(inputs as u64), Vec::new(), [0.0; 2]);
        let [mut frozen, mut adapting] =
            [BaselineAdaptation::Never, BaselineAdaptation::Always].map(|adapt| baseline(adapt, inputs));
        let mut parameters = vec![0.0; frozen.parameter_count()];
        assert_eq!(parameters.len(), 2 + inputs + inputs * (inputs + 1) / 2);
        for number in 0..60 {
            let shared = random.fraction();
            let row: Vec<f64> =
                (0..inputs as i32).map(|at| 10f64.powi(2 * at - 6) * (1000.0 + shared + random.fraction())).collect();
            let online = if number < 40 { &mut frozen } else { &mut adapting };
            assert_eq!(online.predict(&parameters, &row, &mut found), number >= 20);
            if number >= 20 {
                let expected = recomputed(&rows, &row);
                assert!(
                    (found[0] - expected[0]).abs() < 1e-8 && found[1] == expected[1],
                    "{inputs}, {number}: {found:?}, {expected:?}"
                );
            }
            if number < 20 || online.should_learn_row(&found) {
                online.learn(&mut parameters, &row, 0.0);
                rows.push(row);
            }
        }
        assert_eq!(rows.len(), 40);
    }
}

#[test]
fn constant_and_duplicate_inputs_give_finite_scores() {
    let (mut online, mut found) = (baseline(BaselineAdaptation::Never, 4), [0.0; 2]);
    let mut parameters = vec![0.0; online.parameter_count()];
    (0..20).map(f64::from).for_each(|x| online.learn(&mut parameters, &[x, x, 0.0, 3e30], 0.0));
    let graph = ModelRunner::from_learned_file(
        &online.export_onnx(&parameters, &["a", "b", "c", "d"].map(String::from)).unwrap(),
        4,
    )
    .unwrap();
    for (row, is_unusual) in [
        ([9.0, 9.0, 0.0, 3e30], false),
        ([9.0, 10.0, 0.0, 3e30], true),
        ([9.0, 9.0, 1e-9, 3e30], true),
        ([9.0, 9.0, 0.0, 0.0], true),
    ] {
        assert!(
            online.predict(&parameters, &row, &mut found) && found[0].is_finite() && (found[0] > 3.0) == is_unusual,
            "{row:?}: {found:?}"
        );
        let outputs =
            graph.run(Tensor::new(vec![1, 4], TensorValues::Float32(row.map(|it| it as f32).into()))).unwrap();
        assert_eq!(outputs[0].values, TensorValues::Boolean(vec![is_unusual]), "{row:?}");
    }
}
