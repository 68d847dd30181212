//! Column builders with rollback: decoders append values to them, and they become the arrays of a batch.
//!
//! The values of a bad row are removed with [`DecoderColumn::truncate`], so that no partial row is ever emitted. The validity
//! bitmap is allocated only at the first NULL of a batch. The fields of a ROW are separate columns; NULL rows are
//! counted and appended to them lazily, in bulk.

use super::notation::ValueNotation;
use crate::error::{ErrorContext, Result};
use crate::key_index::JsonKeyIndex;
use arrow_array::types::*;
use arrow_array::{
    ArrayRef, ArrowPrimitiveType, BinaryArray, BooleanArray, ListArray, MapArray, NullArray, PrimitiveArray,
    RecordBatch, RecordBatchOptions, StringArray, StructArray,
};
use arrow_buffer::{BooleanBuffer, Buffer, NullBuffer, OffsetBuffer, ScalarBuffer};
use arrow_schema::{DataType as Arrow, Field as ArrowField, FieldRef, SchemaRef};
use ef_proto::schema::{DataType, Field, TimestampUnit};
use std::sync::Arc;

/// A growable bitmap. A validity bitmap is only allocated at the first NULL: most batches have none.
#[derive(Debug, Default)]
pub(crate) struct BitmapBuilder {
    bytes: Vec<u8>,
    len: usize,
}

impl BitmapBuilder {
    #[inline]
    pub fn push(&mut self, bit: bool) {
        if self.len.is_multiple_of(8) {
            self.bytes.push(0);
        }
        self.bytes[self.len / 8] |= (bit as u8) << (self.len % 8);
        self.len += 1;
    }

    pub fn extend(&mut self, bit: bool, count: usize) {
        for _ in 0..count {
            self.push(bit);
        }
    }

    pub fn truncate(&mut self, len: usize) {
        if len < self.len {
            self.bytes.truncate(len.div_ceil(8));
            if !len.is_multiple_of(8) {
                self.bytes[len / 8] &= (1u8 << (len % 8)) - 1;
            }
            self.len = len;
        }
    }

    fn take(&mut self) -> BooleanBuffer {
        let bytes = std::mem::take(&mut self.bytes);
        BooleanBuffer::new(Buffer::from_vec(bytes), 0, std::mem::take(&mut self.len))
    }
}

/// A builder for a column of strings or bytes, stored as offsets into one byte buffer.
#[derive(Debug)]
pub(crate) struct VarLengthBuilder {
    pub offsets: Vec<i32>,
    pub bytes: Vec<u8>,
}

impl VarLengthBuilder {
    fn new() -> VarLengthBuilder {
        VarLengthBuilder { offsets: vec![0], bytes: Vec::new() }
    }

    /// Ends the string or bytes value that is being appended. Its offset fits 32 bits, because batches stay far below 2
    /// GiB (see `decode::LINE_BYTES`).
    #[inline]
    pub fn end(&mut self) {
        self.offsets.push(self.bytes.len() as i32);
    }

    /// Appends a whole value.
    #[inline(always)]
    pub fn push(&mut self, value: &[u8]) {
        self.bytes.extend_from_slice(value);
        self.end();
    }

    /// Drops the bytes of an unfinished value.
    #[inline]
    pub fn rewind(&mut self) {
        self.bytes.truncate(self.offsets[self.offsets.len() - 1] as usize);
    }

    fn truncate(&mut self, len: usize) {
        self.offsets.truncate(len + 1);
        self.rewind();
    }

    fn take(&mut self) -> (OffsetBuffer<i32>, Buffer) {
        let rows = next_capacity(&self.offsets);
        let bytes = next_capacity(&self.bytes);
        let offsets = std::mem::replace(&mut self.offsets, Vec::with_capacity(rows));
        self.offsets.push(0);
        let bytes = std::mem::replace(&mut self.bytes, Vec::with_capacity(bytes.min(4 << 20)));
        (OffsetBuffer::new(ScalarBuffer::from(offsets)), Buffer::from_vec(bytes))
    }
}

/// The buffer capacity to reserve for the next batch, based on the batch just finished, so that it shrinks again after a burst.
fn next_capacity<T>(full: &Vec<T>) -> usize {
    full.capacity().min(2 * full.len())
}

/// The buffers that hold the values of a column while it is being decoded, with one variant per physical type.
#[derive(Debug)]
pub(crate) enum ValueBuffers {
    Null,
    Boolean(BitmapBuilder),
    Int8(Vec<i8>),
    Int16(Vec<i16>),
    Int32(Vec<i32>),
    Int64(Vec<i64>),
    Float32(Vec<f32>),
    Float64(Vec<f64>),
    Decimal {
        values: Vec<i128>,
        precision: u8,
        scale: i8,
    },
    String(VarLengthBuilder),
    Bytes(VarLengthBuilder),
    Date(Vec<i32>),
    Time(Vec<i32>),
    Timestamp {
        values: Vec<i64>,
        unit: TimestampUnit,
    },
    /// The fields of a ROW column. `owed`: number of NULL rows that were not yet appended to the fields.
    Row {
        fields: Vec<DecoderColumn>,
        keys: JsonKeyIndex,
        owed: usize,
    },
    Array {
        offsets: Vec<i32>,
        items: Box<DecoderColumn>,
    },
    Map {
        offsets: Vec<i32>,
        keys: Box<DecoderColumn>,
        values: Box<DecoderColumn>,
    },
}

/// A column builder to which a decoder appends values, and from which a bad row can be removed again.
#[derive(Debug)]
pub struct DecoderColumn {
    pub name: String,
    pub ty: DataType,
    pub nullable: bool,
    /// Whether it is an error if a record lacks this column's field.
    pub needed: bool,
    pub len: usize,
    /// See `measure_width`.
    pub width: usize,
    /// Whether a finished batch had a value other than NULL.
    pub had_values: bool,
    /// The validity bitmap; empty until the first NULL.
    validity: BitmapBuilder,
    pub(crate) values: ValueBuffers,
    pub(crate) spelling: ValueNotation,
    arrow: FieldRef,
}

impl DecoderColumn {
    pub fn new(field: &Field) -> Result<DecoderColumn> {
        Self::with(&field.name, &field.ty, field.nullable)
    }

    fn with(name: &str, ty: &DataType, nullable: bool) -> Result<DecoderColumn> {
        let values = match ty {
            DataType::Null => ValueBuffers::Null,
            DataType::Boolean => ValueBuffers::Boolean(BitmapBuilder::default()),
            DataType::Int8 => ValueBuffers::Int8(Vec::new()),
            DataType::Int16 => ValueBuffers::Int16(Vec::new()),
            DataType::Int32 => ValueBuffers::Int32(Vec::new()),
            DataType::Int64 => ValueBuffers::Int64(Vec::new()),
            DataType::Float32 => ValueBuffers::Float32(Vec::new()),
            DataType::Float64 => ValueBuffers::Float64(Vec::new()),
            DataType::Decimal { precision, scale } => {
                ValueBuffers::Decimal { values: Vec::new(), precision: *precision, scale: *scale }
            }
            DataType::String => ValueBuffers::String(VarLengthBuilder::new()),
            DataType::Bytes => ValueBuffers::Bytes(VarLengthBuilder::new()),
            DataType::Date => ValueBuffers::Date(Vec::new()),
            DataType::Time => ValueBuffers::Time(Vec::new()),
            DataType::Timestamp(unit) | DataType::TimestampLtz(unit) => {
                ValueBuffers::Timestamp { values: Vec::new(), unit: *unit }
            }
            DataType::Interval => {
                return Err(crate::error::Error::invalid(format!(
                    "column \"{name}\": a format cannot carry INTERVAL, use a number or a string"
                )));
            }
            DataType::Row(fields) => ValueBuffers::Row {
                fields: fields.iter().map(DecoderColumn::new).collect::<Result<_>>()?,
                keys: JsonKeyIndex::new(fields.iter().map(|f| f.name.as_str())),
                owed: 0,
            },
            DataType::Array(item) => {
                ValueBuffers::Array { offsets: vec![0], items: Box::new(DecoderColumn::with("item", item, true)?) }
            }
            DataType::Map(key, value) => ValueBuffers::Map {
                offsets: vec![0],
                keys: Box::new(DecoderColumn::with("key", key, false)?),
                values: Box::new(DecoderColumn::with("value", value, true)?),
            },
        };

        let arrow = Arc::new(ArrowField::new(name, ty.to_arrow(), nullable));
        let spelling = ValueNotation::default();
        let name = name.into();
        let ty = ty.clone();

        Ok(DecoderColumn {
            width: measure_width(&ty),
            had_values: false,
            name,
            ty,
            nullable,
            needed: !nullable,
            len: 0,
            validity: BitmapBuilder::default(),
            values,
            spelling,
            arrow,
        })
    }

    /// Creates the column builders for a table whose times and decimals are written in the notation `spelling`.
    pub(crate) fn spelled(fields: &[Field], spelling: ValueNotation) -> Result<Vec<DecoderColumn>> {
        let spell = |field| {
            let mut column = DecoderColumn::new(field)?;
            column.spell(spelling);
            Ok(column)
        };
        fields.iter().map(spell).collect()
    }

    /// Makes it an error if a record lacks this field or any of its nested fields.
    pub fn need(&mut self) {
        self.needed = true;
        if let ValueBuffers::Row { fields, .. } = &mut self.values {
            fields.iter_mut().for_each(DecoderColumn::need);
        }
    }

    /// Sets the notation in which the input writes times and decimals, for this column and its nested ones.
    pub(crate) fn spell(&mut self, spelling: ValueNotation) {
        self.spelling = spelling;
        match &mut self.values {
            ValueBuffers::Row { fields, .. } => fields.iter_mut().for_each(|field| field.spell(spelling)),
            ValueBuffers::Array { items, .. } => items.spell(spelling),
            ValueBuffers::Map { keys, values, .. } => {
                [keys, values].into_iter().for_each(|column| column.spell(spelling))
            }
            _ => {}
        }
    }

    /// Marks the value that was just appended to `values` as valid.
    #[inline(always)]
    pub fn valid(&mut self) {
        if self.validity.len != 0 {
            self.validity.push(true);
        }
        self.len += 1;
    }

    /// Marks the `count` values that were just appended to `values` as valid.
    #[inline]
    pub fn valid_many(&mut self, count: usize) {
        if self.validity.len != 0 {
            self.validity.extend(true, count);
        }
        self.len += count;
    }

    /// Appends NULLs, with a zero for each value. The caller checks whether the column allows them.
    pub fn nulls(&mut self, count: usize) {
        if count == 0 {
            return;
        }
        if self.validity.len == 0 {
            self.validity.extend(true, self.len);
        }

        self.validity.extend(false, count);
        let len = self.len + count;
        match &mut self.values {
            ValueBuffers::Null => {}
            ValueBuffers::Boolean(v) => v.extend(false, count),
            ValueBuffers::Int8(v) => v.resize(len, 0),
            ValueBuffers::Int16(v) => v.resize(len, 0),
            ValueBuffers::Int32(v) | ValueBuffers::Date(v) | ValueBuffers::Time(v) => v.resize(len, 0),
            ValueBuffers::Int64(v) | ValueBuffers::Timestamp { values: v, .. } => v.resize(len, 0),
            ValueBuffers::Float32(v) => v.resize(len, 0.0),
            ValueBuffers::Float64(v) => v.resize(len, 0.0),
            ValueBuffers::Decimal { values: v, .. } => v.resize(len, 0),
            ValueBuffers::String(v) | ValueBuffers::Bytes(v) => v.offsets.resize(len + 1, v.bytes.len() as i32),
            ValueBuffers::Row { owed, .. } => *owed += count,
            ValueBuffers::Array { offsets, .. } | ValueBuffers::Map { offsets, .. } => {
                let end = offsets[offsets.len() - 1];
                offsets.resize(len + 1, end);
            }
        }
        self.len = len;
    }

    /// Removes everything after the first `len` values, including an unfinished value.
    pub fn truncate(&mut self, len: usize) {
        if self.validity.len != 0 {
            self.validity.truncate(len);
        }

        let len = len.min(self.len);
        match &mut self.values {
            ValueBuffers::Null => {}
            ValueBuffers::Boolean(v) => v.truncate(len),
            ValueBuffers::Int8(v) => v.truncate(len),
            ValueBuffers::Int16(v) => v.truncate(len),
            ValueBuffers::Int32(v) | ValueBuffers::Date(v) | ValueBuffers::Time(v) => v.truncate(len),
            ValueBuffers::Int64(v) | ValueBuffers::Timestamp { values: v, .. } => v.truncate(len),
            ValueBuffers::Float32(v) => v.truncate(len),
            ValueBuffers::Float64(v) => v.truncate(len),
            ValueBuffers::Decimal { values: v, .. } => v.truncate(len),
            ValueBuffers::String(v) | ValueBuffers::Bytes(v) => v.truncate(len),
            ValueBuffers::Row { fields, owed, .. } => {
                // NULL values of a ROW column are appended to its field columns lazily, so those may be shorter; they
                // may also hold part of an unfinished row.
                let paid = (self.len - *owed).min(len);
                fields.iter_mut().for_each(|field| field.truncate(paid));
                *owed = len - paid;
            }
            ValueBuffers::Array { offsets, items } => {
                offsets.truncate(len + 1);
                items.truncate(offsets[len] as usize);
            }
            ValueBuffers::Map { offsets, keys, values } => {
                offsets.truncate(len + 1);
                keys.truncate(offsets[len] as usize);
                values.truncate(offsets[len] as usize);
            }
        }
        self.len = len;
    }

    /// Returns the array of all appended values. The column is then empty, with capacity for a similar batch.
    pub fn finish(&mut self) -> Result<ArrayRef> {
        let len = std::mem::take(&mut self.len);
        let nulls = match self.validity.len {
            0 => None,
            _ => Some(NullBuffer::new(self.validity.take())),
        };
        self.had_values |= nulls.as_ref().map_or(0, NullBuffer::null_count) < len;

        Ok(match &mut self.values {
            ValueBuffers::Null => Arc::new(NullArray::new(len)),
            ValueBuffers::Boolean(v) => Arc::new(BooleanArray::new(v.take(), nulls)),
            ValueBuffers::Int8(v) => primitive::<Int8Type>(v, nulls),
            ValueBuffers::Int16(v) => primitive::<Int16Type>(v, nulls),
            ValueBuffers::Int32(v) => primitive::<Int32Type>(v, nulls),
            ValueBuffers::Int64(v) => primitive::<Int64Type>(v, nulls),
            ValueBuffers::Float32(v) => primitive::<Float32Type>(v, nulls),
            ValueBuffers::Float64(v) => primitive::<Float64Type>(v, nulls),
            ValueBuffers::Date(v) => primitive::<Date32Type>(v, nulls),
            ValueBuffers::Time(v) => primitive::<Time32MillisecondType>(v, nulls),
            ValueBuffers::Decimal { values, .. } => {
                Arc::new(take::<Decimal128Type>(values, nulls).with_data_type(self.ty.to_arrow()))
            }
            ValueBuffers::Timestamp { values, unit } => {
                let ty = self.arrow.data_type().clone();
                match unit {
                    TimestampUnit::Milli => {
                        Arc::new(take::<TimestampMillisecondType>(values, nulls).with_data_type(ty))
                    }
                    TimestampUnit::Micro => {
                        Arc::new(take::<TimestampMicrosecondType>(values, nulls).with_data_type(ty))
                    }
                    TimestampUnit::Nano => Arc::new(take::<TimestampNanosecondType>(values, nulls).with_data_type(ty)),
                }
            }
            ValueBuffers::String(v) => {
                let (offsets, bytes) = v.take();
                // SAFETY: every value appended to a String column has been checked to be UTF-8 by itself, and the
                // offsets are where values end; `OffsetBuffer::new` has checked that they grow.
                Arc::new(unsafe { StringArray::new_unchecked(offsets, bytes, nulls) })
            }
            ValueBuffers::Bytes(v) => {
                let (offsets, bytes) = v.take();
                Arc::new(BinaryArray::new(offsets, bytes, nulls))
            }
            ValueBuffers::Row { fields, owed, .. } => {
                pay_nulls(fields, owed);
                let arrays = fields.iter_mut().map(DecoderColumn::finish).collect::<Result<Vec<_>>>()?;
                let Arrow::Struct(types) = self.arrow.data_type() else {
                    unreachable!("an SQL ROW always maps to an Arrow struct")
                };
                let array = if arrays.is_empty() {
                    StructArray::new_empty_fields(len, nulls)
                } else {
                    StructArray::try_new(types.clone(), arrays, nulls)
                        .internal(|| format!("column \"{}\"", self.name))?
                };
                Arc::new(array)
            }
            ValueBuffers::Array { offsets, items } => {
                let items = items.finish()?;
                let Arrow::List(item) = self.arrow.data_type() else {
                    unreachable!("an SQL ARRAY always maps to an Arrow list")
                };
                Arc::new(
                    ListArray::try_new(item.clone(), take_offsets(offsets), items, nulls)
                        .internal(|| format!("column \"{}\"", self.name))?,
                )
            }
            ValueBuffers::Map { offsets, keys, values } => {
                let keys = keys.finish()?;
                let values = values.finish()?;
                let Arrow::Map(entries, sorted) = self.arrow.data_type() else {
                    unreachable!("an SQL MAP always maps to an Arrow map")
                };
                let Arrow::Struct(types) = entries.data_type() else { unreachable!("entries are structs") };
                let array = StructArray::try_new(types.clone(), vec![keys, values], None)
                    .and_then(|pairs| MapArray::try_new(entries.clone(), take_offsets(offsets), pairs, nulls, *sorted))
                    .internal(|| format!("column \"{}\"", self.name))?;
                Arc::new(array)
            }
        })
    }
}

/// The bytes that every value of a type takes in a column, at most. Text and items come on top.
pub(crate) fn measure_width(ty: &DataType) -> usize {
    match ty {
        DataType::Row(fields) => fields.iter().map(|field| measure_width(&field.ty)).sum(),
        DataType::Decimal { .. } => 16,
        _ => 8,
    }
}

/// Builds a batch from the columns' `rows` rows. The columns are then empty.
pub(crate) fn take_batch(columns: &mut [DecoderColumn], schema: &SchemaRef, rows: usize) -> Result<RecordBatch> {
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    let columns = columns.iter_mut().map(DecoderColumn::finish).collect::<Result<Vec<_>>>()?;
    RecordBatch::try_new_with_options(schema.clone(), columns, &options).internal(|| "decoded rows".into())
}

/// Appends to a ROW's field columns the `owed` NULLs that were deferred while the ROW itself was NULL.
#[inline(always)]
pub(crate) fn pay_nulls(fields: &mut [DecoderColumn], owed: &mut usize) {
    let nulls = std::mem::take(owed);
    if nulls > 0 {
        fields.iter_mut().for_each(|field| field.nulls(nulls));
    }
}

fn take_offsets(offsets: &mut Vec<i32>) -> OffsetBuffer<i32> {
    let full = std::mem::replace(offsets, vec![0]);
    OffsetBuffer::new(ScalarBuffer::from(full))
}

fn take<T: ArrowPrimitiveType>(values: &mut Vec<T::Native>, nulls: Option<NullBuffer>) -> PrimitiveArray<T> {
    let reserved = next_capacity(values);
    let full = std::mem::replace(values, Vec::with_capacity(reserved));
    PrimitiveArray::new(ScalarBuffer::from(full), nulls)
}

fn primitive<T: ArrowPrimitiveType>(values: &mut Vec<T::Native>, nulls: Option<NullBuffer>) -> ArrayRef {
    Arc::new(take::<T>(values, nulls))
}
