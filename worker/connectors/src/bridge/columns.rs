//! A compact encoding of rows, for links that are slow or paid by the byte. Numbers are compressed column by column
//! ([`pco`]): timestamps as deltas, measured values by their digits. Repeated strings are sent once. Other columns
//! become an Arrow IPC message with zstd.
//!
//! The input of the decoder is not trusted: numbers of rows and bytes are checked against a limit before memory is
//! allocated.

use crate::codec::{BatchCompression, EncodedBatch, IpcBatchEncoder, decode};
use crate::error::{Error, ErrorContext, Result};
use arrow_array::cast::AsArray;
use arrow_array::types::{Decimal128Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type};
use arrow_array::{
    Array, ArrayRef, ArrowPrimitiveType, BinaryArray, BooleanArray, Decimal128Array, PrimitiveArray, RecordBatch,
    RecordBatchOptions, UInt32Array, make_array, new_empty_array, new_null_array,
};
use arrow_buffer::{BooleanBuffer, Buffer, ScalarBuffer};
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use arrow_select::filter::filter;
use arrow_select::take::take;
use bytes::Bytes;
use pco::data_types::Number;
use pco::wrapped::{FileCompressor, FileDecompressor};
use pco::{ChunkConfig, PagingSpec};
use prost::encoding::{decode_varint, encode_varint};
use std::collections::HashMap;
use std::sync::Arc;

/// Largest number of rows in one encoded batch.
pub const ROWS_MAX: usize = 1 << 20;

/// Largest size of a batch of rows after decoding.
const DECODED_BYTES_MAX: u64 = 1 << 30;

/// The compression level for numbers. Half of the `pco` crate's default: twice as fast, and the output is hardly
/// larger.
const PCO_LEVEL: usize = 4;
const ZSTD_LEVEL: i32 = 3;

/// Writes the number of rows, and then each column.
pub fn encode_batch(batch: &RecordBatch, output: &mut Vec<u8>) -> Result<()> {
    encode_varint(batch.num_rows() as u64, output);
    for column in batch.columns() {
        write_column(column, output)?;
    }
    Ok(())
}

/// Decodes what [`encode_batch`] has written with this schema.
pub fn decode_batch(schema: &SchemaRef, bytes: &[u8]) -> Result<RecordBatch> {
    let mut input = BoundedReader { bytes, budget_bytes: DECODED_BYTES_MAX };
    let rows = input.read_count()?;
    if rows > ROWS_MAX {
        return Err(damaged_chunk_error());
    }

    let columns =
        schema.fields().iter().map(|field| read_column(field.data_type(), rows, &mut input)).collect::<Result<_>>()?;
    if !input.bytes.is_empty() {
        return Err(damaged_chunk_error());
    }

    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    RecordBatch::try_new_with_options(schema.clone(), columns, &options).corrupt(|| "its rows".into())
}

/// Writes whether the column has NULLs, its validity bitmap if so, and then the values that are not NULL.
fn write_column(column: &ArrayRef, output: &mut Vec<u8>) -> Result<()> {
    let Some(nulls) = column.nulls().filter(|nulls| nulls.null_count() > 0) else {
        output.push(0);
        return write_values(column, output);
    };

    output.push(1);
    write_compressed_bytes(nulls.inner().sliced().as_slice(), output)?;

    let validity = BooleanArray::new(nulls.inner().clone(), None);
    let values = filter(column, &validity).internal(|| "cannot select the rows to store for the parent site".into())?;
    write_values(&values, output)
}

fn read_column(ty: &DataType, rows: usize, input: &mut BoundedReader<'_>) -> Result<ArrayRef> {
    let has_nulls = input.read_byte()? != 0;
    if !has_nulls {
        return read_values(ty, rows, input);
    }

    let validity = BooleanBuffer::new(input.read_buffer(rows.div_ceil(8))?, 0, rows);
    let values = read_values(ty, validity.count_set_bits(), input)?;

    // Spread the values over the valid rows.
    let mut valid_rows = 0;
    let indices: UInt32Array = validity
        .iter()
        .map(|is_valid| {
            valid_rows += u32::from(is_valid);
            is_valid.then(|| valid_rows - 1)
        })
        .collect();
    take(&values, &indices, None).corrupt(|| "its rows".into())
}

/// The physical type that columns of this type are encoded as. It has the same byte layout.
fn physical_type(ty: &DataType) -> DataType {
    match ty {
        DataType::Date32 | DataType::Time32(_) => DataType::Int32,
        DataType::Timestamp(..) => DataType::Int64,
        DataType::Utf8 => DataType::Binary,
        other => other.clone(),
    }
}

/// Reinterprets the column's bytes as another Arrow type, without converting values.
fn reinterpret_column(column: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    let data = column.to_data().into_builder().data_type(to.clone()).build();
    Ok(make_array(data.corrupt(|| format!("cannot decode values of type {to}"))?))
}

/// Writes a `column` without NULLs.
fn write_values(column: &ArrayRef, output: &mut Vec<u8>) -> Result<()> {
    if column.is_empty() {
        return Ok(());
    }

    let column = reinterpret_column(column, &physical_type(column.data_type()))?;
    match column.data_type() {
        DataType::Null => Ok(()),
        DataType::Boolean => write_compressed_bytes(column.as_boolean().values().sliced().as_slice(), output),
        DataType::Int8 => write_integers::<Int8Type>(&column, output),
        DataType::Int16 => write_integers::<Int16Type>(&column, output),
        DataType::Int32 => write_integers::<Int32Type>(&column, output),
        DataType::Int64 => write_compressed_numbers(column.as_primitive::<Int64Type>().values(), output),
        DataType::Float32 => write_compressed_numbers(column.as_primitive::<Float32Type>().values(), output),
        DataType::Float64 => write_compressed_numbers(column.as_primitive::<Float64Type>().values(), output),
        DataType::Decimal128(..) => {
            let values = column.as_primitive::<Decimal128Type>().values();

            // A flag byte records whether all values fit into 64 bits, and so are compressed as numbers.
            let narrowed: Option<Vec<i64>> = values.iter().map(|value| i64::try_from(*value).ok()).collect();
            output.push(narrowed.is_some().into());
            match narrowed {
                Some(narrowed) => write_compressed_numbers(&narrowed, output),
                None => write_compressed_bytes(values.inner().as_slice(), output),
            }
        }
        DataType::Binary => write_strings(column.as_binary(), output),
        _ => write_nested_column(column, output),
    }
}

fn read_values(ty: &DataType, count: usize, input: &mut BoundedReader<'_>) -> Result<ArrayRef> {
    if count == 0 {
        return Ok(new_empty_array(ty));
    }

    let values: ArrayRef = match physical_type(ty) {
        DataType::Null => new_null_array(ty, count),
        DataType::Boolean => {
            let bits = BooleanBuffer::new(input.read_buffer(count.div_ceil(8))?, 0, count);
            Arc::new(BooleanArray::new(bits, None))
        }
        DataType::Int8 => read_integers::<Int8Type>(count, input)?,
        DataType::Int16 => read_integers::<Int16Type>(count, input)?,
        DataType::Int32 => read_integers::<Int32Type>(count, input)?,
        DataType::Int64 => build_primitive_array::<Int64Type>(input.read_numbers(count)?),
        DataType::Float32 => build_primitive_array::<Float32Type>(input.read_numbers(count)?),
        DataType::Float64 => build_primitive_array::<Float64Type>(input.read_numbers(count)?),
        DataType::Decimal128(..) => {
            let is_narrowed = input.read_byte()? != 0;
            let values: ScalarBuffer<i128> = if is_narrowed {
                input.read_numbers::<i64>(count)?.into_iter().map(i128::from).collect()
            } else {
                ScalarBuffer::new(input.read_buffer(count * size_of::<i128>())?, 0, count)
            };
            Arc::new(Decimal128Array::new(values, None).with_data_type(ty.clone()))
        }
        DataType::Binary => read_strings(count, input)?,
        other => read_nested_column(&other, input)?,
    };

    if values.len() != count {
        return Err(damaged_chunk_error());
    }
    if values.data_type() == ty { Ok(values) } else { reinterpret_column(&values, ty) }
}

fn build_primitive_array<T: ArrowPrimitiveType>(values: Vec<T::Native>) -> ArrayRef {
    Arc::new(PrimitiveArray::<T>::new(values.into(), None))
}

/// Widens narrow integers to 64 bits before compressing them; the compressed result is no larger.
fn write_integers<T: ArrowPrimitiveType<Native: Into<i64>>>(column: &ArrayRef, output: &mut Vec<u8>) -> Result<()> {
    let values: Vec<i64> = column.as_primitive::<T>().values().iter().map(|value| (*value).into()).collect();
    write_compressed_numbers(&values, output)
}

fn read_integers<T: ArrowPrimitiveType<Native: TryFrom<i64>>>(
    count: usize,
    input: &mut BoundedReader<'_>,
) -> Result<ArrayRef> {
    let values = input.read_numbers::<i64>(count)?.into_iter().map(T::Native::try_from);
    Ok(build_primitive_array::<T>(values.collect::<std::result::Result<_, _>>().map_err(|_| damaged_chunk_error())?))
}

fn write_compressed_numbers<T: Number>(values: &[T], output: &mut Vec<u8>) -> Result<()> {
    if values.is_empty() {
        // An empty list of numbers needs no bytes. The dictionary indices of a string column are empty when all strings
        // are distinct.
        return Ok(());
    }

    let pages = PagingSpec::Exact(vec![values.len()]);
    let config = ChunkConfig::default().with_compression_level(PCO_LEVEL).with_paging_spec(pages);
    let file = FileCompressor::default();
    let compressed = file.chunk_compressor(values, &config).and_then(|mut chunk| {
        let mut compressed = file.write_header(Vec::new())?;
        compressed = chunk.write_meta(compressed)?;
        chunk.write_page(0, compressed)
    });
    write_length_prefixed(
        &compressed.internal(|| "cannot compress a numeric column of the rows for the parent site".into())?,
        output,
    );
    Ok(())
}

/// Writes each distinct string once, and its index for each row; or all strings, if few are repeated.
fn write_strings(strings: &BinaryArray, output: &mut Vec<u8>) -> Result<()> {
    let mut index_by_value: HashMap<&[u8], i64, foldhash::fast::FixedState> = HashMap::default();
    let mut values = Vec::new();
    let mut indices = Vec::with_capacity(strings.len());
    for string in strings.iter().flatten() {
        let index = *index_by_value.entry(string).or_insert_with(|| {
            values.push(string);
            values.len() as i64 - 1
        });
        indices.push(index);
        if values.len() > strings.len() / 2 {
            break;
        }
    }

    // The loop has stopped early if more than half of the strings are distinct.
    let is_dictionary_abandoned = indices.len() < strings.len();
    if is_dictionary_abandoned {
        values = strings.iter().flatten().collect();
        indices.clear();
    }

    // A size of 0 marks a column without a dictionary.
    let dictionary_size = if indices.is_empty() { 0 } else { values.len() as u64 };
    let lengths: Vec<i64> = values.iter().map(|value| value.len() as i64).collect();
    encode_varint(dictionary_size, output);
    write_compressed_numbers(&lengths, output)?;
    write_compressed_bytes(&values.concat(), output)?;
    write_compressed_numbers(&indices, output)
}

fn read_strings(count: usize, input: &mut BoundedReader<'_>) -> Result<ArrayRef> {
    let dictionary_size = input.read_count()?;
    if dictionary_size == 0 {
        return read_plain_strings(count, input);
    }

    let dictionary = read_plain_strings(dictionary_size, input)?;
    let indices: Vec<u32> = input
        .read_numbers::<i64>(count)?
        .into_iter()
        .map(|index| u32::try_from(index).ok())
        .collect::<Option<_>>()
        .ok_or_else(damaged_chunk_error)?;

    // Check the indices, and the size of the result, before it is allocated.
    let offsets = dictionary.as_binary::<i32>().offsets().inner();
    let mut total_bytes = 0;
    for index in &indices {
        let end = offsets.get(*index as usize + 1).ok_or_else(damaged_chunk_error)?;
        total_bytes += (end - offsets[*index as usize]) as u64;
    }
    input.reserve_memory(total_bytes)?;

    take(&dictionary, &UInt32Array::from(indices), None).corrupt(|| "its strings".into())
}

/// Reads the lengths of `count` strings, and then their bytes.
fn read_plain_strings(count: usize, input: &mut BoundedReader<'_>) -> Result<ArrayRef> {
    let mut end: i32 = 0;
    let mut offsets = vec![end];
    for length in input.read_numbers::<i64>(count)? {
        let Ok(length @ 0..) = i32::try_from(length) else { return Err(damaged_chunk_error()) };
        end = end.checked_add(length).ok_or_else(damaged_chunk_error)?;
        offsets.push(end);
    }

    let bytes = input.read_buffer(end as usize)?;
    let strings = BinaryArray::try_new(arrow_buffer::OffsetBuffer::new(offsets.into()), bytes, None)
        .corrupt(|| "its strings".into())?;
    Ok(Arc::new(strings))
}

/// Writes a column of a nested type as an Arrow IPC message.
fn write_nested_column(column: ArrayRef, output: &mut Vec<u8>) -> Result<()> {
    let schema = single_column_schema(column.data_type());
    let mut encoder = IpcBatchEncoder::new(schema.clone(), BatchCompression::Zstd)?;
    let batch = RecordBatch::try_new(schema, vec![column])
        .internal(|| "cannot encode a column of the rows for the parent site".into())?;
    let EncodedBatch { metadata, body } = encoder.encode(&batch)?;
    write_length_prefixed(&metadata, output);
    write_length_prefixed(&body, output);
    Ok(())
}

fn read_nested_column(ty: &DataType, input: &mut BoundedReader<'_>) -> Result<ArrayRef> {
    let metadata = Bytes::copy_from_slice(input.read_length_prefixed()?);
    let body = Bytes::copy_from_slice(input.read_length_prefixed()?);
    let batch = decode(&single_column_schema(ty), EncodedBatch { metadata, body }).corrupt(|| "its rows".into())?;
    Ok(batch.column(0).clone())
}

fn single_column_schema(ty: &DataType) -> SchemaRef {
    Arc::new(Schema::new(vec![Field::new("", ty.clone(), true)]))
}

fn write_length_prefixed(bytes: &[u8], output: &mut Vec<u8>) {
    encode_varint(bytes.len() as u64, output);
    output.extend_from_slice(bytes);
}

/// Writes the bytes, compressed if that makes them smaller.
fn write_compressed_bytes(bytes: &[u8], output: &mut Vec<u8>) -> Result<()> {
    let compressed =
        zstd::bulk::compress(bytes, ZSTD_LEVEL).internal(|| "cannot compress the rows for the parent site".into())?;
    let is_compressed = compressed.len() < bytes.len();
    output.push(is_compressed.into());
    write_length_prefixed(if is_compressed { &compressed } else { bytes }, output);
    Ok(())
}

/// A reader over an encoded message, with a limit on the memory that decoding may allocate.
struct BoundedReader<'a> {
    bytes: &'a [u8],
    /// Number of bytes that the decoder may still allocate for this message.
    budget_bytes: u64,
}

impl<'a> BoundedReader<'a> {
    fn reserve_memory(&mut self, bytes: u64) -> Result<()> {
        self.budget_bytes = self.budget_bytes.checked_sub(bytes).ok_or_else(damaged_chunk_error)?;
        Ok(())
    }

    fn read_byte(&mut self) -> Result<u8> {
        Ok(*self.bytes.split_off_first().ok_or_else(damaged_chunk_error)?)
    }

    /// Reads a count of items, and checks that one byte for each would fit the allocation limit.
    fn read_count(&mut self) -> Result<usize> {
        let count = decode_varint(&mut self.bytes).map_err(|_| damaged_chunk_error())?;
        if count <= self.budget_bytes { Ok(count as usize) } else { Err(damaged_chunk_error()) }
    }

    fn read_length_prefixed(&mut self) -> Result<&'a [u8]> {
        let length = self.read_count()?;
        self.bytes.split_off(..length).ok_or_else(damaged_chunk_error)
    }

    /// Reads a buffer of `length` bytes that [`write_compressed_bytes`] has written.
    fn read_buffer(&mut self, length: usize) -> Result<Buffer> {
        self.reserve_memory(length as u64)?;
        let is_compressed = self.read_byte()? != 0;
        let stored = self.read_length_prefixed()?;
        let bytes = if is_compressed {
            zstd::bulk::decompress(stored, length).corrupt(|| "its rows".into())?
        } else {
            stored.to_vec()
        };
        if bytes.len() == length { Ok(to_aligned_buffer(bytes)) } else { Err(damaged_chunk_error()) }
    }

    fn read_numbers<T: Number + Default>(&mut self, count: usize) -> Result<Vec<T>> {
        if count == 0 {
            return Ok(Vec::new());
        }
        self.reserve_memory((count * size_of::<T>()) as u64)?;
        let compressed = self.read_length_prefixed()?;
        let mut values = vec![T::default(); count];
        let progress = FileDecompressor::new(compressed)
            .and_then(|(file, rest)| {
                let (mut chunk, rest) = file.chunk_decompressor::<T, _>(rest)?;
                chunk.page_decompressor(rest, count)?.read(&mut values)
            })
            .corrupt(|| "its numbers".into())?;
        if progress.n_processed == count { Ok(values) } else { Err(damaged_chunk_error()) }
    }
}

/// Turns the bytes into an Arrow buffer that is aligned for wide numeric types.
fn to_aligned_buffer(bytes: Vec<u8>) -> Buffer {
    Buffer::from_slice_ref(bytes)
}

fn damaged_chunk_error() -> Error {
    Error::corrupt("the chunk's rows are damaged")
}

#[cfg(test)]
mod tests;
