//! Linear and logistic regression from moments, for federated learning.
//!
//! A Newton step of logistic regression is a weighted linear regression (IRLS). A row with the margin m and the probability p has
//! the weight p (1 - p) and the target m + (label - p) / weight. The moments of these rows hold the Hessian H and H w - gradient,
//! and do not depend on how the inputs are scaled.
//!
//! The sums are the moments of the inputs for the scaler, the weighted moments of inputs and target, and the mean label.

use super::moments::MomentLayout;
use super::{cholesky, weight};
use ef_proto::plan::{LearnerConfig, LearningAlgorithm};

/// The least weight of a row, which keeps its target finite.
const WEIGHT_MIN: f64 = 1e-12;

/// Keeps collinear inputs, such as the columns of a category, solvable. Relative to the weight of all rows.
const JITTER: f64 = 1e-10;

/// Newton's method overshoots far from the optimum. So a step is at most this long, or a quarter of the length of the weights.
const STEP_MAX: f64 = 2.0;

/// A version with a higher mean log loss is too far from a site's rows to start a step from, for example after its inputs
/// changed.
const LOSS_MAX: f64 = 3.0;

/// The limits of a site's own fit.
const LOCAL_STEPS_MAX: usize = 25;
const LOCAL_TOLERANCE: f64 = 1e-7;

/// The moments in the sums, for this many inputs. The mean label follows them.
pub fn layouts(inputs: usize) -> [MomentLayout; 2] {
    [MomentLayout::Variances(inputs), MomentLayout::Covariance(inputs + 1)]
}

fn scale(variance: f64) -> f64 {
    if variance > 0.0 { variance.sqrt().recip() } else { 0.0 }
}

/// The margin of a row that ends with its label, for the parameters of an [`OnlineLearner`](super::OnlineLearner) with a scaler.
fn margin(parameters: &[f64], row: &[f32]) -> f64 {
    let inputs = row.len() - 1;
    let term = |at: usize| {
        (f64::from(row[at]) - parameters[1 + at]) * scale(parameters[1 + inputs + at]) * parameters[2 + 2 * inputs + at]
    };
    parameters[1 + 2 * inputs] + (0..inputs).map(term).sum::<f64>()
}

/// A site's sums at the parameters `base`. Without usable ones, the site first fits its own.
pub fn sums(learner: &LearnerConfig, rows: &[f32], inputs: usize, base: &[f64]) -> Vec<f64> {
    let [scaler, weighted] = layouts(inputs);
    let rows = rows.chunks_exact(inputs + 1);
    let widened = |row: &[f32]| Vec::from_iter(row.iter().map(|value| f64::from(*value)));
    let scaler = scaler.of_rows(rows.clone().map(|row| (1.0, widened(row))));
    let mean = |of: &dyn Fn(&[f32]) -> f64| rows.clone().map(of).sum::<f64>() / rows.len() as f64;
    let with_scaler = |moments: Vec<f64>| [scaler.clone(), moments, vec![mean(&|row| row[inputs].into())]].concat();
    if learner.algorithm == LearningAlgorithm::Linear {
        return with_scaler(weighted.of_rows(rows.clone().map(|row| (1.0, widened(row)))));
    }

    let sums_at = |parameters: &[f64]| {
        let margins: Vec<f64> = rows.clone().map(|row| margin(parameters, row)).collect();
        with_scaler(weighted.of_rows(rows.clone().zip(&margins).map(|(row, margin)| {
            let mut row = widened(row);
            let probability = 1.0 / (1.0 + (-margin).exp());
            let label = row[inputs];
            let curvature = (probability * (1.0 - probability)).max(WEIGHT_MIN);
            row[inputs] = margin + (label - probability) / curvature;
            (curvature * weight(learner, label), row)
        })))
    };

    let loss = |row: &[f32]| (margin(base, row) * if row[inputs] == 1.0 { -1.0 } else { 1.0 }).exp().ln_1p();
    if base.len() == 2 + 3 * inputs && mean(&loss) <= LOSS_MAX {
        return sums_at(base);
    }

    let mut own = [scaler.clone(), vec![0.0; 1 + inputs]].concat();
    for _ in 0..LOCAL_STEPS_MAX {
        let next = solve(learner, &[&sums_at(&own)], inputs, &own);
        if std::mem::replace(&mut own, next).iter().zip(&own).all(|(old, new)| (old - new).abs() < LOCAL_TOLERANCE) {
            break;
        }
    }
    sums_at(&own)
}

/// Merges the sums of the sites, and solves `(ΣH + l2 I) w = Σ(H w - gradient)` for inputs that are standardized over all sites.
/// Returns the parameters of an [`OnlineLearner`](super::OnlineLearner). `previous` are the last ones, if any.
pub fn solve(learner: &LearnerConfig, sites: &[&[f64]], inputs: usize, previous: &[f64]) -> Vec<f64> {
    let [scaler, weighted] = layouts(inputs);
    let is_logistic = learner.algorithm == LearningAlgorithm::Logistic;
    let weighted = weighted.merge(sites.iter().map(|sums| &sums[scaler.length()..]));
    let scaler = scaler.merge(sites.iter().copied());
    let total = weighted[0];
    let (means, products) = weighted[1..].split_at(inputs + 1);

    // The columns are a constant, the inputs and the target. These are their scales, and their weighted means after scaling.
    let scales: Vec<f64> =
        [0.0].into_iter().chain(scaler[1 + inputs..].iter().copied().map(scale)).chain([1.0]).collect();
    let centres = (0..inputs).map(|at| (means[at] - scaler[1 + at]) * scales[1 + at]);
    let centres: Vec<f64> = [1.0].into_iter().chain(centres).chain([means[inputs]]).collect();
    let product = |row: usize, column: usize| {
        let covariance = if column == 0 { 0.0 } else { products[cholesky::length(row - 1) + column - 1] };
        total * (covariance * scales[row] * scales[column] + centres[row] * centres[column])
    };
    let mut hessian: Vec<f64> =
        (0..=inputs).flat_map(|row| (0..=row).map(move |column| product(row, column))).collect();
    for at in 0..=inputs {
        // The intercept of a linear regression has the unit of the label, so it is not pulled to 0.
        hessian[cholesky::diagonal(at)] += if at > 0 || is_logistic { learner.l2.max(JITTER * total) } else { 0.0 };
    }

    let mut line: Vec<f64> = (0..=inputs).map(|column| product(inputs + 1, column)).collect();
    cholesky::factor(&mut hessian, inputs + 1);
    cholesky::forward(&hessian, &mut line);
    cholesky::backward(&hessian, &mut line);
    if let Some(before) = previous.get(scaler.len()..).filter(|before| is_logistic && before.len() == line.len()) {
        let step = line.iter().zip(before).map(|(new, old)| (new - old).powi(2)).sum::<f64>().sqrt();
        let fraction = (STEP_MAX.max(super::dot(before, before).sqrt() / 4.0) / step).min(1.0);
        line.iter_mut().zip(before).for_each(|(new, old)| *new = old + fraction * (*new - old));
    }
    [scaler, line].concat()
}
