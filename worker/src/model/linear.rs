//! The ONNX operators that EdgeFlow's learners export in addition to the row-wise operators in the module `rows`. They
//! let a learned model run in
//! builds without the tract inference library.

use super::onnx;
use super::rows::{ParsedRowOp, RowOp, RowOpOutputShape};
use super::tensor::{Tensor, TensorElementType, TensorValues};
use std::sync::Arc;

/// Parses an ONNX node. None if its operator is not in this module, or if it uses a variant that EdgeFlow's learners
/// never export.
pub fn operator(node: &onnx::OnnxNode) -> Option<ParsedRowOp> {
    let each = |name, function| Some(Ok(Arc::new(ElementwiseOp { name, function }) as Arc<dyn RowOp>));
    match (node.op_type.as_str(), &node.input[..]) {
        ("LinearClassifier" | "LinearRegressor", [_]) => Some(LinearModelOp::parse(node).map(|op| Arc::new(op) as _)),
        ("Exp", [_]) => each("Exp", f32::exp),
        ("Log", [_]) => each("Log", f32::ln),
        ("Mul", [left, right]) if left == right => each("Mul", |value| value * value),
        _ => None,
    }
}

#[derive(Debug)]
struct ElementwiseOp {
    name: &'static str,
    function: fn(f32) -> f32,
}

impl RowOp for ElementwiseOp {
    fn name(&self) -> &'static str {
        self.name
    }

    fn outputs(&self) -> Vec<(Option<TensorElementType>, RowOpOutputShape)> {
        vec![(Some(TensorElementType::Float32), RowOpOutputShape::AsInput)]
    }

    fn eval(&self, input: &Tensor) -> Result<Vec<Tensor>, String> {
        let values = input.values.float32().ok_or("expects numbers as input, found text")?;
        let values = values.iter().copied().map(self.function).collect();
        Ok(vec![Tensor::new(input.shape.clone(), TensorValues::Float32(values))])
    }
}

#[derive(Debug)]
struct LinearModelOp {
    /// One row of coefficients per class or target.
    coefficients: Vec<f32>,
    intercepts: Vec<f32>,
    /// The class labels. None for a regressor.
    labels: Option<TensorValues>,
    softmax: bool,
}

impl LinearModelOp {
    fn parse(node: &onnx::OnnxNode) -> Result<LinearModelOp, String> {
        let (coefficients, intercepts) = (node.floats("coefficients").to_vec(), node.floats("intercepts").to_vec());
        let names = node.texts("classlabels_strings")?;
        let labels = match node.op_type.as_str() {
            "LinearRegressor" => None,
            _ if names.is_empty() => Some(TensorValues::Int64(node.ints("classlabels_ints").to_vec())),
            _ => Some(TensorValues::Text(names)),
        };
        if coefficients.is_empty()
            || !coefficients.len().is_multiple_of(intercepts.len())
            || labels.as_ref().is_some_and(|labels| labels.len() != intercepts.len())
        {
            return Err(format!("coefficients, intercepts and labels of node {} do not fit together", node.shown()));
        }
        let softmax = match node.text("post_transform").as_deref() {
            None | Some("NONE") => false,
            Some("SOFTMAX") => true,
            Some(other) => return Err(format!("post_transform `{other}` is not supported; NONE and SOFTMAX are")),
        };
        Ok(LinearModelOp { coefficients, intercepts, labels, softmax })
    }
}

impl RowOp for LinearModelOp {
    fn name(&self) -> &'static str {
        if self.labels.is_some() { "LinearClassifier" } else { "LinearRegressor" }
    }

    fn outputs(&self) -> Vec<(Option<TensorElementType>, RowOpOutputShape)> {
        let labels = self.labels.iter().map(|labels| (Some(labels.kind()), RowOpOutputShape::None));
        labels.chain([(Some(TensorElementType::Float32), RowOpOutputShape::Fixed(self.intercepts.len()))]).collect()
    }

    fn eval(&self, input: &Tensor) -> Result<Vec<Tensor>, String> {
        let (outputs, columns) = (self.intercepts.len(), self.coefficients.len() / self.intercepts.len());
        let &[rows, found] = &input.shape[..] else {
            return Err(format!("expects a matrix as input, found {:?}", input.shape));
        };
        if found != columns {
            return Err(format!("expects {columns} features, but the input has {found}"));
        }
        let values = input.values.float32().ok_or("expects numbers as input, found text")?;
        let (mut scores, mut winners) = (Vec::with_capacity(rows * outputs), Vec::with_capacity(rows));
        for row in values.chunks_exact(columns) {
            let score = |(weights, intercept): (&[f32], &f32)| {
                weights.iter().zip(row).map(|(weight, value)| weight * value).sum::<f32>() + intercept
            };
            let from = scores.len();
            scores.extend(self.coefficients.chunks_exact(columns).zip(&self.intercepts).map(score));
            let scores = &mut scores[from..];
            let winner = (1..outputs).fold(0, |best, class| if scores[class] > scores[best] { class } else { best });
            winners.push(winner);
            if self.softmax {
                let most = scores[winner];
                scores.iter_mut().for_each(|score| *score = (*score - most).exp());
                let sum: f32 = scores.iter().sum();
                scores.iter_mut().for_each(|score| *score /= sum);
            }
        }
        let labels = self.labels.iter().map(|labels| Tensor::new(vec![rows], labels.pick(&winners)));
        Ok(labels.chain([Tensor::new(vec![rows, outputs], TensorValues::Float32(scores))]).collect())
    }
}
