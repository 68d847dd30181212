//! Converts key columns to and from plain values.

use crate::error::{Error, ErrorCode, Result};
use arrow_array::cast::AsArray;
use arrow_array::types::*;
use arrow_array::{Array, ArrayRef, ArrowPrimitiveType, Float32Array, Float64Array, PrimitiveArray};
use arrow_schema::{DataType as Arrow, TimeUnit};
use ef_proto::keys::float_bits;
use ef_proto::schema::DataType;
use std::sync::Arc;

/// The values of an integer-like column as i64: borrowed if they are 64 bits wide, otherwise copied into `wide`.
pub fn as_i64<'a>(column: &'a ArrayRef, wide: &'a mut Vec<i64>) -> &'a [i64] {
    fn widen<'a, T: ArrowPrimitiveType>(column: &ArrayRef, wide: &'a mut Vec<i64>) -> &'a [i64]
    where
        T::Native: Into<i64>,
    {
        wide.clear();
        wide.extend(column.as_primitive::<T>().values().iter().map(|value| (*value).into()));
        wide
    }

    match column.data_type() {
        Arrow::Int64 => column.as_primitive::<Int64Type>().values(),
        Arrow::Timestamp(TimeUnit::Millisecond, _) => column.as_primitive::<TimestampMillisecondType>().values(),
        Arrow::Timestamp(TimeUnit::Microsecond, _) => column.as_primitive::<TimestampMicrosecondType>().values(),
        Arrow::Timestamp(TimeUnit::Nanosecond, _) => column.as_primitive::<TimestampNanosecondType>().values(),
        Arrow::Int32 => widen::<Int32Type>(column, wide),
        Arrow::Int16 => widen::<Int16Type>(column, wide),
        Arrow::Int8 => widen::<Int8Type>(column, wide),
        Arrow::Date32 => widen::<Date32Type>(column, wide),
        Arrow::Time32(TimeUnit::Millisecond) => widen::<Time32MillisecondType>(column, wide),
        other => unreachable!("the planner gave a column of type {other} where an integer-like one belongs"),
    }
}

/// A column of an integer-like type from i64 values; `valid` false is NULL.
pub fn build_column_from_i64(ty: &DataType, values: Vec<i64>, valid: Option<Vec<bool>>) -> Result<ArrayRef> {
    fn column<T: ArrowPrimitiveType>(ty: Arrow, values: Vec<i64>, nulls: Option<arrow_buffer::NullBuffer>) -> ArrayRef
    where
        T::Native: TryFrom<i64> + Default,
    {
        // NULL positions may hold any value. All other values came from a column of this type, so they fit.
        let values: Vec<T::Native> = values.into_iter().map(|v| T::Native::try_from(v).unwrap_or_default()).collect();
        Arc::new(PrimitiveArray::<T>::new(values.into(), nulls).with_data_type(ty))
    }

    let nulls = valid.map(arrow_buffer::NullBuffer::from).filter(|nulls| nulls.null_count() > 0);
    let ty = ty.to_arrow();
    Ok(match &ty {
        Arrow::Int64 => column::<Int64Type>(ty, values, nulls),
        Arrow::Int32 => column::<Int32Type>(ty, values, nulls),
        Arrow::Int16 => column::<Int16Type>(ty, values, nulls),
        Arrow::Int8 => column::<Int8Type>(ty, values, nulls),
        Arrow::Date32 => column::<Date32Type>(ty, values, nulls),
        Arrow::Time32(_) => column::<Time32MillisecondType>(ty, values, nulls),
        Arrow::Timestamp(TimeUnit::Millisecond, _) => column::<TimestampMillisecondType>(ty, values, nulls),
        Arrow::Timestamp(TimeUnit::Microsecond, _) => column::<TimestampMicrosecondType>(ty, values, nulls),
        Arrow::Timestamp(TimeUnit::Nanosecond, _) => column::<TimestampNanosecondType>(ty, values, nulls),
        other => {
            return Err(Error::new(ErrorCode::Internal, format!("cannot read integers from a column of type {other}")));
        }
    })
}

pub fn bytes_of(column: &ArrayRef) -> Result<(&[i32], &[u8])> {
    match column.data_type() {
        Arrow::Utf8 => Ok((column.as_string::<i32>().value_offsets(), column.as_string::<i32>().value_data())),
        Arrow::Binary => Ok((column.as_binary::<i32>().value_offsets(), column.as_binary::<i32>().value_data())),
        other => Err(Error::new(
            ErrorCode::Internal,
            format!("key column of type {other} where STRING or BYTES was planned"),
        )),
    }
}

/// A STRING or BYTES column.
pub fn bytes_array<'a>(ty: &DataType, values: impl Iterator<Item = Option<&'a [u8]>> + Clone) -> Result<ArrayRef> {
    let mut bytes = Vec::new();
    let mut offsets = vec![0i32];
    let mut valid = Vec::new();
    for value in values {
        valid.push(value.is_some());
        bytes.extend_from_slice(value.unwrap_or_default());
        offsets.push(i32::try_from(bytes.len()).map_err(|_| Error::invalid("one batch of keys is over 2 GiB"))?);
    }

    let nulls = Some(arrow_buffer::NullBuffer::from(valid)).filter(|nulls| nulls.null_count() > 0);
    let offsets = arrow_buffer::OffsetBuffer::new(offsets.into());
    if *ty == DataType::Bytes {
        return Ok(Arc::new(arrow_array::BinaryArray::new(offsets, bytes.into(), nulls)));
    }

    // SAFETY: the bytes are valid UTF-8: each value was copied from a STRING column, or was checked when its key was decoded.
    Ok(Arc::new(unsafe { arrow_array::StringArray::new_unchecked(offsets, bytes.into(), nulls) }))
}

/// Normalizes -0.0 and NaN in float columns. Other columns are returned unchanged.
pub fn normalize_floats(column: &ArrayRef) -> ArrayRef {
    match column.data_type() {
        Arrow::Float64 => {
            let array: &Float64Array = column.as_primitive();
            Arc::new(array.unary::<_, Float64Type>(|value| f64::from_bits(float_bits(value))))
        }
        Arrow::Float32 => {
            let array: &Float32Array = column.as_primitive();
            // Adding zero turns -0.0 into 0.0, and changes no other value.
            Arc::new(array.unary::<_, Float32Type>(|value| if value.is_nan() { f32::NAN } else { value + 0.0 }))
        }
        _ => column.clone(),
    }
}
