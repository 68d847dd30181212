//! ML_FEATURE_HASH, which gives the same vectors as scikit-learn's `FeatureHasher`.

use super::LiteralArguments;
use crate::expr::cast;
use crate::expr::value::{ColumnOrConstant, Kernel};
use arrow_array::cast::AsArray;
use arrow_array::{Array, Float32Array, Float64Array, ListArray};
use arrow_buffer::OffsetBuffer;
use ef_proto::function::FEATURE_HASH_LENGTH_MAX;
use ef_proto::schema::DataType;
use std::sync::Arc;

/// A column that is hashed into the vector.
enum HashedColumn {
    /// A string counts as the token `name=value`.
    Category(String),
    /// The strings of an array are tokens themselves.
    Words,
    /// A number is added at the position of its name. The kernel casts it to DOUBLE.
    Number(i32, Option<Kernel>),
}

pub(super) fn kernel(types: &[DataType], literals: &LiteralArguments) -> Result<Kernel, String> {
    let length = literals.int(0).filter(|length| (1..=FEATURE_HASH_LENGTH_MAX).contains(length));
    let length =
        length.ok_or_else(|| format!("the length must be a literal from 1 to {FEATURE_HASH_LENGTH_MAX}"))? as usize;
    let column = |at: usize| {
        let name = literals.text(at - 1).ok_or("a column's name must be a literal")?;
        Ok(match &types[at] {
            DataType::String => HashedColumn::Category(format!("{name}=")),
            DataType::Array(item) if **item == DataType::String => HashedColumn::Words,
            DataType::Float64 => HashedColumn::Number(murmur3(name.as_bytes()), None),
            ty => HashedColumn::Number(murmur3(name.as_bytes()), Some(cast::kernel(ty, &DataType::Float64, false)?)),
        })
    };

    let columns: Vec<HashedColumn> = (2..types.len()).step_by(2).map(column).collect::<Result<_, String>>()?;
    Ok(Box::new(move |args, rows| {
        let mut vectors = vec![0f32; rows * length];
        let mut add = |row: usize, hash: i32, value: f64| {
            let sum = &mut vectors[row * length + hash.unsigned_abs() as usize % length];
            *sum = (f64::from(*sum) + if hash < 0 { -value } else { value }) as f32;
        };
        for (column, arg) in columns.iter().zip(args.iter().skip(2).step_by(2)) {
            hash_column(column, arg, rows, &mut add)?;
        }
        let item = arrow_schema::Field::new_list_field(arrow_schema::DataType::Float32, true);
        let offsets = OffsetBuffer::from_lengths(std::iter::repeat_n(length, rows));
        Ok(Arc::new(ListArray::new(Arc::new(item), offsets, Arc::new(Float32Array::from(vectors)), None)))
    }))
}

/// Calls `add` with the row, the hash and the value of each token. A NULL has no token.
fn hash_column(
    column: &HashedColumn,
    arg: &ColumnOrConstant,
    rows: usize,
    add: &mut dyn FnMut(usize, i32, f64),
) -> Result<(), String> {
    match column {
        HashedColumn::Category(prefix) => {
            let values = arg.texts();
            let mut token = prefix.clone();
            for (row, value) in (0..rows).filter_map(|row| Some((row, values.get(row)?))) {
                token.replace_range(prefix.len().., value);
                add(row, murmur3(token.as_bytes()), 1.0);
            }
        }
        HashedColumn::Words => {
            let lists = arg.to_array(rows);
            let lists = lists.as_list::<i32>();
            for row in (0..rows).filter(|row| lists.is_valid(*row)) {
                let words = lists.value(row);
                words.as_string::<i32>().iter().flatten().for_each(|word| add(row, murmur3(word.as_bytes()), 1.0));
            }
        }
        HashedColumn::Number(hash, cast) => {
            let mut values = ColumnOrConstant::Array(arg.to_array(rows));
            if let Some(cast) = cast {
                values = ColumnOrConstant::Array(cast(&[values], rows)?);
            }
            let values = values.cells::<Float64Array>();
            (0..rows).filter_map(|row| Some((row, values.get(row)?))).for_each(|(row, value)| add(row, *hash, value));
        }
    }
    Ok(())
}

/// MurmurHash3 with 32 bits and the seed 0.
fn murmur3(bytes: &[u8]) -> i32 {
    let scramble = |word: u32| word.wrapping_mul(0xcc9e_2d51).rotate_left(15).wrapping_mul(0x1b87_3593);
    let (words, tail) = bytes.as_chunks();
    let step = |hash: u32, word: &[u8; 4]| {
        (hash ^ scramble(u32::from_le_bytes(*word))).rotate_left(13).wrapping_mul(5).wrapping_add(0xe654_6b64)
    };
    let tail = tail.iter().rev().fold(0, |word, byte| word << 8 | u32::from(*byte));
    let hash = words.iter().fold(0, step) ^ scramble(tail) ^ bytes.len() as u32;
    let hash = (hash ^ hash >> 16).wrapping_mul(0x85eb_ca6b);
    let hash = (hash ^ hash >> 13).wrapping_mul(0xc2b2_ae35);
    (hash ^ hash >> 16).cast_signed()
}
