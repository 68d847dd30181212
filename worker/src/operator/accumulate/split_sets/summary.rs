//! The summary of a split set, from which its result is computed. The result has the same bits as that of the whole
//! set, because a retraction must equal the row that was emitted before the set was split.
//!
//! Encoding: the number of distinct values (i64 LE); then their sum (i128 LE), or their exact floating-point sums, or
//! for MIN and MAX the optional cutoff, the number of extremes (u8) and the extremes.

use super::entries::SetValue;
use super::rules::{SetFunction, SetRules};
use crate::error::Result;
use crate::operator::accumulate::bags::RECOMPUTED_MAX;
use crate::operator::accumulate::kinds::{decode_option, encode_option};
use crate::operator::accumulate::numbers::AccumulatorState;
use crate::operator::accumulate::retractable::{ExactMoments, VARIANCE_SUMS};
use crate::operator::accumulate::value_types::read_bytes;

/// Describes the values that have rows. Only the fields that the function needs are maintained.
#[derive(Default)]
pub struct SetSummary<V> {
    pub count: i64,
    pub sum: i128,
    has_sum_overflowed: bool,
    pub moments: Option<Box<ExactMoments<VARIANCE_SUMS>>>,
    /// All values up to and including `cutoff`, in key order. The first is the result of MIN or MAX.
    pub extremes: Vec<V>,
    /// None if `extremes` has every value.
    pub cutoff: Option<V>,
}

impl<V: SetValue> SetSummary<V> {
    /// Records that a value's row count has changed.
    #[inline]
    pub fn update(&mut self, value: &V, old_rows: i64, new_rows: i64, rules: &SetRules) {
        let sign = i8::from(new_rows > 0) - i8::from(old_rows > 0);
        if sign == 0 {
            return;
        }

        self.count += i64::from(sign);
        match rules.function {
            SetFunction::Count => {}
            SetFunction::IntegerSum => match self.sum.checked_add(value.to_i128().wrapping_mul(sign.into())) {
                Some(sum) => self.sum = sum,
                None => self.has_sum_overflowed = true,
            },
            SetFunction::FloatSum | SetFunction::Variance => {
                self.moments.get_or_insert_default().add_or_retract(value.to_f64(&rules.argument_type), sign);
            }
            SetFunction::Min | SetFunction::Max if sign > 0 => self.offer_extreme(value, rules),
            SetFunction::Min | SetFunction::Max => self.extremes.retain(|extreme| extreme != value),
        }
    }

    pub fn offer_extreme(&mut self, value: &V, rules: &SetRules) {
        if self.cutoff.as_ref().is_some_and(|cutoff| value.compare_keys(cutoff, rules.function).is_gt()) {
            return;
        }

        let position = self.extremes.partition_point(|extreme| extreme.compare_keys(value, rules.function).is_lt());
        self.extremes.insert(position, value.clone());
        if self.extremes.len() > rules.extremes_max() {
            self.extremes.truncate(rules.extremes_max());
            self.cutoff = self.extremes.last().cloned();
        }
    }

    /// Whether the result of MIN or MAX is beyond the cutoff, and must be read from the store.
    pub fn lacks_extremes(&self) -> bool {
        self.cutoff.is_some() && self.extremes.is_empty() && self.count > 0
    }

    /// Whether a whole set would compute its result from all values, so that this one must be whole too.
    pub fn needs_all_values(&self, rules: &SetRules) -> bool {
        match (rules.function, &self.moments) {
            (SetFunction::FloatSum | SetFunction::Variance, _) if self.count <= RECOMPUTED_MAX => true,
            (SetFunction::Variance, Some(moments)) => !moments.to_variance().squared_deviations.is_finite(),
            _ => self.has_sum_overflowed,
        }
    }

    pub fn encode(&self, function: SetFunction, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.count.to_le_bytes());
        match function {
            SetFunction::Count => {}
            SetFunction::IntegerSum => out.extend_from_slice(&self.sum.to_le_bytes()),
            SetFunction::FloatSum | SetFunction::Variance => {
                self.moments.as_ref().expect("a set without values would be whole").encode(out);
            }
            SetFunction::Min | SetFunction::Max => {
                encode_option(&self.cutoff, out);
                out.push(self.extremes.len() as u8);
                self.extremes.iter().for_each(|extreme| extreme.encode(out));
            }
        }
    }

    pub fn decode(function: SetFunction, input: &mut &[u8]) -> Result<SetSummary<V>> {
        let mut summary = SetSummary { count: i64::from_le_bytes(read_bytes(input)?), ..SetSummary::default() };
        match function {
            SetFunction::Count => {}
            SetFunction::IntegerSum => summary.sum = i128::from_le_bytes(read_bytes(input)?),
            SetFunction::FloatSum | SetFunction::Variance => {
                summary.moments = Some(Box::new(ExactMoments::decode(input)?));
            }
            SetFunction::Min | SetFunction::Max => {
                summary.cutoff = decode_option(input)?;
                let [extreme_count] = read_bytes(input)?;
                summary.extremes = (0..extreme_count).map(|_| V::decode(input)).collect::<Result<_>>()?;
            }
        }
        Ok(summary)
    }

    pub fn heap_bytes(&self) -> usize {
        self.moments.as_deref().map_or(0, size_of_val)
            + self.extremes.capacity() * size_of::<V>()
            + self.extremes.iter().chain(&self.cutoff).map(V::heap_bytes).sum::<usize>()
    }
}
