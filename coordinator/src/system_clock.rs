//! The system clock, its comparison between a site and its parent, and a substitute for it while it is not set.

use crate::leader::LeaderClock;
use ef_proto::clock::is_plausible;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

const MINUTE_MS: i64 = 60_000;

/// A smaller offset is not reported, because a site's report may wait this long behind its rows.
const OFFSET_MIN_MS: i64 = 2 * MINUTE_MS;

/// How often the time is stored.
const STORE_INTERVAL_MS: u64 = 24 * 3_600_000;

/// The system clock in milliseconds since the Unix epoch, with all its steps.
pub fn read_system_ms() -> u64 {
    #[expect(clippy::disallowed_methods, reason = "the time of day, handed to everything below as an argument")]
    let now = SystemTime::now();
    now.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// How far a site's clock is ahead of its parent's, in whole minutes. 0 if they agree, or if the parent's is not set.
pub fn measure_offset_ms(site_ms: u64, parent_ms: u64) -> i64 {
    let offset_ms = (site_ms as i64).saturating_sub(parent_ms as i64);
    if !is_plausible(parent_ms as i64) || offset_ms.saturating_abs() < OFFSET_MIN_MS {
        return 0;
    }
    offset_ms.saturating_add(offset_ms.signum() * MINUTE_MS / 2) / MINUTE_MS * MINUTE_MS
}

/// The time for certificates. While the wall clock is not set, it continues from the parent's time or the last stored one.
pub struct CertificateClock {
    wall: LeaderClock,
    steady: LeaderClock,
    path: PathBuf,
    stored_ms: AtomicU64,
    /// The substitute time minus the steady time.
    offset_ms: AtomicI64,
}

impl CertificateClock {
    pub fn open(data_dir: &Path, wall: LeaderClock, steady: LeaderClock) -> CertificateClock {
        let path = data_dir.join("last-time");
        let stored_ms: u64 = std::fs::read_to_string(&path).ok().and_then(|text| text.parse().ok()).unwrap_or(0);
        let offset_ms = AtomicI64::new(stored_ms as i64 - steady() as i64);
        CertificateClock { wall, steady, path, stored_ms: stored_ms.into(), offset_ms }
    }

    /// Records a reading of a clock that is set, such as the parent's.
    pub fn record_time(&self, time_ms: u64) {
        if is_plausible(time_ms as i64) {
            self.offset_ms.store(time_ms as i64 - (self.steady)() as i64, Ordering::Relaxed);
        }
    }

    pub fn now_ms(&self) -> u64 {
        let mut now_ms = (self.wall)();
        self.record_time(now_ms);
        if !is_plausible(now_ms as i64) {
            now_ms = now_ms.max((self.steady)().saturating_add_signed(self.offset_ms.load(Ordering::Relaxed)));
        }

        if now_ms.abs_diff(self.stored_ms.load(Ordering::Relaxed)) >= STORE_INTERVAL_MS {
            self.stored_ms.store(now_ms, Ordering::Relaxed);
            if let Err(error) = ef_tls::write_private(&self.path, &now_ms.to_string()) {
                tracing::warn!(%error, "cannot store the time, which a start without a clock would use");
            }
        }
        now_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    const NOW_MS: u64 = 1_900_000_000_000;

    #[test]
    fn start_in_1970_continues_from_the_stored_time_or_the_parents() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let open = |wall_ms: u64| CertificateClock::open(directory.path(), Arc::new(move || wall_ms), Arc::new(|| 5));
        assert_eq!(open(NOW_MS).now_ms(), NOW_MS);

        let unset = open(5);
        assert_eq!(unset.now_ms(), NOW_MS);
        unset.record_time(2 * NOW_MS);
        assert_eq!(unset.now_ms(), 2 * NOW_MS);
        assert_eq!(open(NOW_MS).now_ms(), NOW_MS, "a clock that is set wins");
    }

    #[test]
    fn offsets_are_rounded_to_minutes() {
        assert_eq!(measure_offset_ms(NOW_MS + 3_599_000, NOW_MS), 3_600_000);
        assert_eq!(measure_offset_ms(NOW_MS - 3_601_000, NOW_MS), -3_600_000);
        assert_eq!([measure_offset_ms(NOW_MS - 100_000, NOW_MS), measure_offset_ms(NOW_MS, 0)], [0, 0]);
    }
}
