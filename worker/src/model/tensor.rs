//! The input and output tensors of a model, independent of the engine that runs it.

use std::borrow::Cow;
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Float32,
    Float64,
    Int32,
    Int64,
    Boolean,
    Text,
    /// Any other element type, by its ONNX type number.
    Other(i32),
}

impl Kind {
    /// Converts an ONNX element type number.
    pub fn of(number: i32) -> Kind {
        match number {
            1 => Kind::Float32,
            6 => Kind::Int32,
            7 => Kind::Int64,
            8 => Kind::Text,
            9 => Kind::Boolean,
            11 => Kind::Float64,
            other => Kind::Other(other),
        }
    }

    pub const fn is_float(self) -> bool {
        matches!(self, Kind::Float32 | Kind::Float64)
    }

    /// Whether a numeric column can be converted to a tensor of this type.
    pub const fn is_number(self) -> bool {
        matches!(self, Kind::Float32 | Kind::Float64 | Kind::Int32 | Kind::Int64)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Kind::Float32 => "f32",
            Kind::Float64 => "f64",
            Kind::Int32 => "i32",
            Kind::Int64 => "i64",
            Kind::Boolean => "bool",
            Kind::Text => "string",
            Kind::Other(2) => "u8",
            Kind::Other(3) => "i8",
            Kind::Other(4) => "u16",
            Kind::Other(5) => "i16",
            Kind::Other(10) => "f16",
            Kind::Other(12) => "u32",
            Kind::Other(13) => "u64",
            Kind::Other(number) => return write!(f, "type {number}"),
        })
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum Values {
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
    pub values: Values,
}

/// Casts `values` of any numeric type to `$to`.
macro_rules! cast {
    ($values:expr, $to:ty) => {
        Cow::Owned(match $values {
            Values::Float32(values) => values.iter().map(|v| *v as $to).collect(),
            Values::Float64(values) => values.iter().map(|v| *v as $to).collect(),
            Values::Int32(values) => values.iter().map(|v| *v as $to).collect(),
            Values::Int64(values) => values.iter().map(|v| *v as $to).collect(),
            Values::Boolean(values) => values.iter().map(|v| i8::from(*v) as $to).collect(),
            Values::Text(_) => return None,
        })
    };
}

impl Values {
    pub(crate) fn len(&self) -> usize {
        match self {
            Values::Float32(values) => values.len(),
            Values::Float64(values) => values.len(),
            Values::Int32(values) => values.len(),
            Values::Int64(values) => values.len(),
            Values::Boolean(values) => values.len(),
            Values::Text(values) => values.len(),
        }
    }

    pub const fn kind(&self) -> Kind {
        match self {
            Values::Float32(_) => Kind::Float32,
            Values::Float64(_) => Kind::Float64,
            Values::Int32(_) => Kind::Int32,
            Values::Int64(_) => Kind::Int64,
            Values::Boolean(_) => Kind::Boolean,
            Values::Text(_) => Kind::Text,
        }
    }

    /// Converts numbers to `kind`, which must be numeric.
    pub fn of_numbers(kind: Kind, values: Vec<f64>) -> Values {
        match kind {
            Kind::Float32 => Values::Float32(values.iter().map(|v| *v as f32).collect()),
            Kind::Int32 => Values::Int32(values.iter().map(|v| *v as i32).collect()),
            Kind::Int64 => Values::Int64(values.iter().map(|v| *v as i64).collect()),
            _ => Values::Float64(values),
        }
    }

    /// Returns the values as `f32`, or None for strings. The following accessors do the same for their types.
    pub fn float32(&self) -> Option<Cow<'_, [f32]>> {
        Some(if let Values::Float32(values) = self { Cow::Borrowed(values) } else { cast!(self, f32) })
    }

    pub fn float64(&self) -> Option<Cow<'_, [f64]>> {
        Some(if let Values::Float64(values) = self { Cow::Borrowed(values) } else { cast!(self, f64) })
    }

    pub fn int32(&self) -> Option<Cow<'_, [i32]>> {
        Some(if let Values::Int32(values) = self { Cow::Borrowed(values) } else { cast!(self, i32) })
    }

    pub fn int64(&self) -> Option<Cow<'_, [i64]>> {
        Some(if let Values::Int64(values) = self { Cow::Borrowed(values) } else { cast!(self, i64) })
    }

    /// The values at these positions.
    pub fn pick(&self, at: &[usize]) -> Values {
        fn of<T: Clone>(values: &[T], at: &[usize]) -> Vec<T> {
            at.iter().map(|i| values[*i].clone()).collect()
        }
        match self {
            Values::Float32(values) => Values::Float32(of(values, at)),
            Values::Float64(values) => Values::Float64(of(values, at)),
            Values::Int32(values) => Values::Int32(of(values, at)),
            Values::Int64(values) => Values::Int64(of(values, at)),
            Values::Boolean(values) => Values::Boolean(of(values, at)),
            Values::Text(values) => Values::Text(of(values, at)),
        }
    }
}

impl Tensor {
    pub fn new(shape: Vec<usize>, values: Values) -> Tensor {
        assert_eq!(shape.iter().product::<usize>(), values.len(), "a tensor's length matches its shape");
        Tensor { shape, values }
    }

    /// Creates a tensor of zeros. None if the type has no zero value.
    pub fn zeros(kind: Kind, shape: Vec<usize>) -> Option<Tensor> {
        let len = shape.iter().product();
        let values = match kind {
            Kind::Text => Values::Text(vec![String::new(); len]),
            Kind::Boolean => Values::Boolean(vec![false; len]),
            Kind::Other(_) => return None,
            number => Values::of_numbers(number, vec![0.0; len]),
        };
        Some(Tensor { shape, values })
    }

    /// The number of values per row.
    pub fn width(&self) -> usize {
        self.shape.iter().skip(1).product()
    }
}
