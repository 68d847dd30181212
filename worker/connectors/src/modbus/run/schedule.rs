//! Decides when a table polls, and which units it leaves out. No I/O and no clock: times are milliseconds since the
//! first poll.

use std::collections::BTreeMap;

/// A silent unit is left out for at most this many timeouts.
const BACKOFF_TIMEOUTS_MAX: u64 = 30;

/// Polls are due at multiples of the interval. Those that are overdue by a whole interval are skipped.
pub struct PollSchedule {
    interval_ms: u64,
    timeout_ms: u64,
    next_poll_ms: u64,
    silent_units: BTreeMap<u8, SilentUnit>,
}

/// A unit that would delay the others by a timeout in every poll.
#[derive(Default)]
struct SilentUnit {
    retry_ms: u64,
    /// It starts at 0, so that a single lost frame costs a single reading.
    next_backoff_ms: u64,
}

impl PollSchedule {
    pub fn new(interval_ms: u64, timeout_ms: u64) -> PollSchedule {
        PollSchedule { interval_ms, timeout_ms, next_poll_ms: 0, silent_units: BTreeMap::new() }
    }

    pub fn next_poll_ms(&self) -> u64 {
        self.next_poll_ms
    }

    /// Returns the number of polls that were skipped before this one.
    pub fn begin_poll(&mut self, now_ms: u64) -> u64 {
        let skipped = now_ms.saturating_sub(self.next_poll_ms) / self.interval_ms;
        self.next_poll_ms += (skipped + 1) * self.interval_ms;
        skipped
    }

    pub fn is_unit_due(&self, unit: u8, now_ms: u64) -> bool {
        self.silent_units.get(&unit).is_none_or(|silent| now_ms >= silent.retry_ms)
    }

    pub fn record_response(&mut self, unit: u8) {
        self.silent_units.remove(&unit);
    }

    pub fn record_silence(&mut self, unit: u8, now_ms: u64) {
        let silent = self.silent_units.entry(unit).or_default();
        silent.retry_ms = now_ms + silent.next_backoff_ms;
        silent.next_backoff_ms =
            (2 * silent.next_backoff_ms).clamp(4 * self.timeout_ms, BACKOFF_TIMEOUTS_MAX * self.timeout_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_poll_is_made_or_counted_and_the_schedule_does_not_drift() {
        let mut schedule = PollSchedule::new(100, 1_000);

        assert_eq!([0, 103, 299, 650, 700].map(|now_ms| schedule.begin_poll(now_ms)), [0, 0, 0, 3, 0]);
        assert_eq!(schedule.next_poll_ms(), 800);
    }

    #[test]
    fn silent_unit_is_retried_less_often_until_it_responds() {
        let mut schedule = PollSchedule::new(1_000, 1_000);
        let mut attempts = Vec::new();
        for second in 0..100 {
            assert!(schedule.is_unit_due(1, second * 1_000));
            if schedule.is_unit_due(2, second * 1_000) {
                schedule.record_silence(2, second * 1_000);
                attempts.push(second);
            }
        }
        assert_eq!(attempts, [0, 1, 5, 13, 29, 59, 89]);

        schedule.record_response(2);
        schedule.record_silence(2, 120_000);
        assert!(schedule.is_unit_due(2, 121_000));
    }
}
