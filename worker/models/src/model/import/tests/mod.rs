//! Tests of the importers, and what they share: the files recorded by `tests/data/models/boosters.py`, and a protobuf writer.

mod folders;
mod fuzz;
pub mod memory;
mod predictions;
mod refusals;

use super::ImportedModel;
use crate::model::graph::ModelGraph;
use prost::encoding::encode_varint;
use serde_json::Value;
use std::path::{Path, PathBuf};

/// A model file of XGBoost or LightGBM, with input rows and the library's predictions for them.
#[derive(serde::Deserialize)]
struct RecordedCase {
    name: String,
    /// One character per byte.
    file: String,
    inputs: Vec<(String, Vec<Value>)>,
    #[serde(default)]
    labels: Vec<Value>,
    #[serde(default)]
    scores: Vec<Vec<f64>>,
    /// A part of the error, if the file cannot be imported.
    refused: Option<String>,
}

impl RecordedCase {
    fn bytes(&self) -> Vec<u8> {
        self.file.chars().map(|byte| byte as u8).collect()
    }
}

fn testdata() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src/model/import/testdata")
}

fn recording(path: &Path) -> Vec<RecordedCase> {
    let lines = zstd::decode_all(std::fs::File::open(path).expect("a recording")).expect("compressed");
    serde_json::Deserializer::from_slice(&lines).into_iter().map(|case| case.expect("a case")).collect()
}

/// The file of one case, such as `recorded("xgboost-3.2.0", "binary")`.
fn recorded(library: &str, name: &str) -> Vec<u8> {
    let cases = recording(&testdata().join(format!("{library}.jsonl.zst")));
    cases.iter().find(|case| case.name == name).expect("a recorded case").bytes()
}

fn recorded_text(library: &str, name: &str) -> String {
    String::from_utf8(recorded(library, name)).expect("a text file")
}

/// Imports a file that refers to no other.
fn import(file: impl Into<Vec<u8>>) -> Result<ImportedModel, String> {
    super::convert(file.into(), &testdata())
}

/// Whether the file runs on the built-in engine, which every build has.
fn is_interpreted(onnx: &[u8]) -> bool {
    ModelGraph::decode(onnx).is_ok_and(|graph| graph.is_interpreted())
}

fn refusal(file: impl Into<Vec<u8>>) -> String {
    import(file).err().expect("the file is refused")
}

/// Encodes a protobuf field that holds a string or message.
fn field(number: u64, content: impl AsRef<[u8]>) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_varint(number << 3 | 2, &mut bytes);
    encode_varint(content.as_ref().len() as u64, &mut bytes);
    [&bytes, content.as_ref()].concat()
}

/// Encodes a protobuf field that holds an integer.
fn integer(number: u64, value: i64) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_varint(number << 3, &mut bytes);
    encode_varint(value as u64, &mut bytes);
    bytes
}

/// Encodes the shape, type and name of a float tensor.
fn tensor_header(name: &str, dims: &[i64]) -> Vec<u8> {
    dims.iter().flat_map(|dim| integer(1, *dim)).chain(integer(2, 1)).chain(field(8, name)).collect()
}

/// Encodes a float tensor whose values are external. `entries` are its location, offset and length.
fn external_tensor(name: &str, dims: &[i64], entries: &[(&str, &str)]) -> Vec<u8> {
    let entries = entries.iter().flat_map(|(key, value)| field(13, [field(1, key), field(2, value)].concat()));
    tensor_header(name, dims).into_iter().chain(entries).chain(integer(14, 1)).collect()
}

/// Encodes the model `y = x · w` for two inputs, with `more` as further fields of its graph.
fn linear_model(w: &[u8], more: &[u8]) -> Vec<u8> {
    let value = |name: &str, columns: i64| {
        let shape = [field(1, field(2, "N")), field(1, integer(1, columns))].concat();
        [field(1, name), field(2, field(1, [integer(1, 1), field(2, shape)].concat()))].concat()
    };
    let node = [field(1, "x"), field(1, "w"), field(2, "y"), field(4, "MatMul")].concat();
    let graph =
        [field(1, node), field(5, w), more.to_vec(), field(11, value("x", 2)), field(12, value("y", 1))].concat();
    [integer(1, 8), field(6, "a description"), field(7, graph), field(8, integer(2, 17))].concat()
}
