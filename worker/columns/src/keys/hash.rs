//! Hashes of rows: exactly those of `ef_proto::keys`, since state is laid out by them. One loop per type.

use crate::error::{ErrorContext, Result};
use arrow_array::cast::AsArray;
use arrow_array::types::*;
use arrow_array::{Array, ArrayRef, ArrowPrimitiveType};
use arrow_row::{RowConverter, SortField};
use arrow_schema::{DataType as Arrow, TimeUnit};
use ef_proto::keys::{HASH_NULL, combine, float_bits, hash_bytes, hash_u64};

/// The hash of every row over `columns`, left to right; `out` is overwritten. Without columns `out` is left empty:
/// the caller knows that all rows then have the same key.
pub fn hash_rows(columns: &[ArrayRef], out: &mut Vec<u64>) -> Result<()> {
    out.clear();
    for (i, column) in columns.iter().enumerate() {
        hash_column(column, i == 0, out)?;
    }
    Ok(())
}

/// Appends the hashes of one column, or folds them into those of the columns before it.
fn fold_hashes(
    nulls: Option<&arrow_buffer::NullBuffer>,
    rows: usize,
    first: bool,
    out: &mut Vec<u64>,
    hash: impl Fn(usize) -> u64,
) {
    match (nulls, first) {
        (None, true) => out.extend((0..rows).map(hash)),
        (None, false) => out.iter_mut().enumerate().for_each(|(i, h)| *h = combine(*h, hash(i))),
        (Some(nulls), true) => out.extend((0..rows).map(|i| if nulls.is_null(i) { HASH_NULL } else { hash(i) })),
        (Some(nulls), false) => out
            .iter_mut()
            .enumerate()
            .for_each(|(i, h)| *h = combine(*h, if nulls.is_null(i) { HASH_NULL } else { hash(i) })),
    }
}

fn hash_column(column: &ArrayRef, first: bool, out: &mut Vec<u64>) -> Result<()> {
    fn ints<T: ArrowPrimitiveType>(column: &ArrayRef, first: bool, out: &mut Vec<u64>)
    where
        T::Native: Into<i64>,
    {
        let values = column.as_primitive::<T>().values();
        fold_hashes(column.nulls(), column.len(), first, out, |i| hash_u64(values[i].into() as u64));
    }

    let nulls = column.nulls();
    let rows = column.len();
    match column.data_type() {
        Arrow::Int64 => ints::<Int64Type>(column, first, out),
        Arrow::Int32 => ints::<Int32Type>(column, first, out),
        Arrow::Int16 => ints::<Int16Type>(column, first, out),
        Arrow::Int8 => ints::<Int8Type>(column, first, out),
        Arrow::Date32 => ints::<Date32Type>(column, first, out),
        Arrow::Time32(TimeUnit::Millisecond) => ints::<Time32MillisecondType>(column, first, out),
        Arrow::Timestamp(TimeUnit::Millisecond, _) => ints::<TimestampMillisecondType>(column, first, out),
        Arrow::Timestamp(TimeUnit::Microsecond, _) => ints::<TimestampMicrosecondType>(column, first, out),
        Arrow::Timestamp(TimeUnit::Nanosecond, _) => ints::<TimestampNanosecondType>(column, first, out),
        Arrow::Boolean => {
            let values = column.as_boolean().values();
            fold_hashes(nulls, rows, first, out, |i| hash_u64(u64::from(values.value(i))));
        }
        Arrow::Float64 => {
            let values = column.as_primitive::<Float64Type>().values();
            fold_hashes(nulls, rows, first, out, |i| hash_u64(float_bits(values[i])));
        }
        Arrow::Float32 => {
            let values = column.as_primitive::<Float32Type>().values();
            fold_hashes(nulls, rows, first, out, |i| hash_u64(float_bits(f64::from(values[i]))));
        }
        Arrow::Decimal128(..) => {
            let values = column.as_primitive::<Decimal128Type>().values();
            fold_hashes(nulls, rows, first, out, |i| hash_bytes(&values[i].to_le_bytes()));
        }
        Arrow::Utf8 => {
            let array = column.as_string::<i32>();
            let offsets = array.value_offsets();
            let data = array.value_data();
            fold_hashes(nulls, rows, first, out, |i| hash_bytes(&data[offsets[i] as usize..offsets[i + 1] as usize]));
        }
        Arrow::Binary => {
            let array = column.as_binary::<i32>();
            let offsets = array.value_offsets();
            let data = array.value_data();
            fold_hashes(nulls, rows, first, out, |i| hash_bytes(&data[offsets[i] as usize..offsets[i + 1] as usize]));
        }
        Arrow::Null => fold_hashes(None, rows, first, out, |_| HASH_NULL),
        // ROW, ARRAY and MAP values are hashed by their bytes in Arrow's row format.
        other => {
            let rows_of = RowConverter::new(vec![SortField::new(other.clone())])
                .and_then(|converter| converter.convert_columns(std::slice::from_ref(column)))
                .invalid(|| format!("a column of type {other} cannot be a key"))?;
            fold_hashes(nulls, rows, first, out, |i| hash_bytes(rows_of.row(i).as_ref()));
        }
    }
    Ok(())
}
