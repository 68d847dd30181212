//! The weighted moments of rows, which sites can compute separately and their parent can merge.
//!
//! They are stored as the total weight, the mean of each column, and then either the population variances or the lower
//! triangle of the covariance. Unlike raw sums of products, these stay accurate when the means are large.

use super::cholesky;

/// Which moments are kept, for rows with this many columns.
#[derive(Clone, Copy)]
pub enum MomentLayout {
    Variances(usize),
    Covariance(usize),
}

impl MomentLayout {
    fn columns(self) -> usize {
        let (MomentLayout::Variances(columns) | MomentLayout::Covariance(columns)) = self;
        columns
    }

    pub fn length(self) -> usize {
        match self {
            MomentLayout::Variances(columns) => 1 + 2 * columns,
            MomentLayout::Covariance(columns) => 1 + columns + cholesky::length(columns),
        }
    }

    /// Computes the moments of rows with their weights. Without any weight, all are 0.
    pub fn of_rows<R: AsRef<[f64]>>(self, rows: impl Iterator<Item = (f64, R)> + Clone) -> Vec<f64> {
        let total = rows.clone().map(|(weight, _)| weight).sum::<f64>();
        let mut moments = vec![0.0; self.length()];
        if total <= 0.0 {
            return moments;
        }

        moments[0] = total;
        let (means, products) = moments[1..].split_at_mut(self.columns());
        // The second pass corrects the rounding of the first, so that a constant column has no variance.
        for _ in 0..2 {
            let mut shifts = vec![0.0; means.len()];
            for (weight, row) in rows.clone() {
                shifts
                    .iter_mut()
                    .zip(row.as_ref())
                    .zip(&*means)
                    .for_each(|((shift, value), mean)| *shift += weight * (value - mean));
            }
            means.iter_mut().zip(shifts).for_each(|(mean, shift)| *mean += shift / total);
        }

        for (weight, row) in rows {
            let deviations: Vec<f64> = row.as_ref().iter().zip(&*means).map(|(value, mean)| value - mean).collect();
            for (at, deviation) in deviations.iter().enumerate() {
                let (products, others) = match self {
                    MomentLayout::Variances(_) => (&mut products[at..=at], &deviations[at..]),
                    MomentLayout::Covariance(_) => (&mut products[cholesky::length(at)..][..=at], &deviations[..]),
                };
                products
                    .iter_mut()
                    .zip(others)
                    .for_each(|(product, other)| *product += weight / total * deviation * other);
            }
        }
        moments
    }

    /// The moments of all the rows of `parts`, each of which starts with its moments.
    pub fn merge<'a>(self, parts: impl Iterator<Item = &'a [f64]> + Clone) -> Vec<f64> {
        let columns = self.columns();
        let length = self.length();
        let mut all = self.of_rows(parts.clone().map(|part| (part[0], &part[1..=columns])));
        for part in parts.filter(|part| part[0] > 0.0) {
            let share = part[0] / all[0];
            all[1 + columns..].iter_mut().zip(&part[1 + columns..length]).for_each(|(all, own)| *all += share * own);
        }
        all
    }

    /// Whether finite numbers can be the moments of rows with at most this total weight.
    pub fn are_possible(self, moments: &[f64], weight_max: f64) -> bool {
        let products = &moments[1 + self.columns()..];
        let variance = |at| {
            if matches!(self, MomentLayout::Variances(_)) { products[at] } else { products[cholesky::diagonal(at)] }
        };
        (0.0..=weight_max).contains(&moments[0]) && (0..self.columns()).all(|at| variance(at) >= 0.0)
    }
}
