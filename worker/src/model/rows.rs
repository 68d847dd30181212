//! Row-wise ONNX operators, and graphs that consist only of them: tree ensembles with the pre- and post-processing that
//! exporters add. They run in every build, for any number of rows. The same operators are also used in larger graphs
//! that tract runs.

use super::tensor::{Tensor, TensorElementType, TensorValues};
use super::trees::TreeEnsemble;
use super::{linear, onnx};
use ef_proto::features::Feature;
use std::collections::HashMap;
use std::fmt::Debug;
use std::sync::Arc;

/// A row-wise ONNX operator with one input tensor, whose first axis is the row.
pub trait RowOp: Debug + Send + Sync + 'static {
    fn name(&self) -> &'static str;
    /// The element type (None: same as the input) and shape of each output.
    fn outputs(&self) -> Vec<(Option<TensorElementType>, RowOpOutputShape)>;
    fn eval(&self, input: &Tensor) -> Result<Vec<Tensor>, String>;
}

/// The shape of an ONNX operator's output tensor for a single row.
#[derive(Debug, Clone, Copy)]
pub enum RowOpOutputShape {
    None,
    Fixed(#[cfg_attr(not(feature = "onnx"), allow(dead_code, reason = "tract asks for it"))] usize),
    AsInput,
}

/// The names of all ONNX operators that this module implements.
pub const NAMES: [&str; 6] =
    ["TreeEnsembleClassifier", "TreeEnsembleRegressor", "Scaler", "Imputer", "LabelEncoder", "ZipMap"];

/// The result of parsing an ONNX node: an operator that EdgeFlow can run itself, or the reason why the node is not supported.
pub type ParsedRowOp = Result<Arc<dyn RowOp>, String>;

/// Parses a node. None if its operator is not implemented in this module.
pub fn operator(node: &onnx::OnnxNode) -> Option<ParsedRowOp> {
    fn shared(op: impl RowOp) -> Arc<dyn RowOp> {
        Arc::new(op)
    }
    Some(match node.op_type.as_str() {
        "TreeEnsembleClassifier" | "TreeEnsembleRegressor" => TreeEnsemble::parse(node).map(shared),
        "Scaler" => Ok(shared(scaler(node))),
        "Imputer" => imputer(node).map(shared),
        "LabelEncoder" => label_encoder(node).map(shared),
        // `ZipMap` would build maps from label to probability; pass the probabilities through instead, in label order.
        "ZipMap" => Ok(shared(ZipMapPassthrough)),
        _ => return None,
    })
}

/// An ONNX model whose operators all process each row independently, so that EdgeFlow's built-in engine can run it.
#[derive(Debug)]
pub struct RowOpChain {
    steps: Vec<Step>,
    inputs: usize,
    /// The tensor indexes of the graph's outputs.
    outputs: Vec<usize>,
}

#[derive(Debug)]
struct Step {
    op: Arc<dyn RowOp>,
    /// The index of the step's input tensor. The graph's inputs come first, then the outputs of the steps in order.
    from: usize,
}

impl RowOpChain {
    /// Builds the chain. None if the graph needs another engine. `is_learned`: a learner exported the graph, so it may
    /// use the operators of `linear`.
    pub fn new(graph: &onnx::OnnxGraph, inputs: &[String], is_learned: bool) -> Option<Result<RowOpChain, String>> {
        let is_ours = |node: &onnx::OnnxNode| node.input.len() == 1 && NAMES.contains(&node.op_type.as_str());
        let learned = |node: &onnx::OnnxNode| {
            if is_learned && Feature::Learning.is_built() { linear::operator(node) } else { None }
        };
        if !graph.node.iter().all(|node| is_ours(node) || learned(node).is_some()) {
            return None;
        }
        Some(RowOpChain::build(graph, inputs, &|node| operator(node).or_else(|| learned(node))))
    }

    /// Creates a chain of one operator with one output.
    pub fn of(op: impl RowOp) -> RowOpChain {
        RowOpChain { steps: vec![Step { op: Arc::new(op), from: 0 }], inputs: 1, outputs: vec![1] }
    }

    fn build(
        graph: &onnx::OnnxGraph,
        inputs: &[String],
        operator: &dyn Fn(&onnx::OnnxNode) -> Option<ParsedRowOp>,
    ) -> Result<RowOpChain, String> {
        let mut places: HashMap<&str, usize> = inputs.iter().map(String::as_str).zip(0..).collect();
        let mut next = inputs.len();
        let mut steps = Vec::with_capacity(graph.node.len());
        for node in &graph.node {
            let shown = node.shown();
            let op = operator(node).expect("only nodes of this module")?;
            let read = &node.input[0];
            let from = *places
                .get(read.as_str())
                .ok_or_else(|| format!("node {shown} reads `{read}`, which no node before it writes"))?;
            let written = op.outputs().len();
            places.extend(node.output.iter().take(written).map(String::as_str).zip(next..));
            next += written;
            steps.push(Step { op, from });
        }
        let place = |output: &onnx::OnnxValueInfo| {
            places
                .get(output.name.as_str())
                .copied()
                .ok_or_else(|| format!("no node writes the output `{}`", output.name))
        };
        let outputs = graph.output.iter().map(place).collect::<Result<_, _>>()?;
        Ok(RowOpChain { steps, inputs: inputs.len(), outputs })
    }

    pub fn run(&self, inputs: Vec<Tensor>) -> Result<Vec<Tensor>, String> {
        assert_eq!(inputs.len(), self.inputs, "one tensor for each input of the graph");
        let mut tensors = inputs;
        for Step { op, from } in &self.steps {
            let made = op.eval(&tensors[*from]).map_err(|e| format!("{}: {e}", op.name()))?;
            tensors.extend(made);
        }
        Ok(self.outputs.iter().map(|place| tensors[*place].clone()).collect())
    }
}

#[derive(Debug)]
struct ZipMapPassthrough;

impl RowOp for ZipMapPassthrough {
    fn name(&self) -> &'static str {
        "ZipMap"
    }

    fn outputs(&self) -> Vec<(Option<TensorElementType>, RowOpOutputShape)> {
        vec![(None, RowOpOutputShape::AsInput)]
    }

    fn eval(&self, input: &Tensor) -> Result<Vec<Tensor>, String> {
        Ok(vec![input.clone()])
    }
}

/// An element-wise ONNX operator with one parameter for all columns, or one per column.
#[derive(Debug)]
enum ByColumn {
    Scale { offset: Vec<f32>, scale: Vec<f32> },
    Impute { replaced: f32, with: Vec<f32> },
}

impl RowOp for ByColumn {
    fn name(&self) -> &'static str {
        match self {
            ByColumn::Scale { .. } => "Scaler",
            ByColumn::Impute { .. } => "Imputer",
        }
    }

    fn outputs(&self) -> Vec<(Option<TensorElementType>, RowOpOutputShape)> {
        vec![(Some(TensorElementType::Float32), RowOpOutputShape::AsInput)]
    }

    fn eval(&self, input: &Tensor) -> Result<Vec<Tensor>, String> {
        let columns = input.shape.last().copied().unwrap_or(1);
        let parameters: Vec<&[f32]> = match self {
            ByColumn::Scale { offset, scale } => vec![offset, scale],
            ByColumn::Impute { with, .. } => vec![with],
        };
        if let Some(wrong) = parameters.iter().find(|p| p.len() != 1 && p.len() != columns) {
            return Err(format!("has {} parameters for {columns} columns", wrong.len()));
        }
        let of = |parameter: &[f32], i: usize| parameter[if parameter.len() == 1 { 0 } else { i % columns }];
        let mut output = input.values.float32().ok_or("expects numbers as input, found text")?.into_owned();
        for (i, value) in output.iter_mut().enumerate() {
            match self {
                ByColumn::Scale { offset, scale } => *value = (*value - of(offset, i)) * of(scale, i),
                ByColumn::Impute { replaced, with } => {
                    if *value == *replaced || (replaced.is_nan() && value.is_nan()) {
                        *value = of(with, i);
                    }
                }
            }
        }
        Ok(vec![Tensor::new(input.shape.clone(), TensorValues::Float32(output))])
    }
}

fn scaler(node: &onnx::OnnxNode) -> ByColumn {
    let or = |values: &[f32], default| if values.is_empty() { vec![default] } else { values.to_vec() };
    ByColumn::Scale { offset: or(node.floats("offset"), 0.0), scale: or(node.floats("scale"), 1.0) }
}

fn imputer(node: &onnx::OnnxNode) -> Result<ByColumn, String> {
    let with = node.floats("imputed_value_floats").to_vec();
    if with.is_empty() {
        return Err("an Imputer without imputed_value_floats is not supported".into());
    }
    Ok(ByColumn::Impute { replaced: node.attribute("replaced_value_float").map_or(f32::NAN, |a| a.f), with })
}

/// ONNX's `LabelEncoder` operator, which maps values through a lookup table. Keys are compared as strings, which is
/// also exact for integers and floats.
#[derive(Debug)]
struct LabelEncoder {
    positions: HashMap<String, usize>,
    /// The mapped values, followed by the default.
    values: TensorValues,
}

impl RowOp for LabelEncoder {
    fn name(&self) -> &'static str {
        "LabelEncoder"
    }

    fn outputs(&self) -> Vec<(Option<TensorElementType>, RowOpOutputShape)> {
        vec![(Some(self.values.kind()), RowOpOutputShape::AsInput)]
    }

    fn eval(&self, input: &Tensor) -> Result<Vec<Tensor>, String> {
        let keys: Vec<String> = match &input.values {
            TensorValues::Float32(values) => values.iter().map(f32::to_string).collect(),
            TensorValues::Text(values) => values.clone(),
            other => other.int64().expect("numbers").iter().map(i64::to_string).collect(),
        };
        let last = self.values.len() - 1;
        let at: Vec<usize> = keys.iter().map(|key| self.positions.get(key).copied().unwrap_or(last)).collect();
        Ok(vec![Tensor::new(input.shape.clone(), self.values.pick(&at))])
    }
}

fn label_encoder(node: &onnx::OnnxNode) -> Result<LabelEncoder, String> {
    let mut keys: Vec<String> = node.ints("keys_int64s").iter().map(i64::to_string).collect();
    keys.extend(node.floats("keys_floats").iter().map(f32::to_string));
    keys.extend(node.texts("keys_strings")?);
    let (numbers, reals) = (node.ints("values_int64s"), node.floats("values_floats"));
    let values = if !numbers.is_empty() {
        let default = node.int("default_int64").unwrap_or(-1);
        TensorValues::Int64(numbers.iter().copied().chain([default]).collect())
    } else if !reals.is_empty() {
        let default = node.attribute("default_float").map_or(-0.0, |a| a.f);
        TensorValues::Float32(reals.iter().copied().chain([default]).collect())
    } else {
        let default = node.text("default_string").unwrap_or_else(|| "_Unused".into());
        TensorValues::Text(node.texts("values_strings")?.into_iter().chain([default]).collect())
    };
    if keys.is_empty() || keys.len() + 1 != values.len() {
        return Err(format!(
            "a LabelEncoder with {} keys and {} values is not supported",
            keys.len(),
            values.len() - 1
        ));
    }
    Ok(LabelEncoder { positions: keys.into_iter().zip(0..).collect(), values })
}
