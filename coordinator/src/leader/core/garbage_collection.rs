//! Starts garbage collections (sweeps) of a job's unused objects in the store: after old checkpoints are removed from
//! the decision log, and after the job ends.

use super::effects::LeaderEffect;
use super::job::sweep_schedule::{SWEEP_INTERVAL_MIN_MS, SweepSchedule};
use super::outbox::Outbox;
use crate::meta::ClusterMetadata;
use ef_proto::compact::CompactCollect;
use ef_proto::error::Error;
use ef_proto::ids::JobId;
use std::collections::BTreeSet;

/// Pause between the sweeps of two jobs that ended under an earlier leader.
const ENDED_JOB_PAUSE_MS: u64 = 100;

/// The queue of jobs that ended under an earlier leader, which may have failed before sweeping them. There may be
/// hundreds, so they are swept one at a time. Every other job has its own [`SweepSchedule`].
#[derive(Default)]
pub struct GarbageCollector {
    unswept_jobs: BTreeSet<JobId>,
    /// The next sweep starts `ENDED_JOB_PAUSE_MS` after this time, which may be in the future.
    pause_start_ms: u64,
}

impl GarbageCollector {
    pub fn enqueue_ended_jobs(&mut self, meta: &ClusterMetadata) {
        self.unswept_jobs =
            meta.jobs.values().filter(|job| job.state.has_ended()).map(|job| job.id.clone()).compact_collect();
    }

    pub fn pop_job_to_sweep(&mut self, now: u64) -> Option<JobId> {
        if now.saturating_sub(self.pause_start_ms) < ENDED_JOB_PAUSE_MS {
            return None;
        }

        let job_id = self.unswept_jobs.pop_first()?;
        self.pause_start_ms = now;
        Some(job_id)
    }

    /// Repeats a sweep that has failed. An ended job's sweep is also repeated if it deleted anything, because late
    /// uploads may follow and no checkpoint will trigger another sweep. `schedule` is None for a job from the queue.
    pub fn handle_sweep_result(
        &mut self,
        job_id: JobId,
        deleted_files: &Result<usize, Error>,
        schedule: Option<&mut SweepSchedule>,
        meta: &ClusterMetadata,
        now: u64,
    ) {
        let has_ended = meta.jobs.get(&job_id).is_some_and(|job| job.state.has_ended());
        let must_repeat = match deleted_files {
            Ok(count) => has_ended && *count > 0,
            Err(_) => true,
        };

        if let Some(schedule) = schedule {
            schedule.mark_finished(must_repeat);
        } else if has_ended && must_repeat {
            self.unswept_jobs.insert(job_id);
            // A repetition waits longer than a job's first attempt.
            self.pause_start_ms = now + SWEEP_INTERVAL_MIN_MS;
        }
    }
}

/// Does nothing for an active job that has no checkpoint yet.
pub fn start_garbage_collection(
    job_id: &JobId,
    schedule: Option<&mut SweepSchedule>,
    meta: &ClusterMetadata,
    outbox: &mut Outbox,
) {
    let Some(job) = meta.jobs.get(job_id) else { return };
    let last_completed = if job.state.has_ended() {
        None
    } else {
        let Some(checkpoint) = job.latest_checkpoint() else { return };
        Some(checkpoint.epoch)
    };

    if let Some(schedule) = schedule {
        schedule.mark_started();
    }
    let retained_epochs = meta.kept(job_id).into_iter().collect();
    outbox.push(LeaderEffect::Sweep { job: job_id.clone(), retained: retained_epochs, last_completed });
}
