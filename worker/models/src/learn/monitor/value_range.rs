//! The range of an input's values, and the rule for gross outliers: they are several widths outside it.

use crate::learn::guard::is_error_code;
use prost::Message;

/// Apart from error codes, at most one in this many values at each end of a warm-up is an outlier.
const TAIL_DIVISOR: usize = 10;

/// Values that are more frequent than one in this many, and within this fraction of the others, are steps of a coarse sensor.
const STEP_DIVISOR: usize = 50;
const STEP_FRACTION_MAX: f64 = 0.1;

/// Values that differ by less than this fraction differ only by rounding.
const ROUNDING: f64 = 1e-12;

/// The deviation that is assumed for a constant: relative to its value, and for 0.
const CONSTANT_DEVIATION: f64 = 0.01;
const ZERO_DEVIATION: f64 = 1e-6;

/// The lowest and the highest of some values.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct ValueRange {
    #[prost(double, tag = "1")]
    pub low: f64,
    #[prost(double, tag = "2")]
    pub high: f64,
}

impl ValueRange {
    pub const EMPTY: ValueRange = ValueRange { low: f64::INFINITY, high: f64::NEG_INFINITY };

    /// The range of the values without their gross outliers, which are more than `widths` times its width outside it.
    pub fn without_outliers(values: &[f64], widths: f64) -> ValueRange {
        // Error codes can fill much more than a tail. If there is hardly anything else, the median code counts as the usual
        // value. A range from one code to another could include all readings, and hide every fault.
        let (codes, mut readings): (Vec<f64>, Vec<f64>) = values.iter().partition(|value| is_error_code(**value));
        if readings.len() <= (values.len() / TAIL_DIVISOR).max(1) && !codes.is_empty() {
            readings.resize(values.len(), sort_values(&codes)[codes.len() / 2]);
        }

        let usual = ValueRange::grow_from_middle(&readings, widths);
        let mut range = usual;
        codes.into_iter().filter(|code| !usual.is_outlier(*code, widths)).for_each(|code| range.include(code));
        range
    }

    /// Starts with the middle values, and grows outwards until it meets a gap of more than `widths` times its width.
    fn grow_from_middle(values: &[f64], widths: f64) -> ValueRange {
        let sorted = sort_values(values);
        let tail = sorted.len() / TAIL_DIVISOR;
        let last = sorted.len() - 1;

        let mut range = ValueRange { low: sorted[tail], high: sorted[last - tail] };
        for rank in (0..tail).rev() {
            for value in [sorted[rank], sorted[last - rank]] {
                let is_near = (value - range.centre()).abs() < STEP_FRACTION_MAX * range.centre().abs();
                let is_step = is_near && rank > sorted.len() / STEP_DIVISOR;
                if is_step || !range.is_outlier(value, widths) {
                    range.include(value);
                }
            }
        }
        range
    }

    pub fn include(&mut self, value: f64) {
        *self = self.union(ValueRange { low: value, high: value });
    }

    pub fn union(self, other: ValueRange) -> ValueRange {
        ValueRange { low: self.low.min(other.low), high: self.high.max(other.high) }
    }

    pub fn contains(self, value: f64) -> bool {
        (self.low..=self.high).contains(&value)
    }

    pub fn width(self) -> f64 {
        self.high - self.low
    }

    pub fn centre(self) -> f64 {
        self.low.midpoint(self.high)
    }

    /// If the values are constant, the deviation that is assumed for them.
    pub fn assumed_deviation(self) -> Option<f64> {
        let size = self.centre().abs();
        let is_constant = self.width() <= (ROUNDING * size).max(f32::MIN_POSITIVE.into());
        is_constant.then(|| (CONSTANT_DEVIATION * size).max(ZERO_DEVIATION))
    }

    pub fn is_outlier(self, value: f64, widths: f64) -> bool {
        // A constant has a width of at least 1, so that a rare flag or category is no outlier.
        let width = self.assumed_deviation().map_or(self.width(), |deviation| deviation.max(1.0));
        (value - self.high).max(self.low - value) > widths * width
    }
}

pub fn sort_values(values: &[f64]) -> Vec<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted
}
