//! Computes each time-series aggregate from one key's readings in time order, as specified in `docs/guides/time-series.md`.

use crate::error::Result;
use crate::operator::keyed::take_i64;
use ef_proto::plan::{TimeSeriesCall, TimeSeriesFunction, TimeSeriesPart};

/// A counter reading that is lower than the previous one, but above this fraction of it, is not treated as a counter reset.
const DIP: f64 = 0.9;

/// The running state of one time-series aggregate for one key.
#[derive(Clone, Copy)]
pub struct TimeSeriesTally {
    /// The time of the newest reading.
    pub read_ms: i64,
    /// The last accepted value; NaN if there is none yet.
    value: f64,
    /// A suspicious counter reading, which counts only if the next reading confirms it; NaN if there is none.
    doubted: f64,
    /// The aggregate already covers all time before this instant.
    counted_ms: i64,
    /// The aggregate's partial result since it was last emitted; NaN if nothing was counted.
    amount: f64,
    time_ms: i64,
}

impl TimeSeriesTally {
    pub const EMPTY: TimeSeriesTally = TimeSeriesTally {
        read_ms: i64::MIN,
        value: f64::NAN,
        doubted: f64::NAN,
        counted_ms: 0,
        amount: f64::NAN,
        time_ms: 0,
    };

    pub fn has_value(&self) -> bool {
        !self.value.is_nan()
    }

    pub fn has_parts(&self) -> bool {
        !self.amount.is_nan()
    }

    /// Whether the last reading still counts as the current value at this time.
    pub fn holds_at(&self, aggregate: &TimeSeriesCall, time_ms: i64) -> bool {
        aggregate.measure.holds() && self.has_value() && time_ms < self.end_ms(aggregate)
    }

    fn end_ms(&self, aggregate: &TimeSeriesCall) -> i64 {
        self.read_ms.saturating_add(aggregate.max_age_ms.unwrap_or(i64::MAX))
    }

    #[inline]
    fn count(&mut self, amount: f64, until_ms: i64) {
        self.amount = if self.has_parts() { self.amount + amount } else { amount };
        self.time_ms = self.time_ms.saturating_add(until_ms.saturating_sub(self.counted_ms));
        self.counted_ms = until_ms;
    }

    /// Aggregates the last reading as the current value up to `until_ms`, before which no further reading arrives.
    #[inline]
    pub fn hold(&mut self, aggregate: &TimeSeriesCall, until_ms: i64) {
        let until_ms = until_ms.min(self.end_ms(aggregate));
        if aggregate.measure.holds() && self.has_value() && until_ms > self.counted_ms {
            self.count(self.value * until_ms.saturating_sub(self.counted_ms) as f64, until_ms);
        }
    }

    #[inline]
    pub fn read(&mut self, aggregate: &TimeSeriesCall, time_ms: i64, value: f64) {
        if aggregate.measure.is_counter() {
            if self.has_value() {
                let step = self.step(aggregate, value);
                self.count(step, time_ms);
            } else {
                (self.value, self.counted_ms) = (value, time_ms);
            }
        } else {
            self.hold(aggregate, time_ms);
            let is_change = aggregate.measure == TimeSeriesFunction::Changes && self.has_value() && value != self.value;
            (self.value, self.counted_ms) = (value, time_ms);
            self.count(f64::from(u8::from(is_change)), time_ms);
        }
        self.read_ms = time_ms;
    }

    /// Returns how much the counter has grown with this reading.
    #[inline]
    fn step(&mut self, aggregate: &TimeSeriesCall, value: f64) -> f64 {
        let believed = |step: f64| if aggregate.max_step.is_some_and(|most| step > most) { 0.0 } else { step };
        let rolled = |from: f64, to: f64| aggregate.rollover.filter(|at| from - to > at / 2.0).map(|at| at - from + to);
        let doubted = std::mem::replace(&mut self.doubted, f64::NAN);
        let mut sum = 0.0;
        if !doubted.is_nan() && value < self.value {
            sum = believed(rolled(self.value, doubted).unwrap_or(0.0).max(0.0));
            self.value = doubted;
        }

        let step = match value {
            _ if value >= self.value => value - self.value,
            _ if value == 0.0 || value > DIP * self.value => {
                self.doubted = value;
                return sum;
            }
            _ => rolled(self.value, value).unwrap_or(value).max(0.0),
        };

        self.value = value;
        sum + believed(step)
    }

    pub fn part(&self, part: TimeSeriesPart) -> Option<f64> {
        self.has_parts().then_some(match part {
            TimeSeriesPart::Amount => self.amount,
            TimeSeriesPart::Time => self.time_ms as f64,
            TimeSeriesPart::Value => self.value,
        })
    }

    /// Clears the partial results after they were emitted.
    pub fn clear_parts(&mut self) {
        (self.amount, self.time_ms) = (f64::NAN, 0);
    }

    pub fn put(&self, out: &mut Vec<u8>) {
        out.extend([self.read_ms, self.counted_ms, self.time_ms].into_iter().flat_map(i64::to_le_bytes));
        out.extend([self.value, self.doubted, self.amount].into_iter().flat_map(f64::to_le_bytes));
    }

    pub fn get(bytes: &mut &[u8]) -> Result<TimeSeriesTally> {
        let read_ms = take_i64(bytes)?;
        let counted_ms = take_i64(bytes)?;
        let time_ms = take_i64(bytes)?;
        let value = take_f64(bytes)?;
        let doubted = take_f64(bytes)?;
        let amount = take_f64(bytes)?;
        Ok(TimeSeriesTally { read_ms, value, doubted, counted_ms, amount, time_ms })
    }
}

pub fn take_f64(bytes: &mut &[u8]) -> Result<f64> {
    take_i64(bytes).map(|bits| f64::from_bits(bits as u64))
}
