//! The process-wide clock. It follows the wall clock but never goes backwards. After a backward jump (for example when
//! NTP corrects a gateway's clock) it runs at half speed until the wall clock has caught up, so that no checkpoint,
//! scan or flush has to wait for the repeated period.

use crate::connector::sync::lock;
use std::sync::Mutex;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// A clock that follows the wall clock but never goes backwards.
pub struct ForwardOnlyClock {
    started: Instant,
    started_ns: i64,
    forward: Mutex<ForwardOnlyState>,
}

impl ForwardOnlyClock {
    pub fn new() -> ForwardOnlyClock {
        let started_ns = wall_ns();
        #[expect(clippy::disallowed_methods, reason = "the driver's clock, handed to everything below as an argument")]
        let started = Instant::now();
        ForwardOnlyClock {
            started,
            started_ns,
            forward: Mutex::new(ForwardOnlyState { elapsed_ns: 0, now_ns: started_ns }),
        }
    }

    /// Milliseconds since the Unix epoch.
    pub fn now_ms(&self) -> i64 {
        let mut forward = lock(&self.forward);
        forward.step(self.started.elapsed().as_nanos() as i64, wall_ns()) / 1_000_000
    }

    /// The Unix time at startup plus the monotonic time since, in milliseconds. For intervals and timeouts, which a
    /// wall clock jump must not affect.
    pub fn steady_ms(&self) -> u64 {
        (self.started_ns + self.started.elapsed().as_nanos() as i64).max(0) as u64 / 1_000_000
    }
}

impl Default for ForwardOnlyClock {
    fn default() -> ForwardOnlyClock {
        ForwardOnlyClock::new()
    }
}

fn wall_ns() -> i64 {
    #[expect(clippy::disallowed_methods, reason = "the driver's clock, handed to everything below as an argument")]
    let now = SystemTime::now();
    now.duration_since(UNIX_EPOCH).map_or(0, |d| d.as_nanos() as i64)
}

/// The state and arithmetic that keep the clock from going backwards, without access to a real clock.
struct ForwardOnlyState {
    elapsed_ns: i64,
    now_ns: i64,
}

impl ForwardOnlyState {
    /// Advances the time and returns it. `elapsed_ns` is monotonic; `wall_ns` may jump back.
    fn step(&mut self, elapsed_ns: i64, wall_ns: i64) -> i64 {
        let passed = elapsed_ns - self.elapsed_ns;
        self.elapsed_ns = elapsed_ns;
        // If the wall clock lags, run at half speed until it catches up.
        self.now_ns = if wall_ns >= self.now_ns { wall_ns } else { self.now_ns + passed / 2 };
        self.now_ns
    }
}

// Released names that applications reach through `ef_client`.
#[deprecated(note = "renamed to `ForwardOnlyClock`")]
pub type Clock = ForwardOnlyClock;

#[cfg(test)]
mod tests {
    use super::*;

    const S: i64 = 1_000_000_000;

    #[test]
    fn step_back_slows_the_clock_until_the_wall_clock_has_caught_up() {
        let mut clock = ForwardOnlyState { elapsed_ns: 0, now_ns: 1000 * S };
        assert_eq!(clock.step(S, 1001 * S), 1001 * S);
        // Simulate a wall clock that jumps back ten seconds.
        let mut last = 1001 * S;
        for second in 1..=30 {
            let now = clock.step((1 + second) * S, (991 + second) * S);
            assert!(now > last || now == (991 + second) * S, "{second}: {now} after {last}");
            assert!(now - last <= S, "{second}: {now} after {last}");
            last = now;
        }
        assert_eq!(last, 1021 * S, "it shows the wall clock's time again");
    }

    #[test]
    fn step_forward_is_followed_at_once() {
        let mut clock = ForwardOnlyState { elapsed_ns: 0, now_ns: 0 };
        assert_eq!(clock.step(S, 1_700_000_000 * S), 1_700_000_000 * S);
    }
}
