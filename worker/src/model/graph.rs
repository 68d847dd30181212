//! Reads an ONNX file, rejects what cannot run or is known to be miscomputed, and selects the engine: the built-in
//! `rows` or `dense` if it supports all the graph's operators, otherwise the tract library.

use super::dense::DenseNetwork;
use super::rows::RowOpChain;
use super::tensor::{Tensor, TensorElementType};
use super::{FILE_BYTES_MAX, onnx};
use crate::error::{Error, ErrorContext, Result};
use prost::Message;
use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

/// ONNX operators that the tract library miscomputes or cannot load, each with the alternative to suggest in the error.
const REFUSED: [(&str, &str); 4] = [
    ("QLinearAdd", "export the model without quantising additions"),
    ("QLinearSoftmax", "export with Softmax in floats"),
    ("SVMClassifier", "use a tree ensemble, a linear model or an MLP"),
    ("SVMRegressor", "use a tree ensemble, a linear model or an MLP"),
];

/// A parsed and validated ONNX model, with the inference engine selected for it.
pub struct ModelGraph {
    engine: InferenceEngine,
    pub inputs: Vec<ModelGraphInput>,
    /// Names of the outputs, in the file's order.
    pub outputs: Vec<String>,
    /// The CRC32 and length of the file.
    pub digest: String,
}

enum InferenceEngine {
    Rows(Arc<RowOpChain>),
    #[cfg(feature = "onnx")]
    Tract(Box<super::tract::TractEngine>),
}

/// An ONNX model compiled for specific input shapes, ready to run.
pub enum InferencePlan {
    /// Runs on the built-in engine, for any number of rows.
    Rows(Arc<RowOpChain>),
    #[cfg(feature = "onnx")]
    Tract(super::tract::TractPlan),
}

impl InferencePlan {
    pub fn takes_any_rows(&self) -> bool {
        match self {
            InferencePlan::Rows(_) => true,
            #[cfg(feature = "onnx")]
            InferencePlan::Tract(plan) => plan.takes_any_rows,
        }
    }

    pub fn run(&self, inputs: Vec<Tensor>) -> std::result::Result<Vec<Tensor>, String> {
        match self {
            InferencePlan::Rows(chain) => chain.run(inputs),
            #[cfg(feature = "onnx")]
            InferencePlan::Tract(plan) => plan.run(inputs),
        }
    }
}

/// An input of a model graph. Unknown dimensions are None.
#[derive(Clone, Debug)]
pub struct ModelGraphInput {
    pub name: String,
    pub kind: TensorElementType,
    pub shape: Option<Vec<Option<usize>>>,
}

impl ModelGraphInput {
    /// Formats the input for error messages: its name and a type such as `f32 [N, 6]`.
    pub fn shown(&self) -> String {
        format!("`{}` {}", self.name, shown(self.kind, self.shape.as_deref()))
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

impl ModelGraph {
    pub fn read(path: &Path) -> Result<ModelGraph> {
        let shown = path.display();
        let bytes = std::fs::metadata(path).invalid(|| format!("model file `{shown}`"))?.len();
        if bytes > FILE_BYTES_MAX {
            return Err(Error::invalid(format!(
                "model file `{shown}` has {bytes} bytes; up to {FILE_BYTES_MAX} are accepted"
            )));
        }
        let bytes = std::fs::read(path).invalid(|| format!("model file `{shown}`"))?;
        ModelGraph::decode(&bytes).invalid(|| format!("model file `{shown}`"))
    }

    pub fn decode(bytes: &[u8]) -> std::result::Result<ModelGraph, String> {
        let digest = format!("crc32:{:08x},bytes:{}", crc32fast::hash(bytes), bytes.len());
        let model = onnx::OnnxModel::decode(bytes).map_err(|e| format!("is not an ONNX model: {e}"))?;
        let graph = model.graph.as_ref().ok_or("is not an ONNX model: it has no graph")?;
        refuse(graph)?;
        let constants: HashSet<&str> = graph.initializer.iter().map(|tensor| tensor.name.as_str()).collect();
        let inputs = graph.input.iter().filter(|input| !constants.contains(input.name.as_str()));
        let inputs = inputs.map(port).collect::<std::result::Result<Vec<ModelGraphInput>, String>>()?;
        let outputs = graph.output.iter().map(|output| output.name.clone()).collect();
        let names: Vec<String> = inputs.iter().map(|port| port.name.clone()).collect();
        let engine = match RowOpChain::new(graph, &names, model.producer_name == onnx::PRODUCER) {
            Some(chain) => InferenceEngine::Rows(Arc::new(chain?)),
            None => match network(bytes, graph, &inputs) {
                Some(network) => InferenceEngine::Rows(Arc::new(RowOpChain::of(network))),
                None => other_engine(bytes, graph)?,
            },
        };
        Ok(ModelGraph { engine, inputs, outputs, digest })
    }

    /// Compiles the graph for `rows` rows, or for any number if None. `shapes` are the input shapes without the row axis.
    pub fn plan(&self, rows: Option<usize>, shapes: &[Vec<usize>]) -> std::result::Result<InferencePlan, String> {
        match &self.engine {
            InferenceEngine::Rows(chain) => {
                let _ = (rows, shapes);
                Ok(InferencePlan::Rows(chain.clone()))
            }
            #[cfg(feature = "onnx")]
            InferenceEngine::Tract(engine) => {
                let kinds: Vec<TensorElementType> = self.inputs.iter().map(|port| port.kind).collect();
                engine.plan(&kinds, rows, shapes).map(InferencePlan::Tract)
            }
        }
    }
}

fn network(bytes: &[u8], graph: &onnx::OnnxGraph, inputs: &[ModelGraphInput]) -> Option<DenseNetwork> {
    let [ModelGraphInput { name, kind: TensorElementType::Float32, shape: Some(shape) }] = inputs else { return None };
    let [None, Some(columns)] = shape[..] else { return None };
    DenseNetwork::parse(bytes, graph, name, columns)
}

/// Whether a model file runs only with the feature `onnx`.
pub fn needs_tract(bytes: &[u8]) -> bool {
    !ModelGraph::decode(bytes).is_ok_and(|graph| matches!(graph.engine, InferenceEngine::Rows(_)))
}

#[cfg(feature = "onnx")]
fn other_engine(bytes: &[u8], graph: &onnx::OnnxGraph) -> std::result::Result<InferenceEngine, String> {
    super::tract::TractEngine::new(bytes, graph).map(|engine| InferenceEngine::Tract(Box::new(engine)))
}

#[cfg(not(feature = "onnx"))]
fn other_engine(_: &[u8], graph: &onnx::OnnxGraph) -> std::result::Result<InferenceEngine, String> {
    let other = graph.node.iter().find(|node| !super::rows::NAMES.contains(&node.op_type.as_str()));
    let what = other.map_or("a node with several inputs".to_string(), |node| {
        format!("node {}: operator {}", node.shown(), node.op_type)
    });
    Err(Error::not_built(&what).message)
}

/// Returns an error for the first part of the graph that no engine supports.
fn refuse(graph: &onnx::OnnxGraph) -> std::result::Result<(), String> {
    if let Some(tensor) = graph.initializer.iter().find(|tensor| tensor.data_location == 1) {
        return Err(format!("keeps `{}` in another file; save the model as one file", tensor.name));
    }
    for node in &graph.node {
        let op = node.op_type.as_str();
        if let Some((_, instead)) = REFUSED.iter().find(|(name, _)| *name == op) {
            return Err(format!("node {}: operator {op} is not supported; {instead}", node.shown()));
        }
        if op == "Softmax" {
            let quantised = |neighbour: &onnx::OnnxNode| match neighbour.op_type.as_str() {
                "DequantizeLinear" => neighbour.output.iter().any(|name| node.input.contains(name)),
                "QuantizeLinear" => neighbour.input.iter().any(|name| node.output.contains(name)),
                _ => false,
            };
            if graph.node.iter().any(quantised) {
                return Err(format!(
                    "node {}: quantised Softmax is not supported; export with Softmax in floats",
                    node.shown()
                ));
            }
        }
        for attribute in &node.attribute {
            attribute.g.iter().chain(&attribute.graphs).try_for_each(refuse)?;
        }
    }
    Ok(())
}

fn port(input: &onnx::OnnxValueInfo) -> std::result::Result<ModelGraphInput, String> {
    let Some(tensor) = input.r#type.as_ref().and_then(|ty| ty.tensor.as_ref()) else {
        return Err(format!("input `{}` is not a tensor", input.name));
    };
    let dim = |dim: &onnx::OnnxDimension| dim.value.filter(|value| *value > 0).map(|value| value as usize);
    let shape = tensor.shape.as_ref().map(|shape| shape.dim.iter().map(dim).collect());
    Ok(ModelGraphInput { name: input.name.clone(), kind: TensorElementType::of(tensor.elem_type), shape })
}
