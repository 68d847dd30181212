//! Dense networks: a sequence of layers from one float matrix to another, fused into one step of the interpreter.
//!
//! The layers of a small network are too narrow to fill a vector register, so SIMD runs across rows instead: each value of a
//! layer is a [`SimdBlock`] with one entry per row, and a block of rows passes through all layers within the L1 cache.

use super::budget::{MULTIPLICATIONS_PER_VALUE, RunBudget};
use super::onnx::OnnxNode;
use super::tensor::{Tensor, TensorValues, value_count};

const ROWS: usize = 32;
type SimdBlock = [f32; ROWS];

/// Wider layers are not fused, because a network needs two [`SimdBlock`]s for each value of its widest layer.
const WIDTH_MAX: usize = 1 << 17;

/// Each layer copies its constants, so a larger constant is fused only if no other node reads it.
const SHARED_VALUES_MAX: usize = 64;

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

/// A fully connected neural network, run by EdgeFlow's own SIMD code.
#[derive(Debug)]
pub struct DenseNetwork {
    layers: Vec<Layer>,
    inputs: usize,
    outputs: usize,
    widest: usize,
    /// The number of weights in all matrix products.
    weights: usize,
}

/// The parts of a graph around a sequence of nodes that decide whether the nodes can be fused.
pub struct DenseNetworkContext<'a> {
    /// Returns the constant with this name.
    pub constant: &'a dyn Fn(&str) -> Option<&'a Tensor>,
    /// Whether the tensor with this name has a single reader, and is not an output of the graph.
    pub is_read_once: &'a dyn Fn(&str) -> bool,
}

impl DenseNetworkContext<'_> {
    /// Returns the shape and values of a float constant that a layer may copy.
    fn floats(&self, name: &str) -> Option<(&[usize], &[f32])> {
        match (self.constant)(name).filter(|it| it.values.len() <= SHARED_VALUES_MAX || (self.is_read_once)(name))? {
            Tensor { shape, values: TensorValues::Float32(values) } if !values.is_empty() => Some((shape, values)),
            _ => None,
        }
    }

    /// Returns a constant that is broadcast to all rows: one value, or `width` values.
    fn row(&self, name: &str, width: usize) -> Option<Vec<f32>> {
        let (shape, values) = self.floats(name)?;
        (matches!(shape, [] | [_] | [1, _]) && [1, width].contains(&values.len())).then(|| values.to_vec())
    }

    /// Parses a `MatMul` or `Gemm`. `width` is that of its input, if known.
    fn dense(&self, node: &OnnxNode, width: Option<usize>) -> Option<Layer> {
        let is_one = |name| node.float(name).is_none_or(|factor| factor == 1.0);
        let (&[rows, columns], values) = self.floats(node.input.get(1)?)? else { return None };
        let is_by_output = node.flag("transB");
        let (inputs, outputs) = if is_by_output { (columns, rows) } else { (rows, columns) };
        let fits = width.is_none_or(|width| width == inputs) && inputs.max(outputs) <= WIDTH_MAX;
        if !fits || !is_one("alpha") || !is_one("beta") || node.flag("transA") {
            return None;
        }
        let weight = |at: usize| values[if is_by_output { at } else { at % inputs * outputs + at / inputs }];
        let biases = node.input.get(2).map_or(Some(vec![0.0]), |name| self.row(name, outputs))?;
        let biases = biases.into_iter().cycle().take(outputs).collect();
        Some(Layer::Dense { inputs, weights: (0..values.len()).map(weight).collect(), biases })
    }

    fn layer(&self, node: &OnnxNode, width: Option<usize>) -> Option<Layer> {
        let by = |arithmetic, name: &str| Some(Layer::By(arithmetic, self.row(name, width?)?));
        match (node.op_type.as_str(), node.input.get(1..)?) {
            ("MatMul", [_]) | ("Gemm", [_] | [_, _]) => self.dense(node, width),
            ("Add", [name]) => by(Arithmetic::Add, name),
            ("Sub", [name]) => by(Arithmetic::Sub, name),
            ("Mul", [name]) => by(Arithmetic::Mul, name),
            ("Div", [name]) => by(Arithmetic::Div, name),
            ("Relu", []) => width.and(Some(Layer::Relu)),
            ("Sigmoid", []) => width.and(Some(Layer::Each(|value| 1.0 / (1.0 + (-value).exp())))),
            ("Tanh", []) => width.and(Some(Layer::Each(f32::tanh))),
            _ => None,
        }
    }
}

impl DenseNetwork {
    /// Fuses as many of the first `nodes` as possible, one per layer. None if they include no matrix product. `columns` is
    /// the width of the first node's input, if that is known to be a float matrix.
    pub fn parse(nodes: &[OnnxNode], columns: Option<usize>, context: &DenseNetworkContext) -> Option<DenseNetwork> {
        let mut layers = Vec::new();
        let mut widths = Vec::from_iter(columns);
        let mut last = None;
        let mut weights = 0;

        for node in nodes {
            let ([input, ..], [output]) = (&node.input[..], &node.output[..]) else { break };
            if last.is_some_and(|last| last != input || !(context.is_read_once)(input)) {
                break;
            }
            let Some(layer) = context.layer(node, widths.last().copied()) else { break };
            if let Layer::Dense { inputs, biases, .. } = &layer {
                widths.extend([*inputs, biases.len()]);
                weights += inputs * biases.len();
            }
            layers.push(layer);
            last = Some(output);
        }

        let [inputs, .., outputs] = widths[..] else { return None };
        Some(DenseNetwork { layers, inputs, outputs, widest: widths.into_iter().max()?, weights })
    }

    /// The number of nodes that the network replaces.
    pub fn nodes(&self) -> usize {
        self.layers.len()
    }

    /// Applies the network to the last axis of `input`.
    pub fn eval(&self, input: &Tensor, budget: &RunBudget) -> Result<Tensor, String> {
        let mut shape = input.shape.clone();
        if shape.pop() != Some(self.inputs) {
            return Err(format!("expects {} features, but the input has shape {:?}", self.inputs, input.shape));
        }
        shape.push(self.outputs);
        let mut out = vec![0.0; value_count(&shape)?];
        budget.spend((out.len() / self.outputs).saturating_mul(self.weights) / MULTIPLICATIONS_PER_VALUE)?;
        self.run_fastest(&input.floats()?, &mut out);
        Ok(Tensor::new(shape, TensorValues::Float32(out)))
    }

    /// Runs the network. `FUSED` selects fused multiply-add instructions.
    #[inline(always)]
    fn run<const FUSED: bool>(&self, values: &[f32], out: &mut [f32]) {
        let mut from = vec![[0.0; ROWS]; self.widest];
        let mut to = vec![[0.0; ROWS]; self.widest];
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
