//! A function exchanges a numeric array as BYTES: its numbers one after another, little endian.

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, BinaryArray, ListArray, make_array};
use arrow_buffer::{Buffer, NullBuffer, OffsetBuffer};
use arrow_data::ArrayData;
use arrow_schema::DataType as Arrow;
use std::sync::Arc;

pub fn find_width(ty: &Arrow) -> Result<usize, String> {
    ty.primitive_width().ok_or_else(|| format!("the type {ty} is not supported for a user-defined function"))
}

/// The values of a column of fixed width.
pub fn slice_value_bytes(column: &dyn Array) -> Result<Buffer, String> {
    let width = find_width(column.data_type())?;
    let data = column.to_data();
    Ok(data.buffers()[0].slice_with_length(data.offset() * width, data.len() * width))
}

pub fn build_fixed_width_column(ty: &Arrow, values: Buffer, nulls: Option<NullBuffer>) -> Result<ArrayRef, String> {
    let data = ArrayData::builder(ty.clone()).len(values.len() / find_width(ty)?).add_buffer(values).nulls(nulls);
    data.align_buffers(true).build().map(make_array).map_err(|error| error.to_string())
}

/// Converts a column of arrays to BYTES without copying the numbers. Any other column stays as it is.
pub fn convert_arrays_to_bytes(column: &ArrayRef) -> Result<ArrayRef, String> {
    let Some(arrays) = column.as_list_opt::<i32>() else { return Ok(column.clone()) };
    if arrays.values().null_count() > 0 && arrays.iter().flatten().any(|array| array.null_count() > 0) {
        return Err("an array contains NULL, but a function takes only numbers; use ARRAY_REMOVE(array, NULL)".into());
    }

    let width = find_width(arrays.values().data_type())? as i32;
    let ends: Option<Vec<i32>> = arrays.offsets().iter().map(|end| end.checked_mul(width)).collect();
    let ends = OffsetBuffer::new(ends.ok_or("a batch of arrays has more than 2 GiB")?.into());
    Ok(Arc::new(BinaryArray::new(ends, slice_value_bytes(arrays.values().as_ref())?, arrays.nulls().cloned())))
}

/// Builds a column of STRING, BYTES or arrays. `ends` count bytes.
pub fn build_variable_width_column(
    ty: &Arrow,
    ends: OffsetBuffer<i32>,
    values: Buffer,
    nulls: Option<NullBuffer>,
) -> Result<ArrayRef, String> {
    let Arrow::List(item) = ty else {
        let data = ArrayData::builder(ty.clone()).len(ends.len() - 1).nulls(nulls);
        let data = data.add_buffer(ends.into_inner().into_inner()).add_buffer(values);
        return data.build().map(make_array).map_err(|error| error.to_string());
    };

    let width = find_width(item.data_type())? as i32;
    if ends.iter().any(|end| end % width != 0) {
        return Err(format!("the function returned an array whose size is not a multiple of {width} bytes"));
    }

    let ends = OffsetBuffer::new(ends.iter().map(|end| end / width).collect());
    let numbers = build_fixed_width_column(item.data_type(), values, None)?;
    Ok(Arc::new(ListArray::try_new(item.clone(), ends, numbers, nulls).map_err(|error| error.to_string())?))
}
