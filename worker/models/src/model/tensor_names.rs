//! Renames the tensors of a backbone that have the name of a patch memory's output. PyTorch often names the input `x`.

use super::wire;
use prost::encoding::encode_varint;
use std::ops::Range;

const RESERVED: [&str; 3] = ["score", "x", "y"];

/// The deepest nesting of messages. A subgraph takes three levels.
const DEPTH_MAX: usize = 96;

/// The parts of an ONNX file that contain the names of tensors.
#[derive(Clone, Copy)]
enum OnnxPart {
    Model,
    Graph,
    Node,
    Attribute,
    Tensor,
    ValueInfo,
    Name,
}

impl OnnxPart {
    fn find_field(self, number: u64) -> Option<OnnxPart> {
        use OnnxPart::*;

        match (self, number) {
            (Model, 7) | (Attribute, 6 | 11) => Some(Graph),
            (Graph, 1) => Some(Node),
            (Graph, 5) => Some(Tensor),
            (Graph, 11..=13) => Some(ValueInfo),
            (Node, 5) => Some(Attribute),
            (Node, 1 | 2) | (Tensor, 8) | (ValueInfo, 1) => Some(Name),
            _ => None,
        }
    }
}

pub fn rename_reserved_tensors(file: &[u8]) -> Result<Vec<u8>, String> {
    rewrite_part(file, 0..file.len(), OnnxPart::Model, 0)
}

fn rewrite_part(file: &[u8], mut rest: Range<usize>, part: OnnxPart, depth: usize) -> Result<Vec<u8>, String> {
    if depth > DEPTH_MAX {
        return Err(format!("has subgraphs in more than {} levels", DEPTH_MAX / 3));
    }
    if let OnnxPart::Name = part {
        let name = &file[rest];
        let is_reserved = RESERVED.iter().any(|reserved| reserved.as_bytes() == name);
        return Ok(if is_reserved { [b"patch_memory/backbone_", name].concat() } else { name.to_vec() });
    }

    let mut written = Vec::new();
    loop {
        let start = rest.start;
        let Some(field) = wire::next_field(file, &mut rest)? else { return Ok(written) };

        if let Some((inner, content)) = part.find_field(field.number).zip(field.content) {
            let content = rewrite_part(file, content, inner, depth + 1)?;
            encode_varint(field.number << 3 | 2, &mut written);
            encode_varint(content.len() as u64, &mut written);
            written.extend(content);
        } else {
            written.extend_from_slice(&file[start..rest.start]);
        }
    }
}
