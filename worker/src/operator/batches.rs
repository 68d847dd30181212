//! Batch and column functions shared by several operators.

use crate::error::{Error, ErrorCode, ErrorContext, Result};
use arrow_array::cast::AsArray;
use arrow_array::types::Int8Type;
use arrow_array::{ArrayRef, RecordBatch, UInt32Array};
use arrow_buffer::NullBuffer;
use ef_columns::select::take;
use ef_proto::schema::RowKind;

/// Takes rows by index; a NULL index yields NULL. `what` is the prefix of the error message.
pub fn pick(columns: &[ArrayRef], rows: &UInt32Array, what: &str) -> Result<Vec<ArrayRef>> {
    columns.iter().map(|column| take(column, rows).internal(|| what.into())).collect()
}

/// An operator that repeats rows ends a batch when its copies of their values reach this size.
pub const OUTPUT_BYTES: usize = 4 << 20;

/// Estimates the size of each row's strings, bytes and arrays, which an operator copies when it repeats the row.
pub fn row_bytes(columns: &[ArrayRef], rows: usize) -> Vec<usize> {
    const ITEM_BYTES: usize = 32;
    let mut sizes = vec![0; rows];
    for column in columns {
        let bytes = column.as_binary_opt::<i32>().map(|bytes| (bytes.value_offsets(), 1));
        let strings = || column.as_string_opt::<i32>().map(|strings| (strings.value_offsets(), 1));
        let lists = || column.as_list_opt::<i32>().map(|lists| (lists.value_offsets(), ITEM_BYTES));
        let Some((offsets, unit)) = bytes.or_else(strings).or_else(lists) else { continue };
        sizes.iter_mut().zip(offsets.windows(2)).for_each(|(size, ends)| *size += (ends[1] - ends[0]) as usize * unit);
    }
    sizes
}

/// Returns indexes for Arrow's `take` that insert NULLs into a column: each row that has a value gets the next index,
/// the others NULL.
pub fn spread(has_value: impl Iterator<Item = bool>) -> UInt32Array {
    let mut positions = 0..;
    has_value.map(|has_value| if has_value { positions.next() } else { None }).collect()
}

/// Returns the validity mask of the rows in which no key column is NULL.
pub fn null_keys<'a>(keys: impl IntoIterator<Item = &'a ArrayRef>) -> Option<NullBuffer> {
    keys.into_iter().fold(None, |nulls, key| NullBuffer::union(nulls.as_ref(), key.logical_nulls().as_ref()))
}

/// Returns for each row whether it is a retraction, and removes the `_op` column from a changelog batch.
pub fn take_retractions(batch: &mut RecordBatch, is_changelog: bool) -> Result<Vec<bool>> {
    if !is_changelog {
        return Ok(vec![false; batch.num_rows()]);
    }
    let kinds = batch.remove_column(batch.num_columns() - 1);
    let kinds = kinds.as_primitive_opt::<Int8Type>();
    let kinds = kinds.ok_or_else(|| Error::new(ErrorCode::Internal, "a changelog lacks its `_op` column"))?;
    Ok(kinds.values().iter().map(|kind| RowKind::from_i8(*kind).is_some_and(RowKind::retracts)).collect())
}
