//! Requests that create and dispose of savepoints, and that read the contents of a savepoint or checkpoint.

use super::RequestHandler;
use crate::consent::{self, Consent};
use crate::leader::core::effects::{DescribeTarget, LeaderEffect};
use crate::leader::core::savepoints::build_savepoint_path;
use crate::leader::core::sites::SiteSelection;
use crate::leader::core::views::savepoint_to_wire;
use crate::leader::mailbox::LeaderResponse;
use crate::meta::{JobState, MetaCommand, SavepointState};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::control::{
    CheckpointRequest, CreateSavepointRequest, DisposeSavepointRequest, Savepoint, SavepointRequest,
};

impl RequestHandler<'_> {
    pub fn create_savepoint(&mut self, request: CreateSavepointRequest) -> Result<(), Error> {
        let job = self.view.find_job_in_state(&request.job, &[JobState::Running], "take a savepoint of")?;
        self.view.check_job_has_local_operators(job, "take a savepoint of")?;

        let id = self.generate_random_id();
        let path = build_savepoint_path(job, &request.directory, &id);
        let response = LeaderResponse::Savepoint(Savepoint {
            id: if request.dry_run { String::new() } else { id.clone() },
            job: job.id.0.clone(),
            job_name: job.name.clone(),
            state: SavepointState::InProgress.name().into(),
            path: path.clone(),
            created_at_ms: self.now,
            ..Savepoint::default()
        });

        let command = MetaCommand::CreateSavepoint { id, job: job.id.clone(), path, at_ms: self.now };
        self.propose_unless_dry_run(command, response, request.dry_run);
        Ok(())
    }

    /// Starts deleting a savepoint's files. A savepoint that this cluster has no record of can be given by its path.
    pub fn dispose_savepoint(&mut self, request: DisposeSavepointRequest) -> Result<(), Error> {
        let record = match self.view.find_savepoint(&request.savepoint) {
            Ok(record) if record.state == SavepointState::InProgress => {
                return Err(Error::new(ErrorCode::Conflict, format!("savepoint `{}` is still being taken", record.id)));
            }
            Ok(record) => Some(record),
            Err(_) if self.view.may_caller_use_unknown_path(&request.savepoint) => None,
            Err(error) => return Err(error),
        };
        // Sites may keep unsent rows for a job that would start from this savepoint.
        if let Some(record) = record.filter(|record| record.state == SavepointState::Completed)
            && let Some(job) = self.view.meta.jobs.get(&record.job).filter(|job| job.is_held_for(&record.id))
        {
            let losses = self.view.sites.list_losses_of_deleting_parts(job);
            let losses = Consent::new(&record.id, &request.accept_losses).list_losses(&losses);
            consent::check_losses_accepted(&losses, &[], ErrorCode::Conflict)?;
        }
        if request.dry_run {
            self.reply(LeaderResponse::Savepoint(record.map(savepoint_to_wire).unwrap_or_default()));
            return Ok(());
        }

        // The id is empty for a savepoint that is known only by its path.
        let savepoint_id = record.map(|record| record.id.clone()).unwrap_or_default();
        let path = record.map_or(request.savepoint, |record| record.path.clone());
        let deletion = LeaderEffect::DeleteSavepoint { id: self.request_id, savepoint: savepoint_id.clone(), path };

        // A single coordinator deletes first: on a full disk, its log could not take the record.
        if self.view.meta.group.is_replicated() && !savepoint_id.is_empty() {
            // Record first: this process may be deposed at any moment, and its successor must not offer the savepoint.
            self.outbox.propose_then_emit(MetaCommand::SavepointDisposing { id: savepoint_id }, deletion);
        } else {
            self.outbox.push(deletion);
        }
        Ok(())
    }

    /// Called once a savepoint's files are deleted.
    pub fn record_savepoint_disposed(&mut self, savepoint_id: String) {
        let Some(record) = self.view.meta.savepoints.get(&savepoint_id) else {
            return self.reply(LeaderResponse::Savepoint(Savepoint::default()));
        };

        // Sites may have kept unsent rows for a job that would start from this savepoint.
        if let Some(job) = self.view.meta.jobs.get(&record.job).filter(|job| job.is_held_for(&savepoint_id)) {
            self.report_rows_lost_at_sites(&job.id, self.view.sites.describe_unsent_rows(job, SiteSelection::All));
        }

        let disposed = Savepoint { state: SavepointState::Disposed.name().into(), ..savepoint_to_wire(record) };
        let command = MetaCommand::SavepointDisposed { id: savepoint_id, at_ms: self.now };
        self.propose_then_reply(command, LeaderResponse::Savepoint(disposed));
    }

    pub fn describe_savepoint(&mut self, request: SavepointRequest) -> Result<(), Error> {
        let path = self.view.resolve_savepoint_path(&request.savepoint)?;
        let target = DescribeTarget::Savepoint(request, path);
        self.outbox.push(LeaderEffect::Describe { id: self.request_id, target });
        Ok(())
    }

    pub fn describe_checkpoint(&mut self, request: CheckpointRequest) -> Result<(), Error> {
        let job = self.view.find_job(&request.job)?;
        if !job.checkpoints.iter().any(|checkpoint| checkpoint.epoch.0 == request.epoch) {
            let retained: Vec<String> = job.checkpoints.iter().map(|checkpoint| checkpoint.epoch.to_string()).collect();
            let message = format!(
                "checkpoint {} of job `{}` is not retained; the retained checkpoints are: {}",
                request.epoch,
                job.id,
                if retained.is_empty() { "none".into() } else { retained.join(", ") }
            );
            return Err(Error::new(ErrorCode::NotFound, message));
        }

        let target = DescribeTarget::Checkpoint(request, job.id.clone());
        self.outbox.push(LeaderEffect::Describe { id: self.request_id, target });
        Ok(())
    }
}
