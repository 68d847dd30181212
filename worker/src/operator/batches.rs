//! Batch and column functions shared by several operators.

use crate::error::{Error, ErrorCode, ErrorContext, Result};
use arrow_array::cast::AsArray;
use arrow_array::types::Int8Type;
use arrow_array::{ArrayRef, RecordBatch, UInt32Array};
use arrow_buffer::NullBuffer;
use ef_columns::select::take;
use ef_proto::schema::RowKind;

/// Takes rows by index; a NULL index yields NULL.
pub fn gather_rows(columns: &[ArrayRef], row_indexes: &UInt32Array, error_prefix: &str) -> Result<Vec<ArrayRef>> {
    columns.iter().map(|column| take(column, row_indexes).internal(|| error_prefix.into())).collect()
}

/// Returns the batch's columns with these indexes. Their data is not copied.
pub fn select_columns(batch: &RecordBatch, column_indexes: &[usize]) -> Vec<ArrayRef> {
    column_indexes.iter().map(|column| batch.column(*column).clone()).collect()
}

/// An operator that repeats rows ends a batch when its copies of their values reach this size.
pub const OUTPUT_BYTES: usize = 4 << 20;

/// Estimates the size of each row's strings, bytes and arrays, which an operator copies when it repeats the row.
pub fn estimate_row_bytes(columns: &[ArrayRef], row_count: usize) -> Vec<usize> {
    const LIST_ELEMENT_BYTES: usize = 32;

    let mut sizes = vec![0; row_count];
    for column in columns {
        let (offsets, element_bytes) = if let Some(bytes) = column.as_binary_opt::<i32>() {
            (bytes.value_offsets(), 1)
        } else if let Some(strings) = column.as_string_opt::<i32>() {
            (strings.value_offsets(), 1)
        } else if let Some(lists) = column.as_list_opt::<i32>() {
            (lists.value_offsets(), LIST_ELEMENT_BYTES)
        } else {
            continue;
        };

        for (size, bounds) in sizes.iter_mut().zip(offsets.windows(2)) {
            *size += (bounds[1] - bounds[0]) as usize * element_bytes;
        }
    }
    sizes
}

/// Returns indexes for [`gather_rows`] that insert NULLs into a column. For example, `[true, false, true]` gives `[0,
/// NULL, 1]`.
pub fn null_padding_indexes(has_value: impl Iterator<Item = bool>) -> UInt32Array {
    let mut positions = 0..;
    has_value.map(|has_value| if has_value { positions.next() } else { None }).collect()
}

/// Returns the validity mask of the rows in which no key column is NULL.
pub fn combine_null_masks<'a>(keys: impl IntoIterator<Item = &'a ArrayRef>) -> Option<NullBuffer> {
    keys.into_iter().fold(None, |nulls, key| NullBuffer::union(nulls.as_ref(), key.logical_nulls().as_ref()))
}

/// Returns for each row whether it is a retraction, and removes the `_op` column from a changelog batch.
pub fn take_retraction_flags(batch: &mut RecordBatch, is_changelog: bool) -> Result<Vec<bool>> {
    if !is_changelog {
        return Ok(vec![false; batch.num_rows()]);
    }

    let op_column = batch.remove_column(batch.num_columns() - 1);
    let kinds = op_column
        .as_primitive_opt::<Int8Type>()
        .ok_or_else(|| Error::new(ErrorCode::Internal, "a changelog lacks its `_op` column"))?;
    Ok(kinds.values().iter().map(|kind| RowKind::from_i8(*kind).is_some_and(RowKind::retracts)).collect())
}
