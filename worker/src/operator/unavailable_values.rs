//! Debezium sends a placeholder for a large PostgreSQL value that an update has not changed. The row keeps its previous
//! value.

use super::row_format::RowFormat;
use crate::error::Result;
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef};

const PLACEHOLDER: &str = "__debezium_unavailable_value";
const CANNOT_FILL: &str = "cannot restore a value that Debezium has left out";

/// Encodes a row with the values of its key's previous row in place of placeholders. None if it has no placeholder, or
/// there is no previous row.
pub fn fill_unavailable_values<'a>(
    format: &RowFormat,
    columns: &[ArrayRef],
    row: usize,
    find_previous: &dyn Fn() -> Option<&'a [u8]>,
) -> Result<Option<Box<[u8]>>> {
    if !columns.iter().any(|column| is_debezium_placeholder(column, row)) {
        return Ok(None);
    }
    let Some(previous) = find_previous() else { return Ok(None) };

    // Start from the previous row, and overwrite each value that the new row does have.
    let mut filled = format.decode([previous].into_iter(), CANNOT_FILL)?;
    for (value, column) in filled.iter_mut().zip(columns) {
        if !is_debezium_placeholder(column, row) {
            *value = column.slice(row, 1);
        }
    }
    Ok(Some(format.encode(&filled, CANNOT_FILL)?.row(0).data().into()))
}

fn is_debezium_placeholder(column: &ArrayRef, row: usize) -> bool {
    if let Some(strings) = column.as_string_opt::<i32>() {
        return strings.value(row) == PLACEHOLDER;
    }
    column.as_binary_opt::<i32>().is_some_and(|bytes| bytes.value(row) == PLACEHOLDER.as_bytes())
}
