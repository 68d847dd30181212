//! Finds out which tensors of a graph can hold a NaN, and whether it can only come from the graph's inputs.

use crate::model::tensor::{Tensor, TensorValues};
use std::collections::{HashMap, HashSet};
use tract_onnx::pb::{GraphProto, NodeProto, TensorProto};

/// Inputs up to this magnitude are far from overflowing to infinity, from which sums and products make NaN.
const ORDINARY_MAX: f32 = 1e9;

/// The operators that compute finite outputs from ordinary inputs.
const FINITE_OPERATORS: &str = "Abs Add ArgMax ArgMin AveragePool BatchNormalization Cast Celu Clip Concat Constant \
    ConstantOfShape Conv ConvInteger ConvTranspose DequantizeLinear Dropout DynamicQuantizeLinear Elu Erf Expand Flatten \
    Gather Gelu Gemm GlobalAveragePool GlobalMaxPool GRU HardSigmoid HardSwish Identity InstanceNormalization \
    LayerNormalization LeakyRelu LSTM MatMul MatMulInteger Max MaxPool Mean Min Mish Mul Neg Pad PRelu QLinearConv \
    QLinearMatMul ReduceMax ReduceMean ReduceMin ReduceSum Relu Reshape RNN Scaler Selu Shape Sigmoid Sign Slice Softmax \
    Softplus Softsign Split Squeeze Sub Sum Swish Tanh Tile Transpose Unsqueeze";

/// ONNX's numbers for the element type of 32-bit floats, and for the integer and boolean types.
const FLOAT: i32 = 1;
const INTEGERS: [i32; 9] = [2, 3, 4, 5, 6, 7, 9, 12, 13];

/// Where a NaN in a tensor can come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NanOrigin {
    Nowhere,
    /// Only from inputs that are not [`are_ordinary`].
    Inputs,
    /// Also from the graph itself, as from the logarithm of a negative number or from a damaged weight.
    Graph,
}

/// The [`NanOrigin`] of each tensor of a graph, by name.
pub struct NanOrigins(HashMap<String, NanOrigin>);

impl NanOrigins {
    pub fn new(graph: &GraphProto) -> NanOrigins {
        let finite_operators: HashSet<&str> = FINITE_OPERATORS.split(' ').collect();
        let mut origins = NanOrigins(graph.input.iter().map(|it| (it.name.clone(), NanOrigin::Inputs)).collect());
        // The constants that contain no zero.
        let mut divisors = HashSet::new();
        for constant in &graph.initializer {
            let origin = if all(constant, f32::is_finite) { NanOrigin::Nowhere } else { NanOrigin::Graph };
            origins.0.insert(constant.name.clone(), origin);
            divisors.extend(all(constant, f32::is_normal).then_some(&constant.name));
        }

        for node in &graph.node {
            let is_finite = match node.op_type.as_str() {
                "Div" => node.input.get(1).is_some_and(|divisor| divisors.contains(divisor)),
                op_type => finite_operators.contains(op_type) && has_finite_attributes(node),
            };
            let read = node.input.iter().filter(|name| !name.is_empty()).map(|name| origins.of(name));
            let origin = match node.op_type.as_str() {
                "QuantizeLinear" => NanOrigin::Nowhere,
                _ if is_finite => read.max().unwrap_or(NanOrigin::Nowhere),
                _ => NanOrigin::Graph,
            };
            origins.0.extend(node.output.iter().map(|name| (name.clone(), origin)));

            let value = node.attribute.first().and_then(|it| it.t.as_ref()).filter(|_| node.op_type == "Constant");
            divisors.extend(node.output.first().filter(|_| value.is_some_and(|it| all(it, f32::is_normal))));
        }
        origins
    }

    pub fn of(&self, name: &str) -> NanOrigin {
        self.0.get(name).copied().unwrap_or(NanOrigin::Graph)
    }
}

fn has_finite_attributes(node: &NodeProto) -> bool {
    node.attribute.iter().all(|attribute| {
        attribute.floats.iter().chain([&attribute.f]).all(|value| value.is_finite())
            && attribute.t.as_ref().is_none_or(|tensor| all(tensor, f32::is_finite))
    })
}

/// Whether a constant holds integers, or 32-bit floats that all meet the condition.
fn all(constant: &TensorProto, condition: impl Fn(f32) -> bool) -> bool {
    let raw = constant.raw_data.as_chunks().0.iter().copied().map(f32::from_le_bytes);
    INTEGERS.contains(&constant.data_type)
        || constant.data_type == FLOAT && constant.float_data.iter().copied().chain(raw).all(condition)
}

/// Whether the inputs have no NaN, infinity or huge number, and no string that the graph might convert to one.
pub fn are_ordinary(inputs: &[Tensor]) -> bool {
    inputs.iter().all(|input| match &input.values {
        // Unlike `all`, this does not stop early, and so is vectorized.
        TensorValues::Float32(values) => values.iter().fold(true, |all, value| all & (value.abs() <= ORDINARY_MAX)),
        TensorValues::Float64(values) => values.iter().all(|value| value.abs() <= f64::from(ORDINARY_MAX)),
        TensorValues::Int32(_) | TensorValues::Int64(_) | TensorValues::Boolean(_) => true,
        TensorValues::Text(_) => false,
    })
}
