//! Decides when the unused checkpoint files of one job are garbage collected (swept).

use crate::meta::JobRecord;
use ef_proto::placement::Tier;

/// Minimum interval between two sweeps of a job, since each lists all of the job's files.
pub const SWEEP_INTERVAL_MIN_MS: u64 = 5000;
const SWEEP_INTERVAL_MAX_MS: u64 = 300_000;

/// A gateway collects small checkpoints only after this many intervals, because deletions wear its flash memory too.
const FLASH_SWEEP_INTERVALS: u64 = 12;
const SMALL_CHECKPOINT_BYTES: u64 = 16 << 10;

/// The schedule of garbage collection for a job's checkpoint files.
#[derive(Default)]
pub struct SweepSchedule {
    is_requested: bool,
    is_in_progress: bool,
    last_sweep_ms: u64,
}

impl SweepSchedule {
    pub fn request_sweep(&mut self) {
        self.is_requested = true;
    }

    /// Requests a sweep that starts a full interval from now.
    pub fn request_delayed_sweep(&mut self, now: u64) {
        self.is_requested = true;
        self.last_sweep_ms = now;
    }

    /// None if no sweep is waiting to start.
    pub fn next_sweep_ms(&self, sweep_interval_ms: u64) -> Option<u64> {
        (self.is_requested && !self.is_in_progress).then_some(self.last_sweep_ms + sweep_interval_ms)
    }

    /// Returns whether a requested sweep should start now, and if so clears the request.
    pub fn take_due_request(&mut self, sweep_interval_ms: u64, now: u64) -> bool {
        if self.next_sweep_ms(sweep_interval_ms).is_none_or(|due_ms| now < due_ms) {
            return false;
        }

        self.is_requested = false;
        self.last_sweep_ms = now;
        true
    }

    pub fn mark_started(&mut self) {
        self.is_in_progress = true;
    }

    pub fn mark_finished(&mut self, must_repeat: bool) {
        self.is_in_progress = false;
        self.is_requested |= must_repeat;
    }
}

pub fn choose_sweep_interval_ms(job: &JobRecord, checkpoint_interval_ms: Option<u64>, tier: Tier) -> u64 {
    let has_small_checkpoints =
        job.latest_checkpoint().is_some_and(|checkpoint| checkpoint.new_bytes < SMALL_CHECKPOINT_BYTES);
    match checkpoint_interval_ms {
        Some(interval_ms) if tier <= Tier::Gateway && has_small_checkpoints && !job.state.has_ended() => {
            interval_ms.saturating_mul(FLASH_SWEEP_INTERVALS).clamp(SWEEP_INTERVAL_MIN_MS, SWEEP_INTERVAL_MAX_MS)
        }
        _ => SWEEP_INTERVAL_MIN_MS,
    }
}
