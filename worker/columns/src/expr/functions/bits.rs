//! Bit functions on integers, and decoding of numbers from binary frames and registers. Malformed device input gives NULL.

use super::LiteralArguments;
use super::codec::from_base64;
use crate::expr::value::{ColumnOrConstant, Kernel, build, build_texts, longs, write_some};
use arrow_array::StringArray;
use arrow_array::cast::AsArray;
use arrow_array::types::{Float64Type, Int32Type, Int64Type};
use arrow_array::{Array, ArrowPrimitiveType, BinaryArray, ListArray};
use ef_proto::function::Builtin;
use ef_proto::function::bit_field::{BitOrder, check_width};
use ef_proto::schema::DataType;
use std::sync::Arc;

pub(super) fn kernel(function: Builtin, types: &[DataType], literals: &LiteralArguments) -> Result<Kernel, String> {
    fn place(bit: i64) -> Option<u32> {
        u32::try_from(bit).ok().filter(|bit| *bit < 64)
    }

    let types = types.to_vec();
    Ok(match function {
        Builtin::BitAnd => of_integers(types, |a, b| Some(a & b)),
        Builtin::BitOr => of_integers(types, |a, b| Some(a | b)),
        Builtin::BitXor => of_integers(types, |a, b| Some(a ^ b)),
        Builtin::BitNot => of_integers(types, |a, _| Some(!a)),
        Builtin::BitCount => of_integers(types, |a, _| Some(a.count_ones().into())),
        Builtin::BitGet => of_integers(types, |a, bit| Some(a >> place(bit)? & 1)),
        Builtin::ShiftLeft => of_integers(types, |a, bits| Some(a << place(bits)?)),
        Builtin::ShiftRight => of_integers(types, |a, bits| Some(a >> place(bits)?)),
        Builtin::Conv => Box::new(move |args, rows| {
            let texts = args[0].texts();
            let from = longs(&args[1], &types[1])?;
            let to = longs(&args[2], &types[2])?;
            let digits = |row| converted(texts.get(row)?, from.get(row)?, to.get(row)?);
            build_texts(rows, |row, out| Ok(write_some(digits(row), out)))
        }),
        Builtin::FromHex => bytes_of(from_hex),
        Builtin::Unbase64 => bytes_of(from_base64),
        Builtin::OctetLength => Box::new(move |args, rows| {
            let length = |row| match types[0] {
                DataType::Bytes => args[0].cells::<BinaryArray>().get(row).map(<[u8]>::len),
                _ => args[0].texts().get(row).map(str::len),
            };
            build::<Int32Type>(rows, &DataType::Int32, |row| Ok(length(row).map(|length| length as i32)))
        }),
        Builtin::ReadInt => read::<Int64Type>(types, literals, DataType::Int64, |word, bits| {
            Some((word << (64 - bits)) as i64 >> (64 - bits))
        })?,
        Builtin::ReadUint => read::<Int64Type>(types, literals, DataType::Int64, |word, _| word.try_into().ok())?,
        Builtin::ReadFloat => read::<Float64Type>(types, literals, DataType::Float64, |word, bits| match bits {
            16 => Some(half(word)),
            32 => Some(f32::from_bits(word as u32).into()),
            _ => Some(f64::from_bits(word)),
        })?,
        other => return Err(format!("{} is not a bit function", other.name())),
    })
}

/// The kernel of a function of two integers. A unary function receives its argument twice.
fn of_integers(types: Vec<DataType>, rule: fn(i64, i64) -> Option<i64>) -> Kernel {
    Box::new(move |args, rows| {
        let last = types.len() - 1;
        let a = longs(&args[0], &types[0])?;
        let b = longs(&args[last], &types[last])?;
        build::<Int64Type>(rows, &DataType::Int64, |row| Ok(a.get(row).zip(b.get(row)).and_then(|(a, b)| rule(a, b))))
    })
}

fn bytes_of(decode: fn(&str) -> Option<Vec<u8>>) -> Kernel {
    Box::new(move |args, rows| {
        let texts = args[0].texts();
        Ok(Arc::new((0..rows).map(|row| texts.get(row).and_then(decode)).collect::<BinaryArray>()))
    })
}

/// Parses hexadecimal bytes as logs print them: `0x0A1B`, `0a 1b`, `0A:1B`, `0x0a, 0x1b`.
fn from_hex(text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(text.len() / 2);
    for group in text.split(|c: char| c.is_whitespace() || matches!(c, ':' | '-' | ',')) {
        let digits = group.strip_prefix("0x").or(group.strip_prefix("0X")).unwrap_or(group);
        for pair in digits.as_bytes().chunks(2) {
            let digit = |at: usize| char::from(*pair.get(at)?).to_digit(16);
            bytes.push((digit(0)? << 4 | digit(1)?) as u8);
        }
    }
    Some(bytes)
}

/// Converts the digits of an unsigned 64-bit number to another base.
fn converted(digits: &str, from: i64, to: i64) -> Option<Vec<u8>> {
    let base = |base: i64| (2..=36).contains(&base).then_some(base as u32);
    let mut number = u64::from_str_radix(digits.trim(), base(from)?).ok()?;
    let to = base(to)?;
    let mut out = Vec::new();
    while number > 0 || out.is_empty() {
        out.insert(0, char::from_digit((number % u64::from(to)) as u32, to)?.to_ascii_uppercase() as u8);
        number /= u64::from(to);
    }
    Some(out)
}

/// The kernel of a function that reads a number from a bit field of a binary frame. `number` converts a field's raw
/// bits and width to its value.
fn read<T: ArrowPrimitiveType>(
    types: Vec<DataType>,
    literals: &LiteralArguments,
    ty: DataType,
    number: fn(u64, usize) -> Option<T::Native>,
) -> Result<Kernel, String> {
    let order = match literals.text(3) {
        Some(name) => Some(BitOrder::parse(name)?),
        None => (types.len() == 3).then_some(BitOrder::Big),
    };
    literals.int(2).zip(order).map(|(bits, order)| check_width(bits, order, &ty)).transpose()?;

    Ok(Box::new(move |args, rows| {
        let offsets = longs(&args[1], &types[1])?;
        let widths = longs(&args[2], &types[2])?;
        let mut buffer = Vec::new();
        build::<T>(rows, &ty, |row| {
            let Some((offset, bits)) = offsets.get(row).zip(widths.get(row)) else { return Ok(None) };
            let of_row = || args[3].cells::<StringArray>().get(row).map(BitOrder::parse);
            let Some(order) = order.map(Ok).or_else(of_row).transpose()? else { return Ok(None) };
            let bits = check_width(bits, order, &ty)?;
            let bytes = match types[0] {
                DataType::Bytes => args[0].cells::<BinaryArray>().get(row),
                _ => registers(&args[0], row, &mut buffer),
            };
            let word =
                bytes.zip(usize::try_from(offset).ok()).and_then(|(bytes, at)| order.extract_field(bytes, at, bits));
            Ok(word.and_then(|word| number(word, bits)))
        })
    }))
}

/// Converts a row's array of 16-bit device registers to two big-endian bytes each. Returns `None` if a register is NULL
/// or exceeds 16 bits.
fn registers<'a>(arrays: &ColumnOrConstant, row: usize, bytes: &'a mut Vec<u8>) -> Option<&'a [u8]> {
    let registers = arrays.cells::<ListArray>().get(row).filter(|registers| registers.null_count() == 0)?;
    bytes.clear();
    for register in registers.as_primitive::<Int32Type>().values() {
        bytes.extend((-0x8000..=0xffff).contains(register).then_some(*register as u16)?.to_be_bytes());
    }
    Some(bytes)
}

/// Decodes an IEEE 754 binary16 value.
fn half(word: u64) -> f64 {
    let fraction = (word & 0x3ff) as f64 / 1024.0;
    let magnitude = match word >> 10 & 0x1f {
        0 => fraction * 2f64.powi(-14),
        31 if fraction == 0.0 => f64::INFINITY,
        31 => f64::NAN,
        exponent => (1.0 + fraction) * 2f64.powi(exponent as i32 - 15),
    };
    if word & 0x8000 == 0 { magnitude } else { -magnitude }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn fields_are_those_that_are_read_bit_by_bit() {
        let mut rng = SmallRng::seed_from_u64(3);
        for _ in 0..20_000 {
            let bytes: Vec<u8> = (0..rng.random_range(0..12)).map(|_| rng.random()).collect();
            let (offset, bits) = (rng.random_range(0..90), rng.random_range(1..=64));
            // Bits are numbered from the lowest bit of each byte; the traversal starts at the number's highest bit.
            let number = |walk: &mut dyn Iterator<Item = usize>| {
                walk.map(|at| Some(bytes.get(at / 8)? >> (at % 8) & 1))
                    .try_fold(0, |n, bit| Some(n << 1 | u64::from(bit?)))
            };
            let down = |from| std::iter::successors(Some(from), |at| Some(if at % 8 == 0 { at + 15 } else { at - 1 }));
            let highest = offset / 8 * 8 + 7 - offset % 8;
            assert_eq!(
                BitOrder::Little.extract_field(&bytes, offset, bits),
                number(&mut (offset..offset + bits).rev())
            );
            assert_eq!(BitOrder::Motorola.extract_field(&bytes, offset, bits), number(&mut down(offset).take(bits)));
            assert_eq!(BitOrder::Big.extract_field(&bytes, offset, bits), number(&mut down(highest).take(bits)));
        }
        assert_eq!(BitOrder::Swapped.extract_field(&[0xc, 0xd, 0xa, 0xb], 0, 32), Some(0x0a0b_0c0d));
        assert_eq!(BitOrder::Big.extract_field(&[1], usize::MAX, 8), None);
    }

    #[test]
    fn digits_and_halves_are_read_as_devices_write_them() {
        for text in ["0a1B", "0x0A1B", "0a 1b", "0A:1B", "0x0a, 0x1b", " 0A-1B\n"] {
            assert_eq!(from_hex(text), Some(vec![0x0a, 0x1b]), "{text}");
        }
        assert_eq!(["a1b", "0g", "é"].map(from_hex), [None, None, None]);
        assert_eq!(
            [0x3c00, 0xc000, 0x7bff, 0x0001, 0x7c00].map(half),
            [1.0, -2.0, 65504.0, 2f64.powi(-24), f64::INFINITY]
        );
        assert_eq!(converted("ffffffffffffffff", 16, 10), Some(u64::MAX.to_string().into_bytes()));
        assert_eq!(
            [converted("0", 2, 16), converted("2", 2, 16), converted("1", 37, 2)],
            [Some(vec![b'0']), None, None]
        );
    }
}
