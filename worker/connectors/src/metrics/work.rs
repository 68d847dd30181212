//! Measures the time spent in an operator that is chained into another operator's task, to show which operator of a
//! busy task is slow.
//!
//! A call costs two clock readings. A standalone binary for a device does not measure it.

use ef_proto::features::CLUSTER;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Instant;

/// Measures the total time spent in calls of one operator.
///
/// It holds twice the nanoseconds of all calls. During a call the lowest bit is set and the start time is subtracted,
/// so that one atomic load gives the heartbeat the time even of a call that takes seconds. Only the task's thread
/// writes.
#[derive(Debug, Default)]
pub struct WorkClock(AtomicI64);

impl WorkClock {
    #[inline]
    pub fn start_timing(&self) {
        if CLUSTER {
            self.add(1 - 2 * now_ns());
        }
    }

    #[inline]
    pub fn stop_timing(&self) {
        if CLUSTER {
            self.add(2 * now_ns() - 1);
        }
    }

    fn add(&self, amount: i64) {
        self.0.store(self.0.load(Ordering::Relaxed) + amount, Ordering::Relaxed);
    }

    pub fn micros(&self) -> u64 {
        let value = self.0.load(Ordering::Relaxed);
        let running = if CLUSTER && value & 1 == 1 { now_ns() } else { 0 };
        ((value >> 1) + running).max(0) as u64 / 1000
    }
}

#[expect(clippy::disallowed_methods, reason = "these times are only shown to users; no decision depends on them")]
fn now_ns() -> i64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed().as_nanos() as i64
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn call_counts_while_it_lasts_and_the_pause_after_it_does_not() {
        let clock = WorkClock::default();
        clock.start_timing();
        std::thread::sleep(Duration::from_millis(2));
        let during = clock.micros();
        clock.stop_timing();
        let after = clock.micros();
        std::thread::sleep(Duration::from_millis(1));
        assert!(2000 <= during && during <= after && after == clock.micros(), "{during} {after}");
    }
}
