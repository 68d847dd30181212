//! Finds each job's checkpoint directory, notices when it has moved, and cleans it when a single-job process exits.

use super::LeaderLoop;
use crate::leader::stores::CheckpointLocation;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::JobId;
use std::time::Duration;

/// Polling interval while waiting for an earlier garbage collection of checkpoint files to finish.
const SWEEP_PAUSE: Duration = Duration::from_millis(20);

impl LeaderLoop {
    /// The location of a job's checkpoints, with the options to open it.
    pub(super) fn place(&self, job: &JobId) -> Result<CheckpointLocation, Error> {
        let meta = self.core.meta().jobs.get(job);
        let meta = meta.ok_or_else(|| Error::new(ErrorCode::NotFound, format!("there is no job `{job}`")))?;
        CheckpointLocation::of(self.moved.get(job).unwrap_or(&meta.state_root), &meta.plan)
    }

    /// Detects jobs whose checkpoints are now in the directory given by `--state`, because they were moved or the whole
    /// data directory was copied. All other jobs keep their old checkpoint location.
    pub(super) fn find_moved(&mut self) {
        self.moved.clear();
        // Several coordinators share one `--state`. One that is started with another must not move the jobs.
        if self.core.meta().group.members.len() > 1 {
            return;
        }

        let state = &self.options.config.state;
        let elsewhere = self.core.meta().jobs.values().filter(|job| job.state_root != *state);
        for job in elsewhere {
            let Some(newest) = job.newest() else { continue };
            let (Ok(then), Ok(now)) =
                (CheckpointLocation::of(&job.state_root, &job.plan), CheckpointLocation::of(state, &job.plan))
            else {
                continue;
            };
            if then.moves_to(&now, &job.id, newest.epoch) {
                self.moved.insert(job.id.clone(), state.clone());
            } else if then.may_hold(&job.id) {
                tracing::info!(job = %job.id, state = %job.state_root, "the job keeps its checkpoints in their existing directory");
            }
        }
    }

    pub(super) async fn sweep_last(&self, job: &JobId) {
        let retained = self.core.retained(job);
        while let (Ok(place), last @ Some(_)) = (self.place(job), retained.last().copied()) {
            match self.stores.sweep(job, place, &retained, last).await {
                // An earlier garbage collection is still running. Wait and retry, because it does not cover the job's
                // last checkpoints.
                Err(error) if error.code == ErrorCode::Conflict => tokio::time::sleep(SWEEP_PAUSE).await,
                Err(error) => return tracing::warn!(%error, "old checkpoints are not cleaned up yet"),
                Ok(_) => return,
            }
        }
    }
}
