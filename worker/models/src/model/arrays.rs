//! Reads ARRAY columns of any depth as tensors.

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef};
use ef_proto::schema::DataType;
use std::ops::Range;

/// The number of nested ARRAYs in a type, and the type of the innermost items.
pub fn depth(ty: &DataType) -> (usize, &DataType) {
    let DataType::Array(item) = ty else { return (0, ty) };
    let (depth, innermost) = depth(item);
    (depth + 1, innermost)
}

/// The innermost items of all rows of a column. A column that is no ARRAY is returned as it is.
pub fn items(column: &ArrayRef) -> &ArrayRef {
    column.as_list_opt::<i32>().map_or(column, |lists| items(lists.values()))
}

/// The position of a row's first value in [`items`].
pub fn start(column: &ArrayRef, row: usize) -> usize {
    column.as_list_opt::<i32>().map_or(row, |lists| start(lists.values(), lists.value_offsets()[row] as usize))
}

/// Whether these rows contain a NULL at any depth.
pub fn has_null(column: &ArrayRef, rows: Range<usize>) -> bool {
    column.nulls().is_some_and(|nulls| rows.clone().any(|row| nulls.is_null(row)))
        || column.as_list_opt::<i32>().is_some_and(|lists| {
            let offsets = lists.value_offsets();
            has_null(lists.values(), offsets[rows.start] as usize..offsets[rows.end] as usize)
        })
}

/// Writes the length of each axis of a row's array to `shape`. Returns false if its inner arrays differ in length, or one
/// is NULL.
pub fn shape(mut column: &ArrayRef, row: usize, shape: &mut Vec<usize>) -> bool {
    let mut rows = row..row + 1;
    shape.clear();
    while let Some(lists) = column.as_list_opt::<i32>() {
        let length = rows.clone().next().map_or(0, |first| lists.value_length(first));
        if !rows.clone().all(|row| lists.is_valid(row) && lists.value_length(row) == length) {
            return false;
        }
        shape.push(length as usize);
        rows = lists.value_offsets()[rows.start] as usize..lists.value_offsets()[rows.end] as usize;
        column = lists.values();
    }
    true
}

/// Whether a shape has the lengths of all the axes that a graph fixes.
pub fn fits(axes: &[Option<usize>], shape: &[usize]) -> bool {
    axes.len() == shape.len() && axes.iter().zip(shape).all(|(axis, length)| axis.is_none_or(|axis| axis == *length))
}

/// Describes the result of [`shape`] for an error message.
pub fn shown(shape: Option<&[usize]>) -> String {
    match shape {
        Some([length]) => format!("an array of {length} values"),
        Some(shape) => format!("an array of the shape {shape:?}"),
        None => "an array whose inner arrays differ in length or are NULL".into(),
    }
}
