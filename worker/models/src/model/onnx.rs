//! The subset of the ONNX file format that EdgeFlow inspects: the graph, its nodes with their attributes, its constants,
//! inputs and outputs.

/// The ONNX producer name in the files that EdgeFlow's learners write.
pub const PRODUCER: &str = "EdgeFlow";

/// The subset of ONNX's `ModelProto`, the top-level message of a model file, that EdgeFlow reads and writes.
#[derive(Clone, PartialEq, prost::Message)]
pub struct OnnxModel {
    #[prost(int64, tag = "1")]
    pub ir_version: i64,
    #[prost(string, tag = "2")]
    pub producer_name: String,
    #[prost(message, optional, tag = "7")]
    pub graph: Option<OnnxGraph>,
    #[prost(message, repeated, tag = "8")]
    pub opset_import: Vec<OnnxOpset>,
}

/// The version of an ONNX operator set that a model uses.
#[derive(Clone, PartialEq, prost::Message)]
pub struct OnnxOpset {
    #[prost(string, tag = "1")]
    pub domain: String,
    #[prost(int64, tag = "2")]
    pub version: i64,
}

/// The computation graph of an ONNX model: its nodes, constants, inputs and outputs.
#[derive(Clone, PartialEq, prost::Message)]
pub struct OnnxGraph {
    #[prost(message, repeated, tag = "1")]
    pub node: Vec<OnnxNode>,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(message, repeated, tag = "5")]
    pub initializer: Vec<OnnxInitializer>,
    #[prost(message, repeated, tag = "11")]
    pub input: Vec<OnnxValueInfo>,
    #[prost(message, repeated, tag = "12")]
    pub output: Vec<OnnxValueInfo>,
}

/// One operation in an ONNX graph, with the names of its input and output tensors.
#[derive(Clone, PartialEq, prost::Message)]
pub struct OnnxNode {
    #[prost(string, repeated, tag = "1")]
    pub input: Vec<String>,
    #[prost(string, repeated, tag = "2")]
    pub output: Vec<String>,
    #[prost(string, tag = "3")]
    pub name: String,
    #[prost(string, tag = "4")]
    pub op_type: String,
    #[prost(message, repeated, tag = "5")]
    pub attribute: Vec<OnnxAttribute>,
    #[prost(string, tag = "7")]
    pub domain: String,
}

/// A named, constant parameter of a node in an ONNX graph.
#[derive(Clone, PartialEq, prost::Message)]
pub struct OnnxAttribute {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(float, tag = "2")]
    pub f: f32,
    #[prost(int64, tag = "3")]
    pub i: i64,
    #[prost(bytes = "vec", tag = "4")]
    pub s: Vec<u8>,
    #[prost(message, optional, boxed, tag = "5")]
    pub t: Option<Box<OnnxInitializer>>,
    #[prost(message, optional, tag = "6")]
    pub g: Option<OnnxGraph>,
    #[prost(float, repeated, tag = "7")]
    pub floats: Vec<f32>,
    #[prost(int64, repeated, tag = "8")]
    pub ints: Vec<i64>,
    #[prost(bytes = "vec", repeated, tag = "9")]
    pub strings: Vec<Vec<u8>>,
    #[prost(message, repeated, tag = "11")]
    pub graphs: Vec<OnnxGraph>,
    #[prost(int32, tag = "20")]
    pub r#type: i32,
}

/// A constant tensor: an initializer of a graph, or the value of an attribute. Its values are either in `raw_data`, in
/// little-endian byte order, or in the field for its `data_type`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct OnnxInitializer {
    #[prost(int64, repeated, tag = "1")]
    pub dims: Vec<i64>,
    #[prost(int32, tag = "2")]
    pub data_type: i32,
    #[prost(float, repeated, tag = "4")]
    pub float_data: Vec<f32>,
    #[prost(int32, repeated, tag = "5")]
    pub int32_data: Vec<i32>,
    #[prost(bytes = "vec", repeated, tag = "6")]
    pub string_data: Vec<Vec<u8>>,
    #[prost(int64, repeated, tag = "7")]
    pub int64_data: Vec<i64>,
    #[prost(string, tag = "8")]
    pub name: String,
    #[prost(bytes = "vec", tag = "9")]
    pub raw_data: Vec<u8>,
    #[prost(double, repeated, tag = "10")]
    pub double_data: Vec<f64>,
    /// 1 if the values are stored in an external file.
    #[prost(int32, tag = "14")]
    pub data_location: i32,
}

/// The name and type of an ONNX graph's input or output.
#[derive(Clone, PartialEq, prost::Message)]
pub struct OnnxValueInfo {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(message, optional, tag = "2")]
    pub r#type: Option<OnnxType>,
}

/// An ONNX value type. `tensor` is None for a sequence, a map or another non-tensor type.
#[derive(Clone, PartialEq, prost::Message)]
pub struct OnnxType {
    #[prost(message, optional, tag = "1")]
    pub tensor: Option<TensorType>,
}

/// The element type and shape of an ONNX tensor.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TensorType {
    #[prost(int32, tag = "1")]
    pub elem_type: i32,
    #[prost(message, optional, tag = "2")]
    pub shape: Option<OnnxShape>,
}

/// The dimensions of an ONNX tensor.
#[derive(Clone, PartialEq, prost::Message)]
pub struct OnnxShape {
    #[prost(message, repeated, tag = "1")]
    pub dim: Vec<OnnxDimension>,
}

/// An ONNX tensor dimension: a fixed length, or a symbolic name.
#[derive(Clone, PartialEq, prost::Message)]
pub struct OnnxDimension {
    #[prost(int64, optional, tag = "1")]
    pub value: Option<i64>,
    #[prost(string, optional, tag = "2")]
    pub name: Option<String>,
}

impl OnnxInitializer {
    /// The number of values that the tensor's shape declares.
    pub fn declared_values(&self) -> usize {
        self.dims.iter().map(|dim| usize::try_from(*dim).unwrap_or(usize::MAX)).fold(1, usize::saturating_mul)
    }
}

/// The length of the `raw_data` of a tensor. None for an unknown element type, for strings, and for an invalid shape.
pub fn raw_length(data_type: i32, dims: &[i64]) -> Option<u64> {
    // The numbers are those of ONNX's `TensorProto.DataType`.
    let bits: u64 = match data_type {
        25 | 26 => 2,
        21..=23 => 4,
        2 | 3 | 9 | 17..=20 | 24 => 8,
        4 | 5 | 10 | 16 => 16,
        1 | 6 | 12 => 32,
        7 | 11 | 13 | 14 => 64,
        15 => 128,
        _ => return None,
    };

    let bits = dims.iter().try_fold(bits, |bits, dim| bits.checked_mul(u64::try_from(*dim).ok()?))?;
    Some(bits.div_ceil(8))
}

impl OnnxNode {
    /// The node's name, or else that of its first output.
    pub fn label(&self) -> &str {
        if self.name.is_empty() { self.output.first().map_or("", String::as_str) } else { &self.name }
    }

    /// Formats the node and its operator as the subject of an error message.
    pub fn shown(&self) -> String {
        format!("node `{}`: operator {}", self.label(), self.op_type)
    }

    /// Whether the operator is defined by the ONNX standard, and not by a vendor or by a function in the file.
    pub fn is_standard(&self) -> bool {
        matches!(self.domain.as_str(), "" | "ai.onnx" | "ai.onnx.ml")
    }

    pub fn attribute(&self, name: &str) -> Option<&OnnxAttribute> {
        self.attribute.iter().find(|attribute| attribute.name == name)
    }

    pub fn ints(&self, name: &str) -> &[i64] {
        self.attribute(name).map_or(&[], |attribute| &attribute.ints)
    }

    pub fn floats(&self, name: &str) -> &[f32] {
        self.attribute(name).map_or(&[], |attribute| &attribute.floats)
    }

    pub fn int(&self, name: &str) -> Option<i64> {
        self.attribute(name).map(|attribute| attribute.i)
    }

    pub fn float(&self, name: &str) -> Option<f32> {
        self.attribute(name).map(|attribute| attribute.f)
    }

    /// Whether an integer attribute is set and is not 0.
    pub fn flag(&self, name: &str) -> bool {
        self.int(name).is_some_and(|value| value != 0)
    }

    pub fn text(&self, name: &str) -> Option<String> {
        self.attribute(name).map(|attribute| String::from_utf8_lossy(&attribute.s).into_owned())
    }

    pub fn texts(&self, name: &str) -> Result<Vec<String>, String> {
        let texts = self.attribute(name).map_or(&[][..], |attribute| &attribute.strings);
        let invalid = |_| format!("has an attribute `{name}` that is not valid UTF-8");
        let text = |text: &Vec<u8>| String::from_utf8(text.clone()).map_err(invalid);
        texts.iter().map(text).collect()
    }
}
