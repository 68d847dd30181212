//! A baseline of normal rows, and the Mahalanobis distance of a row from it.
//!
//! A baseline is a flag, the mean of each input, and the lower triangle of their population covariance. When it stops learning,
//! the triangle is replaced by its Cholesky factor, and the flag is 1.

use super::{cholesky, dot, index_of_highest_score};
use crate::model::OnnxGraphWriter;

/// The variances are raised by this fraction, so that inputs that move together exactly still have a distance.
const RIDGE: f64 = 1e-6;

/// The least deviation of an input: relative to its mean, where it hides the rounding of a moving average, and for a constant 0.
/// So a change of an input that was constant has a huge score, but a finite one.
const RELATIVE_DEVIATION_MIN: f64 = 1e-11;
const DEVIATION_MIN: f64 = 1e-12;

pub const fn length(inputs: usize) -> usize {
    1 + inputs + cholesky::length(inputs)
}

pub fn is_frozen(baseline: &[f64]) -> bool {
    baseline[0] != 0.0
}

fn variance(mean: f64, measured: f64) -> f64 {
    let variance = (measured * (1.0 + RIDGE)).max((RELATIVE_DEVIATION_MIN * mean).powi(2));
    if variance > 0.0 { variance } else { DEVIATION_MIN * DEVIATION_MIN }
}

pub fn freeze(baseline: &mut [f64], inputs: usize) {
    if !is_frozen(baseline) {
        baseline[0] = 1.0;
        let (means, triangle) = baseline[1..].split_at_mut(inputs);
        for (at, mean) in means.iter().enumerate() {
            triangle[cholesky::diagonal(at)] = variance(*mean, triangle[cholesky::diagonal(at)]);
        }
        cholesky::factor(triangle, inputs);
    }
}

/// Learns a row, which is the baseline's row number `rows`. `deviations` is a buffer with the length of a row.
pub fn learn(baseline: &mut [f64], row: &[f64], rows: f64, deviations: &mut [f64]) {
    // A new revision of the job may make a frozen baseline learn again.
    let was_frozen = std::mem::take(&mut baseline[0]) != 0.0;
    let (means, triangle) = baseline[1..].split_at_mut(row.len());
    if was_frozen {
        cholesky::multiply(triangle, row.len());
        (0..row.len()).for_each(|at| triangle[cholesky::diagonal(at)] /= 1.0 + RIDGE);
    }

    let share = rows.recip();
    for (at, (mean, value)) in means.iter_mut().zip(row).enumerate() {
        deviations[at] = value - *mean;
        *mean += deviations[at] * share;
        let after = value - *mean;
        for (product, before) in triangle[cholesky::length(at)..][..=at].iter_mut().zip(&*deviations) {
            *product += (after * before - *product) * share;
        }
    }
}

/// Returns a row's score, and the position of the input that contributes most to it. The baseline must be frozen. `terms` is a
/// buffer with the length of a row.
pub fn score(baseline: &[f64], row: &[f64], terms: &mut [f64]) -> (f64, usize) {
    // With a constant length, the loops are unrolled and the terms stay in registers.
    fn short<const N: usize>(baseline: &[f64], row: &[f64]) -> (f64, usize) {
        distance(&baseline[..length(N)], &row[..N], &mut [0.0; N])
    }

    match row.len() {
        2 => short::<2>(baseline, row),
        3 => short::<3>(baseline, row),
        4 => short::<4>(baseline, row),
        5 => short::<5>(baseline, row),
        6 => short::<6>(baseline, row),
        7 => short::<7>(baseline, row),
        8 => short::<8>(baseline, row),
        _ => distance(baseline, row, terms),
    }
}

#[inline(always)]
fn distance(baseline: &[f64], row: &[f64], terms: &mut [f64]) -> (f64, usize) {
    let (means, factor) = baseline[1..].split_at(row.len());
    let deviations = || row.iter().zip(means).map(|(value, mean)| value - mean);
    terms.iter_mut().zip(deviations()).for_each(|(term, deviation)| *term = deviation);
    cholesky::forward(factor, terms);
    let score = (dot(terms, terms) / row.len() as f64).sqrt();
    cholesky::backward(factor, terms);
    terms.iter_mut().zip(deviations()).for_each(|(term, deviation)| *term *= deviation);
    (score, index_of_highest_score(terms))
}

/// Exports the baseline as ONNX. The inputs are standardized before they are whitened, so that `f32` suffices for the matrix.
pub fn write(mut writer: OnnxGraphWriter, baseline: &[f64], names: &[String], threshold: f64) -> Vec<u8> {
    let inputs = names.len();
    let mut baseline = baseline.to_vec();
    freeze(&mut baseline, inputs);
    let (means, factor) = baseline[1..].split_at(inputs);
    let mut covariance = factor.to_vec();
    cholesky::multiply(&mut covariance, inputs);

    let deviations: Vec<f64> = (0..inputs).map(|at| covariance[cholesky::diagonal(at)].sqrt()).collect();
    let mut transposed = vec![0.0; inputs * inputs];
    for (at, column) in transposed.chunks_exact_mut(inputs).enumerate() {
        column[at] = deviations[at];
        cholesky::forward(factor, column);
    }

    let whitening: Vec<f64> = (0..inputs * inputs).map(|at| transposed[at % inputs * inputs + at / inputs]).collect();
    writer.scale(means.iter().copied(), deviations.iter().map(|deviation| deviation.recip().min(1e30)));
    let standardized = writer.current();
    let zeros = vec![0.0; inputs];
    writer.linear(&whitening, &zeros);

    let whitened = writer.current();
    writer.norm(inputs, 1.0 / inputs as f64);
    writer.declare_anomaly_score(threshold);
    writer.resume(&whitened);
    writer.linear(&transposed, &zeros);
    writer.combine("Mul", &standardized);
    writer.declare_cause(names);
    writer.file()
}
