//! Waits for conditions without fixed sleeps, by polling until a timeout.

use std::time::{Duration, Instant};

/// The polling interval is an eighth of the time waited so far, within these bounds. A poll may start a process
/// (`efctl get`), which takes CPU time from the system under test.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(50);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(300);

/// A timeout that is long enough for anything that will happen at all, even on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// Polls `look` until it returns a value; None after `limit`.
pub fn found<T>(limit: Duration, mut look: impl FnMut() -> Option<T>) -> Option<T> {
    let start = Instant::now();
    loop {
        if let Some(found) = look() {
            return Some(found);
        }
        let waited = start.elapsed();
        if waited >= limit {
            return None;
        }
        nap((waited / 8).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX).min(limit - waited));
    }
}

/// Polls `condition`, and returns whether it became true within `limit`.
pub fn until(limit: Duration, mut condition: impl FnMut() -> bool) -> bool {
    found(limit, || condition().then_some(())).is_some()
}

/// Sleeps for the duration of a fault. To wait for something, poll a condition instead.
pub fn lasting(duration: Duration) {
    until(duration, || false);
}

/// Sleeps briefly to free the CPU. May return early, so the caller must check its condition again.
pub fn nap(moment: Duration) {
    std::thread::park_timeout(moment);
}
