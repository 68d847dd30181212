//! An exact sum of doubles. Its value depends only on which numbers are in it: not on their order, and not on those
//! that were retracted, however large they were and even if they were NaN.
//!
//! With plain doubles, `1e20 + 1 - 1e20` is 0. Here each addition's rounding error is kept as a further double, so the
//! result is 1.

use super::double_double::DoubleDouble;
use super::value_types::read_bytes;
use crate::error::Result;
use smallvec::SmallVec;

/// 2^900 (1023 is the exponent's bias). Terms of this magnitude or more are divided by it and summed separately, so
/// that no sum overflows before it is read.
const HUGE: f64 = f64::from_bits((1023 + 900) << 52);
/// A NaN that no arithmetic yields. It begins a stored sum, where earlier releases stored plain doubles.
const MARKER: u64 = 0x7ff4_4546_5355_4d31;

/// A floating-point expansion (Shewchuk, 1997): nonzero doubles whose bits do not overlap, in ascending magnitude.
#[derive(Clone, Default)]
struct Expansion {
    parts: SmallVec<f64, 3>,
}

impl Expansion {
    /// Adds the value to each part in turn, and keeps the rounding errors as the new parts.
    fn add(&mut self, value: f64) {
        let mut carry = value;
        let parts = self.parts.as_mut_slice();
        let mut length = 0;
        for index in 0..parts.len() {
            let DoubleDouble { high: sum, low: error } = DoubleDouble::from_exact_sum(carry, parts[index]);
            // Keep only nonzero errors, without a branch: a zero is overwritten or truncated.
            parts[length] = error;
            length += usize::from(error != 0.0);
            carry = sum;
        }

        self.parts.truncate(length);
        if carry != 0.0 {
            self.parts.push(carry);
        }
    }

    /// The nearest double.
    fn to_f64(&self) -> f64 {
        let mut total = 0.0;
        for (index, part) in self.parts.iter().enumerate().rev() {
            let DoubleDouble { high: sum, low: error } = DoubleDouble::from_exact_sum(total, *part);
            if error != 0.0 {
                // Smaller parts matter only if this addition ended exactly between two doubles. If the next part has
                // the sign of the error, the true sum is past that midpoint, and rounds to the other double.
                let neighbour = sum + 2.0 * error;
                let breaks_tie =
                    index > 0 && (self.parts[index - 1] < 0.0) == (error < 0.0) && neighbour - sum == 2.0 * error;
                return if breaks_tie { neighbour } else { sum };
            }
            total = sum;
        }
        total
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend((self.parts.len() as u16).to_le_bytes());
        self.parts.iter().for_each(|part| out.extend(part.to_le_bytes()));
    }

    fn decode(input: &mut &[u8]) -> Result<Expansion> {
        let mut expansion = Expansion::default();
        for _ in 0..u16::from_le_bytes(read_bytes(input)?) {
            expansion.add(f64::from_le_bytes(read_bytes(input)?));
        }
        Ok(expansion)
    }
}

const NAN_INDEX: usize = 0;
const NON_FINITE: [f64; 3] = [f64::NAN, f64::INFINITY, f64::NEG_INFINITY];

/// The terms of a sum that are huge, infinite or NaN.
#[derive(Clone, Default)]
struct RareValues {
    /// The sum of the huge terms, divided by [`HUGE`].
    huge: Expansion,
    /// How often each of [`NON_FINITE`] is in the sum.
    counts: [i64; 3],
}

/// A sum of doubles without rounding errors.
#[derive(Clone, Default)]
pub struct ExactSum {
    ordinary: Expansion,
    rare: Option<Box<RareValues>>,
}

impl ExactSum {
    /// Adds a value if `sign` is 1, and retracts it if `sign` is -1.
    pub fn add_or_retract(&mut self, value: f64, sign: i8) {
        if value.abs() < HUGE {
            return self.ordinary.add(value * f64::from(sign));
        }

        let rare = self.rare.get_or_insert_default();
        if value.is_finite() {
            rare.huge.add(value / HUGE * f64::from(sign));
        } else {
            // NaN equals nothing, so the search does not find it.
            let index = NON_FINITE.iter().position(|non_finite| *non_finite == value).unwrap_or(NAN_INDEX);
            rare.counts[index] += i64::from(sign);
        }
    }

    pub fn add_or_retract_product(&mut self, a: f64, b: f64, sign: i8) {
        let DoubleDouble { high: product, low: error } = DoubleDouble::from_exact_product(a, b);
        self.add_or_retract(product, sign);
        self.add_or_retract(error, sign);
    }

    pub fn merge(&mut self, other: &ExactSum) {
        other.ordinary.parts.iter().for_each(|part| self.ordinary.add(*part));
        if let Some(other) = &other.rare {
            let rare = self.rare.get_or_insert_default();
            other.huge.parts.iter().for_each(|part| rare.huge.add(*part));
            rare.counts.iter_mut().zip(other.counts).for_each(|(count, addend)| *count += addend);
        }
    }

    pub fn to_f64(&self) -> f64 {
        let Some(rare) = &self.rare else { return self.ordinary.to_f64() };
        // Any NaN or infinity decides the result. Adding them up turns infinities of both signs into NaN.
        let non_finite =
            NON_FINITE.into_iter().zip(rare.counts).filter(|(_, count)| *count > 0).map(|(value, _)| value);
        non_finite
            .reduce(|sum, value| sum + value)
            .unwrap_or_else(|| rare.huge.to_f64() * HUGE + self.ordinary.to_f64())
    }

    /// The sum with about 32 digits.
    pub fn to_double_double(&self) -> DoubleDouble {
        let high = self.to_f64();
        let mut rest = self.clone();
        rest.add_or_retract(high, -1);
        DoubleDouble { high, low: rest.to_f64() }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend(MARKER.to_le_bytes());
        self.ordinary.encode(out);
        out.push(u8::from(self.rare.is_some()));
        if let Some(rare) = &self.rare {
            rare.huge.encode(out);
            rare.counts.iter().for_each(|count| out.extend(count.to_le_bytes()));
        }
    }

    /// Reads a sum. Without the [`MARKER`], it is in the format of earlier releases: `plain_doubles` doubles to add up.
    pub fn decode(input: &mut &[u8], plain_doubles: usize) -> Result<ExactSum> {
        let mut sum = ExactSum::default();
        let Some(rest) = input.strip_prefix(&MARKER.to_le_bytes()) else {
            for _ in 0..plain_doubles {
                sum.add_or_retract(f64::from_le_bytes(read_bytes(input)?), 1);
            }
            return Ok(sum);
        };

        *input = rest;
        sum.ordinary = Expansion::decode(input)?;
        let has_rare_values = read_bytes(input)? != [0];
        if has_rare_values {
            let rare = sum.rare.insert(Box::new(RareValues { huge: Expansion::decode(input)?, counts: [0; 3] }));
            for count in &mut rare.counts {
                *count = i64::from_le_bytes(read_bytes(input)?);
            }
        }
        Ok(sum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn sum_is_the_nearest_double_whatever_was_retracted(
            terms in prop::collection::vec((-9i128..9, 0..110), 0..12),
            retracted in prop::collection::vec(prop::num::f64::ANY, 0..6),
        ) {
            let integers = terms.iter().map(|(digit, shift)| digit << shift);
            let mut sum = ExactSum::default();
            retracted.iter().chain(&[f64::MAX; 2]).for_each(|value| sum.add_or_retract(*value, 1));
            integers.clone().for_each(|integer| sum.add_or_retract(integer as f64, 1));

            let mut bytes = Vec::new();
            sum.encode(&mut bytes);
            let mut restored = ExactSum::default();
            restored.merge(&ExactSum::decode(&mut bytes.as_slice(), 1).expect("a stored sum"));
            retracted.iter().chain(&[f64::MAX; 2]).for_each(|value| restored.add_or_retract(*value, -1));

            prop_assert_eq!(restored.to_f64(), integers.sum::<i128>() as f64);
        }
    }

    #[test]
    fn sums_of_earlier_releases_keep_their_value() {
        let bytes = [0.1f64.to_le_bytes(), 1e-20f64.to_le_bytes()].concat();
        let DoubleDouble { high, low } =
            ExactSum::decode(&mut bytes.as_slice(), 2).expect("two doubles").to_double_double();
        assert_eq!((high, low), (0.1, 1e-20));
    }
}
