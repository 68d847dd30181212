//! An exact sum of doubles. Its value depends only on which numbers are in it: not on their order, and not on those that were
//! retracted, however large they were and even if they were NaN.

use super::double_double::DoubleDouble;
use super::value_types::take;
use crate::error::Result;
use smallvec::SmallVec;

/// Numbers from 2^900 on are summed separately and divided by it, so that no sum overflows before it is read.
const HUGE: f64 = f64::from_bits((1023 + 900) << 52);
/// A NaN that no arithmetic yields. It begins a stored sum, where earlier releases stored plain doubles.
const MARKER: u64 = 0x7ff4_4546_5355_4d31;

/// A floating-point expansion (Shewchuk, 1997): nonzero doubles whose bits do not overlap, in ascending magnitude.
#[derive(Clone, Default)]
struct Expansion(SmallVec<[f64; 3]>);

impl Expansion {
    fn add(&mut self, mut carry: f64) {
        let parts = self.0.as_mut_slice();
        let mut length = 0;
        for index in 0..parts.len() {
            let DoubleDouble(sum, error) = DoubleDouble::of_sum(carry, parts[index]);
            parts[length] = error;
            length += usize::from(error != 0.0);
            carry = sum;
        }

        self.0.truncate(length);
        if carry != 0.0 {
            self.0.push(carry);
        }
    }

    /// The nearest double.
    fn round(&self) -> f64 {
        let mut total = 0.0;
        for (index, part) in self.0.iter().enumerate().rev() {
            let DoubleDouble(sum, error) = DoubleDouble::of_sum(total, *part);
            if error != 0.0 {
                // Smaller parts matter only if this addition ended exactly between two doubles.
                let neighbour = sum + 2.0 * error;
                let breaks_tie =
                    index > 0 && (self.0[index - 1] < 0.0) == (error < 0.0) && neighbour - sum == 2.0 * error;
                return if breaks_tie { neighbour } else { sum };
            }
            total = sum;
        }
        total
    }

    fn put(&self, out: &mut Vec<u8>) {
        out.extend((self.0.len() as u16).to_le_bytes());
        self.0.iter().for_each(|part| out.extend(part.to_le_bytes()));
    }

    fn get(input: &mut &[u8]) -> Result<Expansion> {
        let mut expansion = Expansion::default();
        for _ in 0..u16::from_le_bytes(take(input)?) {
            expansion.add(f64::from_le_bytes(take(input)?));
        }
        Ok(expansion)
    }
}

const NON_FINITE: [f64; 3] = [f64::NAN, f64::INFINITY, f64::NEG_INFINITY];

#[derive(Clone, Default)]
struct RareValues {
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
    pub fn change(&mut self, value: f64, sign: i8) {
        if value.abs() < HUGE {
            return self.ordinary.add(value * f64::from(sign));
        }

        let rare = self.rare.get_or_insert_default();
        if value.is_finite() {
            rare.huge.add(value / HUGE * f64::from(sign))
        } else {
            rare.counts[NON_FINITE.iter().position(|known| *known == value).unwrap_or(0)] += i64::from(sign)
        }
    }

    pub fn change_by_product(&mut self, a: f64, b: f64, sign: i8) {
        let DoubleDouble(product, error) = DoubleDouble::of_product(a, b);
        self.change(product, sign);
        self.change(error, sign);
    }

    pub fn merge(&mut self, other: &ExactSum) {
        other.ordinary.0.iter().for_each(|part| self.ordinary.add(*part));
        if let Some(other) = &other.rare {
            let rare = self.rare.get_or_insert_default();
            other.huge.0.iter().for_each(|part| rare.huge.add(*part));
            rare.counts.iter_mut().zip(other.counts).for_each(|(count, more)| *count += more);
        }
    }

    pub fn round(&self) -> f64 {
        let Some(rare) = &self.rare else { return self.ordinary.round() };
        let non_finite =
            NON_FINITE.into_iter().zip(rare.counts).filter(|(_, count)| *count > 0).map(|(value, _)| value);
        non_finite.reduce(|sum, value| sum + value).unwrap_or_else(|| rare.huge.round() * HUGE + self.ordinary.round())
    }

    /// The sum with about 32 digits.
    pub fn round_wide(&self) -> DoubleDouble {
        let high = self.round();
        let mut rest = self.clone();
        rest.change(high, -1);
        DoubleDouble(high, rest.round())
    }

    pub fn put(&self, out: &mut Vec<u8>) {
        out.extend(MARKER.to_le_bytes());
        self.ordinary.put(out);
        out.push(u8::from(self.rare.is_some()));
        if let Some(rare) = &self.rare {
            rare.huge.put(out);
            rare.counts.iter().for_each(|count| out.extend(count.to_le_bytes()));
        }
    }

    /// Reads a sum, or the `plain_doubles` in which earlier releases stored it.
    pub fn get(input: &mut &[u8], plain_doubles: usize) -> Result<ExactSum> {
        let mut sum = ExactSum::default();
        let Some(rest) = input.strip_prefix(&MARKER.to_le_bytes()) else {
            for _ in 0..plain_doubles {
                sum.change(f64::from_le_bytes(take(input)?), 1);
            }
            return Ok(sum);
        };

        *input = rest;
        sum.ordinary = Expansion::get(input)?;
        if take(input)? != [0] {
            let rare = sum.rare.insert(Box::new(RareValues { huge: Expansion::get(input)?, counts: [0; 3] }));
            for count in &mut rare.counts {
                *count = i64::from_le_bytes(take(input)?);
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
            retracted.iter().chain(&[f64::MAX; 2]).for_each(|value| sum.change(*value, 1));
            integers.clone().for_each(|integer| sum.change(integer as f64, 1));

            let mut bytes = Vec::new();
            sum.put(&mut bytes);
            let mut restored = ExactSum::default();
            restored.merge(&ExactSum::get(&mut bytes.as_slice(), 1).expect("a stored sum"));
            retracted.iter().chain(&[f64::MAX; 2]).for_each(|value| restored.change(*value, -1));

            prop_assert_eq!(restored.round(), integers.sum::<i128>() as f64);
        }
    }

    #[test]
    fn sums_of_earlier_releases_keep_their_value() {
        let bytes = [0.1f64.to_le_bytes(), 1e-20f64.to_le_bytes()].concat();
        let DoubleDouble(high, low) = ExactSum::get(&mut bytes.as_slice(), 2).expect("two doubles").round_wide();
        assert_eq!((high, low), (0.1, 1e-20));
    }
}
