//! Checks a large ONNX file before it is decoded. Loading a model takes several times the memory of its file, which a file
//! that is going to be rejected should not take.
//!
//! The checks run on the file's outline: a copy without the values of large tensors and lists. They find damaged constants,
//! unsupported operators, undefined tensors and, with tract, shapes that do not fit. Faults in the values show only later.

use super::graph_input::port;
use super::interpreter::GraphInterpreter;
use super::onnx::{OnnxGraph, OnnxInitializer, OnnxModel, raw_length};
use super::support::refuse;
use super::tensor::check_rank;
use super::wire::{self, MESSAGE_BYTES, OnnxMessageType, STRING_BYTES, TOO_MANY_PARTS, WireField};
use ef_proto::features::CLUSTER;
use prost::Message;
use prost::encoding::encode_varint;
use std::collections::HashSet;
use std::ops::Range;

/// A smaller file is decoded at once.
const LARGE_FILE_BYTES: usize = 8 << 20;

/// The outline has the values of tensors and attributes up to this size, which shapes may depend on.
const SMALL_MESSAGE_BYTES: usize = 1 << 10;

/// The outline lacks longer fields, such as documentation.
const FIELD_BYTES_MAX: usize = 64 << 10;

/// The most memory that the decoded outline may take.
const OUTLINE_BYTES_MAX: usize = 128 << 20;

/// The field `raw_data` of ONNX's `TensorProto`.
const RAW_DATA: u64 = 9;

/// The error for a file that protobuf cannot decode.
pub const DAMAGED: &str = "is not an ONNX model: it has another format, or is damaged or incomplete";

/// Checks that `file` can be decoded, and checks its outline if it is large. A lean runtime omits the latter to save space.
pub fn check(file: &[u8]) -> Result<(), String> {
    wire::check(file).map_err(not_onnx)?;
    if CLUSTER && file.len() >= LARGE_FILE_BYTES { check_outline(file) } else { Ok(()) }
}

/// Checks the outline of a file of any size. `file` has passed [`wire::check`], which bounds the recursion.
pub fn check_outline(file: &[u8]) -> Result<(), String> {
    let mut writer = OutlineWriter {
        file,
        outline_bytes_left: OUTLINE_BYTES_MAX,
        list_bytes_left: wire::decoded_bytes_max(file),
        has_all_attributes: true,
    };

    let model = OnnxModel::decode(&writer.message(OnnxMessageType::Model, 0..file.len())?[..]).map_err(|_| DAMAGED)?;
    let graph = model.graph.as_ref().ok_or(DAMAGED)?;
    refuse(graph)?;
    graph.input.iter().try_for_each(|input| port(input).map(drop))?;
    check_names(graph)?;

    let unsupported = GraphInterpreter::unsupported(graph);
    #[cfg(feature = "onnx")]
    super::tract::check_outline(model, unsupported.is_some(), writer.has_all_attributes)?;
    #[cfg(not(feature = "onnx"))]
    if let Some(what) = unsupported {
        return Err(crate::error::Error::not_built(&what).message);
    }
    Ok(())
}

pub fn not_onnx(why: impl std::fmt::Display) -> String {
    format!("is not an ONNX model: {why}")
}

/// Checks that the graph defines each tensor that a node reads, or that is an output.
fn check_names(graph: &OnnxGraph) -> Result<(), String> {
    let given = graph.input.iter().map(|it| &it.name).chain(graph.initializer.iter().map(|it| &it.name));
    let known: HashSet<&String> = given.chain(graph.node.iter().flat_map(|node| &node.output)).collect();
    for node in &graph.node {
        if let Some(name) = node.input.iter().find(|name| !name.is_empty() && !known.contains(name)) {
            return Err(format!("{} reads `{name}`, which no node before it writes", node.shown()));
        }
    }
    match graph.output.iter().find(|output| !known.contains(&output.name)) {
        Some(output) => Err(format!("has no node that writes its output `{}`", output.name)),
        None => Ok(()),
    }
}

/// How protobuf encodes the values of a list.
#[derive(Clone, Copy)]
enum ListEncoding {
    /// Floats of this many bytes.
    Fixed(usize),
    /// Integers of varying length, which take this many bytes when decoded.
    Varint(usize),
    Strings,
}

impl ListEncoding {
    /// The encoding of the field `number`, if it lists the values of a tensor or an attribute.
    fn of(message: OnnxMessageType, number: u64) -> Option<ListEncoding> {
        use OnnxMessageType::{Attribute, Tensor};
        Some(match (message, number) {
            (Tensor, 4) | (Attribute, 7) => ListEncoding::Fixed(4),
            (Tensor, 10) => ListEncoding::Fixed(8),
            (Tensor, 5) => ListEncoding::Varint(4),
            (Tensor, 7 | 11) | (Attribute, 8) => ListEncoding::Varint(8),
            (Tensor, 6) | (Attribute, 9) => ListEncoding::Strings,
            _ => return None,
        })
    }

    /// The number of values in a field, which is either one value or a packed list, and the memory of each decoded number.
    fn measure(self, file: &[u8], field: WireField) -> (usize, usize) {
        match (self, field.content) {
            (ListEncoding::Strings, _) => (1, 0),
            (ListEncoding::Fixed(bytes) | ListEncoding::Varint(bytes), None) => (1, bytes),
            (ListEncoding::Fixed(bytes), Some(packed)) => (packed.len() / bytes, bytes),
            (ListEncoding::Varint(bytes), Some(packed)) => {
                (file[packed].iter().filter(|it| **it < 0x80).count(), bytes)
            }
        }
    }
}

struct OutlineWriter<'a> {
    file: &'a [u8],
    outline_bytes_left: usize,
    /// The memory left for the omitted lists of numbers. A small integer takes one byte in the file, and eight in memory.
    list_bytes_left: usize,
    has_all_attributes: bool,
}

impl OutlineWriter<'_> {
    /// Returns the encoded outline of the message in `file[rest]`.
    fn message(&mut self, message: OnnxMessageType, mut rest: Range<usize>) -> Result<Vec<u8>, String> {
        let file = self.file;
        let is_large = rest.len() > SMALL_MESSAGE_BYTES;
        let mut start = rest.start;
        let mut outline = Vec::new();
        let mut listed = 0;
        let mut raw_bytes = 0;
        self.has_all_attributes &= !(is_large && message == OnnxMessageType::Attribute);

        while let Some(field) = wire::next_field(file, &mut rest)? {
            let encoded = std::mem::replace(&mut start, rest.start)..rest.start;
            if let Some(encoding) = ListEncoding::of(message, field.number).filter(|_| is_large) {
                let (count, bytes) = encoding.measure(file, field);
                take(&mut self.list_bytes_left, count * bytes)?;
                listed += count;
            } else if is_large && (message, field.number) == (OnnxMessageType::Tensor, RAW_DATA) {
                raw_bytes = field.content.map_or(0, |content| content.len());
            } else if let (Some(child), Some(content)) = (message.child(field.number), field.content) {
                take(&mut self.outline_bytes_left, MESSAGE_BYTES)?;
                let child = self.message(child, content)?;
                outline.extend_from_slice(&file[encoded.start..field.after_key]);
                encode_varint(child.len() as u64, &mut outline);
                outline.extend(child);
            } else if encoded.len() <= FIELD_BYTES_MAX {
                // The field is held twice, encoded and decoded.
                take(&mut self.outline_bytes_left, STRING_BYTES + 2 * encoded.len())?;
                outline.extend_from_slice(&file[encoded]);
            }
        }

        if is_large && message == OnnxMessageType::Tensor {
            check_length(&OnnxInitializer::decode(&outline[..]).map_err(|_| DAMAGED)?, listed, raw_bytes)?;
        }
        Ok(outline)
    }
}

fn take(bytes_left: &mut usize, bytes: usize) -> Result<(), String> {
    *bytes_left = bytes_left.checked_sub(bytes).ok_or_else(|| not_onnx(TOO_MANY_PARTS))?;
    Ok(())
}

/// Checks that the omitted values of a constant, `listed` ones or `raw_bytes`, fit its type and shape.
fn check_length(constant: &OnnxInitializer, listed: usize, raw_bytes: usize) -> Result<(), String> {
    let OnnxInitializer { name, data_type, dims, .. } = constant;
    check_rank(dims.len()).map_err(|error| format!("has the constant `{name}`, which {error}"))?;
    // The types above 13 include complex numbers and types of less than a byte, whose lists have other lengths.
    if raw_bytes == 0 && *data_type <= 13 && constant.data_location == 0 && listed != constant.declared_values() {
        return Err(format!("has the constant `{name}` with {listed} values for the shape {dims:?}"));
    }
    if raw_bytes > 0 && raw_length(*data_type, dims) != Some(raw_bytes as u64) {
        return Err(format!(
            "has the constant `{name}` with {raw_bytes} bytes, which do not fit its type and shape {dims:?}"
        ));
    }
    Ok(())
}
