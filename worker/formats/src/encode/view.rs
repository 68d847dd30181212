//! Typed views of a batch's columns. They are created once per batch, so that reading a value needs a `match` and no
//! downcast.

use crate::error::{Error, Result};
use arrow_array::cast::AsArray;
use arrow_array::types::*;
use arrow_array::{Array, ArrayRef, BinaryArray, BooleanArray, PrimitiveArray, StringArray};
use arrow_buffer::NullBuffer;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ef_proto::error::ErrorCode;
use ef_proto::schema::{DataType, Field, TimestampUnit};

/// A view of an Arrow column: its NULLs, and its values downcast to their concrete type.
pub struct TypedColumnView<'a> {
    pub nulls: Option<&'a NullBuffer>,
    pub values: TypedValuesView<'a>,
}

/// The values of an Arrow array, downcast once to their concrete type.
pub enum TypedValuesView<'a> {
    Null,
    Boolean(&'a BooleanArray),
    Int8(&'a [i8]),
    Int16(&'a [i16]),
    Int32(&'a [i32]),
    Int64(&'a [i64]),
    Float32(&'a [f32]),
    Float64(&'a [f64]),
    Decimal(&'a [i128], i8),
    String(&'a StringArray),
    Bytes(&'a BinaryArray),
    Date(&'a [i32]),
    Time(&'a [i32]),
    /// The values, their unit, and whether they are instants (TIMESTAMP_LTZ).
    Timestamp(&'a [i64], TimestampUnit, bool),
    Row(Vec<TypedColumnView<'a>>),
    Array(&'a [i32], Box<TypedColumnView<'a>>),
    Map(&'a [i32], Box<TypedColumnView<'a>>, Box<TypedColumnView<'a>>),
}

impl<'a> TypedColumnView<'a> {
    pub fn new(array: &'a dyn Array, ty: &DataType) -> Result<TypedColumnView<'a>> {
        let mismatch = || {
            let message = format!("a column of type {ty} arrived at an encoder as {}", array.data_type());
            Error::new(ErrorCode::Internal, message)
        };
        fn ticks<T: ArrowPrimitiveType>(array: &dyn Array) -> Option<&[T::Native]> {
            array.as_primitive_opt::<T>().map(|a: &PrimitiveArray<T>| &a.values()[..])
        }

        let values = match ty {
            DataType::Null => Some(TypedValuesView::Null),
            DataType::Boolean => array.as_boolean_opt().map(TypedValuesView::Boolean),
            DataType::Int8 => ticks::<Int8Type>(array).map(TypedValuesView::Int8),
            DataType::Int16 => ticks::<Int16Type>(array).map(TypedValuesView::Int16),
            DataType::Int32 => ticks::<Int32Type>(array).map(TypedValuesView::Int32),
            DataType::Int64 => ticks::<Int64Type>(array).map(TypedValuesView::Int64),
            DataType::Float32 => ticks::<Float32Type>(array).map(TypedValuesView::Float32),
            DataType::Float64 => ticks::<Float64Type>(array).map(TypedValuesView::Float64),
            DataType::Decimal { scale, .. } => {
                ticks::<Decimal128Type>(array).map(|v| TypedValuesView::Decimal(v, *scale))
            }
            DataType::String => array.as_string_opt::<i32>().map(TypedValuesView::String),
            DataType::Bytes => array.as_binary_opt::<i32>().map(TypedValuesView::Bytes),
            DataType::Date => ticks::<Date32Type>(array).map(TypedValuesView::Date),
            DataType::Time => ticks::<Time32MillisecondType>(array).map(TypedValuesView::Time),
            DataType::Timestamp(unit) | DataType::TimestampLtz(unit) => match unit {
                TimestampUnit::Milli => ticks::<TimestampMillisecondType>(array),
                TimestampUnit::Micro => ticks::<TimestampMicrosecondType>(array),
                TimestampUnit::Nano => ticks::<TimestampNanosecondType>(array),
            }
            .map(|v| TypedValuesView::Timestamp(v, *unit, matches!(ty, DataType::TimestampLtz(_)))),
            DataType::Row(fields) => match array.as_struct_opt() {
                Some(row) if row.num_columns() == fields.len() => {
                    Some(TypedValuesView::Row(TypedColumnView::all(row.columns(), fields)?))
                }
                _ => None,
            },
            DataType::Array(item) => match array.as_list_opt::<i32>() {
                Some(list) => Some(TypedValuesView::Array(
                    list.value_offsets(),
                    Box::new(TypedColumnView::new(list.values(), item)?),
                )),
                None => None,
            },
            DataType::Map(key, value) => match array.as_map_opt() {
                Some(map) => Some(TypedValuesView::Map(
                    map.value_offsets(),
                    Box::new(TypedColumnView::new(map.keys(), key)?),
                    Box::new(TypedColumnView::new(map.values(), value)?),
                )),
                None => None,
            },
            DataType::Interval => None,
        };
        Ok(TypedColumnView { nulls: array.nulls(), values: values.ok_or_else(mismatch)? })
    }

    /// Creates a typed view of each column in `fields`. Further columns of the batch, such as the row kind, are ignored.
    pub fn all(columns: &'a [ArrayRef], fields: &[Field]) -> Result<Vec<TypedColumnView<'a>>> {
        columns.iter().zip(fields).map(|(column, field)| TypedColumnView::new(column, &field.ty)).collect()
    }

    #[inline(always)]
    pub fn is_null(&self, row: usize) -> bool {
        self.nulls.is_some_and(|nulls| nulls.is_null(row)) || matches!(self.values, TypedValuesView::Null)
    }
}

#[inline]
pub fn write_integer(out: &mut Vec<u8>, value: impl itoa::Integer) {
    out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
}

/// The shortest text that is read back as the same value; `NaN`, `Infinity`, `-Infinity` without quotes.
#[inline]
pub fn write_double(out: &mut Vec<u8>, value: f64) {
    if crate::expr::write_plain_double(out, value) {
        return;
    }
    if value.is_finite() {
        out.extend_from_slice(ryu::Buffer::new().format(value).as_bytes());
    } else {
        out.extend_from_slice(unreal(value));
    }
}

#[inline]
pub fn write_float(out: &mut Vec<u8>, value: f32) {
    if value.is_finite() {
        out.extend_from_slice(ryu::Buffer::new().format(value).as_bytes());
    } else {
        out.extend_from_slice(unreal(value as f64));
    }
}

fn unreal(value: f64) -> &'static [u8] {
    if value.is_nan() {
        b"NaN"
    } else if value > 0.0 {
        b"Infinity"
    } else {
        b"-Infinity"
    }
}

/// Writes all digits, without an exponent.
pub fn write_decimal(out: &mut Vec<u8>, unscaled: i128, scale: i8) {
    if unscaled < 0 {
        out.push(b'-');
    }

    let mut buffer = itoa::Buffer::new();
    let digits = buffer.format(unscaled.unsigned_abs()).as_bytes();
    let scale = scale as isize;
    if scale <= 0 {
        out.extend_from_slice(digits);
        if unscaled != 0 {
            out.extend(std::iter::repeat_n(b'0', -scale as usize));
        }
        return;
    }

    let scale = scale as usize;
    if digits.len() > scale {
        out.extend_from_slice(&digits[..digits.len() - scale]);
        out.push(b'.');
        out.extend_from_slice(&digits[digits.len() - scale..]);
    } else {
        out.extend_from_slice(b"0.");
        out.extend(std::iter::repeat_n(b'0', scale - digits.len()));
        out.extend_from_slice(digits);
    }
}

/// Writes base64 as in RFC 4648, with padding.
pub fn write_base64(out: &mut Vec<u8>, bytes: &[u8]) {
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);
    BASE64_STANDARD.encode_slice(bytes, &mut out[start..]).expect("four characters for three bytes");
}
