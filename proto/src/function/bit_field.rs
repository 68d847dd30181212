//! The arguments of READ_INT, READ_UINT and READ_FLOAT. The planner checks constants, and the worker checks columns.

use crate::schema::DataType;

/// The bit and byte order of a number in a binary device frame.
#[derive(Clone, Copy)]
pub enum BitOrder {
    /// Bit 0 is the highest bit of the first byte, and the number begins with its highest bit.
    Big,
    /// Bit 0 is the lowest bit of the first byte, and the number begins with its lowest bit.
    Little,
    /// Bits are numbered as in `Little`, and the offset is that of the number's highest bit, as in DBC files.
    Motorola,
    /// Words of 16 bits as in `Big`, the lowest word first.
    Swapped,
}

impl BitOrder {
    pub fn parse(name: &str) -> Result<BitOrder, String> {
        Ok(match name.to_ascii_lowercase().as_str() {
            "big" => BitOrder::Big,
            "little" | "intel" => BitOrder::Little,
            "motorola" => BitOrder::Motorola,
            "swapped" => BitOrder::Swapped,
            _ => {
                return Err(format!(
                    "the bit order is '{name}', expected 'big', 'little', 'intel', 'motorola' or 'swapped'"
                ));
            }
        })
    }

    /// Extracts a bit field. Returns `None` if it is out of bounds.
    #[inline]
    pub fn extract_field(self, bytes: &[u8], offset: usize, bits: usize) -> Option<u64> {
        let offset = if let BitOrder::Motorola = self { offset ^ 7 } else { offset };
        let inside = bytes.get(offset / 8..offset.checked_add(bits)?.div_ceil(8))?;
        let join = |number: u128, byte: &u8| number << 8 | u128::from(*byte);
        let number = match self {
            BitOrder::Little => inside.iter().rev().fold(0, join) >> (offset % 8),
            _ => inside.iter().fold(0, join) >> (inside.len() * 8 - offset % 8 - bits),
        };
        let number = number as u64 & u64::MAX >> (64 - bits);
        Some(match self {
            BitOrder::Swapped => (0..bits / 16).fold(0, |swapped, word| swapped << 16 | number >> (16 * word) & 0xffff),
            _ => number,
        })
    }
}

/// Checks that a field's width is valid for this type and bit order.
#[inline]
pub fn check_width(bits: i64, order: BitOrder, ty: &DataType) -> Result<usize, String> {
    let (fits, expected) = match (ty, order) {
        (DataType::Float64, _) => (matches!(bits, 16 | 32 | 64), "16, 32 or 64"),
        (_, BitOrder::Swapped) => (matches!(bits, 16 | 32 | 48 | 64), "16, 32, 48 or 64 with 'swapped'"),
        _ => ((1..=64).contains(&bits), "1 to 64"),
    };
    fits.then_some(bits as usize).ok_or_else(|| format!("the number to read has {bits} bits, expected {expected}"))
}
