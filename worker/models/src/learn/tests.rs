//! Compares the online learning algorithms with their exported ONNX graphs and with a naive recomputation.

mod anomalies;
mod event_time;
mod policies;
mod recommender;
mod sites;

use super::*;
use crate::model::{ModelRunner, Tensor};
use ef_proto::keys::hash_u64;

fn pseudo_random(seed: usize) -> f64 {
    (hash_u64(seed as u64 + 1) >> 11) as f64 / (1u64 << 53) as f64
}

/// Generates a training row and its label. Its three inputs have very different scales and scatter around a centre for
/// each class.
fn sample(at: usize, classes: usize) -> ([f64; 3], f64) {
    let class = (pseudo_random(4 * at) * classes as f64).floor();
    let near = |input: usize| class + 0.8 * pseudo_random(4 * at + input);
    ([300.0 + near(1), 1500.0 - 200.0 * near(2), near(3) / 100.0].map(|value| f64::from(value as f32)), class)
}

fn learner(algorithm: LearningAlgorithm, classes: usize) -> LearnerConfig {
    LearnerConfig {
        algorithm,
        scales: !matches!(algorithm, LearningAlgorithm::NaiveBayes | LearningAlgorithm::BoostedTrees),
        classes: (0..classes).map(|class| class.to_string()).collect(),
        rate: 0.01,
        intercept_rate: 0.01,
        l2: 0.0,
        clip: 1e12,
        positive_weight: 1.0,
        window_rows: 1000,
        budget: 0.5,
        only_better: true,
        ..LearnerConfig::default()
    }
}

fn learned(online: &mut OnlineLearner, rows: impl Iterator<Item = ([f64; 3], f64)>) -> Vec<f64> {
    let mut parameters = vec![0.0; online.parameter_count()];
    rows.for_each(|(row, label)| online.learn(&mut parameters, &row, label));
    parameters
}

#[test]
fn published_graph_predicts_like_its_learner() {
    use LearningAlgorithm::*;
    for (algorithm, classes) in [(Linear, 0), (Logistic, 2), (Softmax, 3), (NaiveBayes, 3), (KMeans, 3)] {
        let (learner, kinds) = (learner(algorithm, classes), classes.max(2));
        let mut online = OnlineLearner::new(&learner, 3);
        let parameters = learned(&mut online, (0..3000).map(|at| sample(at, kinds)));
        let graph = ModelRunner::from_learned_file(&online.export_onnx(&parameters, &[]).unwrap(), 3).unwrap();
        let (mut scores, mut pairs) = (vec![0.0; count_scores_per_row(&learner, 3)], std::collections::BTreeMap::new());
        for (row, label) in (3000..3200).map(|at| sample(at, kinds)) {
            assert!(online.predict(&parameters, &row, &mut scores));
            let outputs =
                graph.run(Tensor::new(vec![1, 3], TensorValues::Float32(row.map(|it| it as f32).into()))).unwrap();
            let said = if classes == 0 { scores[0].round() as usize } else { index_of_highest_score(&scores) };
            assert!(classes == 0 || outputs[0].values.int64().unwrap()[0] == said as i64, "{algorithm:?}");
            let theirs = outputs.last().unwrap().values.float64().unwrap();
            let is_near = theirs.iter().zip(&scores).all(|(theirs, ours)| (theirs - ours).abs() < 2e-4);
            assert!(algorithm == KMeans || is_near, "{algorithm:?}: {theirs:?}, {scores:?}");
            *pairs.entry((label as usize, said)).or_insert(0) += 1;
        }
        // K-means numbers its clusters arbitrarily, so a cluster index cannot be compared with a class label directly.
        let right = |class| pairs.iter().filter(|((label, _), _)| *label == class).map(|(_, rows)| *rows).max();
        assert!((0..kinds).filter_map(right).sum::<usize>() > 180, "{algorithm:?}: {pairs:?}");
    }
}

#[test]
fn naive_bayes_is_the_same_for_parts_in_any_order() {
    let mut online = OnlineLearner::new(&learner(LearningAlgorithm::NaiveBayes, 2), 3);
    let part = |part: usize| (part * 500..(part + 1) * 500).map(|at| sample(at, 2));
    let [one, other] = [[0, 1, 2, 3], [2, 0, 3, 1]].map(|order| learned(&mut online, order.into_iter().flat_map(part)));
    assert!(one.iter().zip(&other).all(|(one, other)| (one - other).abs() <= 1e-9 * one.abs()), "{one:?}, {other:?}");
}

#[test]
fn detectors_find_one_change_soon_after_it() {
    let (mut adwin, mut page_hinkley) = (detect::AdwinDetector::default(), detect::PageHinkley::default());
    let value =
        |at: usize| if at < 1000 { (2.0 * pseudo_random(at)).floor() } else { 4.0 + (4.0 * pseudo_random(at)).floor() };
    // The ADWIN change detector checks only every 32 values, so it reports a change with a delay.
    assert_eq!(
        (0..2000).filter(|at| adwin.update(value(*at), detect::AdwinDetector::DELTA)).collect::<Vec<_>>(),
        [1023]
    );
    assert!(matches!((0..2000).find(|at| page_hinkley.update(value(*at), 0.005, 50.0)), Some(1000..1020)));
}

#[test]
fn window_has_the_newest_rows_also_after_its_size_has_changed() {
    let mut window = window::TrainingWindow::default();
    for (row, most) in (0..30).zip([[4; 10], [7; 10], [3; 10]].concat()) {
        window.push(&[f64::from(row)], 0.0, most);
        let rows: Vec<f32> = window.rows_oldest_first().into_iter().step_by(2).collect();
        assert!(
            rows.len() as u64 <= most && rows.iter().rev().zip(0..).all(|(found, age)| *found == (row - age) as f32)
        );
    }
}

#[cfg(feature = "boosting")]
#[test]
fn published_trees_predict_like_the_library_for_every_row() {
    for classes in [0, 2] {
        let learner = learner(LearningAlgorithm::BoostedTrees, classes);
        let noisy = |at: usize| (sample(at, 2).0, f64::from(pseudo_random(at + 99_999) < 0.1 + 0.7 * sample(at, 2).1));
        let rows: Vec<([f64; 3], f64)> = (0..1500).map(noisy).collect();
        let flat: Vec<f32> =
            rows.iter().flat_map(|(row, label)| row.iter().chain([label])).map(|it| *it as f32).collect();
        let trees = ModelRunner::from_learned_file(&boost::fit(&learner, &flat, 3, None).unwrap().unwrap(), 3).unwrap();
        let ours =
            boost::predict(&trees, rows.iter().flat_map(|(row, _)| row.map(|it| it as f32)).collect(), 3).unwrap();
        let columns: Vec<f64> = (0..3).flat_map(|input| rows.iter().map(move |(row, _)| row[input])).collect();
        let booster =
            boost::library::booster(&learner, &columns, &rows.iter().map(|row| row.1).collect::<Vec<_>>()).unwrap();
        let theirs = booster.predict(&perpetual::Matrix::new(&columns, rows.len(), 3), false);
        for (ours, score) in ours.chunks(count_scores_per_row(&learner, 3)).zip(theirs) {
            let theirs = if classes == 0 { score } else { 1.0 / (1.0 + (-score).exp()) };
            assert!((ours[ours.len() - 1] - theirs).abs() < 1e-5, "{ours:?}, {theirs}");
        }
    }
}

#[cfg(feature = "boosting")]
#[test]
fn trees_learn_that_an_input_is_missing_even_if_its_values_are_noise() {
    for (classes, seed) in [0, 2].into_iter().flat_map(|classes| (0..10).map(move |seed| (classes, seed))) {
        let create_row = |at: usize| {
            let [noise, value, draw] = [0, 1, 2].map(|column| pseudo_random(10_000 * seed + 3 * at + column) as f32);
            if draw < 0.3 { [noise, f32::NAN, 1.0] } else { [noise, value, 0.0] }
        };
        let rows: Vec<f32> = (0..500).flat_map(create_row).collect();
        let file = boost::fit(&learner(LearningAlgorithm::BoostedTrees, classes), &rows, 2, None).unwrap().unwrap();
        let trees = ModelRunner::from_learned_file(&file, 2).unwrap();

        for [noise, value, label] in (500..700).map(create_row) {
            let scores = boost::predict(&trees, vec![noise, value], 2).unwrap();
            let error = scores[scores.len() - 1] - f64::from(label);
            assert!(error.abs() < 0.4, "{classes} classes, seed {seed}: {scores:?} for {value}");
        }
    }
}

#[test]
fn classifier_has_no_version_before_its_second_class() {
    use ef_proto::plan::{PublishAction, PublishPolicy};
    let (action, rollout) = (PublishAction::Promote, Default::default());
    let publish =
        PublishPolicy { every_ms: None, interval_ms: 1, on_loss: false, on_drift: false, min_rows: 2, action, rollout };
    let mut watch = publish_trigger::PublishTrigger::default();
    for (class, is_due) in [(1.0, false), (1.0, false), (1.0, false), (0.0, true), (0.0, true), (1.0, true)] {
        watch.record_class(class);
        watch.record_learned_row(&publish, &[0.0], None);
        assert_eq!((watch.find_due_reason(&publish, 10).is_some(), watch.has_unpublished_learning()), (is_due, is_due));
    }
    // The state of an earlier release has rows, but no record of their classes.
    let mut restored = publish_trigger::PublishTrigger::default();
    restored.record_learned_row(&publish, &[0.0], None);
    restored.record_class(1.0);
    assert!(restored.has_unpublished_learning());
}

#[test]
fn version_is_due_after_min_rows_and_an_interval_drift_or_loss_change() {
    use ef_proto::plan::{PublishAction, PublishPolicy};
    let (action, rollout) = (PublishAction::Promote, Default::default());
    let publish = PublishPolicy {
        every_ms: None,
        interval_ms: 100,
        on_loss: true,
        on_drift: true,
        min_rows: 1000,
        action,
        rollout,
    };
    let (mut watch, mut rows) = (publish_trigger::PublishTrigger::default(), 0..);
    for (offset, loss, now_ms, why) in [
        (0.0, 0.1, 10, Some("its first rows")),
        (0.0, 0.1, 109, None),
        (0.0, 0.1, 110, Some("its interval has passed")),
        (0.5, 0.1, 120, Some("`x` has drifted")),
        (0.5, 0.9, 130, Some("its loss has changed")),
    ] {
        rows.by_ref()
            .take(3000)
            .for_each(|at| watch.record_learned_row(&publish, &[offset + pseudo_random(at)], Some(loss)));
        assert_eq!(watch.find_due_reason(&publish, now_ms), why);
        if why.is_some() {
            watch.record_new_version(&["x"], now_ms);
            assert_eq!(watch.find_due_reason(&publish, now_ms + 1000), None, "no rows since");
        }
    }
}
