//! Converts between columns and the rows that a process table function receives and emits.
//!
//! A row is its values in order: the length (u32 LE, or `u32::MAX` for NULL), then the bytes that the value has in a
//! module's column. Rows that wait for the watermark are stored in this format.

use super::arrays::{
    build_fixed_width_column, build_variable_width_column, convert_arrays_to_bytes, find_width, slice_value_bytes,
};
use super::template::values::{NULL_LENGTH, put_value, take_value};
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, BinaryArray, BooleanArray};
use arrow_buffer::{Buffer, NullBuffer, OffsetBuffer};
use arrow_schema::DataType as Arrow;
use ef_proto::schema::{Field, Schema};
use std::sync::Arc;

enum ColumnBytes {
    Fixed { values: Buffer, width: usize },
    Variable(BinaryArray),
}

/// Encodes single rows of some columns.
pub struct ProcessRowEncoder {
    columns: Vec<(ColumnBytes, Option<NullBuffer>)>,
}

impl ProcessRowEncoder {
    pub fn new(columns: &[ArrayRef]) -> Result<ProcessRowEncoder, String> {
        let mut encoder = ProcessRowEncoder { columns: Vec::with_capacity(columns.len()) };
        for column in columns {
            let column = convert_arrays_to_bytes(column)?;
            let bytes = match column.data_type() {
                Arrow::Binary => ColumnBytes::Variable(column.as_binary::<i32>().clone()),
                Arrow::Utf8 => ColumnBytes::Variable(column.as_string::<i32>().clone().into()),
                Arrow::Boolean => {
                    let values: Vec<u8> = column.as_boolean().values().iter().map(u8::from).collect();
                    ColumnBytes::Fixed { values: Buffer::from_vec(values), width: 1 }
                }
                ty => ColumnBytes::Fixed { values: slice_value_bytes(column.as_ref())?, width: find_width(ty)? },
            };
            encoder.columns.push((bytes, column.nulls().cloned()));
        }
        Ok(encoder)
    }

    #[inline]
    pub fn encode_row(&self, row: usize, out: &mut Vec<u8>) {
        for (bytes, nulls) in &self.columns {
            if nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) {
                out.extend_from_slice(&NULL_LENGTH.to_le_bytes());
                continue;
            }

            match bytes {
                ColumnBytes::Fixed { values, width } => put_value(&values.as_slice()[row * width..][..*width], out),
                ColumnBytes::Variable(values) => put_value(values.value(row), out),
            }
        }
    }
}

/// Checks the rows that a function emits, and collects them as columns.
pub struct ProcessRowDecoder {
    columns: Vec<ResultColumnBuilder>,
}

impl ProcessRowDecoder {
    pub fn new(results: &Schema) -> ProcessRowDecoder {
        ProcessRowDecoder { columns: results.fields.iter().map(ResultColumnBuilder::new).collect() }
    }

    pub fn push_row(&mut self, mut row: &[u8]) -> Result<(), String> {
        for column in &mut self.columns {
            let value = take_value(&mut row).map_err(|_| format!("an emitted row lacks `{}`", column.field.name))?;
            column.push_value(value)?;
        }
        if row.is_empty() { Ok(()) } else { Err("an emitted row has more values than the function declares".into()) }
    }

    pub fn take_columns(&mut self) -> Result<Vec<ArrayRef>, String> {
        self.columns.iter_mut().map(ResultColumnBuilder::take_column).collect()
    }
}

struct ResultColumnBuilder {
    field: Field,
    arrow: Arrow,
    /// None for a type of variable width.
    width: Option<usize>,
    values: Vec<u8>,
    lengths: Vec<usize>,
    validity: Vec<bool>,
}

impl ResultColumnBuilder {
    fn new(field: &Field) -> ResultColumnBuilder {
        let arrow = field.ty.to_arrow();
        let width = if arrow == Arrow::Boolean { Some(1) } else { arrow.primitive_width() };
        ResultColumnBuilder { field: field.clone(), arrow, width, values: vec![], lengths: vec![], validity: vec![] }
    }

    fn push_value(&mut self, value: Option<&[u8]>) -> Result<(), String> {
        match value {
            Some(bytes) if self.is_valid_value(bytes) => self.values.extend_from_slice(bytes),
            Some(bytes) => {
                let Field { name, ty, .. } = &self.field;
                return Err(format!("the {} bytes emitted as `{name}` are not a value of type {ty}", bytes.len()));
            }
            None => self.values.resize(self.values.len() + self.width.unwrap_or(0), 0),
        }

        if self.width.is_none() {
            self.lengths.push(value.map_or(0, <[u8]>::len));
        }
        self.validity.push(value.is_some());
        Ok(())
    }

    fn is_valid_value(&self, bytes: &[u8]) -> bool {
        match &self.arrow {
            Arrow::Utf8 => std::str::from_utf8(bytes).is_ok(),
            Arrow::List(item) => find_width(item.data_type()).is_ok_and(|width| bytes.len().is_multiple_of(width)),
            Arrow::Decimal128(precision, _) => <[u8; 16]>::try_from(bytes)
                .is_ok_and(|digits| i128::from_le_bytes(digits).unsigned_abs() < 10_u128.pow(u32::from(*precision))),
            _ => self.width.is_none_or(|width| width == bytes.len()),
        }
    }

    fn take_column(&mut self) -> Result<ArrayRef, String> {
        let nulls = self.validity.contains(&false).then(|| NullBuffer::from(self.validity.as_slice()));
        let values = Buffer::from(self.values.as_slice());
        self.validity.clear();
        self.values.clear();

        if self.arrow == Arrow::Boolean {
            Ok(Arc::new(BooleanArray::new(values.as_slice().iter().map(|byte| *byte != 0).collect(), nulls)))
        } else if self.width.is_some() {
            build_fixed_width_column(&self.arrow, values, nulls)
        } else {
            build_variable_width_column(&self.arrow, OffsetBuffer::from_lengths(self.lengths.drain(..)), values, nulls)
        }
    }
}
