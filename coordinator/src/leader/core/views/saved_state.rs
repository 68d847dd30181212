//! Looks up checkpoints and savepoints, and converts them to their API representation.

use super::ClusterView;
use crate::leader::core::job::checkpoint_history::{CheckpointView, checkpoint_cause_name};
use crate::meta::{CheckpointRecord, JobRecord, SavepointRecord, SavepointState};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::control::{Checkpoint, ListCheckpointsResponse, ListSavepointsResponse, Savepoint};
use std::collections::BTreeMap;

impl<'a> ClusterView<'a> {
    pub fn find_savepoint(&self, id_or_path: &str) -> Result<&'a SavepointRecord, Error> {
        let savepoints = &self.meta.savepoints;
        let path = id_or_path.trim_end_matches('/');

        savepoints
            .get(id_or_path)
            .or_else(|| savepoints.values().find(|savepoint| savepoint.path.trim_end_matches('/') == path))
            .filter(|savepoint| self.caller.sees(&savepoint.job_name))
            .ok_or_else(|| {
                Error::new(
                    ErrorCode::NotFound,
                    format!("there is no savepoint `{id_or_path}`; see `efctl get savepoints`"),
                )
            })
    }

    /// A savepoint at an unknown path may belong to any job, so the caller needs access to all jobs.
    pub fn may_caller_use_unknown_path(&self, id_or_path: &str) -> bool {
        id_or_path.contains('/') && self.may_caller_see_all_jobs()
    }

    /// Resolves a known savepoint to its path. An unknown path is returned unchanged.
    pub fn resolve_savepoint_path(&self, id_or_path: &str) -> Result<String, Error> {
        let savepoint = match self.find_savepoint(id_or_path) {
            Ok(savepoint) => savepoint,
            Err(_) if self.may_caller_use_unknown_path(id_or_path) => return Ok(id_or_path.to_string()),
            Err(error) => return Err(error),
        };

        if savepoint.is_being_disposed {
            return Err(Error::new(ErrorCode::Conflict, format!("savepoint `{id_or_path}` is being disposed of")));
        }
        if savepoint.state != SavepointState::Completed {
            let message = format!("savepoint `{id_or_path}` is {}, and not COMPLETED", savepoint.state.name());
            return Err(Error::new(ErrorCode::Conflict, message));
        }
        Ok(savepoint.path.clone())
    }

    /// The job that the savepoint or checkpoint at `path` belongs to, if it is still known.
    pub fn find_owner_of_saved_state(&self, savepoint_name: &str, path: &str) -> Option<&'a JobRecord> {
        if let Ok(savepoint) = self.find_savepoint(savepoint_name) {
            return self.meta.jobs.get(&savepoint.job);
        }

        // The checkpoint's directory identifies its job, even if the checkpoint is no longer retained.
        self.meta
            .jobs
            .values()
            .find(|job| path.starts_with(&format!("{}/jobs/{}/", job.state_root.trim_end_matches('/'), job.id)))
    }

    /// Returns the earlier job whose operators at edge sites a new job takes over by starting from the savepoint or
    /// checkpoint at `path`. That must be the earlier job's last checkpoint.
    pub fn find_predecessor_with_site_state(&self, savepoint_name: &str, path: &str) -> Option<&'a JobRecord> {
        let savepoint = self.find_savepoint(savepoint_name).ok();
        let predecessor = self.meta.jobs.values().find(|job| {
            let Some(last) = job.latest_checkpoint() else { return false };
            savepoint.is_some_and(|savepoint| savepoint.job == job.id && savepoint.epoch == Some(last.epoch))
                || strip_manifest_file_name(&job.checkpoint_path(last.epoch)) == strip_manifest_file_name(path)
        })?;

        // Another job may have taken over those operators in the meantime.
        self.meta.held(&predecessor.part.as_ref()?.job).filter(|owner| owner.id == predecessor.id)
    }

    /// Lists the savepoints of all jobs if `job` is empty.
    pub fn list_savepoints(&self, job: &str) -> Result<ListSavepointsResponse, Error> {
        let selected = if job.is_empty() { None } else { Some(&self.find_job(job)?.id) };
        let savepoints = self
            .meta
            .savepoints
            .values()
            .filter(|savepoint| self.caller.sees(&savepoint.job_name) && selected.is_none_or(|id| savepoint.job == *id))
            .map(|savepoint| self.summarize_savepoint(savepoint))
            .collect();
        Ok(ListSavepointsResponse { savepoints })
    }

    pub fn summarize_savepoint(&self, record: &SavepointRecord) -> Savepoint {
        let mut savepoint = savepoint_to_wire(record);
        if let Some(job) = self.meta.jobs.get(&record.job) {
            self.redact_texts(job, [&mut savepoint.reason]);
        }
        savepoint
    }

    /// A job's retained checkpoints and its other recent ones, oldest first.
    pub fn list_checkpoints(&self, id_or_name: &str) -> Result<ListCheckpointsResponse, Error> {
        let job = self.find_job(id_or_name)?;

        let mut by_epoch = BTreeMap::new();
        if let Some(execution) = self.executions.get(&job.id) {
            for entry in execution.checkpoints.history().iter() {
                by_epoch.insert(entry.epoch, history_entry_to_wire(entry));
            }
        }
        for record in &job.checkpoints {
            by_epoch.insert(record.epoch, retained_checkpoint_to_wire(record, job));
        }
        self.redact_texts(job, by_epoch.values_mut().map(|checkpoint| &mut checkpoint.reason));
        Ok(ListCheckpointsResponse { checkpoints: by_epoch.into_values().collect() })
    }
}

/// Returns a checkpoint's directory, given the path of the directory or of its manifest.
fn strip_manifest_file_name(path: &str) -> &str {
    path.trim_end_matches('/').trim_end_matches("/manifest")
}

pub fn savepoint_to_wire(savepoint: &SavepointRecord) -> Savepoint {
    let state = if savepoint.is_being_disposed { "DISPOSING" } else { savepoint.state.name() };
    Savepoint {
        id: savepoint.id.clone(),
        job: savepoint.job.0.clone(),
        job_name: savepoint.job_name.clone(),
        state: state.into(),
        path: savepoint.path.clone(),
        reason: savepoint.reason.clone(),
        created_at_ms: savepoint.created_at_ms,
        completed_at_ms: savepoint.completed_at_ms,
        bytes: savepoint.bytes,
        epoch: savepoint.epoch.map_or(0, |epoch| epoch.0),
    }
}

fn retained_checkpoint_to_wire(record: &CheckpointRecord, job: &JobRecord) -> Checkpoint {
    Checkpoint {
        epoch: record.epoch.0,
        state: "COMPLETED".into(),
        cause: record.cause.clone(),
        triggered_at_ms: record.triggered_at_ms,
        duration_ms: record.completed_at_ms.saturating_sub(record.triggered_at_ms),
        bytes: record.bytes,
        new_bytes: record.new_bytes,
        retained: true,
        path: job.checkpoint_path(record.epoch),
        reason: String::new(),
    }
}

fn history_entry_to_wire(entry: &CheckpointView) -> Checkpoint {
    let state = match entry.result {
        None => "IN_PROGRESS",
        Some(Ok(())) => "COMPLETED",
        Some(Err(_)) => "FAILED",
    };

    Checkpoint {
        epoch: entry.epoch.0,
        state: state.into(),
        cause: checkpoint_cause_name(entry.cause).into(),
        triggered_at_ms: entry.triggered_at_ms,
        duration_ms: entry.duration_ms,
        bytes: entry.bytes,
        new_bytes: entry.new_bytes,
        retained: false,
        path: String::new(),
        reason: entry.failure_reason().cloned().unwrap_or_default(),
    }
}
