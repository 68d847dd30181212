//! Converts raw registers to a column's values. The planner has checked that the column's type holds them all.

use crate::modbus::column::{RegisterColumn, ScaleFactor, ValueEncoding};
use arrow_array::types::{Decimal128Type, Float32Type, Float64Type, Int16Type, Int32Type, Int64Type};
use arrow_array::{ArrayRef, ArrowPrimitiveType, BooleanArray, Int32Array, ListArray, PrimitiveArray, StringArray};
use arrow_buffer::{NullBuffer, OffsetBuffer};
use ef_proto::function::bit_field::BitOrder;
use ef_proto::schema::DataType;
use std::sync::Arc;

/// `cells` has each row's registers, with two bytes per address.
pub fn build_array(column: &RegisterColumn, cells: &[Option<&[u8]>]) -> ArrayRef {
    match column.encoding {
        ValueEncoding::Bit(bit) => {
            let bits = cells.iter().map(|cell| cell.map(|bytes| (decode_word(column, bytes) >> bit) & 1 == 1));
            Arc::new(bits.collect::<BooleanArray>())
        }
        ValueEncoding::Text => {
            Arc::new(cells.iter().map(|cell| decode_text(column, (*cell)?)).collect::<StringArray>())
        }
        ValueEncoding::Array => build_lists(column, cells),
        ValueEncoding::Signed | ValueEncoding::Unsigned | ValueEncoding::Float => match column.field.ty {
            DataType::Int16 => build_exact::<Int16Type>(column, cells, 0, |value| value as i16),
            DataType::Int32 => build_exact::<Int32Type>(column, cells, 0, |value| value as i32),
            DataType::Int64 => build_exact::<Int64Type>(column, cells, 0, |value| value as i64),
            DataType::Decimal { scale, .. } => build_exact::<Decimal128Type>(column, cells, scale, |value| value),
            DataType::Float32 => {
                build_numbers::<Float32Type>(column, cells, |bytes| decode_float(column, bytes) as f32)
            }
            _ => build_numbers::<Float64Type>(column, cells, |bytes| decode_float(column, bytes)),
        },
    }
}

/// Devices pad a string with NUL or spaces. None: it is not UTF-8.
pub fn decode_text(column: &RegisterColumn, bytes: &[u8]) -> Option<String> {
    let swap = usize::from(column.byte_order.is_low_byte_first);
    let ordered: Vec<u8> = (0..bytes.len()).map(|index| bytes[index ^ swap]).take_while(|byte| *byte != 0).collect();
    Some(str::from_utf8(&ordered).ok()?.trim_end_matches(' ').to_owned())
}

fn build_exact<T: ArrowPrimitiveType>(
    column: &RegisterColumn,
    cells: &[Option<&[u8]>],
    decimals: i8,
    narrow: impl Fn(i128) -> T::Native,
) -> ArrayRef {
    let factor = column.find_exact_factor(decimals).expect("the column's type was checked");
    build_numbers::<T>(column, cells, |bytes| narrow(decode_integer(column, bytes) * factor))
}

fn build_numbers<T: ArrowPrimitiveType>(
    column: &RegisterColumn,
    cells: &[Option<&[u8]>],
    decode: impl Fn(&[u8]) -> T::Native,
) -> ArrayRef {
    let numbers: PrimitiveArray<T> = cells.iter().map(|cell| cell.map(&decode)).collect();
    Arc::new(numbers.with_data_type(column.field.ty.to_arrow()))
}

fn build_lists(column: &RegisterColumn, cells: &[Option<&[u8]>]) -> ArrayRef {
    let pairs = cells.iter().flatten().flat_map(|bytes| bytes.as_chunks::<2>().0);
    let registers = pairs.map(|pair| i32::from(u16::from_be_bytes(*pair)));
    let items: ArrayRef = if column.range.kind.is_single_bit() {
        Arc::new(BooleanArray::from(registers.map(|register| register != 0).collect::<Vec<bool>>()))
    } else {
        Arc::new(Int32Array::from(registers.collect::<Vec<i32>>()))
    };

    let arrow_schema::DataType::List(item_field) = column.field.ty.to_arrow() else {
        unreachable!("the column's type was checked")
    };
    let offsets = OffsetBuffer::from_lengths(cells.iter().map(|cell| cell.map_or(0, |bytes| bytes.len() / 2)));
    let nulls: NullBuffer = cells.iter().map(Option::is_some).collect();
    Arc::new(ListArray::new(item_field, offsets, items, Some(nulls)))
}

fn decode_float(column: &RegisterColumn, bytes: &[u8]) -> f64 {
    let value = match column.encoding {
        ValueEncoding::Float if bytes.len() == 4 => f64::from(f32::from_bits(decode_word(column, bytes) as u32)),
        ValueEncoding::Float => f64::from_bits(decode_word(column, bytes)),
        _ => decode_integer(column, bytes) as f64,
    };

    let scale = column.scale.unwrap_or(ScaleFactor::ONE);
    value * scale.digits as f64 / 10_u64.pow(scale.decimals) as f64
}

fn decode_integer(column: &RegisterColumn, bytes: &[u8]) -> i128 {
    let word = decode_word(column, bytes);
    let unused_bits = 64 - 8 * bytes.len();
    match column.encoding {
        ValueEncoding::Signed => i128::from(((word << unused_bits) as i64) >> unused_bits),
        _ => i128::from(word),
    }
}

fn decode_word(column: &RegisterColumn, bytes: &[u8]) -> u64 {
    const LOW_BYTES: u64 = 0x00ff_00ff_00ff_00ff;

    let order = if column.byte_order.is_low_word_first { BitOrder::Swapped } else { BitOrder::Big };
    let word = order.extract_field(bytes, 0, 8 * bytes.len()).expect("the field is as long as the bytes");
    if column.byte_order.is_low_byte_first { ((word & LOW_BYTES) << 8) | ((word >> 8) & LOW_BYTES) } else { word }
}
