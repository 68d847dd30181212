//! Computes each time-series aggregate from one key's readings in time order, as specified in
//! `docs/guides/time-series.md`.
//!
//! A tally sums an amount, whose meaning depends on the function (`aggregate.measure`). Time-weighted functions sum
//! value × duration, treating each value as current until the next reading. Counter functions sum the growth between
//! readings, allowing for resets and rollovers. `Changes` counts the readings that differ from the previous one.

use crate::error::Result;
use crate::operator::keyed::take_i64;
use ef_proto::plan::{TimeSeriesCall, TimeSeriesFunction, TimeSeriesPart};

/// A counter reading that is lower than the previous one, but above this fraction of it, is not treated as a counter
/// reset.
const COUNTER_DIP_RATIO: f64 = 0.9;

/// The running state of one time-series aggregate for one key.
#[derive(Clone, Copy)]
pub struct TimeSeriesTally {
    /// The time of the newest reading.
    last_reading_ms: i64,
    /// The last accepted value; NaN if there is none yet.
    value: f64,
    /// A suspicious counter reading, which counts only if the next reading confirms it; NaN if there is none.
    unconfirmed: f64,
    /// The aggregate already covers all time before this instant.
    aggregated_until_ms: i64,
    /// The aggregate's partial result since it was last emitted; NaN if nothing was counted.
    amount: f64,
    /// The length of time that `amount` covers.
    duration_ms: i64,
}

impl TimeSeriesTally {
    pub const EMPTY: TimeSeriesTally = TimeSeriesTally {
        last_reading_ms: i64::MIN,
        value: f64::NAN,
        unconfirmed: f64::NAN,
        aggregated_until_ms: 0,
        amount: f64::NAN,
        duration_ms: 0,
    };

    pub fn has_value(&self) -> bool {
        !self.value.is_nan()
    }

    pub fn has_partial_result(&self) -> bool {
        !self.amount.is_nan()
    }

    /// Whether the last reading still counts as the current value at this time.
    pub fn is_value_valid_at(&self, aggregate: &TimeSeriesCall, time_ms: i64) -> bool {
        is_time_weighted(aggregate) && self.has_value() && time_ms < self.value_expiry_ms(aggregate)
    }

    /// Stops carrying the value forward, by making its reading older than any `max_age`.
    pub fn expire_value(&mut self) {
        self.last_reading_ms = i64::MIN;
    }

    fn value_expiry_ms(&self, aggregate: &TimeSeriesCall) -> i64 {
        self.last_reading_ms.saturating_add(aggregate.max_age_ms.unwrap_or(i64::MAX))
    }

    #[inline]
    fn add_to_partial_result(&mut self, amount: f64, until_ms: i64) {
        self.amount = if self.has_partial_result() { self.amount + amount } else { amount };
        self.duration_ms = self.duration_ms.saturating_add(until_ms.saturating_sub(self.aggregated_until_ms));
        self.aggregated_until_ms = until_ms;
    }

    /// Aggregates the last reading as the current value up to `until_ms`, before which no further reading arrives.
    #[inline]
    pub fn carry_value_forward(&mut self, aggregate: &TimeSeriesCall, until_ms: i64) {
        let until_ms = until_ms.min(self.value_expiry_ms(aggregate));
        if is_time_weighted(aggregate) && self.has_value() && until_ms > self.aggregated_until_ms {
            self.add_to_partial_result(self.value * until_ms.saturating_sub(self.aggregated_until_ms) as f64, until_ms);
        }
    }

    #[inline]
    pub fn add_reading(&mut self, aggregate: &TimeSeriesCall, time_ms: i64, value: f64) {
        if !aggregate.measure.is_counter() {
            self.carry_value_forward(aggregate, time_ms);
            let is_change = aggregate.measure == TimeSeriesFunction::Changes && self.has_value() && value != self.value;
            self.value = value;
            self.aggregated_until_ms = time_ms;
            // Adding even 0 records that there was a reading, so that the result is not NULL.
            self.add_to_partial_result(if is_change { 1.0 } else { 0.0 }, time_ms);
        } else if self.has_value() {
            let increase = self.advance_counter(aggregate, value);
            self.add_to_partial_result(increase, time_ms);
        } else {
            // A counter's first reading is only the base for the next one.
            self.value = value;
            self.aggregated_until_ms = time_ms;
        }

        self.last_reading_ms = time_ms;
    }

    /// Returns how much the counter has grown with this reading.
    #[inline]
    fn advance_counter(&mut self, aggregate: &TimeSeriesCall, value: f64) -> f64 {
        let confirmed_increase = self.resolve_unconfirmed_reading(aggregate, value);

        let increase = if value >= self.value {
            value - self.value
        } else if value == 0.0 || value > COUNTER_DIP_RATIO * self.value {
            // A zero or a small dip may be a glitch, as in 100, 0, 101. The next reading decides.
            self.unconfirmed = value;
            return confirmed_increase;
        } else {
            // Without a rollover, the counter was reset and has grown from 0.
            increase_across_rollover(aggregate, self.value, value).unwrap_or(value).max(0.0)
        };

        self.value = value;
        confirmed_increase + zero_if_above_max_step(aggregate, increase)
    }

    /// Accepts the suspicious low reading if the next one is low too, and otherwise discards it as a glitch. Returns
    /// the growth up to that reading, which is 0 unless the counter has rolled over.
    #[inline]
    fn resolve_unconfirmed_reading(&mut self, aggregate: &TimeSeriesCall, next_value: f64) -> f64 {
        let unconfirmed = std::mem::replace(&mut self.unconfirmed, f64::NAN);
        let is_drop_confirmed = !unconfirmed.is_nan() && next_value < self.value;
        if !is_drop_confirmed {
            return 0.0;
        }

        let increase = increase_across_rollover(aggregate, self.value, unconfirmed).unwrap_or(0.0).max(0.0);
        self.value = unconfirmed;
        zero_if_above_max_step(aggregate, increase)
    }

    pub fn partial_result(&self, part: TimeSeriesPart) -> Option<f64> {
        self.has_partial_result().then_some(match part {
            TimeSeriesPart::Amount => self.amount,
            TimeSeriesPart::Time => self.duration_ms as f64,
            TimeSeriesPart::Value => self.value,
        })
    }

    /// Clears the partial results after they were emitted.
    pub fn clear_partial_result(&mut self) {
        self.amount = f64::NAN;
        self.duration_ms = 0;
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend(
            [self.last_reading_ms, self.aggregated_until_ms, self.duration_ms].into_iter().flat_map(i64::to_le_bytes),
        );
        out.extend([self.value, self.unconfirmed, self.amount].into_iter().flat_map(f64::to_le_bytes));
    }

    pub fn decode(bytes: &mut &[u8]) -> Result<TimeSeriesTally> {
        let last_reading_ms = take_i64(bytes)?;
        let aggregated_until_ms = take_i64(bytes)?;
        let duration_ms = take_i64(bytes)?;
        let value = read_f64(bytes)?;
        let unconfirmed = read_f64(bytes)?;
        let amount = read_f64(bytes)?;
        Ok(TimeSeriesTally { last_reading_ms, value, unconfirmed, aggregated_until_ms, amount, duration_ms })
    }
}

/// Whether the aggregate treats a reading's value as current until the next reading.
#[inline]
fn is_time_weighted(aggregate: &TimeSeriesCall) -> bool {
    aggregate.measure.holds()
}

/// None unless the counter has a rollover limit and has dropped by more than half of it.
#[inline]
fn increase_across_rollover(aggregate: &TimeSeriesCall, previous: f64, current: f64) -> Option<f64> {
    let limit = aggregate.rollover?;
    if previous - current > limit / 2.0 { Some(limit - previous + current) } else { None }
}

#[inline]
fn zero_if_above_max_step(aggregate: &TimeSeriesCall, increase: f64) -> f64 {
    if aggregate.max_step.is_some_and(|max_step| increase > max_step) { 0.0 } else { increase }
}

pub fn read_f64(bytes: &mut &[u8]) -> Result<f64> {
    take_i64(bytes).map(|bits| f64::from_bits(bits as u64))
}
