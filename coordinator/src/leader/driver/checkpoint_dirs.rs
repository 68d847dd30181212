//! Finds each job's checkpoint directory, notices when it has moved, and cleans it when a single-job process exits.
//!
//! A state root is the directory or URL under which jobs keep their checkpoints. Each job records its own, which may
//! differ from the coordinator's current `--state-dir` flag.

use super::LeaderLoop;
use crate::leader::stores::CheckpointLocation;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::JobId;
use std::time::Duration;

/// Polling interval while waiting for an earlier garbage collection of checkpoint files to finish.
const COLLECTION_RETRY_DELAY: Duration = Duration::from_millis(20);

impl LeaderLoop {
    /// The location of a job's checkpoints, with the options to open it.
    pub(super) fn checkpoint_location(&self, job: &JobId) -> Result<CheckpointLocation, Error> {
        let record = self
            .core
            .meta()
            .jobs
            .get(job)
            .ok_or_else(|| Error::new(ErrorCode::NotFound, format!("there is no job `{job}`")))?;

        let state_root = self.moved_state_roots.get(job).unwrap_or(&record.state_root);
        match self.core.find_decoded_plan(record) {
            Some(plan) => CheckpointLocation::from_decoded_plan(state_root, plan),
            None => CheckpointLocation::from_state_root(state_root, &record.plan),
        }
    }

    /// Detects jobs whose checkpoints are now in `--state-dir`, because they were moved or the whole
    /// data directory was copied. All other jobs keep their old checkpoint location.
    pub(super) fn detect_moved_checkpoints(&mut self) {
        self.moved_state_roots.clear();
        // The coordinators share one state root. A different `--state-dir` on one of them must not move jobs.
        if self.core.meta().group.members.len() > 1 {
            return;
        }

        let configured_root = &self.options.config.state;
        for job in self.core.meta().jobs.values().filter(|job| job.state_root != *configured_root) {
            let Some(latest_checkpoint) = job.latest_checkpoint() else { continue };
            let Ok(recorded) = CheckpointLocation::from_state_root(&job.state_root, &job.plan) else { continue };
            let Ok(configured) = CheckpointLocation::from_state_root(configured_root, &job.plan) else { continue };

            if recorded.should_move_to(&configured, &job.id, latest_checkpoint.epoch) {
                self.moved_state_roots.insert(job.id.clone(), configured_root.clone());
            } else if recorded.may_hold_job(&job.id) {
                tracing::info!(
                    job = %job.id,
                    state = %job.state_root,
                    "the job keeps its checkpoints in their existing directory"
                );
            }
        }
    }

    pub(super) async fn collect_garbage_at_exit(&self, job: &JobId) {
        let retained_epochs = self.core.retained_checkpoints(job);
        let Some(&last_completed) = retained_epochs.last() else { return };

        while let Ok(location) = self.checkpoint_location(job) {
            self.stores.require_listing(job);
            match self.stores.collect_garbage(job, location, &retained_epochs, Some(last_completed)).await {
                // An earlier garbage collection is still running. Wait and retry, because it does not cover the job's
                // last checkpoints.
                Err(error) if error.code == ErrorCode::Conflict => tokio::time::sleep(COLLECTION_RETRY_DELAY).await,
                Err(error) => return tracing::warn!(%error, "old checkpoints are not cleaned up yet"),
                Ok(_) => return,
            }
        }
    }
}
