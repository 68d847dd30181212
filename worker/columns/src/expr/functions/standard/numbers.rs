//! Float functions, which compute a FLOAT in single precision, and the unseeded RAND and UUID.

use super::digests::write_digits;
use crate::expr::arithmetic::map;
use crate::expr::value::{Kernel, build, build_texts, zip};
use arrow_array::Float64Array;
use arrow_array::types::{Float32Type, Float64Type};
use ef_proto::schema::DataType;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub(super) fn doubles(f: fn(f64) -> f64) -> Kernel {
    Box::new(move |args, _| Ok(map::<Float64Type>(&args[0], &DataType::Float64, f)))
}

pub(super) fn singles(f: fn(f32) -> f32) -> Kernel {
    Box::new(move |args, _| Ok(map::<Float32Type>(&args[0], &DataType::Float32, f)))
}

pub(super) fn atan2(ty: DataType) -> Kernel {
    Box::new(move |args, rows| {
        Ok(match ty {
            DataType::Float32 => zip::<Float32Type>(&args[0], &args[1], &ty, rows, f32::atan2),
            _ => zip::<Float64Type>(&args[0], &args[1], &ty, rows, f64::atan2),
        })
    })
}

pub(super) fn pi() -> Kernel {
    Box::new(|_, rows| Ok(Arc::new(Float64Array::from(vec![std::f64::consts::PI; rows]))))
}

/// A random bit generator: the keyed hash of a counter. The standard library gets the key from the operating system,
/// and varies it for each `RandomState`.
#[derive(Default)]
struct RandomBits {
    key: RandomState,
    drawn: AtomicU64,
}

impl RandomBits {
    fn bits(&self) -> u64 {
        self.key.hash_one(self.drawn.fetch_add(1, Ordering::Relaxed))
    }
}

/// RAND without a seed: a double in `[0, 1)`.
pub(super) fn random() -> Kernel {
    let rng = RandomBits::default();
    Box::new(move |_, rows| {
        build::<Float64Type>(rows, &DataType::Float64, |_| Ok(Some((rng.bits() >> 11) as f64 / (1u64 << 53) as f64)))
    })
}

/// The kernel of UUID(): a version 4 UUID (RFC 9562), in which all but the six bits of version and variant are random.
pub(super) fn uuid() -> Kernel {
    let rng = RandomBits::default();
    Box::new(move |_, rows| {
        build_texts(rows, |_, out| {
            let mut bytes = (u128::from(rng.bits()) << 64 | u128::from(rng.bits())).to_be_bytes();
            bytes[6] = bytes[6] & 0x0f | 0x40;
            bytes[8] = bytes[8] & 0x3f | 0x80;
            for group in [0..4, 4..6, 6..8, 8..10, 10..16] {
                write_digits(&bytes[group], out);
                out.push(b'-');
            }
            out.pop();
            Ok(true)
        })
    })
}
