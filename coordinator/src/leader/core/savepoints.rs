//! Savepoints: a checkpoint is taken and retained until it has been copied to the user's directory. The copy is
//! independent of the job.

use super::effects::LeaderEffect;
use super::outbox::Outbox;
use crate::meta::{ClusterMetadata, JobRecord, MetaCommand, SavepointState};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::JobId;
use ef_proto::plan::Plan;
use std::collections::BTreeMap;

/// If the store is unavailable, copying a stopped job's last checkpoint to its savepoint is retried for this long,
/// because the job cannot take another savepoint.
const COPY_TIMEOUT_MS: u64 = 60_000;
const COPY_RETRY_DELAY_MS: u64 = 1_000;

/// Records the outcome of copying checkpoints to savepoints, and retries the copies that must not fail.
#[derive(Default)]
pub struct SavepointCopier {
    /// By savepoint id.
    retries: BTreeMap<String, CopyRetry>,
}

struct CopyRetry {
    first_failure_ms: u64,
    /// None while a copy is in progress.
    retry_at_ms: Option<u64>,
    last_error: String,
}

impl SavepointCopier {
    pub fn retry_failed_copies(&mut self, meta: &ClusterMetadata, outbox: &mut Outbox, now: u64) {
        for (id, retry) in &mut self.retries {
            if retry.retry_at_ms.is_some_and(|retry_at_ms| retry_at_ms <= now) {
                retry.retry_at_ms = None;
                start_savepoint_copy(id, meta, outbox);
            }
        }
    }

    /// Completes or fails the savepoint, or schedules a retry.
    pub fn handle_copy_result(
        &mut self,
        savepoint_id: &str,
        copied_bytes: Result<u64, Error>,
        meta: &ClusterMetadata,
        outbox: &mut Outbox,
        now: u64,
    ) {
        let id = savepoint_id.to_string();
        let first_failure_ms = self.retries.remove(&id).map_or(now, |retry| retry.first_failure_ms);
        let error = match copied_bytes {
            Ok(bytes) => {
                outbox.propose(MetaCommand::SavepointDone { id, at_ms: now, bytes });
                return;
            }
            Err(error) => error,
        };

        let stopped_job = meta
            .savepoints
            .get(&id)
            .and_then(|savepoint| meta.jobs.get(&savepoint.job))
            .filter(|job| job.stopping.is_some() || job.state.has_ended());
        let is_retriable = error.code == ErrorCode::Unavailable && now < first_failure_ms + COPY_TIMEOUT_MS;
        if stopped_job.is_some() && is_retriable {
            let retry_at_ms = Some(now + COPY_RETRY_DELAY_MS);
            self.retries.insert(id, CopyRetry { first_failure_ms, retry_at_ms, last_error: error.message });
            return;
        }

        let reason = match stopped_job {
            Some(job) => format!(
                "{}; a job can start from the last checkpoint, see `efctl get checkpoints {} -o wide`",
                error.message, job.id
            ),
            None => error.message,
        };
        outbox.propose(MetaCommand::SavepointFailed { id, at_ms: now, reason });
    }

    /// Why the last attempt has failed, while the copy is being retried.
    pub fn last_error(&self, savepoint_id: &str) -> Option<&str> {
        self.retries.get(savepoint_id).map(|retry| retry.last_error.as_str())
    }

    pub fn is_retrying(&self, savepoint_id: &str) -> bool {
        self.retries.contains_key(savepoint_id)
    }
}

/// Starts copying a savepoint's checkpoint, if that is complete.
pub fn start_savepoint_copy(id: &str, meta: &ClusterMetadata, outbox: &mut Outbox) {
    if let Some(savepoint) = meta.savepoints.get(id)
        && savepoint.state == SavepointState::InProgress
        && let Some(epoch) = savepoint.epoch
    {
        outbox.push(LeaderEffect::CopySavepoint {
            savepoint: id.to_string(),
            job: savepoint.job.clone(),
            epoch,
            path: savepoint.path.clone(),
        });
    }
}

/// Fails the savepoints that were still waiting for a checkpoint when their job ended.
pub fn fail_waiting_savepoints(ended_job: &JobId, meta: &ClusterMetadata, outbox: &mut Outbox, now: u64) {
    for savepoint in meta.savepoints.values() {
        if savepoint.job == *ended_job && savepoint.state == SavepointState::InProgress && savepoint.epoch.is_none() {
            fail_savepoint_of_ended_job(&savepoint.id, outbox, now);
        }
    }
}

pub fn fail_savepoint_of_ended_job(id: &str, outbox: &mut Outbox, now: u64) {
    outbox.propose(MetaCommand::SavepointFailed { id: id.to_string(), at_ms: now, reason: "the job has ended".into() });
}

/// The path of a new savepoint: in the given directory, or else in the job's savepoint directory or the cluster's.
pub fn build_savepoint_path(job: &JobRecord, directory: &str, id: &str) -> String {
    let directory = if directory.is_empty() { default_savepoint_directory(job) } else { directory.to_string() };
    format!("{}/savepoint-{}-{id}", directory.trim_end_matches('/'), job.id)
}

fn default_savepoint_directory(job: &JobRecord) -> String {
    if let Ok(plan) = Plan::decode(&job.plan)
        && let Some(configured) = plan.config.get("execution.checkpointing.savepoint-dir")
    {
        return configured.clone();
    }
    format!("{}/savepoints", job.state_root.trim_end_matches('/'))
}
