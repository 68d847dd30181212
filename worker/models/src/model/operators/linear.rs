//! Linear models and matrix products. The module `dense` is faster for products with constant 32-bit weights.

use super::axes::{broadcast, common_shape, permuted};
use super::elementwise::{affine, scalar};
use super::operands::{Operands, Operator, OperatorResult};
use crate::model::budget::{MULTIPLICATIONS_PER_VALUE, RunBudget};
use crate::model::onnx::OnnxNode;
use crate::model::scores::{ScoreTransform, class_labels, highest};
use crate::model::tensor::{Tensor, TensorValues, value_count};

/// The operators `LinearClassifier` and `LinearRegressor`.
pub fn model(node: &OnnxNode) -> OperatorResult<Operator> {
    let labels = (node.op_type == "LinearClassifier").then(|| class_labels(node, "classlabels_ints")).transpose()?;
    let coefficients = node.floats("coefficients").to_vec();
    let mut intercepts = node.floats("intercepts").to_vec();
    if intercepts.is_empty() {
        let outputs = labels.as_ref().map_or(node.int("targets").unwrap_or(1) as usize, TensorValues::len);
        intercepts.resize(outputs.min(coefficients.len()), 0.0);
    }

    let outputs = intercepts.len();
    // A binary classifier may compute only the score of its second class.
    let width = labels.as_ref().map_or(outputs, TensorValues::len);
    if coefficients.is_empty()
        || !coefficients.len().is_multiple_of(outputs)
        || width != outputs && (outputs, width) != (1, 2)
    {
        return Err("has coefficients, intercepts and labels that do not fit together".into());
    }

    let columns = coefficients.len() / outputs;
    let transform = ScoreTransform::parse(node)?;
    Ok(Box::new(move |operands| {
        let input = operands.get(0)?;
        let rows = check_features(input, columns)?;
        let mut scores = Vec::with_capacity(value_count(&[rows, width])?);
        let mut winners = Vec::with_capacity(rows);

        for row in input.floats()?.chunks_exact(columns) {
            let score = |(weights, intercept): (&[f32], &f32)| dot(weights, row) + intercept;
            let from = scores.len();
            scores.extend(coefficients.chunks_exact(columns).zip(&intercepts).map(score));
            if width == outputs {
                winners.push(highest(&scores[from..]));
                transform.apply(&mut scores[from..]);
            } else if let Some(score) = scores.pop() {
                winners.push(usize::from(score > 0.0));
                scores.extend(transform.of_both(score, true));
            }
        }

        let labels = labels.iter().map(|labels| Tensor::picked(vec![rows], labels, &winners));
        labels.chain([Ok(Tensor::new(vec![rows, width], TensorValues::Float32(scores)))]).collect()
    }))
}

/// Checks that `input` is a matrix with this number of `columns`, and returns its number of rows.
pub fn check_features(input: &Tensor, columns: usize) -> OperatorResult<usize> {
    match input.matrix()? {
        (rows, found) if found == columns => Ok(rows),
        (_, found) => Err(format!("expects {columns} features, but the input has {found}")),
    }
}

#[inline]
pub fn dot(left: &[f32], right: &[f32]) -> f32 {
    left.iter().zip(right).map(|(a, b)| a * b).sum()
}

/// Multiplies matrices, or stacks of matrices, as NumPy's `matmul` does.
fn product(left: &Tensor, right: &Tensor, budget: &RunBudget) -> OperatorResult<Tensor> {
    let misfit = || format!("cannot multiply the shapes {:?} and {:?}", left.shape, right.shape);
    // A vector is a single row on the left, and a single column on the right.
    let (left_stack, rows, inner) = match &left.shape[..] {
        [] => return Err(misfit()),
        [inner] => (&[][..], None, *inner),
        [stack @ .., rows, inner] => (stack, Some(*rows), *inner),
    };
    let (right_stack, columns) = match &right.shape[..] {
        [length] if *length == inner => (&[][..], None),
        [stack @ .., length, columns] if *length == inner => (stack, Some(*columns)),
        _ => return Err(misfit()),
    };
    let stack = common_shape(left_stack, right_stack)?;
    let shape = [&stack[..], rows.as_slice(), columns.as_slice()].concat();
    let rows = rows.unwrap_or(1);
    let columns = columns.unwrap_or(1);
    let mut values = vec![0.0; value_count(&shape)?];
    budget.spend(values.len().saturating_mul(inner) / MULTIPLICATIONS_PER_VALUE)?;

    let left_values = left.numbers()?;
    let right_values = right.numbers()?;
    let left_matrices = broadcast(left_stack, &stack)?;
    let right_matrices = broadcast(right_stack, &stack)?;
    for (at, sums) in values.chunks_exact_mut(columns.max(1)).enumerate() {
        let row = &left_values[(left_matrices[at / rows] * rows + at % rows) * inner..][..inner];
        let matrix = &right_values[right_matrices[at / rows] * inner * columns..];
        for (factor, weights) in row.iter().zip(matrix.chunks_exact(columns)) {
            sums.iter_mut().zip(weights).for_each(|(sum, weight)| *sum += factor * weight);
        }
    }
    Ok(Tensor::of_numbers(shape, left.kind().wider(right.kind()), values))
}

pub fn matrix_product(operands: &Operands) -> OperatorResult<Tensor> {
    product(operands.get(0)?, operands.get(1)?, operands.budget)
}

pub fn gemm(operands: &Operands) -> OperatorResult<Tensor> {
    let matrix = |at, transposes| -> OperatorResult<Tensor> {
        let input = operands.get(at)?;
        let (shape, positions) =
            permuted(&input.shape, if operands.node.flag(transposes) { &[1, 0] } else { &[0, 1] })?;
        Ok(Tensor::new(shape, input.values.pick(&positions)))
    };
    let [alpha, beta] = ["alpha", "beta"].map(|name| operands.node.float(name).map(scalar));
    let offset = operands.optional(2).map(|offset| affine(offset.clone(), beta.as_ref(), None)).transpose()?;
    affine(product(&matrix(0, "transA")?, &matrix(1, "transB")?, operands.budget)?, alpha.as_ref(), offset.as_ref())
}
