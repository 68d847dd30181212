//! The clocks of a process and of its tasks, which apply the rules of [`ef_proto::clock`] to the system clock.

use crate::connector::sync::lock;
use ef_proto::clock::{ClockStepFilter, MonotonicTime};
use std::sync::{Arc, Mutex};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// A clock that follows the wall clock but never goes backwards.
pub struct ForwardOnlyClock {
    started: Instant,
    started_ms: i64,
    started_uptime_ms: i64,
    filter: Mutex<ClockStepFilter>,
    forward: Mutex<MonotonicTime>,
}

impl ForwardOnlyClock {
    pub fn new() -> ForwardOnlyClock {
        let started_ms = read_system_ms();
        #[expect(clippy::disallowed_methods, reason = "the driver's clock, handed to everything below as an argument")]
        let started = Instant::now();
        let filter = Mutex::new(ClockStepFilter::new(started_ms));
        ForwardOnlyClock { started, started_ms, started_uptime_ms: read_uptime_ms(), filter, forward: Mutex::default() }
    }

    /// Milliseconds since the Unix epoch.
    pub fn now_ms(&self) -> i64 {
        lock(&self.forward).step(self.wall_ms())
    }

    /// Like [`ForwardOnlyClock::now_ms`], but it goes back when the system clock is corrected.
    pub fn wall_ms(&self) -> i64 {
        lock(&self.filter).step(read_uptime_ms() - self.started_uptime_ms, read_system_ms())
    }

    /// The Unix time at startup plus the monotonic time since, in milliseconds. For intervals and timeouts, which a
    /// wall clock jump must not affect.
    pub fn steady_ms(&self) -> u64 {
        self.started_ms as u64 + self.started.elapsed().as_millis() as u64
    }
}

impl Default for ForwardOnlyClock {
    fn default() -> ForwardOnlyClock {
        ForwardOnlyClock::new()
    }
}

/// The processing time of one deployment. It never goes back, so that no scan, flush or timer waits for a repeated period.
pub(crate) struct DeploymentClock {
    wall: Arc<dyn Fn() -> i64 + Send + Sync>,
    time: Mutex<MonotonicTime>,
}

impl DeploymentClock {
    pub fn new(wall: Arc<dyn Fn() -> i64 + Send + Sync>) -> DeploymentClock {
        DeploymentClock { wall, time: Mutex::default() }
    }

    pub fn now_ms(&self) -> i64 {
        lock(&self.time).step((self.wall)())
    }

    /// See [`MonotonicTime::find_large_lead_ms`]. It does not wait for a task that is reading the clock.
    pub fn find_large_lead_ms(&self) -> Option<u64> {
        self.time.try_lock().ok()?.find_large_lead_ms()
    }
}

fn read_system_ms() -> i64 {
    #[expect(clippy::disallowed_methods, reason = "the driver's clock, handed to everything below as an argument")]
    let now = SystemTime::now();
    now.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64)
}

/// A monotonic time that, unlike [`Instant`], continues while the machine is suspended.
fn read_uptime_ms() -> i64 {
    #[cfg(target_os = "linux")]
    let clock = libc::CLOCK_BOOTTIME;
    #[cfg(not(target_os = "linux"))]
    let clock = libc::CLOCK_MONOTONIC;

    // SAFETY: all zeros are a valid `timespec`, and the call only writes to it.
    let time = unsafe {
        let mut time: libc::timespec = std::mem::zeroed();
        libc::clock_gettime(clock, &mut time);
        time
    };
    std::time::Duration::new(time.tv_sec as u64, time.tv_nsec as u32).as_millis() as i64
}
