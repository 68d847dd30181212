//! The input and output tensors of a model, independent of the engine that runs it.

use std::borrow::Cow;
use std::fmt;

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

    pub const fn is_float(self) -> bool {
        matches!(self, TensorElementType::Float32 | TensorElementType::Float64)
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

    /// Converts numbers to `kind`, which must be numeric.
    pub fn of_numbers(kind: TensorElementType, values: Vec<f64>) -> TensorValues {
        match kind {
            TensorElementType::Float32 => TensorValues::Float32(values.iter().map(|v| *v as f32).collect()),
            TensorElementType::Int32 => TensorValues::Int32(values.iter().map(|v| *v as i32).collect()),
            TensorElementType::Int64 => TensorValues::Int64(values.iter().map(|v| *v as i64).collect()),
            _ => TensorValues::Float64(values),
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

impl Tensor {
    pub fn new(shape: Vec<usize>, values: TensorValues) -> Tensor {
        assert_eq!(shape.iter().product::<usize>(), values.len(), "a tensor's length matches its shape");
        Tensor { shape, values }
    }

    /// Creates a tensor of zeros. None if the type has no zero value.
    pub fn zeros(kind: TensorElementType, shape: Vec<usize>) -> Option<Tensor> {
        let len = shape.iter().product();
        let values = match kind {
            TensorElementType::Text => TensorValues::Text(vec![String::new(); len]),
            TensorElementType::Boolean => TensorValues::Boolean(vec![false; len]),
            TensorElementType::Other(_) => return None,
            number => TensorValues::of_numbers(number, vec![0.0; len]),
        };
        Some(Tensor { shape, values })
    }

    /// The number of values per row.
    pub fn width(&self) -> usize {
        self.shape.iter().skip(1).product()
    }
}
