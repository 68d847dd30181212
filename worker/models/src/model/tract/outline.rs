//! Checks the outline of a large file with tract, whose analysis needs the shapes of the weights but not their values.

use super::memory::{self, ShapeFault};
use super::{TractEngine, caught, register};
use crate::model::graph_input::{ModelGraphInput, port};
use crate::model::onnx::{OnnxDimension, OnnxInitializer, OnnxModel, OnnxShape, OnnxType, OnnxValueInfo, TensorType};
use prost::Message;
use std::collections::HashSet;

/// Checks the operators and shapes of the outline `model`. `needs_tract`: the interpreter cannot run the graph.
pub fn check_outline(mut model: OnnxModel, needs_tract: bool, has_all_attributes: bool) -> Result<(), String> {
    let Some(graph) = &mut model.graph else { return Ok(()) };
    if let Err(error) = register(graph, &mut tract_onnx::onnx()) {
        return if needs_tract { Err(error) } else { Ok(()) };
    }

    let constants: HashSet<String> = graph.initializer.iter().map(|constant| constant.name.clone()).collect();
    graph.input.retain(|input| !constants.contains(&input.name));
    let known = |input| {
        let ModelGraphInput { declared: kind, shape, .. } = port(input).ok()?;
        let dims = shape?.into_iter().enumerate().map(|(axis, dim)| dim.or((axis == 0).then_some(1)));
        Some((kind, dims.collect::<Option<Vec<usize>>>()?))
    };
    let inputs: Option<Vec<_>> = graph.input.iter().map(known).collect();

    // tract evaluates the constants of a subgraph without a limit.
    let has_subgraph = graph.node.iter().flat_map(|node| &node.attribute).any(|attribute| attribute.g.is_some());
    let Some(inputs) = inputs.filter(|_| has_all_attributes && !has_subgraph) else { return Ok(()) };

    // The constants whose values the outline lacks become inputs.
    let omitted = graph.initializer.extract_if(.., |constant| constant.declared_values() > 0 && !has_values(constant));
    graph.input.extend(omitted.map(as_input));
    let weight_inputs = graph.input.len() - inputs.len();
    let encoded = model.encode_to_vec();
    let engine = TractEngine::new(&encoded, &model.graph.unwrap_or_default())?;
    let parsed = engine.parse(inputs.iter().map(|(kind, shape)| (*kind, &shape[..])));
    let checked = parsed.and_then(|model| caught(|| Ok(memory::check(model, weight_inputs))));
    checked.unwrap_or_else(|error| Err(ShapeFault::Misfit(error))).map_err(|fault| engine.nodes.explain_fault(fault))
}

fn has_values(constant: &OnnxInitializer) -> bool {
    let OnnxInitializer { float_data, int32_data, string_data, int64_data, raw_data, double_data, .. } = constant;
    [float_data.len(), int32_data.len(), string_data.len(), int64_data.len(), raw_data.len(), double_data.len()]
        != [0; 6]
}

fn as_input(constant: OnnxInitializer) -> OnnxValueInfo {
    let dim = constant.dims.iter().map(|dim| OnnxDimension { value: Some(*dim), name: None }).collect();
    let tensor = Some(TensorType { elem_type: constant.data_type, shape: Some(OnnxShape { dim }) });
    OnnxValueInfo { name: constant.name, r#type: Some(OnnxType { tensor }) }
}
