//! Rewrites an image model's file for a device: its input becomes a fixed number of images as bytes, and the conversion to what
//! the graph expects becomes its first nodes. That leaves a quarter of the bytes to copy, and no work per value for the CPU.

use super::ImageInput;
use crate::model::onnx::{
    OnnxAttribute, OnnxDimension, OnnxGraph, OnnxInitializer, OnnxNode, OnnxShape, OnnxType, OnnxValueInfo, TensorType,
};
use crate::model::runtime::providers::ADDED_NODES;
use crate::model::tensor::{INT8, UINT8};
use crate::model::wire;
use ef_proto::model_steps::ImageSteps;
use ef_vision::InputGeometry;
use prost::Message;
use prost::encoding::encode_varint;

/// Field numbers of ONNX's `ModelProto.graph` and `GraphProto.input`, and its numbers for types.
const GRAPH: u64 = 7;
const INPUT: u64 = 11;
const FLOAT: i32 = 1;
const INT_ATTRIBUTE: i32 = 2;
const TENSOR_ATTRIBUTE: i32 = 4;
const INTS_ATTRIBUTE: i32 = 7;

/// Returns the file with the input `[rows, height, width, channels]` of bytes. The inputs keep their order.
pub fn build_device_file(file: &[u8], input: &ImageInput<'_>, rows: usize) -> Result<Vec<u8>, String> {
    let mut written = Vec::new();
    let mut graph = Vec::new();
    let mut nodes = Vec::new();

    // The bytes are copied, because decoding would drop the fields that EdgeFlow does not read.
    let mut rest = 0..file.len();
    while let (start, Some(field)) = (rest.start, wire::next_field(file, &mut rest)?) {
        let (GRAPH, Some(mut inner)) = (field.number, field.content) else {
            written.extend_from_slice(&file[start..rest.start]);
            continue;
        };
        while let (start, Some(field)) = (inner.start, wire::next_field(file, &mut inner)?) {
            let port =
                field.content.filter(|_| field.number == INPUT).and_then(|at| OnnxValueInfo::decode(&file[at]).ok());
            let replacement = match port.and_then(|port| Some((port.r#type?.tensor?.elem_type, port.name))) {
                Some((element, name)) if name == input.port.name => {
                    let InputGeometry { width, height, channels, .. } = input.geometry;
                    nodes = build_conversion(input, element);
                    declare_input(name_added("bytes"), UINT8, &[rows, height, width, channels])
                }
                Some((element, name)) if let Some(mask) = input.mask.filter(|_| name.contains("pixel_mask")) => {
                    let [height, width] = mask.resolve_shape(input.geometry);
                    declare_input(name, element, &[rows, height, width])
                }
                _ => {
                    graph.extend_from_slice(&file[start..inner.start]);
                    continue;
                }
            };
            graph.extend(OnnxGraph { input: vec![replacement], ..Default::default() }.encode_to_vec());
        }
    }

    let nodes = OnnxGraph { node: nodes, ..Default::default() }.encode_to_vec();
    encode_varint(GRAPH << 3 | 2, &mut written);
    encode_varint((nodes.len() + graph.len()) as u64, &mut written);
    Ok([written, nodes, graph].concat())
}

/// The nodes that compute `(byte * scale - mean) / std` as the graph's `element` type, with operators that are the same in all
/// opsets since 7.
fn build_conversion(input: &ImageInput<'_>, element: i32) -> Vec<OnnxNode> {
    let ImageSteps { scale, mean, std, .. } = input.steps;
    let (scale, mean, std) = match input.port.kind.is_float() {
        true => (scale, mean, std),
        // A quantized graph has the scaling built in.
        false => (1.0, [if element == INT8 { 128.0 } else { 0.0 }; 3], [1.0; 3]),
    };

    let channels = input.geometry.channels;
    let mut nodes = Vec::new();
    let mut steps = vec![("Cast", None, vec![build_cast_attribute(FLOAT)])];
    for (op_type, name, values, neutral) in
        [("Mul", "scale", [scale; 3], 1.0), ("Sub", "mean", mean, 0.0), ("Div", "std", std, 1.0)]
    {
        if values != [neutral; 3] {
            nodes.push(build_constant(name, &values[..channels]));
            steps.push((op_type, Some(name_added(name)), Vec::new()));
        }
    }
    steps.push(("Cast", None, vec![build_cast_attribute(element)]));
    if input.geometry.is_planar {
        let perm =
            OnnxAttribute { name: "perm".into(), ints: vec![0, 3, 1, 2], r#type: INTS_ATTRIBUTE, ..Default::default() };
        steps.push(("Transpose", None, vec![perm]));
    }

    let last = steps.len() - 1;
    let mut previous = name_added("bytes");
    for (at, (op_type, operand, attribute)) in steps.into_iter().enumerate() {
        let name = name_added(&format!("step{at}"));
        let output = if at == last { input.port.name.clone() } else { name.clone() };
        let input = [std::mem::replace(&mut previous, output.clone())].into_iter().chain(operand).collect();
        nodes.push(OnnxNode {
            name,
            op_type: op_type.into(),
            input,
            output: vec![output],
            attribute,
            ..Default::default()
        });
    }
    nodes
}

fn name_added(name: &str) -> String {
    format!("{ADDED_NODES}{name}")
}

fn build_cast_attribute(element: i32) -> OnnxAttribute {
    OnnxAttribute { name: "to".into(), i: element.into(), r#type: INT_ATTRIBUTE, ..Default::default() }
}

/// A node rather than an initializer, which old files would also have to list as an input.
fn build_constant(name: &str, values: &[f32]) -> OnnxNode {
    let dims = vec![values.len() as i64];
    let tensor = OnnxInitializer { dims, data_type: FLOAT, float_data: values.into(), ..Default::default() };
    let value =
        OnnxAttribute { name: "value".into(), t: Some(tensor.into()), r#type: TENSOR_ATTRIBUTE, ..Default::default() };
    OnnxNode {
        name: name_added(name),
        op_type: "Constant".into(),
        output: vec![name_added(name)],
        attribute: vec![value],
        ..Default::default()
    }
}

fn declare_input(name: String, elem_type: i32, shape: &[usize]) -> OnnxValueInfo {
    let dim = shape.iter().map(|length| OnnxDimension { value: Some(*length as i64), name: None }).collect();
    OnnxValueInfo {
        name,
        r#type: Some(OnnxType { tensor: Some(TensorType { elem_type, shape: Some(OnnxShape { dim }) }) }),
    }
}
