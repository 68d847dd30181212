//! Debezium sends a placeholder for a large PostgreSQL value that an update has not changed. The row keeps its previous value.

use super::row_format::RowFormat;
use crate::error::Result;
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef};

const UNAVAILABLE: &str = "__debezium_unavailable_value";
const FAILED: &str = "cannot restore a value that Debezium has left out";

/// Encodes row `index` with the previous row's values in place of unavailable ones. None if all are available.
pub fn fill_unavailable<'a>(
    format: &RowFormat,
    columns: &[ArrayRef],
    index: usize,
    find_previous: &dyn Fn() -> Option<&'a [u8]>,
) -> Result<Option<Box<[u8]>>> {
    let is_incomplete = columns.iter().any(|column| is_unavailable(column, index));
    let Some(previous) = is_incomplete.then(find_previous).flatten() else {
        return Ok(None);
    };

    let mut filled = format.decode([previous].into_iter(), FAILED)?;
    for (value, column) in filled.iter_mut().zip(columns).filter(|(_, column)| !is_unavailable(column, index)) {
        *value = column.slice(index, 1);
    }
    Ok(Some(format.encode(&filled, FAILED)?.row(0).data().into()))
}

fn is_unavailable(column: &ArrayRef, index: usize) -> bool {
    let text = column.as_string_opt::<i32>().map(|texts| texts.value(index).as_bytes());
    text.or_else(|| Some(column.as_binary_opt::<i32>()?.value(index))) == Some(UNAVAILABLE.as_bytes())
}
