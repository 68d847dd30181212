//! The Cholesky factorization `A = L Lᵀ` of a positive definite matrix, which is stored as its lower triangle, row by row. The
//! factor has the same layout, with the reciprocals of its diagonal.

use super::dot;

/// Rounding cannot make a pivot smaller than this fraction of its diagonal value.
const PIVOT_MIN: f64 = 1e-14;

/// The number of values in a triangle of this size, which is also where that row starts in a larger one.
pub const fn length(size: usize) -> usize {
    size * (size + 1) / 2
}

pub const fn diagonal(row: usize) -> usize {
    length(row) + row
}

/// Replaces the matrix by its factor. Its diagonal must be positive.
pub fn factor(triangle: &mut [f64], size: usize) {
    for at in 0..size {
        let (above, row) = triangle[..length(at + 1)].split_at_mut(length(at));
        forward(above, &mut row[..at]);
        row[at] = (row[at] - dot(&row[..at], &row[..at])).max(PIVOT_MIN * row[at]).sqrt().recip();
    }
}

/// Replaces the factor by its matrix.
pub fn multiply(triangle: &mut [f64], size: usize) {
    (0..size).for_each(|at| triangle[diagonal(at)] = triangle[diagonal(at)].recip());
    for (row, column) in (0..size).rev().flat_map(|row| (0..=row).rev().map(move |column| (row, column))) {
        triangle[length(row) + column] =
            dot(&triangle[length(row)..][..=column], &triangle[length(column)..][..=column]);
    }
}

/// Replaces `v` by `L⁻¹ v`.
#[inline(always)]
pub fn forward(factor: &[f64], vector: &mut [f64]) {
    for at in 0..vector.len() {
        let row = &factor[length(at)..][..=at];
        vector[at] = (vector[at] - dot(&row[..at], &vector[..at])) * row[at];
    }
}

/// Replaces `v` by `L⁻ᵀ v`. After [`forward`], that gives `A⁻¹ v`.
#[inline(always)]
pub fn backward(factor: &[f64], vector: &mut [f64]) {
    for at in (0..vector.len()).rev() {
        let row = &factor[length(at)..][..=at];
        let solved = vector[at] * row[at];
        vector[at] = solved;
        vector[..at].iter_mut().zip(row).for_each(|(value, weight)| *value -= weight * solved);
    }
}
