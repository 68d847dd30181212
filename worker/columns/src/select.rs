//! Concatenates columns of the same type, and gathers their rows. Arrow's kernels for this add 400 kB of code, mostly
//! for dictionaries, which plans never use.

use crate::short_copy::{COPY_SLACK, copy_prefix};
use arrow_array::cast::AsArray;
use arrow_array::types::{BinaryType, ByteArrayType, Utf8Type};
use arrow_array::{
    Array, ArrayRef, BooleanArray, GenericByteArray, RecordBatch, RecordBatchOptions, StructArray, UInt32Array,
    make_array, new_null_array,
};
use arrow_buffer::{ArrowNativeType, BooleanBuffer, Buffer, NullBuffer, OffsetBuffer};
use arrow_data::ArrayData;
use arrow_data::transform::MutableArrayData;
use arrow_schema::{ArrowError, DataType};
use std::sync::Arc;

/// Concatenates the arrays, of which there must be at least one.
pub fn concat(parts: &[&dyn Array]) -> Result<ArrayRef, ArrowError> {
    let parts: Vec<_> = parts.iter().map(|part| part.to_data()).collect();
    if parts.is_empty() || parts.iter().any(|part| part.data_type() != parts[0].data_type()) {
        return Err(ArrowError::InvalidArgumentError(
            "the columns to concatenate or interleave must all have the same type".into(),
        ));
    }
    let mut all = MutableArrayData::new(parts.iter().collect(), false, parts.iter().map(|part| part.len()).sum());
    for (number, part) in parts.iter().enumerate() {
        all.try_extend(number, 0, part.len())?;
    }
    Ok(make_array(all.freeze()))
}

/// Gathers the rows at these (array index, row) positions. Each input array is copied once.
pub fn interleave(parts: &[&dyn Array], places: &[(usize, usize)]) -> Result<ArrayRef, ArrowError> {
    let mut starts = vec![0];
    parts.iter().for_each(|part| starts.push(starts[starts.len() - 1] + part.len()));
    let rows = UInt32Array::from_iter_values(places.iter().map(|(part, row)| (starts[*part] + row) as u32));
    take(&concat(parts)?, &rows)
}

/// Gathers the rows at these positions. A NULL position gives NULL. A NULL list or map keeps none of its items.
pub fn take(values: &dyn Array, rows: &UInt32Array) -> Result<ArrayRef, ArrowError> {
    let ty = values.data_type();
    let gaps = rows.nulls().filter(|gaps| gaps.null_count() > 0);
    if rows.null_count() == rows.len() || *ty == DataType::Null {
        return Ok(new_null_array(ty, rows.len()));
    }

    // A NULL position may hold any number.
    let known: Option<Vec<u32>> = gaps.map(|_| rows.iter().map(Option::unwrap_or_default).collect());
    let at = known.as_deref().unwrap_or(rows.values());
    let bits = |bits: &BooleanBuffer| BooleanBuffer::collect_bool(at.len(), |i| bits.value(at[i] as usize));
    let nulls = values.nulls().filter(|nulls| nulls.null_count() > 0).map(|nulls| NullBuffer::new(bits(nulls.inner())));
    let nulls = NullBuffer::union(nulls.as_ref(), gaps);
    let fixed = |gather: fn(&ArrayData, &[u32]) -> Buffer| {
        let data = ArrayData::builder(ty.clone()).len(at.len()).nulls(nulls.clone());
        data.add_buffer(gather(&values.to_data(), at)).build().map(make_array)
    };

    match (ty, ty.primitive_width()) {
        (_, Some(1)) => fixed(take_numbers::<u8>),
        (_, Some(2)) => fixed(take_numbers::<u16>),
        (_, Some(4)) => fixed(take_numbers::<u32>),
        (_, Some(8)) => fixed(take_numbers::<u64>),
        (DataType::Decimal128(..), _) => fixed(take_numbers::<i128>),
        (DataType::Boolean, _) => Ok(Arc::new(BooleanArray::new(bits(values.as_boolean().values()), nulls))),
        (DataType::Utf8, _) => take_bytes::<Utf8Type>(values, at, nulls),
        (DataType::Binary, _) => take_bytes::<BinaryType>(values, at, nulls),
        (DataType::Struct(fields), _) => {
            let columns = take_each(values.as_struct().columns(), rows)?;
            Ok(Arc::new(StructArray::try_new_with_length(fields.clone(), columns, nulls, at.len())?))
        }
        _ => {
            let data = values.to_data();
            let mut taken = MutableArrayData::new(vec![&data], nulls.is_some(), at.len());
            for (i, row) in at.iter().enumerate() {
                match &nulls {
                    Some(nulls) if nulls.is_null(i) => taken.try_extend_nulls(1)?,
                    _ => taken.try_extend(0, *row as usize, *row as usize + 1)?,
                }
            }
            Ok(make_array(taken.freeze()))
        }
    }
}

/// Gathers the rows of a batch at these positions.
pub fn take_record_batch(batch: &RecordBatch, rows: &UInt32Array) -> Result<RecordBatch, ArrowError> {
    let options = RecordBatchOptions::new().with_row_count(Some(rows.len()));
    RecordBatch::try_new_with_options(batch.schema(), take_each(batch.columns(), rows)?, &options)
}

fn take_each(columns: &[ArrayRef], rows: &UInt32Array) -> Result<Vec<ArrayRef>, ArrowError> {
    columns.iter().map(|column| take(column, rows)).collect()
}

fn take_numbers<T: ArrowNativeType>(data: &ArrayData, at: &[u32]) -> Buffer {
    let values = &data.buffer::<T>(0)[..data.len()];
    Buffer::from_vec(at.iter().map(|row| values[*row as usize]).collect::<Vec<T>>())
}

fn take_bytes<T: ByteArrayType<Offset = i32>>(
    values: &dyn Array,
    at: &[u32],
    nulls: Option<NullBuffer>,
) -> Result<ArrayRef, ArrowError> {
    let values = values.as_bytes::<T>();
    let starts = values.value_offsets();
    let bytes = values.value_data();
    let mut offsets = vec![0; at.len() + 1];
    let mut total = 0;
    for (i, (end, row)) in offsets[1..].iter_mut().zip(at).enumerate() {
        if nulls.as_ref().is_none_or(|nulls| nulls.is_valid(i)) {
            total += (starts[*row as usize + 1] - starts[*row as usize]) as usize;
        }
        *end = total as i32;
    }

    i32::try_from(total).map_err(|_| ArrowError::OffsetOverflowError(total))?;
    let mut taken = vec![0; total + COPY_SLACK];
    for (row, ends) in at.iter().zip(offsets.windows(2)) {
        let from = &bytes[starts[*row as usize] as usize..];
        copy_prefix(&mut taken[ends[0] as usize..], from, (ends[1] - ends[0]) as usize);
    }

    taken.truncate(total);
    // SAFETY: the offsets rise from 0 to the length of `taken`, each value is a whole value of a valid array of the same
    // type, and there are as many validity bits as positions.
    let array = unsafe {
        GenericByteArray::<T>::new_unchecked(
            OffsetBuffer::new_unchecked(offsets.into()),
            Buffer::from_vec(taken),
            nulls,
        )
    };
    Ok(Arc::new(array))
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::builder::{Int32Builder, MapBuilder, StringBuilder};
    use arrow_array::types::Int32Type;
    use arrow_array::*;
    use arrow_schema::Field;

    #[test]
    fn take_equals_that_of_arrow_for_slices_and_null_positions() {
        let numbers = || (0..40).map(|n: i32| (n % 7 != 3).then_some(n));
        let strings: ArrayRef =
            Arc::new(numbers().map(|n| n.map(|n| "é".repeat(n as usize % 5))).collect::<StringArray>());
        let plain: ArrayRef = Arc::new(Int64Array::from_iter_values(0..40));
        let fields = vec![Field::new("s", DataType::Utf8, true), Field::new("n", DataType::Int64, false)];
        let valid: NullBuffer = (0..40).map(|n| n % 4 != 1).collect();
        let mut maps = MapBuilder::new(None, StringBuilder::new(), Int32Builder::new());
        for n in numbers() {
            maps.keys().append_value("key");
            maps.values().append_option(n);
            maps.append(n.is_some()).unwrap();
        }
        let columns: [ArrayRef; 13] = [
            Arc::new(NullArray::new(40)),
            Arc::new(numbers().map(|n| n.map(|n| n % 3 == 0)).collect::<BooleanArray>()),
            Arc::new(numbers().map(|n| n.map(|n| n as i8)).collect::<Int8Array>()),
            Arc::new(numbers().map(|n| n.map(|n| n as i16)).collect::<Int16Array>()),
            Arc::new(numbers().map(|n| n.map(|n| n as f32)).collect::<Float32Array>()),
            Arc::new(
                numbers().map(|n| n.map(i64::from)).collect::<TimestampMillisecondArray>().with_timezone("+00:00"),
            ),
            Arc::new(numbers().map(|n| n.map(i128::from)).collect::<Decimal128Array>()),
            Arc::new(numbers().map(|n| n.map(i32::to_le_bytes)).collect::<BinaryArray>()),
            Arc::new(ListArray::from_iter_primitive::<Int32Type, _, _>(numbers().map(|n| n.map(|n| [Some(n), None])))),
            Arc::new(StructArray::new(fields.into(), vec![strings.clone(), plain.clone()], Some(valid))),
            Arc::new(maps.finish()),
            strings,
            plain,
        ];
        let gaps = UInt32Array::new(vec![999, 4, 0, 999, 19].into(), Some(vec![false, true, true, false, true].into()));
        let positions = [
            (0..50).map(|n| n * 7 % 20).collect(),
            gaps.slice(1, 4),
            gaps,
            UInt32Array::new_null(3),
            UInt32Array::new_null(0),
        ];
        for column in columns.iter().flat_map(|column| [column.clone(), column.slice(9, 20)]) {
            for rows in &positions {
                let found = take(&column, rows).unwrap();
                found.to_data().validate_full().unwrap();
                assert_eq!(&found, &arrow_select::take::take(&column, rows, None).unwrap(), "{rows:?}");
            }
        }
    }
}
