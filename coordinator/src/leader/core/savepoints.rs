//! Savepoints: a checkpoint is taken and retained until it has been copied to the user's directory. The copy is
//! independent of the job.

use super::{LeaderCore, LeaderEffect, RequestId};
use crate::leader::mailbox::LeaderResponse;
use crate::meta::{JobRecord, JobState, MetaCommand, SavepointRecord, SavepointState};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::JobId;
use ef_proto::plan::Plan;
use ef_proto::wire::generated::control::{CreateSavepointRequest, DisposeSavepointRequest};

type Result<T> = std::result::Result<T, Error>;

/// If the store is unavailable, copying a stopped job's last checkpoint to its savepoint is retried for this long,
/// because the job cannot take another savepoint.
const COPY_PATIENCE_MS: u64 = 60_000;
const COPY_PAUSE_MS: u64 = 1_000;

/// The retry state of a savepoint whose copy from its checkpoint has failed.
pub(super) struct FailedCopy {
    first_ms: u64,
    /// When to retry. None while a copy is in progress.
    retry_ms: Option<u64>,
}

impl LeaderCore {
    /// The path of a new savepoint: under the given directory, or else the job's savepoint directory, or else the cluster's.
    pub(super) fn savepoint_place(&self, job: &JobRecord, directory: &str, id: &str) -> String {
        let configured = || {
            let plan = Plan::decode(&job.plan).ok()?;
            plan.config.get("execution.checkpointing.savepoint-dir").cloned()
        };
        let directory = match directory {
            "" => configured().unwrap_or_else(|| format!("{}/savepoints", job.state_root.trim_end_matches('/'))),
            given => given.to_string(),
        };
        format!("{}/savepoint-{}-{id}", directory.trim_end_matches('/'), job.id)
    }

    pub(super) fn create_savepoint(&mut self, id: RequestId, request: CreateSavepointRequest, now: u64) -> Result<()> {
        let job = self.in_state(&request.job, &[JobState::Running], "take a savepoint of")?.clone();
        self.check_runs_here(&job, "take a savepoint of")?;
        let name = self.new_id();
        let path = self.savepoint_place(&job, &request.directory, &name);

        let shown = ef_proto::wire::generated::control::Savepoint {
            id: if request.dry_run { String::new() } else { name.clone() },
            job: job.id.0.clone(),
            job_name: job.name.clone(),
            state: SavepointState::InProgress.name().into(),
            path: path.clone(),
            created_at_ms: now,
            ..Default::default()
        };

        if request.dry_run {
            self.reply(id, Ok(LeaderResponse::Savepoint(shown)));
            return Ok(());
        }

        let command = MetaCommand::CreateSavepoint { id: name, job: job.id, path, at_ms: now };
        self.propose_and_reply(command, id, LeaderResponse::Savepoint(shown));
        Ok(())
    }

    pub(super) fn savepoint(&self, named: &str) -> Result<&SavepointRecord> {
        let by_path =
            |savepoint: &&SavepointRecord| savepoint.path.trim_end_matches('/') == named.trim_end_matches('/');
        let found = self.meta.savepoints.get(named).or_else(|| self.meta.savepoints.values().find(by_path));
        let found = found.filter(|savepoint| self.caller.sees(&savepoint.job_name));
        found.ok_or_else(|| Error::new(ErrorCode::NotFound, format!("there is no savepoint `{named}`")))
    }

    /// Resolves a known savepoint to its path. An unknown path is returned unchanged.
    pub(super) fn savepoint_path(&self, named: &str) -> Result<String> {
        match self.savepoint(named) {
            Ok(savepoint) if savepoint.is_being_disposed => {
                Err(Error::new(ErrorCode::Conflict, format!("savepoint `{named}` is being disposed of")))
            }
            Ok(savepoint) if savepoint.state == SavepointState::Completed => Ok(savepoint.path.clone()),
            Ok(savepoint) => {
                let state = savepoint.state.name();
                Err(Error::new(ErrorCode::Conflict, format!("savepoint `{named}` is {state}, and not COMPLETED")))
            }
            // A savepoint at an unknown path may belong to any job, so the caller needs access to all jobs.
            Err(_) if named.contains('/') && self.caller.jobs.is_empty() => Ok(named.to_string()),
            Err(error) => Err(error),
        }
    }

    pub(super) fn dispose_savepoint(&mut self, id: RequestId, request: DisposeSavepointRequest) -> Result<()> {
        let (name, path, shown) = match self.savepoint(&request.savepoint) {
            Ok(found) if found.state == SavepointState::InProgress => {
                return Err(Error::new(ErrorCode::Conflict, format!("savepoint `{}` is still being taken", found.id)));
            }
            Ok(found) => (found.id.clone(), found.path.clone(), super::view::savepoint(found)),
            Err(_) if request.savepoint.contains('/') && self.caller.jobs.is_empty() => {
                (String::new(), request.savepoint.clone(), Default::default())
            }
            Err(error) => return Err(error),
        };

        if request.dry_run {
            self.reply(id, Ok(LeaderResponse::Savepoint(shown)));
        } else if self.supports(2) && !name.is_empty() {
            // Record first: this process may be deposed at any moment, and its successor must not offer the savepoint.
            let proposal = self.propose(MetaCommand::SavepointDisposing { id: name.clone() });
            self.disposals.insert(proposal, LeaderEffect::Dispose { id, savepoint: name, path });
        } else {
            self.out.push(LeaderEffect::Dispose { id, savepoint: name, path });
        }
        Ok(())
    }

    /// Resumes the savepoints that an earlier leader started.
    pub(super) fn adopt_savepoints(&mut self, now: u64) {
        self.failed_copies.clear();
        let unfinished: Vec<(String, JobId, bool)> = self
            .meta
            .savepoints
            .values()
            .filter(|savepoint| savepoint.state == SavepointState::InProgress)
            .map(|savepoint| (savepoint.id.clone(), savepoint.job.clone(), savepoint.epoch.is_some()))
            .collect();

        for (id, job, has_epoch) in unfinished {
            if has_epoch {
                self.copy_savepoint(&id);
            } else {
                self.savepoint_created(&id, &job, now);
            }
        }
    }

    /// Requests a checkpoint for a new savepoint, which will be a copy of it.
    pub(super) fn savepoint_created(&mut self, id: &str, job: &JobId, now: u64) {
        let Some(meta) = self.meta.jobs.get(job).filter(|job| !job.state.has_ended()) else {
            let reason = "the job has ended".to_string();
            self.propose(MetaCommand::SavepointFailed { id: id.to_string(), at_ms: now, reason });
            return;
        };
        if meta.stopping.as_ref().is_some_and(|stopping| stopping.savepoint.as_deref() == Some(id)) {
            return; // this savepoint is copied from the stopping job's last checkpoint
        }
        if let Some(run) = self.runs.get_mut(job) {
            run.savepoints.push(id.to_string());
        }
        self.request_checkpoint(job, now);
    }

    pub(super) fn copy_savepoint(&mut self, id: &str) {
        let Some(savepoint) = self.meta.savepoints.get(id) else { return };
        let Some(epoch) = savepoint.epoch.filter(|_| savepoint.state == SavepointState::InProgress) else { return };
        let (savepoint, job, path) = (id.to_string(), savepoint.job.clone(), savepoint.path.clone());
        self.out.push(LeaderEffect::Copy { savepoint, job, epoch, path });
    }

    pub(super) fn retry_copies(&mut self, now: u64) {
        let due = self
            .failed_copies
            .iter_mut()
            .filter_map(|(id, failed)| failed.retry_ms.take_if(|retry_ms| *retry_ms <= now).map(|_| id.clone()));
        for id in due.collect::<Vec<_>>() {
            self.copy_savepoint(&id);
        }
    }

    pub(super) fn copied(&mut self, id: String, result: Result<u64>, now: u64) {
        let job = self.meta.savepoints.get(&id).map(|savepoint| savepoint.job.clone());
        let meta = job.as_ref().and_then(|job| self.meta.jobs.get(job));
        let stopped = meta.filter(|meta| meta.stopping.is_some() || meta.state.has_ended()).map(|meta| meta.id.clone());
        let first_ms = self.failed_copies.remove(&id).map_or(now, |failed| failed.first_ms);

        match (result, stopped) {
            (Ok(bytes), _) => self.propose(MetaCommand::SavepointDone { id, at_ms: now, bytes }),
            (Err(error), None) => self.propose(MetaCommand::SavepointFailed { id, at_ms: now, reason: error.message }),
            (Err(error), Some(_)) if error.code == ErrorCode::Unavailable && now < first_ms + COPY_PATIENCE_MS => {
                self.failed_copies.insert(id, FailedCopy { first_ms, retry_ms: Some(now + COPY_PAUSE_MS) });
                return;
            }
            (Err(error), Some(job)) => {
                let kept =
                    format!("a job can start from the last checkpoint, see `efctl get checkpoints {job} -o wide`");
                self.propose(MetaCommand::SavepointFailed {
                    id,
                    at_ms: now,
                    reason: format!("{}; {kept}", error.message),
                })
            }
        };

        // The copied checkpoint may now be deleted if it is no longer retained.
        if let Some(job) = job {
            self.sweep_soon(&job);
        }
    }

    pub(super) fn disposed(&mut self, id: RequestId, savepoint: String, result: Result<()>, now: u64) {
        let Some(found) = self.meta.savepoints.get(&savepoint) else {
            return self.reply(id, result.map(|()| LeaderResponse::Savepoint(Default::default())));
        };

        match result {
            Ok(()) => {
                let mut shown = super::view::savepoint(found);
                shown.state = SavepointState::Disposed.name().into();
                let held = self.meta.jobs.get(&found.job).filter(|job| job.is_held_for(&savepoint));
                if let Some((job, lost)) = held.map(|job| (job.id.clone(), self.unsent(job, false))) {
                    self.note_lost(&job, lost, now);
                }
                let command = MetaCommand::SavepointDisposed { id: savepoint, at_ms: now };
                self.propose_and_reply(command, id, LeaderResponse::Savepoint(shown));
            }
            Err(error) => self.reply(id, Err(error)),
        }
    }

    /// Fails the savepoints that were still waiting for a checkpoint when their job ended.
    pub(super) fn savepoints_of_ended(&mut self, job: &JobId, now: u64) {
        let waiting: Vec<String> = self
            .meta
            .savepoints
            .values()
            .filter(|s| s.job == *job && s.state == SavepointState::InProgress && s.epoch.is_none())
            .map(|s| s.id.clone())
            .collect();
        for id in waiting {
            let reason = "the job has ended".to_string();
            self.propose(MetaCommand::SavepointFailed { id, at_ms: now, reason });
        }
    }
}
