//! Sets of 32-bit numbers as compressed bitmaps, and the scalar BITMAP functions. A bitmap is a BYTES value in the
//! portable Roaring format, which Flink and other systems read. Equal sets have equal bytes. Its numbers are INTs
//! stored as unsigned, so -1 is the greatest.

use crate::expr::value::{ColumnOrConstant, I64Reader, Kernel, build, build_texts};
use arrow_array::builder::{Int32Builder, ListBuilder};
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{Array, BinaryArray};
use ef_proto::function::Builtin;
use ef_proto::schema::DataType;
use roaring::RoaringBitmap;
use std::sync::Arc;

/// Deserializes a bitmap. Fails if the bytes are not a valid one.
pub fn read(bytes: &[u8]) -> Result<RoaringBitmap, String> {
    RoaringBitmap::deserialize_from(bytes).map_err(|error| {
        let start: String = bytes.iter().take(8).map(|byte| format!("{byte:02x}")).collect();
        format!("{} bytes (x'{start}'…) are not a bitmap: {error}; expected what BITMAP_TO_BYTES writes", bytes.len())
    })
}

pub fn write(mut bitmap: RoaringBitmap) -> Vec<u8> {
    bitmap.optimize();
    let mut bytes = Vec::with_capacity(bitmap.serialized_size());
    bitmap.serialize_into(&mut bytes).expect("bytes go into memory");
    bytes
}

pub(super) fn kernel(function: Builtin, types: &[DataType]) -> Result<Kernel, String> {
    Ok(match function {
        Builtin::BitmapBuild => {
            let DataType::Array(item) = types[0].clone() else { return Err(format!("{} is not an array", types[0])) };
            Box::new(move |args, rows| {
                let column = args[0].to_array(rows);
                let lists = column.as_list::<i32>();
                let items = ColumnOrConstant::Array(lists.values().clone());
                let numbers = I64Reader::of(&items, &item).ok_or("integers are expected")?;
                let offsets = lists.value_offsets();
                let built = |row: usize| {
                    let places = offsets[row] as usize..offsets[row + 1] as usize;
                    lists
                        .is_valid(row)
                        .then(|| write(places.filter_map(|at| numbers.get(at)).map(|n| n as u32).collect()))
                };
                Ok(Arc::new((0..rows).map(built).collect::<BinaryArray>()))
            })
        }
        Builtin::BitmapFromBytes | Builtin::BitmapToBytes => each(|bitmap| bitmap),
        Builtin::BitmapAnd => pairs(|a, b| a & b),
        Builtin::BitmapOr => pairs(|a, b| a | b),
        Builtin::BitmapXor => pairs(|a, b| a ^ b),
        Builtin::BitmapAndNot => pairs(|a, b| a - b),
        Builtin::BitmapCardinality => Box::new(|args, rows| {
            let bitmaps = args[0].cells::<BinaryArray>();
            build::<Int64Type>(rows, &DataType::Int64, |row| {
                bitmaps.get(row).map(|bytes| Ok(read(bytes)?.len() as i64)).transpose()
            })
        }),
        Builtin::BitmapToArray => Box::new(|args, rows| {
            let bitmaps = args[0].cells::<BinaryArray>();
            let mut out = ListBuilder::new(Int32Builder::new());
            for row in 0..rows {
                if let Some(bytes) = bitmaps.get(row) {
                    read(bytes)?.iter().for_each(|number| out.values().append_value(number as i32));
                }
                out.append(bitmaps.get(row).is_some());
            }
            Ok(Arc::new(out.finish()))
        }),
        Builtin::BitmapToString => Box::new(|args, rows| {
            let bitmaps = args[0].cells::<BinaryArray>();
            build_texts(rows, |row, out| {
                let Some(bytes) = bitmaps.get(row) else { return Ok(false) };
                out.push(b'{');
                for (at, number) in read(bytes)?.iter().enumerate() {
                    out.extend_from_slice(if at == 0 { b"" } else { b"," });
                    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
                }
                out.push(b'}');
                Ok(true)
            })
        }),
        other => return Err(format!("{} is not a bitmap function", other.name())),
    })
}

fn each(f: fn(RoaringBitmap) -> RoaringBitmap) -> Kernel {
    Box::new(move |args, rows| {
        let bitmaps = args[0].cells::<BinaryArray>();
        let made = |row: usize| bitmaps.get(row).map(|bytes| Ok(write(f(read(bytes)?)))).transpose();
        Ok(Arc::new((0..rows).map(made).collect::<Result<BinaryArray, String>>()?))
    })
}

fn pairs(f: fn(RoaringBitmap, RoaringBitmap) -> RoaringBitmap) -> Kernel {
    Box::new(move |args, rows| {
        let left = args[0].cells::<BinaryArray>();
        let right = args[1].cells::<BinaryArray>();
        let made = |row: usize| {
            let pair = left.get(row).zip(right.get(row));
            pair.map(|(left, right)| Ok(write(f(read(left)?, read(right)?)))).transpose()
        };
        Ok(Arc::new((0..rows).map(made).collect::<Result<BinaryArray, String>>()?))
    })
}
