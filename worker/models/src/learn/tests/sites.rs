//! Federated models, compared with the model of all rows.

use super::*;
use crate::learn::federated::{SiteSums, merge_site_sums};
use crate::learn::moments::MomentLayout;
use LearningAlgorithm::*;

fn names() -> Vec<String> {
    ["a", "b", "c"].map(String::from).into()
}

/// The rows of a site with its own range of the first input. A fifth of the labels are wrong.
fn site_rows(site: usize, rows: usize) -> Vec<f32> {
    let row = |at: usize| {
        let (inputs, label) = sample(at, 2);
        let label = if pseudo_random(at + 777_777) < 0.2 { 1.0 - label } else { label };
        inputs.into_iter().chain([label]).map(|value| value as f32)
    };
    (0..rows).filter(|at| ((sample(*at, 2).0[0] - 300.0) * 3.0) as usize == site).flat_map(row).collect()
}

fn sums(learner: &LearnerConfig, rows: &[f32], base: &[f64]) -> SiteSums {
    let sums = SiteSums::from_training_rows(learner, rows, 3, base).unwrap().unwrap();
    assert_eq!(sums.check(learner, 3), Ok(()));
    sums
}

fn federated(algorithm: LearningAlgorithm, classes: usize) -> LearnerConfig {
    let anomalies = (algorithm == Mahalanobis).then_some(AnomalySettings {
        threshold: 3.0,
        warm_up_rows: 10,
        adapt: BaselineAdaptation::Always,
    });
    let scales = matches!(algorithm, Linear | Logistic | StandardScaler);
    LearnerConfig { window_rows: 100_000, l2: 1.0, anomalies, scales, ..learner(algorithm, classes) }
}

fn is_close(one: &[f64], other: &[f64], within: f64) -> bool {
    one.len() == other.len()
        && one.iter().zip(other).all(|(one, other)| (one - other).abs() <= within * other.abs().max(1e-3))
}

#[test]
fn merged_sums_are_the_model_that_learns_all_rows() {
    for (algorithm, classes) in [(StandardScaler, 0), (NaiveBayes, 2), (Mahalanobis, 0)] {
        let (learner, mut sites) =
            (federated(algorithm, classes), Vec::from_iter((0..6).map(|site| site_rows(site, 3000))));
        sites.iter_mut().flat_map(|rows| rows.chunks_mut(4)).filter(|_| classes == 0).for_each(|row| row[3] = 0.0);
        let merged = merge_site_sums(
            &learner,
            &Vec::from_iter(sites.iter().map(|rows| sums(&learner, rows, &[]))),
            &names(),
            &[],
        )
        .unwrap();
        let rows =
            sites.iter().flat_map(|rows| rows.chunks(4)).map(|row| ([0, 1, 2].map(|at| row[at].into()), row[3].into()));
        assert!(
            is_close(&merged.parameters, &learned(&mut OnlineLearner::new(&learner, 3), rows), 1e-9),
            "{algorithm:?}"
        );
    }
}

#[test]
fn newton_steps_converge_with_absent_sites_and_from_a_wild_version() {
    let (learner, sites) = (federated(Logistic, 2), Vec::from_iter((0..6).map(|site| site_rows(site, 3000))));
    let central = merge_site_sums(&learner, &[sums(&learner, &sites.concat(), &[])], &names(), &[]).unwrap().parameters;
    // At the optimum, the gradient of the penalized loss is 0.
    let (mut online, mut scores, mut gradient) = (OnlineLearner::new(&learner, 3), [0.0; 2], central[7..].to_vec());
    for row in sites.concat().chunks(4) {
        online.predict(&central, &[0, 1, 2].map(|at| row[at].into()), &mut scores);
        gradient
            .iter_mut()
            .zip([&1.0].into_iter().chain(&online.scaled))
            .for_each(|(sum, x)| *sum += (scores[1] - f64::from(row[3])) * x);
    }
    assert!(gradient.iter().all(|it| it.abs() < 1e-6), "{gradient:?}");
    for mut version in [Vec::new(), [&central[..7], &[40.0, -30.0, 9.0, 0.0]].concat()] {
        let (mut newest, steps) = (std::collections::BTreeMap::new(), if version.is_empty() { 15 } else { 40 });
        for step in 0..steps {
            newest.extend(
                (0..6).filter(|site| (site + step) % 6 >= 2).map(|site| (site, sums(&learner, &sites[site], &version))),
            );
            version = merge_site_sums(&learner, &Vec::from_iter(newest.values().cloned()), &names(), &version)
                .unwrap()
                .parameters;
        }
        assert!(is_close(&version, &central, 1e-6), "{version:?}, {central:?}");
    }
}

#[test]
fn sums_have_one_size_and_impossible_ones_are_refused() {
    let learner = federated(Logistic, 2);
    let [few, many] = [300, 30_000].map(|rows| sums(&learner, &site_rows(1, rows), &[]));
    assert_eq!(prost::Message::encoded_len(&few), prost::Message::encoded_len(&many));
    let variance = MomentLayout::Variances(3).length() - 1;
    for (at, value) in [(1, f64::NAN), (9, f64::INFINITY), (0, 1e9), (variance, -1.0)] {
        let mut wrong = few.clone();
        wrong.values[at] = value;
        assert!(wrong.check(&learner, 3).is_err(), "{value}");
    }
    assert!(SiteSums { rows: 100_001, ..few.clone() }.check(&learner, 3).is_err() && few.check(&learner, 4).is_err());
    let healthy: Vec<f32> = site_rows(1, 300).chunks(4).filter(|row| row[3] == 0.0).flatten().copied().collect();
    assert!(merge_site_sums(&learner, &[sums(&learner, &healthy, &[])], &names(), &[]).is_none());
}

#[cfg(feature = "boosting")]
#[test]
fn merged_trees_give_the_weighted_mean_of_the_margins() {
    let learner = federated(BoostedTrees, 0);
    let sites = [(1, 900), (4, 3000)].map(|(site, rows)| sums(&learner, &site_rows(site, rows), &[]));
    let value = |sites: &[SiteSums]| {
        let graph =
            ModelRunner::from_learned_file(&merge_site_sums(&learner, sites, &names(), &[]).unwrap().file, 3).unwrap();
        boost::predict(&graph, vec![300.5, 1400.0, 0.004], 3).unwrap()[0]
            * sites.iter().map(|site| site.rows as f64).sum::<f64>()
    };
    assert!((value(&sites) - value(&sites[..1]) - value(&sites[1..])).abs() < 0.01);
}

/// Ten sites, each with one range of tool wear. The reference values are those of a central fit in scikit-learn.
#[cfg(feature = "boosting")]
#[test]
#[ignore = "needs ../shared"]
fn ten_sites_with_milling_machines_reach_the_reference_model() {
    let text =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../shared/data/ai4i2020.csv")).unwrap();
    let parse = |line: &str| [3, 4, 5, 6, 7, 8].map(|at| line.split(',').nth(at).unwrap().parse::<f32>().unwrap());
    let (judged, taught): (Vec<_>, Vec<_>) =
        (1..).zip(text.lines().skip(1).map(parse)).partition(|(id, _)| id % 5 == 0);
    let deal = |site_of: fn(usize, &[f32; 6]) -> usize| {
        let of_site = |site| taught.iter().enumerate().filter(move |(at, (_, row))| site_of(*at, row) == site);
        Vec::from_iter((0..10).map(|site| Vec::from_iter(of_site(site).flat_map(|(_, (_, row))| *row))))
    };
    let (by_wear, in_turn) = (deal(|_, row| (row[4] as usize / 22).min(9)), deal(|at, _| at % 10));
    let names = ["air", "process", "rpm", "torque", "wear"].map(String::from);
    let auc = |file: &[u8]| {
        let inputs = judged.iter().flat_map(|(_, row)| &row[..5]).copied().collect();
        let scores = boost::predict(&ModelRunner::from_learned_file(file, 5).unwrap(), inputs, 5).unwrap();
        let [healthy, failed] = [0.0, 1.0].map(|label| {
            Vec::from_iter(judged.iter().zip(scores.chunks(2)).filter(|it| it.0.1[5] == label).map(|it| it.1[1]))
        });
        let wins = failed.iter().flat_map(|one| healthy.iter().map(move |other| one.total_cmp(other) as i64 + 1));
        wins.sum::<i64>() as f64 / (2 * failed.len() * healthy.len()) as f64
    };
    let at_once = |learner: &LearnerConfig, sites: &[Vec<f32>]| {
        let sums = sites.iter().filter_map(|rows| SiteSums::from_training_rows(learner, rows, 5, &[]).unwrap());
        merge_site_sums(learner, &Vec::from_iter(sums), &names, &[]).unwrap()
    };

    let learner = federated(Logistic, 2);
    let (mut newest, mut version, mut file) = (std::collections::BTreeMap::new(), Vec::new(), Vec::new());
    for step in 0..15 {
        for site in (0..10).filter(|site| (site + step) % 10 >= 3) {
            newest.insert(site, SiteSums::from_training_rows(&learner, &by_wear[site], 5, &version).unwrap().unwrap());
        }
        let merged = merge_site_sums(&learner, &Vec::from_iter(newest.values().cloned()), &names, &version).unwrap();
        (version, file) = (merged.parameters, merged.file);
    }
    let central = at_once(&learner, &[by_wear.concat()]).parameters;
    let trees = LearnerConfig { budget: 1.0, ..federated(BoostedTrees, 2) };
    let others = [(&federated(NaiveBayes, 2), &by_wear), (&trees, &by_wear), (&trees, &in_turn)];
    let [bayes, own_trees, dealt_trees] = others.map(|(learner, sites)| auc(&at_once(learner, sites).file));
    let (weights, logistic) = (&version[11..], auc(&file));
    let error = weights.iter().zip(&central[11..]).map(|(one, other)| (one - other).abs()).fold(0.0, f64::max);
    println!("{weights:.4?}, within {error:e}; AUC {logistic:.4}, {bayes:.4}, {own_trees:.3}, {dealt_trees:.3}");
    assert!(error < 1e-6 && is_close(weights, &[-4.7859, 1.5632, -1.1626, 1.9710, 2.6723, 0.7294], 1e-4));
    assert!((logistic - 0.8949).abs() < 1e-4 && (bayes - 0.9116).abs() < 1e-3);
    assert!(own_trees > 0.88 && dealt_trees > 0.94);
}
