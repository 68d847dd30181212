//! Schedules garbage collection (a sweep) of a job's unused objects in the store: after old checkpoints are removed
//! from the decision log, and after the job ends.

use super::{LeaderCore, LeaderEffect};
use ef_proto::error::Error;
use ef_proto::ids::JobId;
use ef_proto::placement::Tier;

/// Pause between the checkpoint garbage collections of two jobs that ended under an earlier leader.
const SWEEP_ENDED_MS: u64 = 100;

/// Minimum interval between two garbage collections of a job's checkpoint files, since each lists all of the job's files.
const SWEEP_MS: u64 = 5000;
/// A gateway collects small checkpoints only after this many intervals, because deletions wear its flash memory too.
const FLASH_SWEEP_INTERVALS: u64 = 12;
const SMALL_CHECKPOINT_BYTES: u64 = 16 << 10;

impl LeaderCore {
    pub(super) fn sweep_soon(&mut self, job: &JobId) {
        if let Some(run) = self.runs.get_mut(job) {
            run.sweep.wanted = true;
        }
    }

    pub(super) fn sweep_if_due(&mut self, job: &JobId, now: u64) {
        let Some(run) = self.runs.get_mut(job) else { return };
        let newest = self.meta.jobs.get(job).filter(|job| !job.state.has_ended()).and_then(|job| job.newest());
        let can_wait =
            self.config.tier <= Tier::Gateway && newest.is_some_and(|it| it.new_bytes < SMALL_CHECKPOINT_BYTES);
        let interval_ms = run.config.interval_ms.filter(|_| can_wait).unwrap_or(0);
        let pause_ms = interval_ms.saturating_mul(FLASH_SWEEP_INTERVALS).clamp(SWEEP_MS, 300_000);
        if !run.sweep.wanted || run.sweep.in_progress || now.saturating_sub(run.sweep.last_ms) < pause_ms {
            return;
        }
        run.sweep.wanted = false;
        run.sweep.last_ms = now;
        self.sweep(job);
    }

    /// Garbage collects the checkpoint files of one job that ended under an earlier leader. There may be hundreds of
    /// such jobs, so they are handled one at a time.
    pub(super) fn sweep_after_leaders(&mut self, now: u64) {
        if now.saturating_sub(self.swept_ms) >= SWEEP_ENDED_MS
            && let Some(job) = self.unswept.pop_first()
        {
            self.swept_ms = now;
            self.sweep(&job);
        }
    }

    pub(super) fn sweep(&mut self, id: &JobId) {
        let Some(job) = self.meta.jobs.get(id) else { return };
        let last_completed = job.newest().map(|newest| newest.epoch).filter(|_| !job.state.has_ended());
        if last_completed.is_none() && !job.state.has_ended() {
            return;
        }
        let kept = self.meta.kept(id).into_iter().collect();
        if let Some(run) = self.runs.get_mut(id) {
            run.sweep.in_progress = true;
        }
        self.out.push(LeaderEffect::Sweep { job: id.clone(), kept, last_completed });
    }

    /// Handles the result of a garbage collection of checkpoint files, and repeats it if it failed. For an ended job it
    /// is also repeated if it deleted anything, because late uploads may follow and no later checkpoint would trigger
    /// another.
    pub(super) fn swept(&mut self, job: JobId, result: &Result<usize, Error>, now: u64) {
        let ended = self.meta.jobs.get(&job).is_some_and(|job| job.state.has_ended());
        let again = match result {
            Ok(deleted) => ended && *deleted > 0,
            Err(_) => true,
        };

        match self.runs.get_mut(&job) {
            Some(run) => {
                run.sweep.in_progress = false;
                run.sweep.wanted |= again;
            }
            None if ended && again => {
                self.unswept.insert(job);
                // Retry the garbage collection after `SWEEP_MS`, not after the shorter interval that applies to a job's
                // first attempt.
                self.swept_ms = now + SWEEP_MS;
            }
            None => {}
        }
    }
}
