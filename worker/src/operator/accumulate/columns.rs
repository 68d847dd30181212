//! Reads numeric columns as plain values, and builds result columns of the planned type.

use super::numbers::decimal_overflow_error;
use super::value_types::AccumulatorValue;
use crate::error::{Error, ErrorCode, Result};
use crate::keys::{as_i64, build_column_from_i64};
use arrow_array::cast::AsArray;
use arrow_array::types::{Decimal128Type, Float32Type, Float64Type};
use arrow_array::{Array, ArrayRef, Float32Array, Float64Array, Int64Array};
use arrow_schema::DataType as Arrow;
use ef_proto::schema::DataType;
use std::sync::Arc;

pub fn as_count_array(array: &ArrayRef) -> Result<&Int64Array> {
    array.as_any().downcast_ref().ok_or_else(|| Error::new(ErrorCode::Internal, "a partial count must be BIGINT"))
}

pub fn as_decimal_array(array: &ArrayRef) -> Result<&arrow_array::PrimitiveArray<Decimal128Type>> {
    array
        .as_any()
        .downcast_ref()
        .ok_or_else(|| Error::new(ErrorCode::Internal, "expected a DECIMAL column, as planned"))
}

pub fn decimal_scale(ty: &DataType) -> i8 {
    if let DataType::Decimal { scale, .. } = ty { *scale } else { 0 }
}

/// Returns a numeric column's values as doubles: borrowed for DOUBLE, otherwise converted into `buffer`.
pub fn as_f64<'a>(column: &'a ArrayRef, buffer: &'a mut Vec<f64>) -> Result<&'a [f64]> {
    match column.data_type() {
        Arrow::Float64 => return Ok(column.as_primitive::<Float64Type>().values()),
        Arrow::Float32 => {
            buffer.extend(column.as_primitive::<Float32Type>().values().iter().map(|value| f64::from(*value)))
        }
        Arrow::Decimal128(_, scale) => {
            let unit = 10f64.powi(i32::from(*scale));
            buffer.extend(as_decimal_array(column)?.values().iter().map(|value| *value as f64 / unit));
        }
        _ => buffer.extend(as_i64(column, &mut Vec::new()).iter().map(|value| *value as f64)),
    }
    Ok(buffer)
}

/// Builds a column of type `ty` from integers, wrapping on overflow as Flink does.
pub fn build_column_from_integers(ty: &DataType, values: impl Iterator<Item = Option<i64>>) -> Result<ArrayRef> {
    let (valid, values): (Vec<bool>, Vec<i64>) =
        values.map(|value| (value.is_some(), value.map_or(0, |value| wrap_to_integer_width(value, ty)))).unzip();
    convert_integers(ty, valid, values)
}

/// Neither generic nor inlined, so that all accumulators share its code.
#[inline(never)]
fn convert_integers(ty: &DataType, valid: Vec<bool>, values: Vec<i64>) -> Result<ArrayRef> {
    match ty {
        DataType::Decimal { .. } => {
            let unit = 10i128.pow(decimal_scale(ty).max(0) as u32);
            build_decimal_column(
                ty,
                valid.iter().zip(values).map(|(valid, value)| Ok(valid.then(|| i128::from(value) * unit))),
            )
        }
        DataType::Float32 | DataType::Float64 => {
            build_column_from_doubles(ty, valid.iter().zip(values).map(|(valid, value)| valid.then_some(value as f64)))
        }
        _ => build_column_from_i64(ty, values, Some(valid)),
    }
}

#[inline]
fn wrap_to_integer_width(value: i64, ty: &DataType) -> i64 {
    match ty {
        DataType::Int8 => i64::from(value as i8),
        DataType::Int16 => i64::from(value as i16),
        DataType::Int32 => i64::from(value as i32),
        _ => value,
    }
}

/// Builds a column of the numeric type `ty` from doubles.
pub fn build_column_from_doubles(ty: &DataType, values: impl Iterator<Item = Option<f64>>) -> Result<ArrayRef> {
    match ty {
        DataType::Float64 => Ok(Arc::new(values.collect::<Float64Array>())),
        _ => convert_doubles(ty, values.collect()),
    }
}

/// Builds a column of a type other than DOUBLE. Neither generic nor inlined, so that all accumulators share its code.
#[inline(never)]
fn convert_doubles(ty: &DataType, values: Vec<Option<f64>>) -> Result<ArrayRef> {
    let values = values.into_iter();
    match ty {
        DataType::Float32 => {
            Ok(Arc::new(values.map(|value| value.map(|value| value as f32)).collect::<Float32Array>()))
        }
        DataType::Decimal { scale, .. } => {
            let unit = 10f64.powi(i32::from(*scale));
            build_decimal_column(ty, values.map(|value| Ok(value.map(|value| (value * unit).round() as i128))))
        }
        _ => {
            let integers: Vec<Option<i64>> = values.map(|value| value.map(|double| double as i64)).collect();
            build_column_from_integers(ty, integers.into_iter())
        }
    }
}

/// Builds a decimal column of type `ty`. Fails if a value exceeds its precision.
pub fn build_decimal_column(ty: &DataType, values: impl Iterator<Item = Result<Option<i128>>>) -> Result<ArrayRef> {
    let precision = if let DataType::Decimal { precision, .. } = ty { *precision } else { 38 };
    let limit = 10i128.checked_pow(u32::from(precision)).unwrap_or(i128::MAX);
    let values: Vec<Option<i128>> = values
        .map(|value| match value? {
            Some(value) if value.unsigned_abs() >= limit.unsigned_abs() => Err(decimal_overflow_error()),
            value => Ok(value),
        })
        .collect::<Result<_>>()?;
    <i128 as AccumulatorValue>::build_column(ty, values)
}
