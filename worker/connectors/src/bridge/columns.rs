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

/// The compression level for numbers. Half of the `pco` crate's default: twice as fast, and the output is hardly larger.
const PCO_LEVEL: usize = 4;
const ZSTD_LEVEL: i32 = 3;

pub fn write(batch: &RecordBatch, into: &mut Vec<u8>) -> Result<()> {
    encode_varint(batch.num_rows() as u64, into);
    for column in batch.columns() {
        match column.nulls().filter(|nulls| nulls.null_count() > 0) {
            None => {
                into.push(0);
                write_values(column, into)?;
            }
            Some(nulls) => {
                into.push(1);
                write_bytes(nulls.inner().sliced().as_slice(), into)?;
                let there = BooleanArray::new(nulls.inner().clone(), None);
                write_values(
                    &filter(column, &there)
                        .internal(|| "cannot select the rows to store for the parent site".into())?,
                    into,
                )?;
            }
        }
    }
    Ok(())
}

/// Decodes what [`write`] has written with this schema.
pub fn read(schema: &SchemaRef, bytes: &[u8]) -> Result<RecordBatch> {
    let mut input = Input { bytes, budget_bytes: DECODED_BYTES_MAX };
    let rows = input.count(1)?;
    if rows > ROWS_MAX {
        return Err(damaged());
    }

    let column = |field: &Arc<Field>| {
        let present = match input.byte()? {
            0 => None,
            _ => Some(BooleanBuffer::new(input.buffer(rows.div_ceil(8))?, 0, rows)),
        };
        let Some(present) = present else { return read_values(field.data_type(), rows, &mut input) };
        let values = read_values(field.data_type(), present.count_set_bits(), &mut input)?;
        let mut next = 0;
        let place = |is_there: bool| {
            next += u32::from(is_there);
            is_there.then(|| next - 1)
        };
        let places: UInt32Array = present.iter().map(place).collect();
        take(&values, &places, None).corrupt(|| "its rows".into())
    };

    let columns = schema.fields().iter().map(column).collect::<Result<_>>()?;
    if !input.bytes.is_empty() {
        return Err(damaged());
    }

    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    RecordBatch::try_new_with_options(schema.clone(), columns, &options).corrupt(|| "its rows".into())
}

/// The physical type that columns of this type are encoded as. It has the same byte layout.
fn kind(ty: &DataType) -> DataType {
    match ty {
        DataType::Date32 | DataType::Time32(_) => DataType::Int32,
        DataType::Timestamp(..) => DataType::Int64,
        DataType::Utf8 => DataType::Binary,
        other => other.clone(),
    }
}

/// Reinterprets the column's bytes as another Arrow type, without converting values.
fn cast(column: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    let data = column.to_data().into_builder().data_type(to.clone()).build();
    Ok(make_array(data.corrupt(|| format!("cannot decode values of type {to}"))?))
}

/// Writes a `column` without NULLs.
fn write_values(column: &ArrayRef, into: &mut Vec<u8>) -> Result<()> {
    if column.is_empty() {
        return Ok(());
    }

    let column = cast(column, &kind(column.data_type()))?;
    match column.data_type() {
        DataType::Null => Ok(()),
        DataType::Boolean => write_bytes(column.as_boolean().values().sliced().as_slice(), into),
        DataType::Int8 => write_integers::<Int8Type>(&column, into),
        DataType::Int16 => write_integers::<Int16Type>(&column, into),
        DataType::Int32 => write_integers::<Int32Type>(&column, into),
        DataType::Int64 => write_numbers(column.as_primitive::<Int64Type>().values(), into),
        DataType::Float32 => write_numbers(column.as_primitive::<Float32Type>().values(), into),
        DataType::Float64 => write_numbers(column.as_primitive::<Float64Type>().values(), into),
        DataType::Decimal128(..) => {
            let values = column.as_primitive::<Decimal128Type>().values();
            let short: Option<Vec<i64>> = values.iter().map(|value| i64::try_from(*value).ok()).collect();
            into.push(short.is_some().into());
            match short {
                Some(short) => write_numbers(&short, into),
                None => write_bytes(values.inner().as_slice(), into),
            }
        }
        DataType::Binary => write_strings(column.as_binary(), into),
        _ => write_other(column, into),
    }
}

fn read_values(ty: &DataType, count: usize, input: &mut Input<'_>) -> Result<ArrayRef> {
    if count == 0 {
        return Ok(new_empty_array(ty));
    }

    let values: ArrayRef = match kind(ty) {
        DataType::Null => new_null_array(ty, count),
        DataType::Boolean => {
            let bits = BooleanBuffer::new(input.buffer(count.div_ceil(8))?, 0, count);
            Arc::new(BooleanArray::new(bits, None))
        }
        DataType::Int8 => read_integers::<Int8Type>(count, input)?,
        DataType::Int16 => read_integers::<Int16Type>(count, input)?,
        DataType::Int32 => read_integers::<Int32Type>(count, input)?,
        DataType::Int64 => primitive::<Int64Type>(input.numbers(count)?),
        DataType::Float32 => primitive::<Float32Type>(input.numbers(count)?),
        DataType::Float64 => primitive::<Float64Type>(input.numbers(count)?),
        DataType::Decimal128(..) => {
            let values: ScalarBuffer<i128> = match input.byte()? {
                0 => ScalarBuffer::new(input.buffer(count * size_of::<i128>())?, 0, count),
                _ => input.numbers::<i64>(count)?.into_iter().map(i128::from).collect(),
            };
            Arc::new(Decimal128Array::new(values, None).with_data_type(ty.clone()))
        }
        DataType::Binary => read_strings(count, input)?,
        other => read_other(&other, input)?,
    };

    if values.len() != count {
        return Err(damaged());
    }
    if values.data_type() == ty { Ok(values) } else { cast(&values, ty) }
}

fn primitive<T: ArrowPrimitiveType>(values: Vec<T::Native>) -> ArrayRef {
    Arc::new(PrimitiveArray::<T>::new(values.into(), None))
}

/// Widens narrow integers to 64 bits before compressing them; the compressed result is no larger.
fn write_integers<T: ArrowPrimitiveType<Native: Into<i64>>>(column: &ArrayRef, into: &mut Vec<u8>) -> Result<()> {
    let values: Vec<i64> = column.as_primitive::<T>().values().iter().map(|value| (*value).into()).collect();
    write_numbers(&values, into)
}

fn read_integers<T: ArrowPrimitiveType<Native: TryFrom<i64>>>(count: usize, input: &mut Input<'_>) -> Result<ArrayRef> {
    let values = input.numbers::<i64>(count)?.into_iter().map(T::Native::try_from);
    Ok(primitive::<T>(values.collect::<std::result::Result<_, _>>().map_err(|_| damaged())?))
}

fn write_numbers<T: Number>(values: &[T], into: &mut Vec<u8>) -> Result<()> {
    if values.is_empty() {
        // An empty list of numbers needs no bytes. The dictionary indices of a string column are empty when all strings
        // are distinct.
        return Ok(());
    }

    let pages = PagingSpec::Exact(vec![values.len()]);
    let config = ChunkConfig::default().with_compression_level(PCO_LEVEL).with_paging_spec(pages);
    let file = FileCompressor::default();
    let packed = file.chunk_compressor(values, &config).and_then(|mut chunk| {
        let mut packed = file.write_header(Vec::new())?;
        packed = chunk.write_meta(packed)?;
        chunk.write_page(0, packed)
    });
    write_part(&packed.internal(|| "cannot compress a numeric column of the rows for the parent site".into())?, into);
    Ok(())
}

/// Writes each distinct string once, and its index for each row; or all strings, if few are repeated.
fn write_strings(strings: &BinaryArray, into: &mut Vec<u8>) -> Result<()> {
    let mut known: HashMap<&[u8], i64, foldhash::fast::FixedState> = HashMap::default();
    let mut different = Vec::new();
    let mut which = Vec::with_capacity(strings.len());
    for text in strings.iter().flatten() {
        which.push(*known.entry(text).or_insert_with(|| {
            different.push(text);
            different.len() as i64 - 1
        }));
        if different.len() > strings.len() / 2 {
            break;
        }
    }

    let all = || strings.iter().flatten().collect();
    let (strings, which) = if which.len() < strings.len() { (all(), Vec::new()) } else { (different, which) };
    encode_varint(if which.is_empty() { 0 } else { strings.len() as u64 }, into);
    write_numbers(&strings.iter().map(|text| text.len() as i64).collect::<Vec<_>>(), into)?;
    write_bytes(&strings.concat(), into)?;
    write_numbers(&which, into)
}

fn read_strings(count: usize, input: &mut Input<'_>) -> Result<ArrayRef> {
    let different = input.count(1)?;
    let lengths = input.numbers::<i64>(if different == 0 { count } else { different })?;
    let mut offsets = vec![0];
    for length in lengths {
        let end = i32::try_from(length).ok().filter(|length| *length >= 0);
        let end = end.and_then(|length| length.checked_add(*offsets.last()?)).ok_or_else(damaged)?;
        offsets.push(end);
    }

    let bytes = input.buffer(offsets.last().copied().unwrap_or_default() as usize)?;
    let offsets = arrow_buffer::OffsetBuffer::new(offsets.into());
    let strings: ArrayRef = Arc::new(BinaryArray::try_new(offsets, bytes, None).corrupt(|| "its strings".into())?);
    if different == 0 {
        return Ok(strings);
    }

    let which = input.numbers::<i64>(count)?.into_iter().map(|at| u32::try_from(at).ok());
    let which: Vec<u32> = which.collect::<Option<_>>().ok_or_else(damaged)?;
    let lengths = strings.as_binary::<i32>().offsets().inner();
    let length = |at: &u32| Some((lengths.get(*at as usize + 1)? - lengths[*at as usize]) as u64);
    input.reserve(which.iter().map(length).sum::<Option<u64>>().ok_or_else(damaged)?)?;
    take(&strings, &UInt32Array::from(which), None).corrupt(|| "its strings".into())
}

/// Writes a column of a nested type as an Arrow IPC message.
fn write_other(column: ArrayRef, into: &mut Vec<u8>) -> Result<()> {
    let schema = alone(column.data_type());
    let mut encoder = IpcBatchEncoder::new(schema.clone(), BatchCompression::Zstd)?;
    let batch = RecordBatch::try_new(schema, vec![column])
        .internal(|| "cannot encode a column of the rows for the parent site".into())?;
    let EncodedBatch { metadata, body } = encoder.encode(&batch)?;
    write_part(&metadata, into);
    write_part(&body, into);
    Ok(())
}

fn read_other(ty: &DataType, input: &mut Input<'_>) -> Result<ArrayRef> {
    let mut part = || Ok::<_, Error>(Bytes::copy_from_slice(input.part()?));
    let payload = EncodedBatch { metadata: part()?, body: part()? };
    let batch = decode(&alone(ty), payload).corrupt(|| "its rows".into())?;
    Ok(batch.column(0).clone())
}

fn alone(ty: &DataType) -> SchemaRef {
    Arc::new(Schema::new(vec![Field::new("", ty.clone(), true)]))
}

fn write_part(part: &[u8], into: &mut Vec<u8>) {
    encode_varint(part.len() as u64, into);
    into.extend_from_slice(part);
}

/// Writes the bytes, compressed if that makes them smaller.
fn write_bytes(bytes: &[u8], into: &mut Vec<u8>) -> Result<()> {
    let packed =
        zstd::bulk::compress(bytes, ZSTD_LEVEL).internal(|| "cannot compress the rows for the parent site".into())?;
    let is_packed = packed.len() < bytes.len();
    into.push(is_packed.into());
    write_part(if is_packed { &packed } else { bytes }, into);
    Ok(())
}

/// A reader over an encoded message, with a limit on the memory that decoding may allocate.
struct Input<'a> {
    bytes: &'a [u8],
    /// Number of bytes that the decoder may still allocate for this message.
    budget_bytes: u64,
}

impl<'a> Input<'a> {
    fn reserve(&mut self, bytes: u64) -> Result<()> {
        self.budget_bytes = self.budget_bytes.checked_sub(bytes).ok_or_else(damaged)?;
        Ok(())
    }

    fn byte(&mut self) -> Result<u8> {
        Ok(*self.bytes.split_off_first().ok_or_else(damaged)?)
    }

    /// Reads a count of items, and checks that this many items of `size` bytes fit the allocation limit.
    fn count(&mut self, size: u64) -> Result<usize> {
        let count = decode_varint(&mut self.bytes).map_err(|_| damaged())?;
        if count.checked_mul(size).is_some_and(|bytes| bytes <= self.budget_bytes) {
            Ok(count as usize)
        } else {
            Err(damaged())
        }
    }

    fn part(&mut self) -> Result<&'a [u8]> {
        let length = self.count(1)?;
        self.bytes.split_off(..length).ok_or_else(damaged)
    }

    /// Reads a buffer of `length` bytes that [`write_bytes`] has written.
    fn buffer(&mut self, length: usize) -> Result<Buffer> {
        self.reserve(length as u64)?;
        let is_packed = self.byte()? != 0;
        let part = self.part()?;
        let bytes =
            if is_packed { zstd::bulk::decompress(part, length).corrupt(|| "its rows".into())? } else { part.to_vec() };
        if bytes.len() == length { Ok(aligned(bytes)) } else { Err(damaged()) }
    }

    fn numbers<T: Number + Default>(&mut self, count: usize) -> Result<Vec<T>> {
        if count == 0 {
            return Ok(Vec::new());
        }
        self.reserve((count * size_of::<T>()) as u64)?;
        let part = self.part()?;
        let mut values = vec![T::default(); count];
        let read = FileDecompressor::new(part).and_then(|(file, rest)| {
            let (mut chunk, rest) = file.chunk_decompressor::<T, _>(rest)?;
            chunk.page_decompressor(rest, count)?.read(&mut values)
        });
        let read = read.corrupt(|| "its numbers".into())?;
        if read.n_processed == count { Ok(values) } else { Err(damaged()) }
    }
}

/// Turns the bytes into an Arrow buffer that is aligned for wide numeric types.
fn aligned(bytes: Vec<u8>) -> Buffer {
    Buffer::from_slice_ref(bytes)
}

fn damaged() -> Error {
    Error::corrupt("the chunk's rows are damaged")
}

#[cfg(test)]
mod tests;
