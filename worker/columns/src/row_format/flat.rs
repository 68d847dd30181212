//! Decodes rows of numbers, times and strings in one pass for each column. Arrow's decoder makes two, and calls `memcpy`
//! for every eight bytes of a string.
//!
//! A number is a validity byte and its big-endian bytes with the sign bit flipped. A string is a marker and padded
//! blocks: four of 8 bytes, then any number of 32. Each ends with 0xFF, or with its length if it is the last.

use arrow_array::{ArrayRef, StringArray, make_array};
use arrow_buffer::{ArrowNativeType, BooleanBuffer, Buffer, NullBuffer, OffsetBuffer};
use arrow_data::ArrayData;
use arrow_schema::DataType;
use std::sync::Arc;

const NULL: u8 = 0;
const NON_EMPTY_STRING: u8 = 2;
const MORE_BLOCKS: u8 = 0xFF;
const SMALL_BLOCK_COUNT: usize = 4;

pub fn supports_type(ty: &DataType) -> bool {
    use DataType::{Date32, Float64, Int32, Int64, Timestamp, Utf8};
    matches!(ty, Utf8 | Float64 | Int32 | Date32 | Int64 | Timestamp(..))
}

/// Decodes rows whose columns are in ascending order with NULLs first. None if a row is malformed, or if the strings of
/// a column exceed 2 GiB.
pub fn decode_rows(types: &[DataType], mut rows: Vec<&[u8]>) -> Option<Vec<ArrayRef>> {
    let rows = &mut rows[..];
    let mut scratch = Vec::new();
    let decode_long = |bytes: [u8; 8]| i64::from_be_bytes(bytes) ^ i64::MIN;

    let decode_column = |ty: &DataType| match ty {
        DataType::Utf8 => decode_strings(rows, &mut scratch),
        DataType::Int32 | DataType::Date32 => decode_numbers(ty, rows, |bytes| i32::from_be_bytes(bytes) ^ i32::MIN),
        DataType::Float64 => decode_numbers(ty, rows, |bytes| {
            // The other bits of a negative number are flipped too.
            let bits = decode_long(bytes);
            bits ^ ((bits >> 63) & i64::MAX)
        }),
        _ => decode_numbers(ty, rows, decode_long),
    };
    types.iter().map(decode_column).collect()
}

/// Takes a number from the front of each row.
fn decode_numbers<T: ArrowNativeType, const N: usize>(
    ty: &DataType,
    rows: &mut [&[u8]],
    decode: impl Fn([u8; N]) -> T,
) -> Option<ArrayRef> {
    let mut values = vec![T::default(); rows.len()];
    let mut validity = vec![true; rows.len()];
    for ((row, value), is_valid) in rows.iter_mut().zip(&mut values).zip(&mut validity) {
        let (marker, rest) = row.split_first()?;
        let (bytes, rest) = rest.split_first_chunk()?;
        *is_valid = *marker != NULL;
        *value = decode(*bytes);
        *row = rest;
    }

    let data = ArrayData::builder(ty.clone()).len(rows.len()).nulls(pack_nulls(&validity));
    data.add_buffer(Buffer::from_vec(values)).build().ok().map(make_array)
}

/// Takes a string from the front of each row.
fn decode_strings(rows: &mut [&[u8]], scratch: &mut Vec<u8>) -> Option<ArrayRef> {
    scratch.clear();
    scratch.reserve(rows.iter().map(|row| row.len()).sum());

    let mut offsets = vec![0; rows.len() + 1];
    let mut validity = vec![true; rows.len()];
    for ((row, end), is_valid) in rows.iter_mut().zip(&mut offsets[1..]).zip(&mut validity) {
        let (marker, rest) = row.split_first()?;
        *is_valid = *marker != NULL;
        *row = if *marker == NON_EMPTY_STRING { copy_string(rest, scratch)? } else { rest };
        *end = i32::try_from(scratch.len()).ok()?;
    }

    let bytes = Buffer::from_vec(scratch.clone());
    Some(Arc::new(StringArray::try_new(OffsetBuffer::new(offsets.into()), bytes, pack_nulls(&validity)).ok()?))
}

/// Returns the bytes after the string.
#[inline(always)]
fn copy_string<'a>(mut row: &'a [u8], out: &mut Vec<u8>) -> Option<&'a [u8]> {
    for _ in 0..SMALL_BLOCK_COUNT {
        if !copy_block::<8>(&mut row, out)? {
            return Some(row);
        }
    }
    while copy_block::<32>(&mut row, out)? {}
    Some(row)
}

/// Returns whether another block follows.
#[inline(always)]
fn copy_block<const N: usize>(row: &mut &[u8], out: &mut Vec<u8>) -> Option<bool> {
    let (block, rest) = row.split_first_chunk::<N>()?;
    let (length, rest) = rest.split_first()?;
    *row = rest;

    out.extend(*block);
    if *length != MORE_BLOCKS {
        out.truncate(out.len() - N.checked_sub(usize::from(*length))?);
    }
    Some(*length == MORE_BLOCKS)
}

fn pack_nulls(validity: &[bool]) -> Option<NullBuffer> {
    // Without an early exit, the loop is vectorized.
    let has_nulls = validity.iter().fold(false, |has_nulls, is_valid| has_nulls | !is_valid);
    has_nulls.then(|| BooleanBuffer::collect_bool(validity.len(), |row| validity[row]).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::{Date32Array, Float64Array, Int32Array, Int64Array, TimestampMillisecondArray};
    use arrow_row::{RowConverter, SortField};

    #[test]
    fn rows_that_arrow_encoded_are_restored_and_truncated_ones_are_refused() {
        let indexes = || (0..200).map(|index: usize| (index < 140 || !index.is_multiple_of(3)).then_some(index));
        let longs = || indexes().map(|index| Some((index? as i64).wrapping_mul(0x5e37_79b9_7f4a_7c15)));
        let doubles = [0.0, -0.0, 1.5, -1e300, f64::NAN, -f64::NAN, f64::NEG_INFINITY];
        let letters: String = ('a'..='z').cycle().take(200).collect();
        let columns: [ArrayRef; 7] = [
            Arc::new(indexes().map(|index| Some(&letters[..index?])).collect::<StringArray>()),
            Arc::new(longs().collect::<Int64Array>()),
            Arc::new(longs().map(|long| Some(long? as i32)).collect::<Int32Array>()),
            Arc::new(longs().map(|long| Some(long? as i32)).collect::<Date32Array>()),
            Arc::new(longs().collect::<TimestampMillisecondArray>().with_timezone("+00:00")),
            Arc::new(indexes().map(|index| Some(doubles[index? % doubles.len()])).collect::<Float64Array>()),
            Arc::new(indexes().map(|index| Some("é\0".repeat(index? % 30))).collect::<StringArray>()),
        ];
        let types: Vec<DataType> = columns.iter().map(|column| column.data_type().clone()).collect();
        let converter = RowConverter::new(types.iter().cloned().map(SortField::new).collect()).unwrap();
        let rows = converter.convert_columns(&columns).unwrap();

        for count in [0, 1, 140, 200] {
            let decoded = decode_rows(&types, rows.iter().take(count).map(|row| row.data()).collect()).unwrap();
            assert_eq!(decoded, columns.each_ref().map(|column| column.slice(0, count)));
        }

        let row = rows.row(80).data();
        assert!((0..row.len()).all(|length| decode_rows(&types, vec![&row[..length]]).is_none()));
    }
}
