//! Detects which keys' aggregate results were changed by a batch.

use arrow_array::cast::AsArray;
use arrow_array::types::{Decimal128Type, Float32Type, Float64Type, Int64Type};
use arrow_array::{Array, ArrayRef};
use arrow_schema::DataType as Arrow;
use ef_proto::keys::float_bits;

/// Sets `changed[i]` where `old[i]` and `new[positions[i]]` differ. Floats compare by SQL's equality.
pub fn mark_changes(old: &ArrayRef, new: &ArrayRef, positions: &[usize], changed: &mut [bool]) {
    fn mark(
        old: &ArrayRef,
        new: &ArrayRef,
        positions: &[usize],
        changed: &mut [bool],
        same: impl Fn(usize, usize) -> bool,
    ) {
        for (i, position) in positions.iter().enumerate() {
            let nulls = (old.is_null(i), new.is_null(*position));
            let equal = match nulls {
                (true, true) => true,
                (false, false) => same(i, *position),
                _ => false,
            };
            changed[i] |= !equal;
        }
    }

    match old.data_type() {
        Arrow::Int64 => {
            let a = old.as_primitive::<Int64Type>().values();
            let b = new.as_primitive::<Int64Type>().values();
            mark(old, new, positions, changed, |i, j| a[i] == b[j]);
        }
        Arrow::Float64 => {
            let a = old.as_primitive::<Float64Type>().values();
            let b = new.as_primitive::<Float64Type>().values();
            mark(old, new, positions, changed, |i, j| float_bits(a[i]) == float_bits(b[j]));
        }
        Arrow::Float32 => {
            let a = old.as_primitive::<Float32Type>().values();
            let b = new.as_primitive::<Float32Type>().values();
            mark(old, new, positions, changed, |i, j| float_bits(a[i].into()) == float_bits(b[j].into()));
        }
        Arrow::Decimal128(..) => {
            let a = old.as_primitive::<Decimal128Type>().values();
            let b = new.as_primitive::<Decimal128Type>().values();
            mark(old, new, positions, changed, |i, j| a[i] == b[j]);
        }
        Arrow::Utf8 => {
            let a = old.as_string::<i32>();
            let b = new.as_string::<i32>();
            mark(old, new, positions, changed, |i, j| a.value(i) == b.value(j));
        }
        Arrow::Binary => {
            let a = old.as_binary::<i32>();
            let b = new.as_binary::<i32>();
            mark(old, new, positions, changed, |i, j| a.value(i) == b.value(j));
        }
        Arrow::Boolean => {
            let a = old.as_boolean();
            let b = new.as_boolean();
            mark(old, new, positions, changed, |i, j| a.value(i) == b.value(j));
        }
        Arrow::List(_) | Arrow::Map(..) | Arrow::Struct(_) => {
            mark(old, new, positions, changed, |i, j| old.slice(i, 1).to_data() == new.slice(j, 1).to_data());
        }
        _ => {
            let mut wide_a = Vec::new();
            let mut wide_b = Vec::new();
            let a = crate::keys::as_i64(old, &mut wide_a);
            let b = crate::keys::as_i64(new, &mut wide_b);
            mark(old, new, positions, changed, |i, j| a[i] == b[j]);
        }
    }
}
