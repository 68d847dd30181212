//! RAND and RAND_INTEGER with a seed: the numbers of `java.util.Random`, as Flink has them.

use crate::expr::value::{I64Reader, Kernel, build};
use arrow_array::types::{Float64Type, Int32Type};
use ef_proto::function::Builtin;
use ef_proto::schema::DataType;
use std::sync::{Mutex, PoisonError};

/// The linear congruential random number generator of `java.util.Random`.
struct Generator {
    state: u64,
}

impl Generator {
    const MULTIPLIER: u64 = 0x5DEE_CE66D;
    const MASK: u64 = (1 << 48) - 1;

    fn new(seed: i64) -> Generator {
        Generator { state: (seed as u64 ^ Self::MULTIPLIER) & Self::MASK }
    }

    /// The next `bits` random bits, at most 31.
    fn bits(&mut self, bits: u32) -> i64 {
        self.state = self.state.wrapping_mul(Self::MULTIPLIER).wrapping_add(0xB) & Self::MASK;
        (self.state >> (48 - bits)) as i64
    }

    /// A random double in `[0, 1)`.
    fn double(&mut self) -> f64 {
        let high = self.bits(26);
        let low = self.bits(27);
        ((high << 27) + low) as f64 / (1i64 << 53) as f64
    }

    /// A random integer in `[0, bound)`, for a positive bound.
    fn below(&mut self, bound: i32) -> i32 {
        let bound = i64::from(bound);
        if bound & (bound - 1) == 0 {
            return ((bound * self.bits(31)) >> 31) as i32;
        }
        loop {
            let drawn = self.bits(31);
            // Reject values in the last, incomplete multiple of the bound, which would bias towards small results.
            if drawn - drawn % bound + bound - 1 <= i64::from(i32::MAX) {
                return (drawn % bound) as i32;
            }
        }
    }
}

/// With a constant seed, one generator continues from row to row. With a column of seeds, each row gets its own.
pub(super) fn kernel(function: Builtin, types: &[DataType]) -> Kernel {
    let types = types.to_vec();
    let constant: Mutex<Option<Generator>> = Mutex::new(None);
    Box::new(move |args, rows| {
        let longs = |i: usize| {
            I64Reader::of(&args[i], &types[i]).ok_or("the seed or bound of a random function is not an integer")
        };
        let seeds = longs(0)?;
        let mut constant = constant.lock().unwrap_or_else(PoisonError::into_inner);
        let mut generated = |row: usize, draw: &mut dyn FnMut(&mut Generator)| match seeds.get(row) {
            Some(seed) if args[0].is_constant() => draw(constant.get_or_insert_with(|| Generator::new(seed))),
            Some(seed) => draw(&mut Generator::new(seed)),
            None => {}
        };
        if function == Builtin::Rand {
            return build::<Float64Type>(rows, &DataType::Float64, |row| {
                let mut number = None;
                generated(row, &mut |generator| number = Some(generator.double()));
                Ok(number)
            });
        }

        let bounds = longs(1)?;
        build::<Int32Type>(rows, &DataType::Int32, |row| {
            let Some(bound) = bounds.get(row) else { return Ok(None) };
            let Some(bound) = i32::try_from(bound).ok().filter(|bound| *bound > 0) else {
                return Err(format!("RAND_INTEGER has the bound {bound}, expected a bound from 1 to {}", i32::MAX));
            };
            let mut number = None;
            generated(row, &mut |generator| number = Some(generator.below(bound)));
            Ok(number)
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_those_of_java() {
        let mut generator = Generator::new(5);
        assert_eq!([generator.double(), generator.double()], [0.730519863614471, 0.08825840967622589]);
        let mut generator = Generator::new(5);
        assert_eq!([generator.below(100), generator.below(100)], [87, 92]);
        assert_eq!([Generator::new(1).below(100), Generator::new(2).below(100)], [85, 8]);
        assert_eq!(Generator::new(-1).below(1), 0);
    }
}
