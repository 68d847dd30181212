//! Fits any algorithm to the rows of a training window, and compares algorithms for `'algorithm' = 'auto'`.

use super::validation::{HELD_OUT_STRIDE, LabelTotals, ValidationRows, count_rows_max};
use super::window::TrainingRows;
use super::{OnlineLearner, boost, divergence_error, forest, weight};
use crate::error::Result;
use crate::model::ModelRunner;
use ef_proto::plan::LearnerConfig;
use ef_proto::plan::LearningAlgorithm::*;
use ef_proto::wire::generated::control::ComparedAlgorithm;

/// `auto` evaluates its candidates on the newest `1 / HELD_OUT` of the rows.
const HELD_OUT: usize = 5;

const PROBABILITY_MIN: f64 = 1e-7;

/// The largest correction of a candidate's log odds. A larger error counts against it.
const SHIFT_MAX: f64 = 3.0;

/// A rival replaces the leader if its mean loss is lower by this many standard errors of their difference.
const STANDARD_ERRORS: f64 = 2.0;

/// Naive Bayes competes with at most this many inputs times classes, because its graph grows with their square.
const BAYES_COLUMNS_MAX: usize = 1024;

/// A model that was fitted to a training window.
pub struct FittedModel {
    /// An ONNX file that takes a matrix of encoded rows.
    pub file: Vec<u8>,
    pub compared: Vec<ComparedAlgorithm>,
    /// None if the learner has no promotion gate.
    pub validation: Option<ValidationRows>,
}

/// What a fit knows of the current model.
pub struct PreviousModel<'a> {
    pub runner: Option<&'a ModelRunner>,
    /// The name of the candidate that `auto` chose.
    pub leader: &'a str,
}

/// Fits a model to rows with these input columns. None if the previous model is to be kept: the rows have only one class, or the
/// new trees are no better.
pub fn fit(
    learner: &LearnerConfig,
    rows: &TrainingRows,
    names: &[String],
    previous: &PreviousModel,
) -> Result<Option<FittedModel>> {
    let positive_weight = learner.positive_weight * rows.positive_weight.unwrap_or(1.0);
    let learner = &LearnerConfig { positive_weight, ..learner.clone() };
    let inputs = names.len();

    let mut validation = learner.has_gate().then(|| {
        let constant = LabelTotals::of_rows(learner, &rows.values, inputs).compute_constant(learner);
        let mut validation = ValidationRows::new(learner, inputs, constant);
        validation.stride = rows.stride.unwrap_or(1.0);
        validation
    });
    if learner.algorithm == Auto {
        return choose(learner, &rows.values, names, previous.leader, validation);
    }

    let file = fit_one(learner, &rows.values, names, previous.runner, validation.as_mut())?;
    Ok(file.map(|file| FittedModel { file, compared: Vec::new(), validation }))
}

/// Fits one algorithm, and adds the rows for the promotion gate to `validation`.
fn fit_one(
    learner: &LearnerConfig,
    rows: &[f32],
    names: &[String],
    old: Option<&ModelRunner>,
    validation: Option<&mut ValidationRows>,
) -> Result<Option<Vec<u8>>> {
    let inputs = names.len();
    let mut labels = rows.chunks_exact(inputs + 1).map(|row| row[inputs]);
    match learner.algorithm {
        BoostedTrees => {
            let stride = labels.len().div_ceil(count_rows_max(learner, inputs)).max(HELD_OUT_STRIDE);
            let fitted_rows = validation.map(|validation| validation.hold_out(rows, stride));
            boost::fit(learner, fitted_rows.as_deref().unwrap_or(rows), inputs, old)
        }
        IsolationForest => Ok(forest::fit(learner, rows, inputs)),
        _ if rows.is_empty() || learner.is_classifier() && labels.all(|label| label == rows[inputs]) => Ok(None),
        _ => fit_online(learner, rows, names, validation).map(Some),
    }
}

/// Learns the rows one by one. The newer half is predicted first, for the promotion gate.
fn fit_online(
    learner: &LearnerConfig,
    rows: &[f32],
    names: &[String],
    mut validation: Option<&mut ValidationRows>,
) -> Result<Vec<u8>> {
    let inputs = names.len();
    let rows = rows.chunks_exact(inputs + 1);
    let first_validated = rows.len().saturating_sub(count_rows_max(learner, inputs)).max(rows.len() / 2);

    let mut online = OnlineLearner::new(learner, inputs);
    let mut parameters = vec![0.0; online.parameter_count()];
    let mut scores = vec![0.0; learner.classes.len().max(1)];
    let mut row = Vec::new();
    for (position, values) in rows.enumerate() {
        row.clear();
        row.extend(values.iter().map(|value| f64::from(*value)));

        if let Some(validation) = validation.as_mut().filter(|_| position >= first_validated)
            && online.predict(&parameters, &row[..inputs], &mut scores)
        {
            validation.values.extend_from_slice(values);
            validation.earlier_scores.extend(scores.iter().map(|score| *score as f32));
        }
        online.learn(&mut parameters, &row[..inputs], row[inputs]);
    }

    online.export_onnx(&parameters, names).ok_or_else(divergence_error)
}

/// The candidates of `auto`, with their names.
fn candidates(auto: &LearnerConfig, inputs: usize) -> Vec<(String, LearnerConfig)> {
    let classes = auto.classes.len();
    let mut all = Vec::new();
    if (1..=BAYES_COLUMNS_MAX).contains(&(classes * inputs)) {
        all.push((NaiveBayes.name().into(), LearnerConfig { algorithm: NaiveBayes, scales: false, ..auto.clone() }));
    }

    let algorithm = match classes {
        0 => Linear,
        2 => Logistic,
        _ => Softmax,
    };
    for rate in [0.001, 0.01, 0.1] {
        let learner = LearnerConfig { algorithm, rate, intercept_rate: rate, clip: 1e12, ..auto.clone() };
        all.push((format!("{}, learning-rate {rate}", algorithm.name()), learner));
    }

    for budget in [0.5, 1.0] {
        all.push((
            format!("{}, budget {budget}", BoostedTrees.name()),
            LearnerConfig { algorithm: BoostedTrees, budget, ..auto.clone() },
        ));
    }
    all
}

fn score_rows(file: &[u8], rows: &[f32], inputs: usize) -> Result<Vec<f64>> {
    let runner = ModelRunner::from_learned_file(file, inputs)?;
    let mut scores = Vec::new();
    for rows in rows.chunks(256 * (inputs + 1)) {
        let values = rows.chunks_exact(inputs + 1).flat_map(|row| &row[..inputs]);
        scores.extend(boost::predict(&runner, values.copied().collect(), inputs)?);
    }
    Ok(scores)
}

/// The log loss or absolute error of each row, times the row's share of the weight of all.
fn losses(learner: &LearnerConfig, file: &[u8], rows: &[f32], inputs: usize) -> Result<Vec<f64>> {
    let mut scores = score_rows(file, rows, inputs)?;
    let labels: Vec<f64> = rows.chunks_exact(inputs + 1).map(|row| row[inputs].into()).collect();
    let total: f64 = labels.iter().map(|label| weight(learner, *label)).sum();
    let shares: Vec<f64> = labels.iter().map(|label| weight(learner, *label) / total).collect();
    if learner.classes.len() == 2 {
        match_base_rate(&mut scores, &labels, &shares);
    }

    let loss = |(scores, label): (&[f64], &f64)| match scores {
        [value] => (value - label).abs(),
        probabilities => -probabilities[*label as usize].max(PROBABILITY_MIN).ln(),
    };
    Ok(scores
        .chunks_exact(learner.classes.len().max(1))
        .zip(&labels)
        .map(loss)
        .zip(shares)
        .map(|(loss, share)| loss * share)
        .collect())
}

/// Multiplies the odds of all rows by the factor with which they predict the actual rate of the second class. Failures come in
/// bursts, and otherwise the candidate that best guesses the rate in the newest rows would win, however badly it ranks them.
fn match_base_rate(probabilities: &mut [f64], labels: &[f64], shares: &[f64]) {
    let (rows, _) = probabilities.as_chunks_mut::<2>();
    let shifted = |[first, second]: [f64; 2], shift: f64| {
        1.0 / (1.0 + first.max(PROBABILITY_MIN) / second.max(PROBABILITY_MIN) * (-shift).exp())
    };
    let rate = super::dot(labels, shares);
    let mut shift = 0.0;
    for step in (0..24).map(|halvings| SHIFT_MAX / f64::from(2 << halvings)) {
        let predicted: f64 = rows.iter().zip(shares).map(|(row, share)| shifted(*row, shift) * share).sum();
        shift += step.copysign(rate - predicted);
    }
    rows.iter_mut().for_each(|row| *row = [1.0 - shifted(*row, shift), shifted(*row, shift)]);
}

/// Whether the losses of `rival` are lower than those of `leader` by more than their noise.
fn is_clearly_better(rival: &[f64], leader: &[f64]) -> bool {
    let gains = || leader.iter().zip(rival).map(|(leader, rival)| leader - rival);
    let total = gains().sum::<f64>();
    let count = rival.len() as f64;
    total > STANDARD_ERRORS * gains().map(|gain| (gain - total / count).powi(2)).sum::<f64>().sqrt()
}

/// A candidate of `auto` that was fitted to the older rows, with its losses on the newest.
struct EvaluatedCandidate {
    result: ComparedAlgorithm,
    learner: LearnerConfig,
    file: Vec<u8>,
    losses: Vec<f64>,
}

fn choose(
    auto: &LearnerConfig,
    rows: &[f32],
    names: &[String],
    leader: &str,
    mut validation: Option<ValidationRows>,
) -> Result<Option<FittedModel>> {
    let inputs = names.len();
    let (older, newest) = rows.split_at(rows.len() - (rows.len() / (inputs + 1)).div_ceil(HELD_OUT) * (inputs + 1));

    let mut evaluated = Vec::new();
    for (name, learner) in candidates(auto, inputs) {
        // A candidate that diverges, or that the rows do not suit, drops out.
        let Ok(Some(file)) = fit_one(&learner, older, names, None, None) else { continue };
        let losses = losses(&learner, &file, newest, inputs)?;
        let loss: f64 = losses.iter().sum();
        if loss.is_finite() {
            evaluated.push(EvaluatedCandidate {
                result: ComparedAlgorithm { name, loss, chosen: false },
                learner,
                file,
                losses,
            });
        }
    }
    evaluated.sort_by(|one, other| one.result.loss.total_cmp(&other.result.loss));

    let keeps_lead = |candidate: &EvaluatedCandidate| {
        candidate.result.name == leader && !is_clearly_better(&evaluated[0].losses, &candidate.losses)
    };
    for position in evaluated.iter().position(keeps_lead).into_iter().chain(0..evaluated.len()) {
        let candidate = &mut evaluated[position];
        let Ok(Some(file)) = fit_one(&candidate.learner, rows, names, None, None) else { continue };
        candidate.result.chosen = true;

        if let Some(validation) = &mut validation {
            validation.hold_out(newest, candidate.losses.len().div_ceil(count_rows_max(auto, inputs)));
            let scores = score_rows(&candidate.file, &validation.values, inputs)?;
            validation.earlier_scores = scores.into_iter().map(|score| score as f32).collect();
        }

        let compared = evaluated.into_iter().map(|candidate| candidate.result).collect();
        return Ok(Some(FittedModel { file, compared, validation }));
    }
    Ok(None)
}
