//! Columns in a module's memory. All numbers are little endian, all addresses multiples of 8:
//!
//! ```text
//! list    rows: u32, columns: u32, then each column
//! column  values: u32, ends: u32, valid: u32      addresses; 0: absent
//! ```
//!
//! `values` are as wide as their type: BOOLEAN 1 byte, DATE and TIME 4, TIMESTAMP 8 (ticks of its precision), DECIMAL 16 (without
//! its point). For STRING and BYTES, `values` holds the concatenated bytes, and `ends` holds rows + 1 offsets (u32),
//! the first of which is the start. `valid` has a byte for each row: 0 is NULL; without it no row is NULL.
//! A numeric array has the layout of BYTES.
//!
//! A result is one column. A table function returns a list: a column whose `ends` assign output rows to input rows,
//! then the output columns.

use super::arrays::{build_fixed_width_column, build_variable_width_column, find_width, slice_value_bytes};
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, BooleanArray, ListArray, StructArray};
use arrow_buffer::{BooleanBuffer, Buffer, NullBuffer, OffsetBuffer, ScalarBuffer};
use arrow_schema::DataType as Arrow;
use ef_proto::schema::DataType;
use std::sync::Arc;

const COLUMN: usize = 12;

const fn aligned(bytes: usize) -> usize {
    bytes.next_multiple_of(8)
}

/// The width of a value in bytes. `None` for variable-length types.
fn width(ty: &Arrow) -> Option<usize> {
    match ty {
        Arrow::Boolean | Arrow::Null => Some(1),
        other => other.primitive_width(),
    }
}

/// The bytes that the columns need in a WebAssembly module's memory.
pub fn bytes(columns: &[ArrayRef], rows: usize) -> usize {
    let of = |column: &ArrayRef| {
        let valid = if column.null_count() > 0 { aligned(rows) } else { 0 };
        valid
            + width(column.data_type())
                .map_or_else(|| aligned(4 * (rows + 1)) + aligned(text(column).1.len()), |width| aligned(width * rows))
    };
    aligned(8 + COLUMN * columns.len()) + columns.iter().map(of).sum::<usize>()
}

/// The offsets of a STRING or BYTES column, and the bytes from its first offset to its last.
fn text(column: &ArrayRef) -> (&[i32], &[u8]) {
    let (ends, bytes): (&OffsetBuffer<i32>, &Buffer) = match column.data_type() {
        Arrow::Utf8 => (column.as_string::<i32>().offsets(), column.as_string::<i32>().values()),
        _ => (column.as_binary::<i32>().offsets(), column.as_binary::<i32>().values()),
    };
    (ends, &bytes[ends[0] as usize..ends[ends.len() - 1] as usize])
}

/// Writes a list of columns into a WebAssembly module's memory at `start`, where there must be enough space. Returns
/// the address after the list.
pub fn write(columns: &[ArrayRef], rows: usize, memory: &mut [u8], start: u32) -> Result<u32, String> {
    let mut at = start as usize + aligned(8 + COLUMN * columns.len());
    let mut head = [rows as u32, columns.len() as u32].map(u32::to_le_bytes).concat();
    for column in columns {
        let mut put = |bytes: &[u8], at: &mut usize| {
            let place = *at as u32;
            memory[*at..*at + bytes.len()].copy_from_slice(bytes);
            *at += aligned(bytes.len());
            place
        };

        let (values, ends) = match column.data_type() {
            Arrow::Boolean => {
                let values: Vec<u8> = column.as_boolean().values().iter().map(u8::from).collect();
                (put(&values, &mut at), 0)
            }
            Arrow::Utf8 | Arrow::Binary => {
                let (places, bytes) = text(column);
                let first = places[0];
                let ends: Vec<u8> = places.iter().flat_map(|end| (end - first).to_le_bytes()).collect();
                let ends = put(&ends, &mut at);
                (put(bytes, &mut at), ends)
            }
            _ => (put(slice_value_bytes(column.as_ref())?.as_slice(), &mut at), 0),
        };

        let valid = match column.nulls().filter(|nulls| nulls.null_count() > 0) {
            Some(nulls) => put(&nulls.iter().map(u8::from).collect::<Vec<u8>>(), &mut at),
            None => 0,
        };
        head.extend([values, ends, valid].map(u32::to_le_bytes).concat());
    }

    memory[start as usize..][..head.len()].copy_from_slice(&head);
    Ok(at as u32)
}

/// Reads a function's result of `rows` rows from the WebAssembly module's memory, at the address that it returned.
pub fn read(memory: &[u8], at: u32, rows: usize, ty: &DataType) -> Result<ArrayRef, String> {
    let DataType::Array(item) = ty else { return column(memory, at as usize, rows, ty) };
    let DataType::Row(fields) = item.as_ref() else { return column(memory, at as usize, rows, ty) };

    let [count, columns] = numbers(memory, at as usize)?;
    if columns as usize != fields.len() + 1 {
        return Err(format!(
            "the function returned {columns} columns; expected: {} value columns and one column of row end \
             offsets",
            fields.len()
        ));
    }

    let count = count as usize;
    let [_, ends, _] = numbers(memory, at as usize + 8)?;
    let ends = places(memory, ends, rows, count)?;
    let columns = fields.iter().enumerate().map(|(i, field)| {
        let at = at as usize + 8 + COLUMN * (i + 1);
        column(memory, at, count, &field.ty)
    });
    let columns = columns.collect::<Result<Vec<_>, _>>()?;
    let (Arrow::List(field), Arrow::Struct(of_rows)) = (ty.to_arrow(), item.to_arrow()) else {
        return Err(format!("a result of type {ty} is not supported for a user-defined function"));
    };

    let rows = StructArray::try_new(of_rows, columns, None).map_err(|error| error.to_string())?;
    let list = ListArray::try_new(field, ends, Arc::new(rows), None);
    Ok(Arc::new(list.map_err(|error| error.to_string())?))
}

fn column(memory: &[u8], at: usize, rows: usize, ty: &DataType) -> Result<ArrayRef, String> {
    let [values, ends, valid] = numbers(memory, at)?;
    let nulls = match valid {
        0 => None,
        valid => Some(NullBuffer::new(booleans(part(memory, valid, rows)?))),
    };
    let arrow = ty.to_arrow();

    match ty {
        DataType::Boolean => Ok(Arc::new(BooleanArray::new(booleans(part(memory, values, rows)?), nulls))),
        DataType::String | DataType::Bytes | DataType::Array(_) => {
            let most = memory.len().saturating_sub(values as usize);
            let ends = places(memory, ends, rows, most)?;
            let bytes = Buffer::from(part(memory, values, ends[rows] as usize)?);
            build_variable_width_column(&arrow, ends, bytes, nulls)
        }
        _ => build_fixed_width_column(&arrow, Buffer::from(part(memory, values, rows * find_width(&arrow)?)?), nulls),
    }
}

fn booleans(bytes: &[u8]) -> BooleanBuffer {
    bytes.iter().map(|byte| *byte != 0).collect()
}

/// Reads `rows + 1` offsets, which must ascend from 0 to at most `most`.
fn places(memory: &[u8], at: u32, rows: usize, most: usize) -> Result<OffsetBuffer<i32>, String> {
    let bytes = part(memory, at, 4 * (rows + 1))?;
    let places: Vec<i32> = bytes.as_chunks::<4>().0.iter().map(|b| i32::from_le_bytes(*b)).collect();
    if places[0] != 0 || places.windows(2).any(|pair| pair[0] > pair[1]) || places[rows] as usize > most {
        return Err("the function returned offsets (`ends`) that do not ascend from 0 within its memory".into());
    }
    Ok(OffsetBuffer::new(ScalarBuffer::from(places)))
}

fn part(memory: &[u8], at: u32, length: usize) -> Result<&[u8], String> {
    let part = memory.get(at as usize..).and_then(|rest| rest.get(..length));
    part.filter(|_| at != 0 || length == 0)
        .ok_or_else(|| "the function returned a column outside of its memory".to_string())
}

fn numbers<const N: usize>(memory: &[u8], at: usize) -> Result<[u32; N], String> {
    let bytes = part(memory, u32::try_from(at).unwrap_or(0), 4 * N)?;
    let mut numbers = bytes.as_chunks::<4>().0.iter().map(|b| u32::from_le_bytes(*b));
    Ok(std::array::from_fn(|_| numbers.next().unwrap_or_default()))
}
