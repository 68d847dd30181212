//! Naive Bayes: Gaussian for numbers, and by counts for categories. Each class stores the total weight of its rows and the mean
//! and variance of each column; the mean of a category's column is its share. The result does not depend on the rows' order.

use super::{NEVER, add_moments, has_variance, is_flag, softmax};
use crate::model::{OnnxGraphWriter, TensorValues};
use std::f64::consts::TAU;

/// Added to each probability density, so that a single outlying input does not rule out a class.
const DENSITY_MIN: f64 = 1e-9;

/// The standard deviation of an input that is constant in a class: relative to its value, for the rounding to `f32`, and for 0.
const RELATIVE_DEVIATION_MIN: f64 = 1e-5;
const DEVIATION_MIN: f64 = 1e-15;

/// Fewer rows can agree in a measured value by accident. As in River, their class is not predicted until it has a variance.
const CONSTANT_ROWS_MIN: f64 = 8.0;

/// The parameters of all classes. `is_category` has an entry for each column.
#[derive(Clone, Copy)]
pub struct BayesModel<'a> {
    pub parameters: &'a [f64],
    pub is_category: &'a [bool],
}

/// The density `exp(-(value - mean)² / (2 variance)) / divisor`.
struct Bell {
    mean: f64,
    variance: f64,
    divisor: f64,
}

impl BayesModel<'_> {
    fn classes(&self) -> std::slice::ChunksExact<'_, f64> {
        self.parameters.chunks_exact(1 + 2 * self.is_category.len())
    }

    #[inline]
    fn find_variance(&self, class: &[f64], column: usize) -> Option<f64> {
        Some(class[1 + self.is_category.len() + column]).filter(|variance| has_variance(class[1 + column], *variance))
    }

    /// A constant input has a very narrow bell, as high as the highest of the other classes. So another value speaks against its
    /// class, and the same value does not outweigh all other inputs.
    #[inline]
    fn find_bell(&self, class: &[f64], column: usize) -> Bell {
        let mean = class[1 + column];
        if let Some(variance) = self.find_variance(class, column) {
            return Bell { mean, variance, divisor: (TAU * variance).sqrt() };
        }

        let least_variance = self.classes().filter_map(|other| self.find_variance(other, column)).reduce(f64::min);
        let variance = (RELATIVE_DEVIATION_MIN * mean.abs()).max(DEVIATION_MIN).powi(2);

        let is_measured = |other: &[f64]| {
            self.find_variance(other, column).is_some_and(|variance| !is_flag(other[1 + column], variance))
        };
        if class[0] < CONSTANT_ROWS_MIN && self.classes().any(is_measured) {
            return Bell { mean, variance, divisor: f64::MAX };
        }
        Bell { mean, variance, divisor: least_variance.map_or(1.0, |variance| (TAU * variance).sqrt()) }
    }

    /// The share of a category in a class, after adding one row with the shares of all classes.
    fn estimate_share(&self, class: &[f64], column: usize) -> f64 {
        let all_rows: f64 = self.classes().map(|class| class[0]).sum();
        let category_rows: f64 = self.classes().map(|class| class[0] * class[1 + column]).sum();
        if category_rows <= 0.0 {
            return 1.0;
        }
        (class[0] * class[1 + column] + category_rows / all_rows) / (class[0] + 1.0)
    }

    pub fn compute_probabilities(&self, row: &[f64], out: &mut [f64]) {
        for (class, out) in self.classes().zip(&mut *out) {
            let compute_likelihood = |(column, value): (usize, &f64)| {
                if self.is_category[column] {
                    return if *value == 0.0 { 1.0 } else { self.estimate_share(class, column) };
                }
                let Bell { mean, variance, divisor } = self.find_bell(class, column);
                DENSITY_MIN + (-(value - mean).powi(2) / (2.0 * variance)).exp() / divisor
            };

            let likelihoods = row.iter().enumerate().map(compute_likelihood);
            *out = if class[0] > 0.0 { sum_logarithms(class[0], likelihoods) } else { NEVER };
        }
        softmax(out);
    }

    /// Exports the model as ONNX. The graph copies the inputs once per class, and sums their log likelihoods by class.
    pub fn write(&self, mut writer: OnnxGraphWriter, labels: &TensorValues) -> Vec<u8> {
        let inputs = self.is_category.len();
        let cells = Vec::from_iter(self.classes().flat_map(|class| (0..inputs).map(move |column| (class, column))));
        let zeros = vec![0.0; cells.len()];

        let copies = cells.iter().flat_map(|(_, column)| (0..inputs).map(move |input| f64::from(*column == input)));
        writer.linear(&Vec::from_iter(copies), &zeros);
        let copied = writer.current();

        // A category's column gets the density 1.
        let find_bell = |&(class, column): &(&[f64], usize)| {
            if self.is_category[column] {
                Bell { mean: 0.0, variance: f64::INFINITY, divisor: 1.0 }
            } else {
                self.find_bell(class, column)
            }
        };
        let bells: Vec<Bell> = cells.iter().map(find_bell).collect();
        writer.scale(bells.iter().map(|bell| bell.mean), bells.iter().map(|bell| (2.0 * bell.variance).sqrt().recip()));
        writer.square();
        writer.scale(bells.iter().map(|bell| -bell.divisor.ln()), vec![-1.0; cells.len()]);
        writer.exp();
        writer.scale([-DENSITY_MIN], [1.0]);
        writer.ln();

        if self.is_category.contains(&true) {
            let densities = writer.current();
            let find_share = |&(class, column): &(&[f64], usize)| {
                if self.is_category[column] { self.estimate_share(class, column).ln() } else { 0.0 }
            };
            writer.resume(&copied);
            writer.scale(zeros, cells.iter().map(find_share));
            writer.combine("Add", &densities);
        }

        let priors = Vec::from_iter(self.classes().map(|class| if class[0] > 0.0 { class[0].ln() } else { NEVER }));
        let sums =
            (0..priors.len()).flat_map(|class| (0..cells.len()).map(move |cell| f64::from(cell / inputs == class)));
        writer.classes(&Vec::from_iter(sums), &priors, labels, true)
    }
}

/// Multiplies the factors for as long as their product cannot overflow, which saves most of the logarithms.
fn sum_logarithms(first: f64, factors: impl Iterator<Item = f64>) -> f64 {
    let mut sum = 0.0;
    let mut product = first;
    for factor in factors {
        if !(1e-100..1e100).contains(&product) {
            sum += product.ln();
            product = 1.0;
        }
        product *= factor;
    }
    sum + product.ln()
}

pub fn learn(classes: &mut [f64], row: &[f64], label: usize, weight: f64) {
    let length = 1 + 2 * row.len();
    let class = &mut classes[label * length..][..length];
    class[0] += weight;
    let rows = class[0] / weight;
    let (means, variances) = class[1..].split_at_mut(row.len());
    add_moments(means, variances, row, rows);
}
