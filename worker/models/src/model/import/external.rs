//! Embeds ONNX external data: tensors whose values are in a file beside the model, as PyTorch exports them by default.
//!
//! The file is edited in its encoded form, so all other fields are kept byte for byte. Every reference and the total size
//! are checked before any value is read.

use super::disk;
use super::document::quoted;
use crate::model::onnx::raw_length;
use crate::model::wire::{self, OnnxMessageType};
use prost::Message;
use prost::encoding::encode_varint;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The fields of ONNX's `TensorProto` that describe external data, and the field that replaces them.
const EXTERNAL_DATA: u64 = 13;
const DATA_LOCATION: u64 = 14;
const RAW_DATA: u64 = 9;

/// The value of `data_location` for external data.
const EXTERNAL: i32 = 1;

#[derive(Message)]
struct TensorLocation {
    #[prost(int32, tag = "14")]
    data_location: i32,
}

#[derive(Message)]
struct ExternalTensor {
    #[prost(int64, repeated, tag = "1")]
    dims: Vec<i64>,
    #[prost(int32, tag = "2")]
    data_type: i32,
    #[prost(string, tag = "8")]
    name: String,
    #[prost(message, repeated, tag = "13")]
    external_data: Vec<Entry>,
}

#[derive(Message)]
struct Entry {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    value: String,
}

/// A range of bytes in a file beside the model.
struct ExternalRange {
    file: String,
    offset: u64,
    length: u64,
}

/// Replaces `range` of the model file with `bytes`, followed by the `external` values.
struct Edit {
    range: Range<usize>,
    bytes: Vec<u8>,
    external: Option<ExternalRange>,
}

impl Edit {
    fn growth(&self) -> i64 {
        let external = self.external.as_ref().map_or(0, |external| external.length);
        self.bytes.len() as i64 + external as i64 - self.range.len() as i64
    }
}

/// Returns the file with its external data embedded. `file` has passed [`wire::check`], which bounds the recursion.
pub fn embed(file: Vec<u8>, folder: &Path) -> Result<Vec<u8>, String> {
    let mut editor = Editor { file: &file, folder, edits: Vec::new() };
    let length = file.len() as i64 + editor.message(OnnxMessageType::Model, 0..file.len())?;
    let mut edits = editor.edits;
    if edits.is_empty() {
        return Ok(file);
    }

    disk::check_size(length as u64).map_err(|what| format!("with its external data {what}"))?;
    edits.sort_by_key(|edit| edit.range.start);
    let mut edited = Vec::with_capacity(length as usize);
    let mut copied = 0;

    for Edit { range, bytes, external } in edits {
        edited.extend_from_slice(&file[copied..range.start]);
        edited.extend(bytes);
        copied = range.end;
        let Some(ExternalRange { file: name, offset, length }) = external else { continue };
        let start = edited.len();
        edited.resize(start + length as usize, 0);
        let read = disk::open_in(folder, &name)
            .and_then(|(data, _)| data.read_exact_at(&mut edited[start..], offset).map_err(|error| error.to_string()));
        read.map_err(|why| format!("cannot read its external data in {}: {why}", quoted(&name)))?;
    }

    edited.extend_from_slice(&file[copied..]);
    Ok(edited)
}

struct Editor<'a> {
    file: &'a [u8],
    folder: &'a Path,
    edits: Vec<Edit>,
}

impl Editor<'_> {
    /// Collects the edits inside a message, and returns the number of bytes by which they lengthen it.
    fn message(&mut self, message: OnnxMessageType, mut rest: Range<usize>) -> Result<i64, String> {
        if message == OnnxMessageType::Tensor {
            return self.tensor(rest);
        }

        let mut growth = 0;
        while let Some(field) = wire::next_field(self.file, &mut rest)? {
            let (Some(child), Some(content)) = (message.child(field.number), field.content) else { continue };
            let inside = self.message(child, content.clone())?;
            if inside != 0 {
                let mut bytes = Vec::new();
                encode_varint((content.len() as i64 + inside) as u64, &mut bytes);
                growth += inside + self.add(Edit { range: field.after_key..content.start, bytes, external: None });
            }
        }
        Ok(growth)
    }

    fn tensor(&mut self, range: Range<usize>) -> Result<i64, String> {
        let encoded = &self.file[range.clone()];
        let damaged = |_| "is not an ONNX model: a tensor is damaged".to_string();
        if TensorLocation::decode(encoded).map_err(damaged)?.data_location != EXTERNAL {
            return Ok(0);
        }

        let tensor = ExternalTensor::decode(encoded).map_err(damaged)?;
        let external = self.locate(&tensor)?;
        let mut bytes = Vec::new();
        let mut rest = range.clone();
        let mut start = range.start;
        while let Some(field) = wire::next_field(self.file, &mut rest)? {
            if ![EXTERNAL_DATA, DATA_LOCATION, RAW_DATA].contains(&field.number) {
                bytes.extend_from_slice(&self.file[start..rest.start]);
            }
            start = rest.start;
        }

        // The key and length of `raw_data`; the values follow.
        encode_varint(RAW_DATA << 3 | 2, &mut bytes);
        encode_varint(external.length, &mut bytes);
        Ok(self.add(Edit { range, bytes, external: Some(external) }))
    }

    fn add(&mut self, edit: Edit) -> i64 {
        let growth = edit.growth();
        self.edits.push(edit);
        growth
    }

    /// Checks a tensor's reference against its shape and against the file that it names.
    fn locate(&self, tensor: &ExternalTensor) -> Result<ExternalRange, String> {
        let entry = |key: &str| tensor.external_data.iter().find(|entry| entry.key == key).map(|entry| &entry.value);
        let file = entry("location").cloned().unwrap_or_default();
        let wrong = |why: String| format!("keeps the tensor {} in {}: {why}", quoted(&tensor.name), quoted(&file));
        let number = |key: &str| {
            let parse = |text: &String| {
                text.parse::<u64>()
                    .map_err(|_| wrong(format!("its {key} is {}, which is not a non-negative integer", quoted(text))))
            };
            entry(key).map(parse).transpose()
        };

        let (_, file_length) = disk::open_in(self.folder, &file).map_err(wrong)?;
        let length = raw_length(tensor.data_type, &tensor.dims)
            .ok_or_else(|| wrong("its shape or element type is invalid".into()))?;
        if let Some(declared) = number("length")?.filter(|declared| *declared != length) {
            return Err(wrong(format!("its length is {declared} bytes, but its shape needs {length} bytes")));
        }

        let offset = number("offset")?.unwrap_or(0);
        if offset.checked_add(length).is_none_or(|end| end > file_length) {
            return Err(wrong(format!(
                "{length} bytes from offset {offset} are needed, but that file has {file_length} bytes"
            )));
        }

        disk::check_size(length).map_err(|what| format!("with its external data {what}"))?;
        Ok(ExternalRange { file, offset, length })
    }
}
