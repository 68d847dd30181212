//! Decides when to retry: after the delay from `backoff`, not before the server requests, and up to a maximum number of
//! times. No clock and no randomness of its own.

use super::backoff::wait_ms;
use crate::SubtaskContext;
use crate::error::Error;
use ef_proto::keys::hash_bytes;
use rand::SeedableRng;
use rand::rngs::SmallRng;

/// The longest delay that a server can request with one response.
const AFTER_MAX_MS: u64 = 5 * 60_000;

/// How often a failed request to a server is retried.
#[derive(Clone, Copy, Debug)]
pub struct RetryPolicy {
    /// Maximum retries after the first failed attempt. None: unlimited.
    pub retries_max: Option<u32>,
}

/// Why a request to a server has failed: temporarily, so that it is retried, or permanently.
/// Its messages contain no secrets.
#[derive(Debug)]
#[cfg_attr(
    not(any(feature = "redis", feature = "postgres")),
    expect(dead_code, reason = "the other connectors classify HTTP responses instead")
)]
pub enum AttemptError {
    /// A temporary error: a retry may succeed.
    Later(String),
    Never(Error),
}

/// The random generator for a subtask's backoff jitter, so that subtasks that failed together do not retry together.
pub fn jitter(place: &SubtaskContext) -> SmallRng {
    let seed = format!("{}/{}/{}/{}", place.job, place.operator, place.index, place.incarnation);
    SmallRng::seed_from_u64(hash_bytes(seed.as_bytes()))
}

/// Counts the failed attempts of one operation.
#[derive(Debug)]
pub struct RetryAttempts {
    policy: RetryPolicy,
    pub failures: u32,
}

impl RetryAttempts {
    pub fn new(policy: RetryPolicy) -> RetryAttempts {
        RetryAttempts { policy, failures: 0 }
    }

    /// Records a failure, and returns the milliseconds until the next attempt; None: no retries are left. `after_ms`:
    /// the minimum delay that the server has requested.
    pub fn failed(&mut self, after_ms: Option<u64>, jitter: f64) -> Option<u64> {
        self.failures = self.failures.saturating_add(1);
        if self.policy.retries_max.is_some_and(|max| self.failures > max) {
            return None;
        }
        Some(wait_ms(self.failures, jitter).max(after_ms.unwrap_or(0).min(AFTER_MAX_MS)))
    }

    /// Whether to log this failure: only the 1st, 2nd, 4th, 8th … are logged.
    #[cfg(any(feature = "redis", feature = "http"))]
    pub fn should_log(&self) -> bool {
        self.failures.is_power_of_two()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_grow_with_the_failures() {
        let mut attempts = RetryAttempts::new(RetryPolicy { retries_max: None });
        let waits: Vec<u64> = (0..3).filter_map(|_| attempts.failed(None, 0.5)).collect();
        assert_eq!(waits, [75, 150, 300]);
    }

    #[test]
    fn the_server_is_heeded_up_to_a_limit() {
        let mut attempts = RetryAttempts::new(RetryPolicy { retries_max: None });
        assert_eq!(attempts.failed(Some(7_000), 0.0), Some(7_000));
        assert_eq!(attempts.failed(Some(1), 0.0), Some(100), "never sooner than by ourselves");
        assert_eq!(attempts.failed(Some(u64::MAX), 0.0), Some(AFTER_MAX_MS));
    }

    #[test]
    fn retries_are_limited() {
        let mut attempts = RetryAttempts::new(RetryPolicy { retries_max: Some(2) });
        let waits: Vec<_> = (0..3).map(|_| attempts.failed(None, 0.0).is_some()).collect();
        assert_eq!(waits, [true, true, false]);
        assert_eq!(RetryAttempts::new(RetryPolicy { retries_max: Some(0) }).failed(None, 0.0), None);
    }

    #[test]
    #[cfg(any(feature = "redis", feature = "http"))]
    fn failures_are_logged_at_growing_intervals() {
        let mut attempts = RetryAttempts::new(RetryPolicy { retries_max: None });
        let told: Vec<u32> = (1..=20)
            .filter(|_| {
                attempts.failed(None, 0.0);
                attempts.should_log()
            })
            .collect();
        assert_eq!(told, [1, 2, 4, 8, 16]);
    }
}
