//! The inputs of a model graph: their names, types and shapes.

use super::onnx;
use super::tensor::TensorElementType;
use std::collections::HashSet;

/// An input of a model graph. Unknown dimensions are None.
#[derive(Clone, Debug)]
pub struct ModelGraphInput {
    pub name: String,
    /// The type in which values are passed, and the type that the graph declares.
    pub kind: TensorElementType,
    pub declared: TensorElementType,
    pub shape: Option<Vec<Option<usize>>>,
}

impl ModelGraphInput {
    /// Formats the input for error messages: its name and a type such as `f32 [N, 6]`.
    pub fn shown(&self) -> String {
        format!("`{}` {}", self.name, shown(self.declared, self.shape.as_deref()))
    }
}

pub fn shown(kind: TensorElementType, shape: Option<&[Option<usize>]>) -> String {
    let dims = match shape {
        None => "…".to_string(),
        Some(dims) => {
            let dim = |(i, dim): (usize, &Option<usize>)| match dim {
                Some(dim) => dim.to_string(),
                None if i == 0 => "N".into(),
                None => "?".into(),
            };
            dims.iter().enumerate().map(dim).collect::<Vec<_>>().join(", ")
        }
    };
    format!("{kind} [{dims}]")
}

/// Reads the type and shape of one of a graph's inputs.
pub fn port(input: &onnx::OnnxValueInfo) -> std::result::Result<ModelGraphInput, String> {
    let Some(tensor) = input.r#type.as_ref().and_then(|ty| ty.tensor.as_ref()) else {
        return Err(format!("input `{}` is not a tensor; export the model with one input per column", input.name));
    };
    let dim = |dim: &onnx::OnnxDimension| dim.value.filter(|value| *value > 0).map(|value| value as usize);
    let shape = tensor.shape.as_ref().map(|shape| shape.dim.iter().map(dim).collect());
    let declared = TensorElementType::of(tensor.elem_type);
    Ok(ModelGraphInput { name: input.name.clone(), kind: declared.widened(), declared, shape })
}

/// The graph's inputs that are not constants.
pub fn inputs(graph: &onnx::OnnxGraph) -> std::result::Result<Vec<ModelGraphInput>, String> {
    let constants: HashSet<&str> = graph.initializer.iter().map(|tensor| tensor.name.as_str()).collect();
    graph.input.iter().filter(|input| !constants.contains(input.name.as_str())).map(port).collect()
}

/// Whether an input reaches a recurrent layer with its axes in their order. In ONNX, such a layer takes time first.
pub fn feeds_recurrent_layer(graph: &onnx::OnnxGraph, input: &str) -> bool {
    let mut in_order = HashSet::from([input]);
    for node in &graph.node {
        match node.op_type.as_str() {
            _ if !node.input.iter().any(|name| in_order.contains(name.as_str())) => {}
            "LSTM" | "GRU" | "RNN" => return in_order.contains(node.input[0].as_str()) && !node.flag("layout"),
            "Transpose" | "Reshape" | "Unsqueeze" | "Squeeze" | "Shape" => {}
            _ => in_order.extend(node.output.iter().map(String::as_str)),
        }
    }
    false
}
