//! Reads single values from rows in Arrow's row format, without building arrays.

use super::ScalarValue;
use super::ScalarValue::{Encoded, Float, Int, Null};
use ef_proto::schema::DataType;

/// Each value begins with a marker byte.
const MARKER_BYTES: usize = 1;
const NULL_MARKER: u8 = 0;
const NON_EMPTY_MARKER: u8 = 2;
const CONTINUATION_MARKER: u8 = 255;

/// The sizes of a string's blocks, each with the byte that follows it.
const SMALL_BLOCK_BYTES: usize = 8 + 1;
const LARGE_BLOCK_BYTES: usize = 32 + 1;
/// Large blocks follow the first marker and four small blocks.
const LARGE_BLOCKS_OFFSET: usize = 1 + 4 * SMALL_BLOCK_BYTES;

/// How a column is laid out in Arrow's row format. Each value begins with a byte that is 0 for NULL.
#[derive(Clone, Copy)]
pub enum FieldEncoding {
    Boolean,
    /// This many bytes, big endian, with the sign bit inverted.
    Int(usize),
    Float32,
    Float64,
    Decimal,
    /// 1 for an empty value. Otherwise 2, then four blocks of 8 bytes and any number of 32 bytes. The byte after each
    /// block is 255 if another one follows.
    Bytes,
}

impl FieldEncoding {
    pub fn from_data_type(ty: &DataType) -> Option<FieldEncoding> {
        Some(match ty {
            DataType::Boolean => FieldEncoding::Boolean,
            DataType::Int8 => FieldEncoding::Int(1),
            DataType::Int16 => FieldEncoding::Int(2),
            DataType::Int32 | DataType::Date | DataType::Time => FieldEncoding::Int(4),
            DataType::Int64 | DataType::Timestamp(_) | DataType::TimestampLtz(_) => FieldEncoding::Int(8),
            DataType::Float32 => FieldEncoding::Float32,
            DataType::Float64 => FieldEncoding::Float64,
            DataType::Decimal { .. } => FieldEncoding::Decimal,
            DataType::String | DataType::Bytes => FieldEncoding::Bytes,
            _ => return None,
        })
    }

    /// The length of the value at the start of `bytes`, including its marker byte.
    #[inline]
    pub(super) fn value_length(self, bytes: &[u8]) -> usize {
        match self {
            FieldEncoding::Boolean => MARKER_BYTES + size_of::<bool>(),
            FieldEncoding::Int(width) => MARKER_BYTES + width,
            FieldEncoding::Float32 => MARKER_BYTES + size_of::<f32>(),
            FieldEncoding::Float64 => MARKER_BYTES + size_of::<f64>(),
            FieldEncoding::Decimal => MARKER_BYTES + size_of::<i128>(),
            // NULL and the empty string have no blocks.
            FieldEncoding::Bytes if bytes[0] < NON_EMPTY_MARKER => MARKER_BYTES,
            FieldEncoding::Bytes => {
                let mut length = MARKER_BYTES + SMALL_BLOCK_BYTES;
                while bytes[length - 1] == CONTINUATION_MARKER {
                    length += if length < LARGE_BLOCKS_OFFSET { SMALL_BLOCK_BYTES } else { LARGE_BLOCK_BYTES };
                }
                length
            }
        }
    }

    #[inline]
    pub fn decode_value(self, bytes: &[u8]) -> ScalarValue<'_> {
        if bytes[0] == NULL_MARKER {
            return Null;
        }

        match self {
            FieldEncoding::Boolean => Int(bytes[1].into()),
            FieldEncoding::Int(width) => Int(decode_integer(bytes, width)),
            FieldEncoding::Float32 => {
                let bits = restore_float_bits(decode_integer(bytes, 4), i32::MAX.into());
                Float(f32::from_bits(bits as u32).into())
            }
            FieldEncoding::Float64 => {
                let bits = restore_float_bits(decode_integer(bytes, 8), i64::MAX);
                Float(f64::from_bits(bits as u64))
            }
            FieldEncoding::Decimal | FieldEncoding::Bytes => Encoded(&bytes[..self.value_length(bytes)]),
        }
    }
}

/// Decodes the integer of `width` bytes that follows the marker byte. The XOR restores its inverted sign bit.
#[inline]
fn decode_integer(bytes: &[u8], width: usize) -> i64 {
    // Fast path: read eight bytes at once, and shift out those of later columns.
    if let Some(word) = bytes[1..].first_chunk() {
        return (i64::from_be_bytes(*word) ^ i64::MIN) >> (64 - 8 * width);
    }

    let high_byte = i64::from((bytes[1] ^ 0x80) as i8);
    bytes[2..=width].iter().fold(high_byte, |value, byte| value << 8 | i64::from(*byte))
}

/// Negative floats are stored with all bits but the sign inverted.
#[inline]
fn restore_float_bits(stored: i64, magnitude_mask: i64) -> i64 {
    let all_ones_if_negative = stored >> 63;
    stored ^ (all_ones_if_negative & magnitude_mask)
}
