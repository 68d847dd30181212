//! The traits for the state of one aggregate in one group (a "cell"), and the cells of fixed width: counts, sums,
//! variances, and MIN and MAX. A cell keeps its fields together, so that a row touches one cache line.

use super::value_types::{AccumulatorValue, read_bytes};
use crate::error::{Error, Result};

/// One group's running state of an aggregate function, if that state has a fixed size. `T` is the argument's value
/// type.
pub trait FixedWidthCell<T>: Copy + Default + Send {
    fn add(&mut self, value: T) -> Result<()>;
    fn retract(&mut self, value: T) -> Result<()>;
}

/// The operations on a group's accumulator state that do not depend on the argument type.
pub trait AccumulatorState: Clone + Default + Send {
    /// Whether [`AccumulatorState::subtract`] is implemented.
    const SUBTRACTS: bool = false;

    /// Merges another accumulator state into this one.
    fn merge(&mut self, other: &Self) -> Result<()>;
    /// Undoes the merge of `other`, exactly.
    fn subtract(&mut self, _other: &Self) {}
    fn encode(&self, out: &mut Vec<u8>);
    fn decode(input: &mut &[u8]) -> Result<Self>;
    /// The heap memory that this state uses, in addition to its own size.
    fn heap_bytes(&self) -> usize {
        0
    }
    /// The highest row number in the state (rows are numbered in arrival order); 0 if the aggregate does not depend on
    /// that order.
    fn max_sequence_number(&self) -> u64 {
        0
    }
}

/// The running sum and count of integers (wrapping, as in Flink), doubles or decimals.
#[derive(Clone, Copy, Default)]
pub struct SumState<S> {
    pub sum: S,
    pub count: i64,
}

/// Implements the sum of one numeric type, given the expressions that add and subtract two of its values.
macro_rules! sum_cell {
    ($ty:ty, |$a:ident, $b:ident| add: $add:expr, subtract: $sub:expr) => {
        impl FixedWidthCell<$ty> for SumState<$ty> {
            #[inline(always)]
            fn add(&mut self, $b: $ty) -> Result<()> {
                let $a = self.sum;
                self.sum = $add;
                self.count += 1;
                Ok(())
            }

            #[inline(always)]
            fn retract(&mut self, $b: $ty) -> Result<()> {
                let $a = self.sum;
                self.sum = $sub;
                self.count -= 1;
                Ok(())
            }
        }

        impl AccumulatorState for SumState<$ty> {
            #[inline(always)]
            fn merge(&mut self, other: &Self) -> Result<()> {
                let $a = self.sum;
                let $b = other.sum;
                self.sum = $add;
                self.count += other.count;
                Ok(())
            }

            fn encode(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.sum.to_le_bytes());
                out.extend_from_slice(&self.count.to_le_bytes());
            }

            fn decode(input: &mut &[u8]) -> Result<Self> {
                Ok(SumState {
                    sum: <$ty>::from_le_bytes(read_bytes(input)?),
                    count: i64::from_le_bytes(read_bytes(input)?),
                })
            }
        }
    };
}

sum_cell!(i64, |a, b| add: a.wrapping_add(b), subtract: a.wrapping_sub(b));
sum_cell!(f64, |a, b| add: a + b, subtract: a - b);
sum_cell!(
    i128,
    |a, b| add: a.checked_add(b).ok_or_else(decimal_overflow_error)?,
    subtract: a.checked_sub(b).ok_or_else(decimal_overflow_error)?
);

#[cold]
pub fn decimal_overflow_error() -> Error {
    Error::invalid("a sum of decimals has more than 38 digits: cast the argument to DOUBLE or to a smaller scale")
}

/// One group's state for COUNT.
#[derive(Clone, Copy, Default)]
pub struct CountState {
    pub count: i64,
}

impl AccumulatorState for CountState {
    #[inline(always)]
    fn merge(&mut self, other: &Self) -> Result<()> {
        self.count += other.count;
        Ok(())
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.count.to_le_bytes());
    }

    fn decode(input: &mut &[u8]) -> Result<Self> {
        Ok(CountState { count: i64::from_le_bytes(read_bytes(input)?) })
    }
}

/// Variance state: count, mean and sum of squared deviations, using Welford's update and Chan's merge.
#[derive(Clone, Copy, Default)]
pub struct VarianceState {
    pub count: i64,
    pub mean: f64,
    pub squared_deviations: f64,
}

impl FixedWidthCell<f64> for VarianceState {
    #[inline(always)]
    fn add(&mut self, value: f64) -> Result<()> {
        self.count += 1;
        let delta = value - self.mean;
        self.mean += delta / self.count as f64;
        self.squared_deviations += delta * (value - self.mean);
        Ok(())
    }

    fn retract(&mut self, _value: f64) -> Result<()> {
        unreachable!("this accumulator never retracts: a variance over a changelog uses sums of powers instead")
    }
}

impl AccumulatorState for VarianceState {
    #[inline(always)]
    fn merge(&mut self, other: &Self) -> Result<()> {
        if other.count == 0 {
            return Ok(());
        }
        if self.count == 0 {
            *self = *other;
            return Ok(());
        }

        let own_count = self.count as f64;
        let other_count = other.count as f64;
        let delta = other.mean - self.mean;
        let total_count = own_count + other_count;
        self.mean += delta * (other_count / total_count);
        self.squared_deviations += other.squared_deviations + delta * delta * (own_count * other_count / total_count);
        self.count += other.count;
        Ok(())
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.count.to_le_bytes());
        out.extend_from_slice(&self.mean.to_le_bytes());
        out.extend_from_slice(&self.squared_deviations.to_le_bytes());
    }

    fn decode(input: &mut &[u8]) -> Result<Self> {
        Ok(VarianceState {
            count: i64::from_le_bytes(read_bytes(input)?),
            mean: f64::from_le_bytes(read_bytes(input)?),
            squared_deviations: f64::from_le_bytes(read_bytes(input)?),
        })
    }
}

/// One group's state for MIN or MAX of fixed-width values.
#[derive(Clone, Copy, Default)]
pub struct MinMaxState<T, const MAX: bool> {
    pub value: T,
    pub has_value: bool,
}

impl<T: Copy + Ord + Default + Send, const MAX: bool> FixedWidthCell<T> for MinMaxState<T, MAX> {
    #[inline(always)]
    fn add(&mut self, value: T) -> Result<()> {
        if !self.has_value || (if MAX { value > self.value } else { value < self.value }) {
            *self = MinMaxState { value, has_value: true };
        }
        Ok(())
    }

    fn retract(&mut self, _value: T) -> Result<()> {
        unreachable!("this accumulator never retracts: MIN and MAX over a changelog use one that keeps all values")
    }
}

impl<T: AccumulatorValue + Copy, const MAX: bool> AccumulatorState for MinMaxState<T, MAX> {
    #[inline(always)]
    fn merge(&mut self, other: &Self) -> Result<()> {
        if other.has_value { self.add(other.value) } else { Ok(()) }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.push(u8::from(self.has_value));
        self.value.encode(out);
    }

    fn decode(input: &mut &[u8]) -> Result<Self> {
        let [has_value] = read_bytes(input)?;
        Ok(MinMaxState { has_value: has_value != 0, value: T::decode(input)? })
    }
}
