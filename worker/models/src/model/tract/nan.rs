//! Keeps NaN in tract. Many of its kernels clamp or compare their input, which turns NaN into an ordinary number, so a broken
//! sensor would get a confident score. After each such node, a [`KeepNan`] node puts the NaN back. A quantized
//! network computes in integers, so its NaN is put back at the graph's outputs.
//!
//! These nodes keep tract from fusing an activation into the layer before it, so [`for_ordinary_inputs`] removes them again.

use super::nan_origin::{NanOrigin, NanOrigins};
use std::collections::{BTreeSet, HashMap, HashSet};
use tract_onnx::model::ParsingContext;
use tract_onnx::pb::{AttributeProto, GraphProto, ModelProto, NodeProto};
use tract_onnx::prelude::*;
use tract_onnx::tract_hir::internal::*;

const OPERATOR: &str = "EdgeFlowKeepNan";

/// The most corrections for a quantized network, which needs one for each pair of an output and a quantized input.
const QUANTIZED_CORRECTIONS_MAX: usize = 1 << 12;

/// Inserts the corrections into the graph, and registers their operator.
pub fn keep(model: &mut ModelProto, onnx: &mut tract_onnx::Onnx) -> Result<(), String> {
    onnx.op_register.insert(OPERATOR, build);
    let Some(graph) = &mut model.graph else { return Ok(()) };
    let origins = NanOrigins::new(graph);
    let last = correct_quantized_outputs(graph, &origins)?;

    for mut node in std::mem::take(&mut graph.node) {
        if node.name.is_empty() {
            node.name = node.output.first().cloned().unwrap_or_default();
        }

        let mut added = Vec::new();
        let first_input = node.input.first().cloned().unwrap_or_default();
        if matches!(node.op_type.as_str(), "ReduceMax" | "ReduceMin") {
            // The sum of the magnitudes has the same shape as the result, and is NaN exactly where the result should be.
            let name = format!("{}.nan", node.name);
            added.push(NodeProto { op_type: "ReduceL1".into(), output: vec![name.clone()], name, ..node.clone() });
        }

        let sources = match added.first() {
            Some(sum) => vec![(sum.name.clone(), 0, None)],
            None => sources(&node),
        };

        for (source, output, axes) in sources {
            let Some(output) = node.output.get_mut(output).filter(|name| !name.is_empty() && !source.is_empty()) else {
                continue;
            };
            let raw = format!("{output}.before-nan");
            // The sum that stands in for a reduction's input has that input's origin.
            let origin = origins.of(if node.op_type.starts_with("Reduce") { &first_input } else { &source });
            // A further correction of the same output renames it again, and so runs before this one.
            let tensors = [source, raw.clone(), std::mem::replace(output, raw)];
            added.push(correction(format!("{}.nan{}", node.name, added.len()), tensors, axes, origin));
        }

        graph.node.push(node);
        graph.node.extend(added);
    }

    graph.node.extend(last);
    Ok(())
}

/// A [`KeepNan`] node that copies the NaN of `source` into `result`, and writes `output`.
fn correction(
    name: String,
    [source, result, output]: [String; 3],
    axes: Option<[i64; 2]>,
    origin: NanOrigin,
) -> NodeProto {
    let ints = axes.into_iter().flatten().collect();
    let i = i64::from(origin == NanOrigin::Graph);
    NodeProto {
        op_type: OPERATOR.into(),
        name,
        input: vec![source, result],
        output: vec![output],
        attribute: vec![
            AttributeProto { name: "axes".into(), ints, ..AttributeProto::default() },
            AttributeProto { name: "is_always_needed".into(), i, ..AttributeProto::default() },
        ],
        ..NodeProto::default()
    }
}

/// Renames the graph's outputs that depend on a `QuantizeLinear`, and returns the nodes that write them: a row is NaN if one
/// of its values was NaN before it was quantized.
fn correct_quantized_outputs(graph: &mut GraphProto, origins: &NanOrigins) -> Result<Vec<NodeProto>, String> {
    // For a tensor whose values were only rearranged, the original, in which the first axis is more likely the row.
    let mut originals: HashMap<&String, &String> = HashMap::new();
    let mut sources = BTreeSet::new();
    let mut dependents = HashSet::new();

    for node in &graph.node {
        let ([input, ..], [output, ..]) = (&node.input[..], &node.output[..]) else { continue };
        let original = originals.get(input).copied().unwrap_or(input);
        let loses_nan = node.op_type == "QuantizeLinear" && origins.of(input) != NanOrigin::Nowhere;
        if matches!(node.op_type.as_str(), "Transpose" | "Reshape" | "Flatten" | "Squeeze" | "Unsqueeze" | "Identity") {
            originals.insert(output, original);
        }
        sources.extend(loses_nan.then_some(original));
        if loses_nan || node.input.iter().any(|name| dependents.contains(name)) {
            dependents.extend(node.output.iter().filter(|name| !name.is_empty()));
        }
    }

    if sources.len() * graph.output.len() > QUANTIZED_CORRECTIONS_MAX {
        return Err("has too many quantized inputs and outputs; export it with one input matrix".into());
    }

    let mut added = Vec::new();
    for output in graph.output.iter_mut().filter(|output| dependents.contains(&output.name)) {
        let label = output.name.clone();
        for source in &sources {
            let name = format!("{label}.quantized-nan{}", added.len());
            let tensors = [(*source).clone(), std::mem::replace(&mut output.name, name.clone()), name.clone()];
            added.push(correction(name, tensors, Some([0, 0]), origins.of(source)));
        }
    }
    Ok(added)
}

/// Returns the model without the corrections that ordinary inputs do not need. None if it has no such correction.
pub fn for_ordinary_inputs(model: &TypedModel) -> TractResult<Option<TypedModel>> {
    let is_optional = |node: &&TypedNode| node.op_as::<KeepNan>().is_some_and(|keep| !keep.is_always_needed);
    let optional: Vec<usize> = model.nodes.iter().filter(is_optional).map(|node| node.id).collect();
    if optional.is_empty() {
        return Ok(None);
    }

    let mut model = model.clone();
    for id in optional {
        let mut patch = TypedModelPatch::default();
        let result = patch.tap_model(&model, model.node(id).inputs[1])?;
        patch.shunt_outside(&model, id.into(), result)?;
        patch.apply(&mut model)?;
    }
    model.into_compact().map(Some)
}

/// Lists a node's inputs whose NaN it may lose, each with the output to correct, and with the [`KeepNan::axes`].
fn sources(node: &NodeProto) -> Vec<(String, usize, Option<[i64; 2]>)> {
    let source = |input: usize, output, axes| (node.input.get(input).cloned().unwrap_or_default(), output, axes);
    match node.op_type.as_str() {
        "Sigmoid" | "Tanh" | "Softmax" | "LogSoftmax" | "Softplus" | "Mish" | "Erf" | "Gelu" | "HardSigmoid"
        | "HardSwish" | "Clip" | "Sign" | "Relu" | "LeakyRelu" | "Elu" | "Selu" | "Celu" | "Swish" => {
            vec![source(0, 0, None)]
        }
        "Max" | "Min" => (0..node.input.len()).map(|input| source(input, 0, None)).collect(),
        "MaxPool" | "GlobalMaxPool" => vec![source(0, 0, Some([0, 0]))],
        // The second output is the scale of all quantized values.
        "DynamicQuantizeLinear" => vec![source(0, 1, None)],
        "LSTM" | "GRU" | "RNN" => {
            let is_batch_first = node.attribute.iter().any(|attribute| attribute.name == "layout" && attribute.i == 1);
            let axes = |output| Some(if is_batch_first { [0, 0] } else { [1, if output == 0 { 2 } else { 1 }] });
            // The sequence and the initial state.
            [0, 5].into_iter().flat_map(|input| (0..3).map(move |output| source(input, output, axes(output)))).collect()
        }
        _ => Vec::new(),
    }
}

fn build(_: &ParsingContext, node: &NodeProto) -> TractResult<(Box<dyn InferenceOp>, Vec<String>)> {
    let axes =
        node.attribute.first().and_then(|axes| axes.ints.first_chunk()).map(|axes| axes.map(|axis| axis as usize));
    let is_always_needed = node.attribute.get(1).is_none_or(|flag| flag.i != 0);
    Ok((expand(KeepNan { axes, is_always_needed }), vec![]))
}

/// Returns its second input, with NaN wherever its first input has NaN.
#[derive(Clone, Debug, PartialEq, Eq)]
struct KeepNan {
    /// The row axis of each input: a NaN anywhere in a row makes that whole row NaN. Without axes, values correspond by
    /// position, and a scalar corresponds to all.
    axes: Option<[usize; 2]>,
    /// The graph can compute a NaN in the first input even from ordinary inputs.
    is_always_needed: bool,
}

/// For each value of a result of this `shape`, whether the same row of the source has a NaN.
fn nan_rows(source: &[f32], source_shape: &[usize], shape: &[usize], [from, to]: [usize; 2]) -> Vec<bool> {
    let count = shape.iter().product();
    let rows = shape.get(to).copied().unwrap_or(1);
    let is_row_axis = |axis: &usize| source_shape.get(*axis) == Some(&rows);
    if let Some(from) = [from].into_iter().chain(0..source_shape.len()).find(is_row_axis).filter(|_| rows > 1) {
        let mut has_nan = vec![false; rows];
        source.iter().enumerate().for_each(|(at, it)| has_nan[index_along(source_shape, from, at)] |= it.is_nan());
        return (0..count).map(|at| has_nan[index_along(shape, to, at)]).collect();
    }

    // There is one row, or the graph has merged the row axis with the next one, so that each row's values are adjacent.
    let leading = source_shape.first().copied().unwrap_or(1);
    let rows = (1..=rows).rfind(|it| to == 0 && rows.is_multiple_of(*it) && leading.is_multiple_of(*it)).unwrap_or(1);
    let has_nan = source.chunks(source.len() / rows).map(|row| row.iter().any(|value| value.is_nan()));
    has_nan.flat_map(|has_nan| std::iter::repeat_n(has_nan, count / rows)).collect()
}

/// The index, along `axis`, of the value at the position `at` in a tensor of this shape.
fn index_along(shape: &[usize], axis: usize, at: usize) -> usize {
    at / shape[axis + 1..].iter().product::<usize>() % shape[axis]
}

impl EvalOp for KeepNan {
    op_out_of_plan!();

    fn eval(&self, _ctx: &EvalContext, inputs: TVec<TValue>) -> TractResult<TVec<TValue>> {
        let (source, result) = args_2!(inputs);
        if !source.datum_type().is_float() || !result.datum_type().is_float() {
            return Ok(tvec!(result));
        }

        let floats = source.cast_to::<f32>()?;
        let view = floats.try_as_plain_ram()?;
        let values = view.as_slice::<f32>()?;

        // Unlike `any`, this does not stop early, and so is vectorized.
        if !values.iter().fold(false, |found, value| found | value.is_nan()) {
            return Ok(tvec!(result));
        }

        let is_nan: Vec<bool> = match self.axes {
            Some(axes) => nan_rows(values, source.shape(), result.shape(), axes),
            None if result.len() == 1 => vec![true],
            None => {
                let spread = floats.broadcast_to_shape(result.shape())?;
                spread.try_as_plain_ram()?.as_slice::<f32>()?.iter().map(|value| value.is_nan()).collect()
            }
        };

        let wide = result.cast_to::<f64>()?;
        let view = wide.try_as_plain_ram()?;
        let kept =
            view.as_slice::<f64>()?.iter().zip(is_nan).map(|(value, is_nan)| if is_nan { f64::NAN } else { *value });
        let kept = tensor1(&kept.collect::<Vec<f64>>()).into_shape(result.shape())?;
        Ok(tvec!(kept.cast_to_dt(result.datum_type())?.into_owned().into_tvalue()))
    }
}

impl Expansion for KeepNan {
    fn name(&self) -> StaticName {
        OPERATOR.into()
    }

    fn rules<'r, 'p: 'r, 's: 'r>(
        &'s self,
        s: &mut Solver<'r>,
        inputs: &'p [TensorProxy],
        outputs: &'p [TensorProxy],
    ) -> InferenceResult {
        check_input_arity(inputs, 2)?;
        s.equals(&outputs[0].datum_type, &inputs[1].datum_type)?;
        s.equals(&outputs[0].shape, &inputs[1].shape)
    }

    fn wire(&self, prefix: &str, model: &mut TypedModel, inputs: &[OutletId]) -> TractResult<TVec<OutletId>> {
        // Integers have no NaN, and tract must be able to compute shapes from them.
        if !model.outlet_fact(inputs[1])?.datum_type.is_float() {
            return Ok(tvec!(inputs[1]));
        }
        model.wire_node(prefix, self.clone(), inputs)
    }
}

impl Op for KeepNan {
    fn name(&self) -> StaticName {
        OPERATOR.into()
    }

    op_as_typed_op!();
}

impl TypedOp for KeepNan {
    fn output_facts(&self, inputs: &[&TypedFact]) -> TractResult<TVec<TypedFact>> {
        Ok(tvec!(inputs[1].datum_type.fact(inputs[1].shape.iter())))
    }

    as_op!();
}
