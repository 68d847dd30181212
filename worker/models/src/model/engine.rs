//! Reads an ONNX file, rejects what cannot run or is known to be miscomputed, and selects the engine: the built-in
//! `interpreter` if it implements all the graph's operators, otherwise the tract library. Where both can run a graph and
//! tract is faster, tract is tried first. A model's steps may select ONNX Runtime or LiteRT instead.

use super::graph::ModelGraph;
use super::graph_input::{ModelGraphInput, feeds_recurrent_layer, inputs};
use super::interpreter::{GraphInterpreter, InterpreterInput};
use super::operators::RARE;
use super::runtime::InferenceRuntime;
use super::support;
use super::tensor::TensorElementType;
use super::{onnx, outline, wire};
#[cfg(not(feature = "onnx"))]
use crate::error::Error;
#[cfg(feature = "vision")]
use ef_proto::model_steps::{DeviceSettings, ModelSteps, RuntimeChoice};
use prost::Message;
use std::collections::HashSet;
use std::sync::Arc;

const NO_GRAPH: &str = "is not an ONNX model: it has no graph";

/// Networks with more weights than this are faster in tract, whose kernels are optimized for large matrices.
const SMALL_NETWORK_WEIGHTS: i64 = 32 << 10;

/// Operators of networks that tract vectorizes, and that the interpreter computes value by value.
const VECTORIZED_BY_TRACT: [&str; 17] = [
    "BatchNormalization",
    "Clip",
    "Elu",
    "Erf",
    "Gelu",
    "HardSigmoid",
    "HardSwish",
    "LayerNormalization",
    "LeakyRelu",
    "LogSoftmax",
    "Mish",
    "PRelu",
    "Selu",
    "Softmax",
    "Softplus",
    "Softsign",
    "Tanh",
];

/// Which engine runs a graph. Tests force each one in turn.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum EngineChoice {
    Fastest,
    /// The interpreter, with or without fusing the layers of dense networks.
    #[cfg(test)]
    Interpreter {
        fuses: bool,
    },
    #[cfg(all(test, feature = "onnx"))]
    Tract,
}

impl ModelGraph {
    pub fn decode(bytes: &[u8]) -> std::result::Result<ModelGraph, String> {
        ModelGraph::decode_for(bytes, EngineChoice::Fastest)
    }

    pub fn decode_for(bytes: &[u8], choice: EngineChoice) -> std::result::Result<ModelGraph, String> {
        outline::check(bytes)?;
        let model = onnx::OnnxModel::decode(bytes).map_err(|_| outline::DAMAGED)?;
        let graph = model.graph.as_ref().ok_or(NO_GRAPH)?;
        support::refuse(graph)?;

        let inputs = inputs(graph)?;
        let is_sequence = |input: &ModelGraphInput| input.shape.as_ref().is_some_and(|shape| shape.len() > 2);
        let (interprets, fuses, prefers_tract) = match choice {
            EngineChoice::Fastest => {
                let is_slow = is_large(graph) || has_operator(graph, &["Scan"]) || has_slow_layer(&model, graph);
                (true, true, is_slow || inputs.iter().any(is_sequence))
            }
            #[cfg(test)]
            EngineChoice::Interpreter { fuses } => (true, fuses, false),
            #[cfg(all(test, feature = "onnx"))]
            EngineChoice::Tract => (false, false, true),
        };

        let narrow =
            inputs.iter().find(|input| input.kind != input.declared).map(|input| format!("input {}", input.shown()));
        let unsupported = GraphInterpreter::unsupported(graph).or(narrow);
        let interpreter = (interprets && unsupported.is_none()).then(|| interpreter(&model, graph, &inputs, fuses));
        let interpreter = interpreter.transpose()?.map(|it| Box::new(Arc::new(it)) as Box<dyn InferenceRuntime>);
        #[cfg(feature = "onnx")]
        let tract = match &interpreter {
            None => Some(super::tract::TractEngine::new(bytes, graph)?),
            Some(_) => prefers_tract.then(|| super::tract::TractEngine::new(bytes, graph).ok()).flatten(),
        };
        #[cfg(feature = "onnx")]
        let tract = tract.map(|tract| Box::new(tract) as Box<dyn InferenceRuntime>);
        #[cfg(not(feature = "onnx"))]
        let tract = match (unsupported, prefers_tract) {
            (Some(what), _) => return Err(Error::not_built(&what).message),
            _ => None,
        };
        let is_interpreted = tract.is_none();
        Ok(ModelGraph {
            is_interpreted,
            ..ModelGraph::of_onnx(graph, inputs, tract.into_iter().chain(interpreter).collect())
        })
    }

    fn of_onnx(
        graph: &onnx::OnnxGraph,
        inputs: Vec<ModelGraphInput>,
        runtimes: Vec<Box<dyn InferenceRuntime>>,
    ) -> ModelGraph {
        let outputs: Vec<String> = graph.output.iter().map(|output| output.name.clone()).collect();
        let is_softmax =
            |node: &onnx::OnnxNode| node.op_type.ends_with("Softmax") && node.output.first() == outputs.first();
        ModelGraph {
            runtimes,
            is_interpreted: false,
            is_shared_library: false,
            mixes_rows: has_operator(graph, &["DynamicQuantizeLinear"]),
            ends_in_softmax: graph.node.iter().any(is_softmax),
            is_recurrent_over_first_axis: inputs.first().is_some_and(|it| feeds_recurrent_layer(graph, &it.name)),
            inputs,
            outputs,
        }
    }

    /// Reads a model for the runtime that its steps select. `takes_image`: its input is declared as an image.
    #[cfg(feature = "vision")]
    pub fn open(bytes: &[u8], steps: &ModelSteps, takes_image: bool) -> std::result::Result<ModelGraph, String> {
        use super::runtime::litert::{LiteRtModel, LiteRtTensor};
        use super::runtime::onnxruntime::OnnxRuntimeModel;
        match choose_runtime(bytes, steps, takes_image)? {
            RuntimeChoice::LiteRt => {
                let (model, [inputs, outputs]) = LiteRtModel::load(bytes, steps.device.name)?;
                let input = |LiteRtTensor { name, kind, shape, .. }| ModelGraphInput {
                    name,
                    kind: kind.widened(),
                    declared: kind,
                    shape: Some(shape.into_iter().map(Some).collect()),
                };
                let inputs = inputs.into_iter().map(input).collect();
                let outputs = outputs.into_iter().map(|it| it.name).collect();
                let graph = ModelGraph::of_onnx(&onnx::OnnxGraph::default(), inputs, vec![Box::new(Arc::new(model))]);
                Ok(ModelGraph { outputs, is_shared_library: true, ..graph })
            }
            RuntimeChoice::OnnxRuntime => {
                wire::check(bytes).map_err(outline::not_onnx)?;
                let graph = onnx::OnnxModel::decode(bytes).map_err(|_| outline::DAMAGED)?.graph.ok_or(NO_GRAPH)?;
                support::refuse_external_data(&graph)?;
                let inputs = inputs(&graph)?;
                // An image model opens sessions of its own on the device, and uses this one only for its checks.
                let device = if takes_image { DeviceSettings::CPU } else { steps.device };
                let model = OnnxRuntimeModel::load(bytes, inputs.iter().map(|input| input.declared).collect(), device)?;
                Ok(ModelGraph {
                    is_shared_library: true,
                    ..ModelGraph::of_onnx(&graph, inputs, vec![Box::new(Arc::new(model))])
                })
            }
            RuntimeChoice::Auto | RuntimeChoice::Tract => ModelGraph::decode(bytes),
        }
    }
}

fn interpreter(
    model: &onnx::OnnxModel,
    graph: &onnx::OnnxGraph,
    inputs: &[ModelGraphInput],
    fuses: bool,
) -> std::result::Result<GraphInterpreter, String> {
    let columns = |input: &ModelGraphInput| match (input.kind, input.shape.as_deref()) {
        (TensorElementType::Float32, Some([_, columns])) => *columns,
        _ => None,
    };
    let inputs: Vec<InterpreterInput> = inputs.iter().map(|input| (input.name.as_str(), columns(input))).collect();
    let standard = model.opset_import.iter().filter(|opset| matches!(opset.domain.as_str(), "" | "ai.onnx"));
    GraphInterpreter::new(graph, &inputs, standard.map(|opset| opset.version).max().unwrap_or(i64::MAX), fuses)
}

fn has_operator(graph: &onnx::OnnxGraph, op_types: &[&str]) -> bool {
    graph.node.iter().any(|node| op_types.contains(&node.op_type.as_str()))
}

/// Whether the graph is a network with more than [`SMALL_NETWORK_WEIGHTS`] weights in its matrix products.
fn is_large(graph: &onnx::OnnxGraph) -> bool {
    let products = graph.node.iter().filter(|node| matches!(node.op_type.as_str(), "MatMul" | "Gemm"));
    let factors: HashSet<&str> = products.flat_map(|node| &node.input).map(String::as_str).collect();
    let weights = graph.initializer.iter().filter(|constant| factors.contains(constant.name.as_str()));
    let counts = weights.map(|constant| constant.dims.iter().copied().fold(1, i64::saturating_mul));
    counts.fold(0, i64::saturating_add) > SMALL_NETWORK_WEIGHTS
}

/// Whether the graph is a network of another tool with a layer that is several times faster in tract: one of
/// [`VECTORIZED_BY_TRACT`], or a residual connection, which ends a fused `DenseNetwork`.
fn has_slow_layer(model: &onnx::OnnxModel, graph: &onnx::OnnxGraph) -> bool {
    let of_type =
        |op_types: &'static [&str]| graph.node.iter().filter(|node| op_types.contains(&node.op_type.as_str()));
    let layers: HashSet<&String> = of_type(&["MatMul", "Gemm", "Add", "Relu"]).flat_map(|node| &node.output).collect();
    let has_residual = of_type(&["Add"]).any(|node| node.input.iter().all(|name| layers.contains(name)));
    model.producer_name != onnx::PRODUCER
        && has_operator(graph, &["MatMul", "Gemm"])
        && (has_residual || has_operator(graph, &VECTORIZED_BY_TRACT))
}

/// Whether a standalone binary needs the feature `onnx` to run a model file, or to run it at full speed.
pub fn needs_tract(bytes: &[u8]) -> bool {
    let graph = wire::check(bytes).ok().and_then(|()| onnx::OnnxModel::decode(bytes).ok()?.graph);
    graph.is_none_or(|it| GraphInterpreter::unsupported(&it).is_some() || has_operator(&it, &RARE) || is_large(&it))
}

/// Resolves `'runtime' = 'auto'`. `Tract` includes the interpreter.
#[cfg(feature = "vision")]
pub fn choose_runtime(
    bytes: &[u8],
    steps: &ModelSteps,
    takes_image: bool,
) -> std::result::Result<RuntimeChoice, String> {
    use RuntimeChoice::*;
    let is_installed = super::runtime::onnxruntime::is_installed;
    match (steps.runtime, super::stored_steps::is_tflite(bytes)) {
        (Auto | LiteRt, true) => Ok(LiteRt),
        (_, true) => Err("is a TensorFlow Lite model; accepted for it: 'runtime' = 'litert'".into()),
        (LiteRt, false) => Err("is not a TensorFlow Lite model, which 'runtime' = 'litert' needs".into()),
        (Tract, false) if !steps.device.is_cpu() => {
            Err(format!("needs 'device' = '{}', but tract runs only on the CPU", steps.device.name))
        }
        (Auto, false) if !steps.device.is_cpu() || takes_image && is_installed() => Ok(OnnxRuntime),
        (Auto | Tract, false) => Ok(Tract),
        (OnnxRuntime, false) => Ok(OnnxRuntime),
    }
}
