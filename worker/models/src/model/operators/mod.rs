//! The ONNX operators that EdgeFlow implements itself, with onnxruntime's results.
//!
//! An operator of the standard domain is a plain function that reads its attributes at each call. Those of `ai.onnx.ml`
//! have large attributes, which are parsed once. An error message continues the sentence "operator X …".
//!
//! The manual links here for the deliberate differences from onnxruntime 1.32:
//!
//! - A binary tree classifier's label is always the more probable class.
//! - No activation or pooling turns NaN into a number.
//! - `post_transform` LOGISTIC also applies to a regressor's single score, and `SOFTMAX_ZERO` of zeros gives zeros.
//! - A tree regressor adds a target's base value even if no leaf has a weight for that target.
//! - `TreeEnsemble` follows the ONNX standard where onnxruntime swaps SOFTMAX and LOGISTIC, or truncates a value to
//!   look it up in a set.

mod axes;
mod elementwise;
mod encoders;
mod layout;
mod linear;
mod operands;
mod reduce;
mod svm;

use super::onnx::OnnxNode;
use super::tensor::{Tensor, TensorElementType};
use super::trees::TreeEnsemble;
pub use layout::{concat, gather};
pub use operands::{Operands, Operator, OperatorResult};

/// Whether this build has the operators that few models use. Small standalone binaries omit them to save space.
pub const HAS_RARE_OPERATORS: bool = ef_proto::features::CLUSTER || cfg!(feature = "onnx");

/// The operators that need [`HAS_RARE_OPERATORS`].
pub const RARE: [&str; 3] = ["SVMClassifier", "SVMRegressor", "Scan"];

type Parser = fn(&OnnxNode) -> OperatorResult<Operator>;
type Function = fn(&Operands) -> OperatorResult<Tensor>;
type FunctionOfManyOutputs = fn(&Operands) -> OperatorResult<Vec<Tensor>>;

/// Returns the parser of an operator of `ai.onnx.ml` that has one input and treats each row separately.
pub fn row_wise(op_type: &str) -> Option<Parser> {
    Some(match op_type {
        "TreeEnsembleClassifier" | "TreeEnsembleRegressor" | "TreeEnsemble" => |node| {
            let trees = TreeEnsemble::parse(node)?;
            Ok(Box::new(move |operands| trees.eval(operands.get(0)?)))
        },
        "LinearClassifier" | "LinearRegressor" => linear::model,
        "SVMClassifier" if HAS_RARE_OPERATORS => svm::classifier,
        "SVMRegressor" if HAS_RARE_OPERATORS => svm::regressor,
        "Scaler" => encoders::scaler,
        "Imputer" => encoders::imputer,
        "LabelEncoder" | "CategoryMapper" => encoders::label_encoder,
        "OneHotEncoder" => encoders::one_hot_encoder,
        "Binarizer" => |node| Ok(bound(node, |it| Ok(vec![elementwise::binarizer(it)?]))),
        "Normalizer" => |node| Ok(bound(node, |it| Ok(vec![reduce::normalizer(it)?]))),
        // `ZipMap` would build maps from label to probability; pass the probabilities through instead, in label order.
        "ZipMap" => |_| Ok(Box::new(|operands| Ok(vec![operands.get(0)?.clone()]))),
        _ => return None,
    })
}

fn function(op_type: &str) -> Option<Function> {
    Some(match op_type {
        "Identity" | "Dropout" => |operands| operands.get(0).cloned(),
        "Cast" | "CastLike" => elementwise::cast,
        "Clip" => elementwise::clip,
        "Where" => elementwise::choose,
        "BatchNormalization" => elementwise::batch_normalization,
        "MatMul" => linear::matrix_product,
        "Gemm" => linear::gemm,
        "ArgMax" | "ArgMin" => reduce::position_of_extreme,
        "Softmax" | "LogSoftmax" => reduce::softmax,
        "CumSum" => reduce::cumulative_sum,
        "LpNormalization" => reduce::lp_normalization,
        "LayerNormalization" => reduce::layer_normalization,
        "Constant" => layout::constant,
        "ConstantOfShape" => layout::constant_of_shape,
        "Shape" => layout::shape,
        "Reshape" => layout::reshape,
        "Flatten" => layout::flatten,
        "Squeeze" => layout::squeeze,
        "Unsqueeze" => layout::unsqueeze,
        "Transpose" => layout::transpose,
        "Expand" => layout::expand,
        "Slice" => layout::slice,
        "GatherElements" => layout::gather_elements,
        "ArrayFeatureExtractor" => layout::array_feature_extractor,
        "Concat" => |it| concat(&it.all(), it.axis(1)?),
        "Gather" => |it| gather(it.get(0)?, it.axis(0)?, it.get(1)?),
        _ if elementwise::unary_function(op_type).is_some() => elementwise::unary,
        _ if elementwise::binary_function(op_type).is_some() => elementwise::binary,
        _ if reduce::reduction(op_type).is_some() => reduce::reduce,
        _ => return None,
    })
}

fn function_of_many_outputs(op_type: &str) -> Option<FunctionOfManyOutputs> {
    match op_type {
        "TopK" => Some(reduce::top_k),
        "Split" => Some(layout::split),
        _ => None,
    }
}

/// Whether the node's operator is implemented here, in the variant that the node uses.
pub fn is_implemented(node: &OnnxNode) -> bool {
    let op_type = node.op_type.as_str();
    let is_known_variant = match op_type {
        "Cast" => !matches!(TensorElementType::of(node.int("to").unwrap_or(0) as i32), TensorElementType::Other(_)),
        "Constant" | "ConstantOfShape" => node.attribute.iter().filter_map(|it| it.t.as_deref()).all(Tensor::decodes),
        "BatchNormalization" => !node.flag("training_mode") && node.output.len() == 1,
        // Before opset 7, arithmetic could broadcast at an `axis`.
        _ => node.int("broadcast").is_none() || node.int("axis").is_none(),
    };
    let is_known =
        row_wise(op_type).is_some() || function(op_type).is_some() || function_of_many_outputs(op_type).is_some();
    node.is_standard() && is_known && is_known_variant
}

/// Parses a node whose operator [`is_implemented`].
pub fn parse(node: &OnnxNode) -> OperatorResult<Operator> {
    if let Some(parse) = row_wise(&node.op_type) {
        return parse(node);
    }
    if let Some(function) = function(&node.op_type) {
        return Ok(bound(node, move |operands| Ok(vec![function(operands)?])));
    }
    Ok(bound(node, function_of_many_outputs(&node.op_type).ok_or("is not supported")?))
}

/// Makes an operator of a function that reads the attributes of `node` from its operands.
fn bound(
    node: &OnnxNode,
    function: impl Fn(&Operands) -> OperatorResult<Vec<Tensor>> + Send + Sync + 'static,
) -> Operator {
    let node = node.clone();
    Box::new(move |operands| function(&Operands { node: &node, ..*operands }))
}
