//! Walks the protobuf encoding of an ONNX file without decoding it: to bound the memory that decoding would take, and
//! to edit a file while keeping the fields that `onnx` does not declare.

use std::ops::Range;

/// The deepest nesting of messages. A subgraph adds three levels.
const DEPTH_MAX: usize = 64;

/// The approximate memory of a decoded message and of a decoded string. Either may take only two bytes in a file.
pub const MESSAGE_BYTES: usize = 256;
pub const STRING_BYTES: usize = 32;

/// The error for a file that would take too much memory to decode.
pub const TOO_MANY_PARTS: &str = "it has too many parts (protobuf messages and strings) for a file of its size";

/// The memory for the messages and strings of a file is limited to this much plus `DECODED_FILES` times the file size.
const DECODED_BYTES: usize = 64 << 20;
const DECODED_FILES: usize = 3;

/// The message types of `onnx.proto`, as far as they contain other messages or lists of strings.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum OnnxMessageType {
    Model,
    Function,
    Training,
    Graph,
    Node,
    Attribute,
    Tensor,
    SparseTensor,
    ValueInfo,
    Type,
    TensorType,
    Shape,
    Annotation,
    /// A message that contains no list.
    Other,
}

impl OnnxMessageType {
    /// The type of the message in field `number`. None if the field holds no message.
    pub fn child(self, number: u64) -> Option<OnnxMessageType> {
        use OnnxMessageType::*;
        Some(match (self, number) {
            (Model, 7) | (Training, 1 | 2) | (Attribute, 6 | 11) => Graph,
            (Model, 20) => Training,
            (Model, 25) => Function,
            (Graph, 1) | (Function, 7) => Node,
            (Node, 5) | (Function, 11) => Attribute,
            (Graph, 5) | (Attribute, 5 | 10) | (SparseTensor, 1 | 2) => Tensor,
            (Graph, 15) | (Attribute, 22 | 23) => SparseTensor,
            (Graph, 11..=13) | (Function, 12) => ValueInfo,
            (Graph, 14) => Annotation,
            (ValueInfo, 2) | (Attribute, 14 | 15) => Type,
            (Type, 1) => TensorType,
            (TensorType, 2) => Shape,
            (Model, 8 | 14) | (Function, 9 | 14) | (Training, 3 | 4) | (Graph, 16) | (Node, 9) => Other,
            (Tensor, 13 | 16) | (ValueInfo, 4) | (Shape, 1) | (Annotation, 2) => Other,
            _ => return None,
        })
    }

    fn has_strings_in(self, number: u64) -> bool {
        use OnnxMessageType::*;
        matches!((self, number), (Node, 1 | 2) | (Attribute, 9) | (Tensor, 6) | (Function, 4..=6))
    }
}

/// One field of an encoded protobuf message. Positions count from the start of the file.
pub struct WireField {
    pub number: u64,
    /// The position after the field's key. For a string or message, its length prefix begins here.
    pub after_key: usize,
    /// The bytes of a string, message or packed list. None for a number.
    pub content: Option<Range<usize>>,
}

/// Reads the next field of the message in `file[rest]`, and advances `rest` past it. None at the end of the message.
pub fn next_field(file: &[u8], rest: &mut Range<usize>) -> Result<Option<WireField>, String> {
    if rest.start == rest.end {
        return Ok(None);
    }

    let start = rest.start;
    let mut read = || {
        let mut bytes = &file[rest.clone()];
        let key = varint(&mut bytes).filter(|key| key >> 3 != 0)?;
        let after_key = rest.end - bytes.len();
        let length = match key & 7 {
            0 => varint(&mut bytes).map(|_| 0)?,
            1 => 8,
            2 => usize::try_from(varint(&mut bytes)?).ok()?,
            5 => 4,
            _ => return None,
        };

        rest.start = rest.end - bytes.len().checked_sub(length)?;
        Some(WireField {
            number: key >> 3,
            after_key,
            content: (key & 7 == 2).then(|| rest.start - length..rest.start),
        })
    };
    read().map(Some).ok_or_else(|| format!("it is cut short or damaged at byte {start}"))
}

fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let length = bytes.iter().take(10).position(|byte| byte & 0x80 == 0)? + 1;
    let value = bytes[..length].iter().rev().fold(0, |value, byte| value << 7 | u64::from(byte & 0x7f));
    *bytes = &bytes[length..];
    Some(value)
}

/// The most memory that the decoded messages and strings of `file` may take.
pub fn decoded_bytes_max(file: &[u8]) -> usize {
    DECODED_BYTES + DECODED_FILES * file.len()
}

/// Checks that `file` is well-formed, has a graph, and can be decoded in bounded memory and stack.
pub fn check(file: &[u8]) -> Result<(), String> {
    let mut memory_left = decoded_bytes_max(file);
    let mut has_graph = false;
    let mut open = vec![(OnnxMessageType::Model, 0..file.len())];
    while let Some((message, rest)) = open.last_mut() {
        let Some(field) = next_field(file, rest)? else {
            open.pop();
            continue;
        };

        let (message, Some(content)) = (*message, field.content) else { continue };
        let child = message.child(field.number);
        let memory = match child {
            Some(_) => MESSAGE_BYTES,
            None if message.has_strings_in(field.number) => STRING_BYTES,
            None => 0,
        };
        memory_left = memory_left.checked_sub(memory).ok_or(TOO_MANY_PARTS)?;
        has_graph |= message == OnnxMessageType::Model && child == Some(OnnxMessageType::Graph);
        open.extend(child.map(|child| (child, content)));
        if open.len() > DEPTH_MAX {
            return Err(format!("its protobuf messages are nested more than {DEPTH_MAX} levels deep"));
        }
    }
    if has_graph { Ok(()) } else { Err("it has no graph".into()) }
}
