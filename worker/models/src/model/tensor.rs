//! The input and output tensors of a model, independent of the engine that runs it.

use super::budget::{LIVE_BYTES_MAX, exceeds_memory};
use super::onnx::{OnnxInitializer, OnnxNode};
use std::borrow::Cow;
use std::fmt;

/// The most values in a tensor that one of EdgeFlow's operators reads or computes. A small file can describe a tensor of
/// terabytes, and an operator's temporary buffers take up to 64 bytes per value.
pub const VALUES_MAX: usize = 1 << 22;

/// The most values in all inputs of one call together.
pub const INPUT_VALUES_MAX: usize = 1 << 23;

/// The most axes of a tensor.
const RANK_MAX: usize = 32;

/// The approximate memory of a string, and of a tensor, besides their content.
const STRING_BYTES: usize = 40;
const TENSOR_BYTES: usize = 128;

/// ONNX's type numbers of unsigned and signed bytes.
pub const UINT8: i32 = 2;
pub const INT8: i32 = 3;

/// ONNX's type number of 16-bit floats.
pub const FLOAT16: i32 = 10;

const NOT_NUMBERS: &str = "expects numbers as input, found strings";

/// The number of values in a tensor of this shape. Fails if the tensor is too large to allocate.
pub fn value_count(shape: &[usize]) -> Result<usize, String> {
    value_count_within(shape, VALUES_MAX)
}

/// The number of values in a tensor of this shape. Fails if there are more than `limit`.
pub fn value_count_within(shape: &[usize], limit: usize) -> Result<usize, String> {
    check_rank(shape.len())?;
    // An empty axis counts as 1 for the limit, so that no product of some of the axes can overflow.
    match shape.iter().try_fold(1usize, |count, dim| count.checked_mul(*dim.max(&1))) {
        Some(count) if count <= limit => Ok(shape.iter().product()),
        _ => Err(format!(
            "needs a tensor of shape {shape:?}, and at most {limit} values are accepted; use a smaller model or \
             lower 'onnx.batch-rows'"
        )),
    }
}

/// Fails if a tensor with `rank` axes has too many.
pub fn check_rank(rank: usize) -> Result<(), String> {
    if rank <= RANK_MAX { Ok(()) } else { Err(format!("needs {rank} axes, and at most {RANK_MAX} are accepted")) }
}

/// The data type of a tensor's elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TensorElementType {
    Float32,
    Float64,
    Int32,
    Int64,
    Boolean,
    Text,
    /// Any other element type, by its ONNX type number.
    Other(i32),
}

impl TensorElementType {
    /// Converts an ONNX element type number.
    pub fn of(number: i32) -> TensorElementType {
        match number {
            1 => TensorElementType::Float32,
            6 => TensorElementType::Int32,
            7 => TensorElementType::Int64,
            8 => TensorElementType::Text,
            9 => TensorElementType::Boolean,
            11 => TensorElementType::Float64,
            other => TensorElementType::Other(other),
        }
    }

    /// The type in which the values of an input of this type are passed to a runtime, which narrows them again.
    pub const fn widened(self) -> TensorElementType {
        match self {
            TensorElementType::Other(UINT8 | INT8) => TensorElementType::Int32,
            TensorElementType::Other(FLOAT16) => TensorElementType::Float32,
            other => other,
        }
    }

    pub const fn is_float(self) -> bool {
        matches!(self, TensorElementType::Float32 | TensorElementType::Float64)
    }

    /// The type that holds the values of both types, where an operator combines them.
    pub fn wider(self, other: TensorElementType) -> TensorElementType {
        use TensorElementType::*;
        [Text, Float64, Float32, Int64, Int32].into_iter().find(|kind| [self, other].contains(kind)).unwrap_or(self)
    }

    /// Whether a numeric column can be converted to a tensor of this type.
    pub const fn is_number(self) -> bool {
        matches!(
            self,
            TensorElementType::Float32
                | TensorElementType::Float64
                | TensorElementType::Int32
                | TensorElementType::Int64
        )
    }
}

impl fmt::Display for TensorElementType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            TensorElementType::Float32 => "f32",
            TensorElementType::Float64 => "f64",
            TensorElementType::Int32 => "i32",
            TensorElementType::Int64 => "i64",
            TensorElementType::Boolean => "bool",
            TensorElementType::Text => "string",
            TensorElementType::Other(2) => "u8",
            TensorElementType::Other(3) => "i8",
            TensorElementType::Other(4) => "u16",
            TensorElementType::Other(5) => "i16",
            TensorElementType::Other(10) => "f16",
            TensorElementType::Other(12) => "u32",
            TensorElementType::Other(13) => "u64",
            TensorElementType::Other(number) => return write!(f, "type {number}"),
        })
    }
}

/// The elements of a tensor, as a flat vector of their data type.
#[derive(Clone, Debug, PartialEq)]
pub enum TensorValues {
    Float32(Vec<f32>),
    Float64(Vec<f64>),
    Int32(Vec<i32>),
    Int64(Vec<i64>),
    Boolean(Vec<bool>),
    Text(Vec<String>),
}

/// A tensor in row-major order; the first axis is the row.
#[derive(Clone, Debug, PartialEq)]
pub struct Tensor {
    pub shape: Vec<usize>,
    pub values: TensorValues,
}

/// Casts `values` of any numeric type to `$to`.
macro_rules! cast {
    ($values:expr, $to:ty) => {
        Cow::Owned(match $values {
            TensorValues::Float32(values) => values.iter().map(|v| *v as $to).collect(),
            TensorValues::Float64(values) => values.iter().map(|v| *v as $to).collect(),
            TensorValues::Int32(values) => values.iter().map(|v| *v as $to).collect(),
            TensorValues::Int64(values) => values.iter().map(|v| *v as $to).collect(),
            TensorValues::Boolean(values) => values.iter().map(|v| i8::from(*v) as $to).collect(),
            TensorValues::Text(_) => return None,
        })
    };
}

impl TensorValues {
    pub(crate) fn len(&self) -> usize {
        match self {
            TensorValues::Float32(values) => values.len(),
            TensorValues::Float64(values) => values.len(),
            TensorValues::Int32(values) => values.len(),
            TensorValues::Int64(values) => values.len(),
            TensorValues::Boolean(values) => values.len(),
            TensorValues::Text(values) => values.len(),
        }
    }

    pub const fn kind(&self) -> TensorElementType {
        match self {
            TensorValues::Float32(_) => TensorElementType::Float32,
            TensorValues::Float64(_) => TensorElementType::Float64,
            TensorValues::Int32(_) => TensorElementType::Int32,
            TensorValues::Int64(_) => TensorElementType::Int64,
            TensorValues::Boolean(_) => TensorElementType::Boolean,
            TensorValues::Text(_) => TensorElementType::Text,
        }
    }

    /// Converts numbers to `kind`, which must be numeric or boolean. As in onnxruntime, NaN becomes the smallest integer:
    /// 0 would be a valid category.
    pub fn of_numbers(kind: TensorElementType, values: Vec<f64>) -> TensorValues {
        match kind {
            TensorElementType::Float32 => TensorValues::Float32(values.iter().map(|v| *v as f32).collect()),
            TensorElementType::Int32 => TensorValues::Int32(values.iter().map(|v| v.max(f64::MIN) as i32).collect()),
            TensorElementType::Int64 => TensorValues::Int64(values.iter().map(|v| v.max(f64::MIN) as i64).collect()),
            TensorElementType::Boolean => TensorValues::Boolean(values.iter().map(|v| *v != 0.0).collect()),
            _ => TensorValues::Float64(values),
        }
    }

    /// Appends `other`, converted to the type of these values. None if only one of the two holds strings.
    pub fn append(&mut self, other: &TensorValues) -> Option<()> {
        match (self, other) {
            (TensorValues::Text(values), TensorValues::Text(other)) => values.extend_from_slice(other),
            (TensorValues::Text(_), _) => return None,
            (TensorValues::Float32(values), _) => values.extend_from_slice(&other.float32()?),
            (TensorValues::Float64(values), _) => values.extend_from_slice(&other.float64()?),
            (TensorValues::Int32(values), _) => values.extend_from_slice(&other.int32()?),
            (TensorValues::Int64(values), _) => values.extend_from_slice(&other.int64()?),
            (TensorValues::Boolean(values), _) => values.extend(other.float64()?.iter().map(|v| *v != 0.0)),
        }
        Some(())
    }

    /// `count` zeros, or empty strings.
    pub fn zeros(kind: TensorElementType, count: usize) -> TensorValues {
        match kind {
            TensorElementType::Text => TensorValues::Text(vec![String::new(); count]),
            _ => TensorValues::of_numbers(kind, vec![0.0; count]),
        }
    }

    /// Returns the values as `f32`, or None for strings. The following accessors do the same for their types.
    pub fn float32(&self) -> Option<Cow<'_, [f32]>> {
        Some(if let TensorValues::Float32(values) = self { Cow::Borrowed(values) } else { cast!(self, f32) })
    }

    pub fn float64(&self) -> Option<Cow<'_, [f64]>> {
        Some(if let TensorValues::Float64(values) = self { Cow::Borrowed(values) } else { cast!(self, f64) })
    }

    pub fn int32(&self) -> Option<Cow<'_, [i32]>> {
        Some(if let TensorValues::Int32(values) = self { Cow::Borrowed(values) } else { cast!(self, i32) })
    }

    pub fn int64(&self) -> Option<Cow<'_, [i64]>> {
        Some(if let TensorValues::Int64(values) = self { Cow::Borrowed(values) } else { cast!(self, i64) })
    }

    /// The values at these positions.
    pub fn pick(&self, at: &[usize]) -> TensorValues {
        fn of<T: Clone>(values: &[T], at: &[usize]) -> Vec<T> {
            at.iter().map(|i| values[*i].clone()).collect()
        }
        match self {
            TensorValues::Float32(values) => TensorValues::Float32(of(values, at)),
            TensorValues::Float64(values) => TensorValues::Float64(of(values, at)),
            TensorValues::Int32(values) => TensorValues::Int32(of(values, at)),
            TensorValues::Int64(values) => TensorValues::Int64(of(values, at)),
            TensorValues::Boolean(values) => TensorValues::Boolean(of(values, at)),
            TensorValues::Text(values) => TensorValues::Text(of(values, at)),
        }
    }
}

fn string_bytes<'a>(strings: impl Iterator<Item = &'a String>) -> usize {
    strings.fold(0, |bytes, string| bytes.saturating_add(STRING_BYTES + string.len()))
}

impl Tensor {
    pub fn new(shape: Vec<usize>, values: TensorValues) -> Tensor {
        assert_eq!(shape.iter().product::<usize>(), values.len(), "a tensor's length must match its shape");
        Tensor { shape, values }
    }

    /// Creates a tensor of type `kind`, which must be numeric or boolean.
    pub fn of_numbers(shape: Vec<usize>, kind: TensorElementType, values: Vec<f64>) -> Tensor {
        Tensor::new(shape, TensorValues::of_numbers(kind, values))
    }

    /// Creates a tensor of the `values` at these `positions`. Fails if its copies of strings would take too much memory.
    pub fn picked(shape: Vec<usize>, values: &TensorValues, positions: &[usize]) -> Result<Tensor, String> {
        if let TensorValues::Text(strings) = values
            && string_bytes(positions.iter().map(|at| &strings[*at])) > LIVE_BYTES_MAX
        {
            return Err(exceeds_memory(LIVE_BYTES_MAX));
        }
        Ok(Tensor::new(shape, values.pick(positions)))
    }

    /// The approximate memory that the tensor takes.
    pub fn bytes(&self) -> usize {
        let values = match &self.values {
            TensorValues::Float32(_) | TensorValues::Int32(_) => 4 * self.values.len(),
            TensorValues::Float64(_) | TensorValues::Int64(_) => 8 * self.values.len(),
            TensorValues::Boolean(values) => values.len(),
            TensorValues::Text(strings) => string_bytes(strings.iter()),
        };
        TENSOR_BYTES + values
    }

    /// Whether [`Tensor::decode`] supports the constant's element type.
    pub fn decodes(constant: &OnnxInitializer) -> bool {
        constant.data_type == UINT8 || !matches!(TensorElementType::of(constant.data_type), TensorElementType::Other(_))
    }

    /// Decodes a constant of a model file. Unsigned bytes become 32-bit integers.
    pub fn decode(constant: &OnnxInitializer) -> Result<Tensor, String> {
        fn read<T: Copy, const BYTES: usize>(listed: &[T], raw: &[u8], of_bytes: fn([u8; BYTES]) -> T) -> Vec<T> {
            if raw.is_empty() { listed.to_vec() } else { raw.as_chunks().0.iter().copied().map(of_bytes).collect() }
        }

        let OnnxInitializer { name, raw_data: raw, .. } = constant;
        check_rank(constant.dims.len()).map_err(|error| format!("has the constant `{name}`, which {error}"))?;
        let bytes = || read(&constant.int32_data, raw, |[byte]| i32::from(byte));
        let values = match TensorElementType::of(constant.data_type) {
            TensorElementType::Float32 => TensorValues::Float32(read(&constant.float_data, raw, f32::from_le_bytes)),
            TensorElementType::Float64 => TensorValues::Float64(read(&constant.double_data, raw, f64::from_le_bytes)),
            TensorElementType::Int32 => TensorValues::Int32(read(&constant.int32_data, raw, i32::from_le_bytes)),
            TensorElementType::Int64 => TensorValues::Int64(read(&constant.int64_data, raw, i64::from_le_bytes)),
            TensorElementType::Boolean => TensorValues::Boolean(bytes().iter().map(|byte| *byte != 0).collect()),
            TensorElementType::Text => {
                TensorValues::Text(constant.string_data.iter().map(|it| String::from_utf8_lossy(it).into()).collect())
            }
            TensorElementType::Other(UINT8) => TensorValues::Int32(bytes()),
            other => return Err(format!("has the constant `{name}` of type {other}; export with 32-bit floats")),
        };

        let shape: Vec<usize> = constant.dims.iter().map(|dim| usize::try_from(*dim).unwrap_or(usize::MAX)).collect();
        let count = shape.iter().try_fold(1usize, |count, dim| count.checked_mul(*dim));
        if count != Some(values.len()) || (count == Some(0) && value_count(&shape).is_err()) {
            return Err(format!("has the constant `{name}` with {} values for the shape {shape:?}", values.len()));
        }
        Ok(Tensor { shape, values })
    }

    /// Decodes an attribute that holds a tensor. None if the node does not have it.
    pub fn of_attribute(node: &OnnxNode, name: &str) -> Result<Option<Tensor>, String> {
        node.attribute(name).and_then(|attribute| attribute.t.as_deref()).map(Tensor::decode).transpose()
    }

    pub const fn kind(&self) -> TensorElementType {
        self.values.kind()
    }

    /// The values as `f64`, or an operator's error message for strings.
    pub fn numbers(&self) -> Result<Cow<'_, [f64]>, String> {
        self.values.float64().ok_or_else(|| NOT_NUMBERS.into())
    }

    /// The values as `f32`, or an operator's error message for strings.
    pub fn floats(&self) -> Result<Cow<'_, [f32]>, String> {
        self.values.float32().ok_or_else(|| NOT_NUMBERS.into())
    }

    /// The values as `i64`, or an operator's error message for strings.
    pub fn integers(&self) -> Result<Cow<'_, [i64]>, String> {
        self.values.int64().ok_or_else(|| NOT_NUMBERS.into())
    }

    /// The numbers of rows and columns of a model's features. A vector is one row.
    pub fn matrix(&self) -> Result<(usize, usize), String> {
        match self.shape[..] {
            [rows, columns] if columns > 0 => Ok((rows, columns)),
            [columns] if columns > 0 => Ok((1, columns)),
            _ => Err(format!("expects a matrix as input, found shape {:?}", self.shape)),
        }
    }

    /// Cuts a tensor that has `rows` rows down to the first one. Any other tensor is returned unchanged.
    pub fn first_row(self, rows: usize) -> Tensor {
        if rows == 1 || self.shape.first() != Some(&rows) {
            return self;
        }
        Tensor::new([&[1], &self.shape[1..]].concat(), self.values.pick(&Vec::from_iter(0..self.width())))
    }

    /// A copy of one row, as a tensor with one row.
    #[cfg(feature = "vision")]
    pub fn copy_row(&self, row: usize) -> Tensor {
        let range = row * self.width()..(row + 1) * self.width();
        let values = match &self.values {
            TensorValues::Float32(values) => TensorValues::Float32(values[range].to_vec()),
            values => values.pick(&Vec::from_iter(range)),
        };
        Tensor::new([&[1], &self.shape[1..]].concat(), values)
    }

    /// The number of values per row.
    pub fn width(&self) -> usize {
        self.shape.iter().skip(1).product()
    }
}
