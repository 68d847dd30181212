//! The three representations in which accumulators store values, and their state encoding: an `i64` that sorts in SQL
//! order (integers, dates, timestamps, booleans, floats), an `i128` (decimals), and bytes (strings).

use crate::error::{Error, ErrorCode, Result};
use crate::keys::{as_i64, build_column_from_i64};
use crate::operator::inline_bytes::InlineBytes;
use arrow_array::cast::AsArray;
use arrow_array::types::*;
use arrow_array::{
    Array, ArrayRef, BinaryArray, BooleanArray, Decimal128Array, Float32Array, Float64Array, StringArray,
};
use arrow_schema::DataType as Arrow;
use ef_proto::keys::float_bits;
use ef_proto::schema::DataType;
use std::sync::Arc;

/// Maps a double to an `i64` that sorts in SQL order: NaN last, both zeros as 0. The bit transformation is its own
/// inverse.
#[inline(always)]
pub fn float_to_ordered_bits(value: f64) -> i64 {
    flip_magnitude_if_negative(float_bits(value) as i64)
}

#[inline(always)]
pub fn ordered_bits_to_float(bits: i64) -> f64 {
    f64::from_bits(flip_magnitude_if_negative(bits) as u64)
}

/// Read as integers, the bits of negative doubles sort in reverse. Inverting all but the sign bit corrects that.
#[inline(always)]
const fn flip_magnitude_if_negative(bits: i64) -> i64 {
    bits ^ (((bits >> 63) as u64) >> 1) as i64
}

/// A Rust type in which aggregate functions store SQL values in their state.
pub trait AccumulatorValue: Ord + Clone + Default + Send + 'static {
    /// The value as it is borrowed from a column.
    type View<'a>: Copy + Ord + std::hash::Hash;

    fn from_view(view: Self::View<'_>) -> Self;
    fn as_view(&self) -> Self::View<'_>;
    fn equals(&self, view: Self::View<'_>) -> bool;
    /// Calls `visit` for every row of `column`, including NULLs; the caller's mask decides which rows count.
    fn for_each_value(column: &ArrayRef, visit: impl FnMut(usize, Self::View<'_>)) -> Result<()>;
    fn build_column(ty: &DataType, values: Vec<Option<Self>>) -> Result<ArrayRef>;
    fn encode(&self, out: &mut Vec<u8>);
    fn decode(input: &mut &[u8]) -> Result<Self>;
    fn heap_bytes(&self) -> usize {
        0
    }
    /// The value as bytes; None for numbers.
    fn as_bytes(&self) -> Option<&[u8]> {
        None
    }
    /// The value as a double; only for numbers.
    fn to_f64(&self, ty: &DataType) -> f64;
    /// The value of an integer, or the unscaled value of a decimal. Meaningless for other types.
    fn to_i128(&self) -> i128;
}

impl AccumulatorValue for i64 {
    type View<'a> = i64;

    #[inline(always)]
    fn from_view(view: i64) -> i64 {
        view
    }

    fn as_view(&self) -> i64 {
        *self
    }

    fn equals(&self, view: i64) -> bool {
        *self == view
    }

    fn for_each_value(column: &ArrayRef, mut visit: impl FnMut(usize, i64)) -> Result<()> {
        match column.data_type() {
            Arrow::Float64 => {
                let values = column.as_primitive::<Float64Type>().values();
                values.iter().enumerate().for_each(|(row, value)| visit(row, float_to_ordered_bits(*value)));
            }
            Arrow::Float32 => {
                let values = column.as_primitive::<Float32Type>().values();
                values.iter().enumerate().for_each(|(row, value)| visit(row, float_to_ordered_bits(f64::from(*value))));
            }
            Arrow::Boolean => {
                let values = column.as_boolean().values();
                (0..column.len()).for_each(|row| visit(row, i64::from(values.value(row))));
            }
            Arrow::Null => {}
            _ => as_i64(column, &mut Vec::new()).iter().enumerate().for_each(|(row, value)| visit(row, *value)),
        }
        Ok(())
    }

    fn build_column(ty: &DataType, values: Vec<Option<i64>>) -> Result<ArrayRef> {
        Ok(match ty {
            DataType::Float64 => {
                Arc::new(values.into_iter().map(|value| value.map(ordered_bits_to_float)).collect::<Float64Array>())
            }
            DataType::Float32 => Arc::new(
                values
                    .into_iter()
                    .map(|value| value.map(|value| ordered_bits_to_float(value) as f32))
                    .collect::<Float32Array>(),
            ),
            DataType::Boolean => {
                Arc::new(values.into_iter().map(|value| value.map(|value| value != 0)).collect::<BooleanArray>())
            }
            _ => {
                let valid = values.iter().map(Option::is_some).collect();
                build_column_from_i64(ty, values.into_iter().map(Option::unwrap_or_default).collect(), Some(valid))?
            }
        })
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_le_bytes());
    }

    fn decode(input: &mut &[u8]) -> Result<i64> {
        read_bytes(input).map(i64::from_le_bytes)
    }

    fn to_f64(&self, ty: &DataType) -> f64 {
        if matches!(ty, DataType::Float32 | DataType::Float64) { ordered_bits_to_float(*self) } else { *self as f64 }
    }

    fn to_i128(&self) -> i128 {
        i128::from(*self)
    }
}

impl AccumulatorValue for i128 {
    type View<'a> = i128;

    #[inline(always)]
    fn from_view(view: i128) -> i128 {
        view
    }

    fn as_view(&self) -> i128 {
        *self
    }

    fn equals(&self, view: i128) -> bool {
        *self == view
    }

    fn for_each_value(column: &ArrayRef, mut visit: impl FnMut(usize, i128)) -> Result<()> {
        column.as_primitive::<Decimal128Type>().values().iter().enumerate().for_each(|(row, value)| visit(row, *value));
        Ok(())
    }

    fn build_column(ty: &DataType, values: Vec<Option<i128>>) -> Result<ArrayRef> {
        Ok(Arc::new(values.into_iter().collect::<Decimal128Array>().with_data_type(ty.to_arrow())))
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_le_bytes());
    }

    fn decode(input: &mut &[u8]) -> Result<i128> {
        read_bytes(input).map(i128::from_le_bytes)
    }

    fn to_f64(&self, ty: &DataType) -> f64 {
        let scale = if let DataType::Decimal { scale, .. } = ty { i32::from(*scale) } else { 0 };
        *self as f64 / 10f64.powi(scale)
    }

    fn to_i128(&self) -> i128 {
        *self
    }
}

impl AccumulatorValue for InlineBytes {
    type View<'a> = &'a [u8];

    fn from_view(view: &[u8]) -> InlineBytes {
        view.into()
    }

    fn as_view(&self) -> &[u8] {
        self
    }

    fn equals(&self, view: &[u8]) -> bool {
        **self == *view
    }

    fn for_each_value(column: &ArrayRef, mut visit: impl FnMut(usize, &[u8])) -> Result<()> {
        match column.data_type() {
            Arrow::Utf8 => {
                let array = column.as_string::<i32>();
                (0..array.len()).for_each(|row| visit(row, array.value(row).as_bytes()));
            }
            Arrow::Binary => {
                let array = column.as_binary::<i32>();
                (0..array.len()).for_each(|row| visit(row, array.value(row)));
            }
            other => {
                return Err(Error::new(
                    ErrorCode::Internal,
                    format!("expected a string or bytes column, found type {other}"),
                ));
            }
        }
        Ok(())
    }

    fn build_column(ty: &DataType, values: Vec<Option<InlineBytes>>) -> Result<ArrayRef> {
        if *ty == DataType::Bytes {
            return Ok(Arc::new(values.iter().map(|value| value.as_deref()).collect::<BinaryArray>()));
        }
        let strings = values.iter().map(|value| value.as_deref().map(std::str::from_utf8).transpose());
        let array: StringArray = strings
            .collect::<std::result::Result<_, _>>()
            .map_err(|_| Error::corrupt("a string in the state is not UTF-8"))?;
        Ok(Arc::new(array))
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.len() as u32).to_le_bytes());
        out.extend_from_slice(self);
    }

    fn decode(input: &mut &[u8]) -> Result<InlineBytes> {
        let len = u32::from_le_bytes(read_bytes(input)?) as usize;
        input.split_off(..len).map(InlineBytes::from).ok_or_else(|| Error::corrupt("a value in the state is cut short"))
    }

    fn heap_bytes(&self) -> usize {
        self.allocated_bytes()
    }

    fn as_bytes(&self) -> Option<&[u8]> {
        Some(self)
    }

    fn to_f64(&self, _ty: &DataType) -> f64 {
        0.0
    }

    fn to_i128(&self) -> i128 {
        0
    }
}

/// Consumes the next `N` bytes of an encoded state value.
pub fn read_bytes<const N: usize>(input: &mut &[u8]) -> Result<[u8; N]> {
    let (value, rest) =
        input.split_first_chunk::<N>().ok_or_else(|| Error::corrupt("a value in the state is cut short"))?;
    *input = rest;
    Ok(*value)
}
