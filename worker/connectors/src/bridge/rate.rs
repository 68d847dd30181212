//! Estimates the rate at which rows for the parent site are written, to predict the backlog while this site is offline.
//! No I/O.

use std::collections::VecDeque;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;

/// Minimum observation time for estimating an hourly rate.
const OBSERVED_MS_MIN: u64 = 10_000;

/// The rows and bytes that a sink has written in each minute of the last hour, used to estimate its hourly rate.
#[derive(Debug, Default)]
pub struct HourlyWriteRate {
    /// When the sink began to count written rows.
    began_ms: u64,
    /// One entry per minute that had rows, oldest first.
    minutes: VecDeque<MinuteTotals>,
}

#[derive(Debug)]
struct MinuteTotals {
    /// Minutes since 1970.
    minute: u64,
    rows: u64,
    bytes: u64,
}

impl HourlyWriteRate {
    pub fn new(now_ms: u64) -> HourlyWriteRate {
        HourlyWriteRate { began_ms: now_ms, minutes: VecDeque::new() }
    }

    pub fn record_write(&mut self, rows: u64, bytes: u64, now_ms: u64) {
        let minute = now_ms / MINUTE_MS;
        match self.minutes.back_mut() {
            Some(newest) if newest.minute >= minute => {
                newest.rows += rows;
                newest.bytes += bytes;
            }
            _ => self.minutes.push_back(MinuteTotals { minute, rows, bytes }),
        }

        while self.minutes.front().is_some_and(|oldest| oldest.minute + 60 < minute) {
            self.minutes.pop_front();
        }
    }

    /// Rows and bytes written per hour. 0: there were none, or the sink has not run long enough for an estimate.
    pub fn rows_and_bytes_per_hour(&self, now_ms: u64) -> (u64, u64) {
        // Begin the last hour at a whole minute, because rows are counted per minute.
        let from_ms = (now_ms.saturating_sub(HOUR_MS) / MINUTE_MS * MINUTE_MS).max(self.began_ms);
        let span_ms = now_ms.saturating_sub(from_ms);
        if span_ms < OBSERVED_MS_MIN {
            return (0, 0);
        }

        let mut rows = 0;
        let mut bytes = 0;
        for totals in self.minutes.iter().filter(|totals| totals.minute >= from_ms / MINUTE_MS) {
            rows += totals.rows;
            bytes += totals.bytes;
        }
        (scale_to_hour(rows, span_ms), scale_to_hour(bytes, span_ms))
    }
}

fn scale_to_hour(count: u64, span_ms: u64) -> u64 {
    (u128::from(count) * u128::from(HOUR_MS) / u128::from(span_ms)) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A row of 100 bytes each second from `from` to `to`, both in seconds.
    fn writes(rate: &mut HourlyWriteRate, from: u64, to: u64) {
        (from..to).for_each(|second| rate.record_write(1, 100, second * 1000));
    }

    #[test]
    fn rows_of_the_last_hour_are_counted() {
        let start = 1_000_000;
        let mut rate = HourlyWriteRate::new(start * 1000);
        writes(&mut rate, start, start + 9);
        assert_eq!(rate.rows_and_bytes_per_hour((start + 9) * 1000), (0, 0), "too early");
        writes(&mut rate, start + 9, start + 20);
        assert_eq!(rate.rows_and_bytes_per_hour((start + 20) * 1000), (3_600, 360_000));
        writes(&mut rate, start + 20, start + 10_000);
        assert_eq!(rate.rows_and_bytes_per_hour((start + 10_000) * 1000), (3_600, 360_000));
        assert!(rate.minutes.len() <= 61, "{}", rate.minutes.len());
        // The rate after half an hour without rows; the next check is after more than an hour without rows.
        let (rows, _) = rate.rows_and_bytes_per_hour((start + 11_800) * 1000);
        assert!((1_750..1_850).contains(&rows), "{rows}");
        assert_eq!(rate.rows_and_bytes_per_hour((start + 20_000) * 1000), (0, 0));
    }
}
