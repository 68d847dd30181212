//! Small dense networks: a sequence of layers from one float matrix to another. They run without tract, in every build.
//!
//! Their layers are too narrow to fill a vector register, so SIMD runs across rows instead: each value of a layer is a
//! [`SimdBlock`] with one entry per row, and a block of rows passes through all layers within the L1 cache.

use super::onnx;
use super::rows::{RowOp, RowOpOutputShape};
use super::tensor::{Tensor, TensorElementType, TensorValues};
use prost::Message;

/// Larger networks are run by tract, whose kernels are optimized for large matrices.
const FILE_BYTES_MAX: usize = 128 << 10;

const ROWS: usize = 32;
type SimdBlock = [f32; ROWS];

#[derive(Debug)]
enum Layer {
    /// A fully connected layer: `inputs` weights and a bias for each output.
    Dense {
        inputs: usize,
        weights: Vec<f32>,
        biases: Vec<f32>,
    },
    /// Element-wise arithmetic with one constant for all columns, or one per column.
    By(Arithmetic, Vec<f32>),
    Relu,
    Each(fn(f32) -> f32),
}

#[derive(Clone, Copy, Debug)]
enum Arithmetic {
    Add,
    Sub,
    Mul,
    Div,
}

/// A small fully connected neural network, run by EdgeFlow's own SIMD code instead of the tract library.
#[derive(Debug)]
pub struct DenseNetwork {
    layers: Vec<Layer>,
    inputs: usize,
    outputs: usize,
    widest: usize,
}

/// An ONNX model file, decoded only for its weights.
#[derive(Message)]
struct OnnxWeightsFile {
    #[prost(message, optional, tag = "7")]
    graph: Option<Constants>,
}

#[derive(Message)]
struct Constants {
    #[prost(message, repeated, tag = "5")]
    initializer: Vec<OnnxWeightTensor>,
}

#[derive(Message)]
struct OnnxWeightTensor {
    #[prost(int64, repeated, tag = "1")]
    dims: Vec<i64>,
    #[prost(int32, tag = "2")]
    data_type: i32,
    #[prost(float, repeated, tag = "4")]
    float_data: Vec<f32>,
    #[prost(string, tag = "8")]
    name: String,
    #[prost(bytes = "vec", tag = "9")]
    raw_data: Vec<u8>,
}

impl Constants {
    /// Returns the shape and values of a float constant.
    fn get(&self, name: &str) -> Option<(Vec<usize>, Vec<f32>)> {
        let found = self
            .initializer
            .iter()
            .find(|it| it.name == name && TensorElementType::of(it.data_type) == TensorElementType::Float32)?;
        let raw = found.raw_data.as_chunks().0.iter().copied().map(f32::from_le_bytes);
        let values: Vec<f32> = found.float_data.iter().copied().chain(raw).collect();
        let shape = found.dims.iter().map(|dim| usize::try_from(*dim).ok()).collect::<Option<Vec<_>>>()?;
        let length = shape.iter().try_fold(1usize, |length, dim| length.checked_mul(*dim))?;
        (length == values.len() && length > 0).then_some((shape, values))
    }

    /// Returns a constant that is broadcast to all rows: one value, or `width` values.
    fn row(&self, name: &str, width: usize) -> Option<Vec<f32>> {
        let (shape, values) = self.get(name)?;
        (matches!(shape[..], [] | [_] | [1, _]) && [1, width].contains(&values.len())).then_some(values)
    }

    fn dense(&self, node: &onnx::OnnxNode, inputs: usize) -> Option<Layer> {
        let is_one = |name| node.attribute(name).is_none_or(|attribute| attribute.f == 1.0);
        let ((shape, values), is_by_output) = (self.get(node.input.get(1)?)?, node.int("transB").unwrap_or(0) != 0);
        let outputs = values.len() / inputs;
        let fits = shape == if is_by_output { [outputs, inputs] } else { [inputs, outputs] };
        if !(fits && is_one("alpha") && is_one("beta") && node.int("transA").unwrap_or(0) == 0) {
            return None;
        }
        let weight = |at: usize| values[if is_by_output { at } else { at % inputs * outputs + at / inputs }];
        let biases = node.input.get(2).map_or(Some(vec![0.0]), |name| self.row(name, outputs))?;
        let biases = biases.into_iter().cycle().take(outputs).collect();
        Some(Layer::Dense { inputs, weights: (0..values.len()).map(weight).collect(), biases })
    }
}

impl DenseNetwork {
    /// Parses a dense network. None if the graph is not one or is too large. `input` names its only input, a float
    /// matrix with `inputs` columns.
    pub fn parse(bytes: &[u8], graph: &onnx::OnnxGraph, input: &str, inputs: usize) -> Option<DenseNetwork> {
        let constants =
            OnnxWeightsFile::decode(Some(bytes).filter(|bytes| bytes.len() <= FILE_BYTES_MAX)?).ok()?.graph?;
        let (mut network, mut last) =
            (DenseNetwork { layers: Vec::new(), inputs, outputs: inputs, widest: inputs }, input);
        for node in &graph.node {
            let ([first, others @ ..], [output]) = (&node.input[..], &node.output[..]) else { return None };
            let by = |arithmetic, name: &str| Some(Layer::By(arithmetic, constants.row(name, network.outputs)?));
            let layer = match (node.op_type.as_str(), others) {
                _ if first != last || !matches!(node.domain.as_str(), "" | "ai.onnx") => None,
                ("MatMul", [_]) | ("Gemm", [_] | [_, _]) => constants.dense(node, network.outputs),
                ("Add", [name]) => by(Arithmetic::Add, name),
                ("Sub", [name]) => by(Arithmetic::Sub, name),
                ("Mul", [name]) => by(Arithmetic::Mul, name),
                ("Div", [name]) => by(Arithmetic::Div, name),
                ("Relu", []) => Some(Layer::Relu),
                ("Sigmoid", []) => Some(Layer::Each(|value| 1.0 / (1.0 + (-value).exp()))),
                ("Tanh", []) => Some(Layer::Each(f32::tanh)),
                _ => None,
            }?;
            if let Layer::Dense { biases, .. } = &layer {
                (network.outputs, network.widest) = (biases.len(), network.widest.max(biases.len()));
            }
            network.layers.push(layer);
            last = output;
        }
        let has_dense = network.layers.iter().any(|layer| matches!(layer, Layer::Dense { .. }));
        (has_dense && matches!(&graph.output[..], [output] if output.name == last)).then_some(network)
    }

    /// Runs the network. `FUSED` selects fused multiply-add instructions.
    #[inline(always)]
    fn run<const FUSED: bool>(&self, values: &[f32], out: &mut [f32]) {
        let (mut from, mut to) = (vec![[0.0; ROWS]; self.widest], vec![[0.0; ROWS]; self.widest]);
        for (block, out) in values.chunks(ROWS * self.inputs).zip(out.chunks_mut(ROWS * self.outputs)) {
            for (at, row) in block.chunks_exact(self.inputs).enumerate() {
                from.iter_mut().zip(row).for_each(|(simd, value)| simd[at] = *value);
            }
            let mut width = self.inputs;
            for layer in &self.layers {
                if let Layer::Dense { inputs, weights, biases } = layer {
                    dense::<FUSED>(&from[..*inputs], weights, biases, &mut to);
                    (from, to, width) = (to, from, biases.len());
                }
                change(layer, &mut from[..width]);
            }
            for (at, row) in out.chunks_exact_mut(self.outputs).enumerate() {
                row.iter_mut().zip(&from).for_each(|(value, simd)| *value = simd[at]);
            }
        }
    }

    #[cfg(target_arch = "x86_64")]
    #[target_feature(enable = "avx2,fma")]
    fn run_wide(&self, values: &[f32], out: &mut [f32]) {
        self.run::<true>(values, out);
    }

    fn run_fastest(&self, values: &[f32], out: &mut [f32]) {
        #[cfg(target_arch = "x86_64")]
        if is_x86_feature_detected!("avx2") && is_x86_feature_detected!("fma") {
            // SAFETY: the processor has these features.
            return unsafe { self.run_wide(values, out) };
        }
        self.run::<{ cfg!(target_arch = "aarch64") }>(values, out);
    }
}

#[inline(always)]
fn dense<const FUSED: bool>(from: &[SimdBlock], weights: &[f32], biases: &[f32], to: &mut [SimdBlock]) {
    for ((weights, bias), to) in weights.chunks_exact(from.len()).zip(biases).zip(to) {
        let mut sums = [*bias; ROWS];
        for (simd, weight) in from.iter().zip(weights) {
            for (sum, value) in sums.iter_mut().zip(simd) {
                *sum = if FUSED { value.mul_add(*weight, *sum) } else { value * weight + *sum };
            }
        }
        *to = sums;
    }
}

/// Applies an element-wise layer.
#[inline(always)]
fn change(layer: &Layer, simd_blocks: &mut [SimdBlock]) {
    match layer {
        Layer::Dense { .. } => {}
        Layer::By(arithmetic, constants) => {
            for (simd, by) in simd_blocks.iter_mut().zip(constants.iter().cycle()) {
                match arithmetic {
                    Arithmetic::Add => simd.iter_mut().for_each(|value| *value += by),
                    Arithmetic::Sub => simd.iter_mut().for_each(|value| *value -= by),
                    Arithmetic::Mul => simd.iter_mut().for_each(|value| *value *= by),
                    Arithmetic::Div => simd.iter_mut().for_each(|value| *value /= by),
                }
            }
        }
        // ReLU is not computed with `max`, which would turn NaN into 0.
        Layer::Relu => {
            simd_blocks.as_flattened_mut().iter_mut().for_each(|value| *value = if *value < 0.0 { 0.0 } else { *value })
        }
        Layer::Each(function) => simd_blocks.as_flattened_mut().iter_mut().for_each(|value| *value = function(*value)),
    }
}

impl RowOp for DenseNetwork {
    fn name(&self) -> &'static str {
        "the network"
    }

    fn outputs(&self) -> Vec<(Option<TensorElementType>, RowOpOutputShape)> {
        vec![(Some(TensorElementType::Float32), RowOpOutputShape::Fixed(self.outputs))]
    }

    fn eval(&self, input: &Tensor) -> Result<Vec<Tensor>, String> {
        let (&[rows, columns], Some(values)) = (&input.shape[..], input.values.float32()) else {
            return Err(format!("expects a matrix of numbers as input, found {:?}", input.shape));
        };
        if columns != self.inputs {
            return Err(format!("expects {} features, but the input has {columns}", self.inputs));
        }
        let mut out = vec![0.0; rows * self.outputs];
        self.run_fastest(&values, &mut out);
        Ok(vec![Tensor::new(vec![rows, self.outputs], TensorValues::Float32(out))])
    }
}
