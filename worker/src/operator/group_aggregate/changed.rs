//! Detects which keys' aggregate results were changed by a batch.

use arrow_array::cast::AsArray;
use arrow_array::types::{Decimal128Type, Float32Type, Float64Type, Int64Type};
use arrow_array::{Array, ArrayRef};
use arrow_schema::DataType as Arrow;
use ef_proto::keys::float_bits;

/// Sets `changed[i]` where `old[i]` and `new[positions[i]]` differ. Floats compare by SQL's equality.
pub fn mark_changes(old: &ArrayRef, new: &ArrayRef, positions: &[usize], changed: &mut [bool]) {
    match old.data_type() {
        Arrow::Int64 => {
            let old_values = old.as_primitive::<Int64Type>().values();
            let new_values = new.as_primitive::<Int64Type>().values();
            mark_unequal_rows(old, new, positions, changed, |i, j| old_values[i] == new_values[j]);
        }
        Arrow::Float64 => {
            let old_values = old.as_primitive::<Float64Type>().values();
            let new_values = new.as_primitive::<Float64Type>().values();
            mark_unequal_rows(old, new, positions, changed, |i, j| {
                float_bits(old_values[i]) == float_bits(new_values[j])
            });
        }
        Arrow::Float32 => {
            let old_values = old.as_primitive::<Float32Type>().values();
            let new_values = new.as_primitive::<Float32Type>().values();
            mark_unequal_rows(old, new, positions, changed, |i, j| {
                float_bits(old_values[i].into()) == float_bits(new_values[j].into())
            });
        }
        Arrow::Decimal128(..) => {
            let old_values = old.as_primitive::<Decimal128Type>().values();
            let new_values = new.as_primitive::<Decimal128Type>().values();
            mark_unequal_rows(old, new, positions, changed, |i, j| old_values[i] == new_values[j]);
        }
        Arrow::Utf8 => {
            let old_values = old.as_string::<i32>();
            let new_values = new.as_string::<i32>();
            mark_unequal_rows(old, new, positions, changed, |i, j| old_values.value(i) == new_values.value(j));
        }
        Arrow::Binary => {
            let old_values = old.as_binary::<i32>();
            let new_values = new.as_binary::<i32>();
            mark_unequal_rows(old, new, positions, changed, |i, j| old_values.value(i) == new_values.value(j));
        }
        Arrow::Boolean => {
            let old_values = old.as_boolean();
            let new_values = new.as_boolean();
            mark_unequal_rows(old, new, positions, changed, |i, j| old_values.value(i) == new_values.value(j));
        }
        Arrow::List(_) | Arrow::Map(..) | Arrow::Struct(_) => {
            mark_unequal_rows(old, new, positions, changed, |i, j| {
                old.slice(i, 1).to_data() == new.slice(j, 1).to_data()
            });
        }
        _ => {
            let mut old_buffer = Vec::new();
            let mut new_buffer = Vec::new();
            let old_values = crate::keys::as_i64(old, &mut old_buffer);
            let new_values = crate::keys::as_i64(new, &mut new_buffer);
            mark_unequal_rows(old, new, positions, changed, |i, j| old_values[i] == new_values[j]);
        }
    }
}

/// `are_equal` compares an old and a new value by their indexes. It is not called for NULLs.
fn mark_unequal_rows(
    old: &ArrayRef,
    new: &ArrayRef,
    positions: &[usize],
    changed: &mut [bool],
    are_equal: impl Fn(usize, usize) -> bool,
) {
    for (old_row, new_row) in positions.iter().enumerate() {
        let is_equal = match (old.is_null(old_row), new.is_null(*new_row)) {
            (true, true) => true,
            (false, false) => are_equal(old_row, *new_row),
            _ => false,
        };
        changed[old_row] |= !is_equal;
    }
}
