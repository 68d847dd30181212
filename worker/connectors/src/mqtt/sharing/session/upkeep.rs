//! The thread of a shared session: it delivers held messages, passes the status to the members, and truncates the log.

use super::{Pin, SharedSession};
use crate::disk_budget::DiskUse;
use crate::metrics::steady_ms;
use crate::mqtt::sharing::member_directory::list_log_files;
use crate::mqtt::sharing::retention::LogRetention;
use crate::sync::lock;
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

const INTERVAL_MS: u64 = 1_000;
/// The interval while the broker is not connected, or a member lags.
const URGENT_INTERVAL_MS: u64 = 100;
/// The interval while the log is full, and so the broker's queue fills.
const FULL_INTERVAL_MS: u64 = 20;
const PIN_CHECK_INTERVAL_MS: u64 = 3_000;
/// How long a member has to start, or for its early checkpoints, before a short disk costs it messages.
const GRACE_MS: i64 = 10_000;

pub fn run_upkeep(session: &Weak<SharedSession>) {
    let mut pin_check_due_ms = 0;
    let mut due_ms = 0;

    while let Some(session) = session.upgrade() {
        let now_ms = steady_ms() as u64;
        if now_ms >= pin_check_due_ms {
            pin_check_due_ms = now_ms + PIN_CHECK_INTERVAL_MS;
            session.remove_unused_pins();
        }
        if now_ms >= due_ms || session.state().short.get() {
            due_ms = now_ms + session.maintain_log();
        }

        let delivery_wait_ms = lock(&session.fan_out.delivery).deliver_if_due().unwrap_or(u64::MAX);
        drop(session);
        std::thread::park_timeout(Duration::from_millis(delivery_wait_ms.min(due_ms - now_ms)));
    }
}

impl Pin {
    /// Notes whether the member lags. Returns the record before which nothing is retained for it.
    fn assess_lag(&mut self, retention: &LogRetention, now_ms: i64) -> u64 {
        let is_lagging = retention.needs_checkpoint(self.floor(), self.log_bytes);
        self.lagging_since_ms = is_lagging.then(|| self.lagging_since_ms.unwrap_or(now_ms));

        let size_cutoff = retention.find_size_cutoff(self.log_bytes);
        match self.running {
            None if now_ms - self.absent_since_ms > self.expiry_ms as i64 => retention.fastest,
            None if !self.has_started && now_ms - self.absent_since_ms < GRACE_MS => size_cutoff,
            Some(_) if now_ms - self.lagging_since_ms.unwrap_or(now_ms) < GRACE_MS => size_cutoff,
            _ => size_cutoff.max(retention.find_disk_cutoff()),
        }
    }
}

impl SharedSession {
    /// Removes the pins of jobs that were deleted, or now read another session.
    pub(super) fn remove_unused_pins(&self) {
        lock(&self.pins).retain(|member, pin| {
            let is_used = pin.running.is_some() || self.directory.has_member(*member);
            if !is_used {
                self.directory.remove_pin(*member);
            }
            is_used
        });
    }

    /// Returns the milliseconds until the next call.
    fn maintain_log(&self) -> u64 {
        let is_full = self.state().short.get();
        let mut is_urgent = !self.state().subscribed.get();
        let now_ms = steady_ms();
        let mut pins = lock(&self.pins);
        let fastest = pins.values().filter(|pin| pin.running.is_some()).map(Pin::progress).max().unwrap_or(0);
        let retention = self.measure_log(fastest);

        let mut floor = fastest;
        for pin in pins.values_mut() {
            let cutoff = pin.assess_lag(&retention, now_ms);
            floor = floor.min(pin.floor().max(cutoff));

            let is_beyond_retention = cutoff > pin.floor();
            if is_beyond_retention && !pin.is_beyond_retention {
                let job = pin.running.as_ref().map(|member| member.job.as_str());
                tracing::warn!(
                    job,
                    "{}: a slow or stopped job is beyond the log's retention, and may lose messages",
                    self.name
                );
            }
            pin.is_beyond_retention = is_beyond_retention;

            let Some(member) = &pin.running else { continue };
            is_urgent |= pin.lagging_since_ms.is_some();
            self.report_status(member, pin.lagging_since_ms.is_some());
            self.state().record_read(self.state().read().max(member.state.read()));
        }

        self.ingest.trim(floor);
        let lag_bytes = retention.count_bytes_between(floor, fastest);
        if self.fan_out.lag_bytes.swap(lag_bytes, Ordering::Relaxed) < lag_bytes {
            // This wakes a writer that waits for space.
            self.state().raise_floor(floor);
        }

        match (is_full, is_urgent) {
            (true, _) => FULL_INTERVAL_MS,
            (false, true) => URGENT_INTERVAL_MS,
            (false, false) => INTERVAL_MS,
        }
    }

    fn measure_log(&self, fastest: u64) -> LogRetention {
        let end = self.state().end();
        let mut files = list_log_files(&self.directory.path).unwrap_or_default();
        files.retain(|(first, _)| *first < end);
        files.push((end, 0));

        LogRetention {
            files,
            fastest,
            file_bytes: self.file_bytes,
            free_disk_bytes: self.budget.available_bytes(DiskUse::Unread, u64::MAX),
            next_write_bytes: self.fan_out.write_bytes.load(Ordering::Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disk_spares_a_member_until_it_had_time_to_restart() {
        let files = (0..10).map(|index| (100 * index, 1 << 20)).collect();
        let retention =
            LogRetention { files, fastest: 900, file_bytes: 1 << 20, free_disk_bytes: 0, next_write_bytes: 0 };
        let mut pin = Pin { log_bytes: 1 << 30, expiry_ms: 3_600_000, ..Pin::default() };

        assert_eq!(pin.assess_lag(&retention, GRACE_MS - 1), 0);
        assert!(pin.assess_lag(&retention, GRACE_MS) > 0);
    }
}
