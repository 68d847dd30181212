//! The steps in a job's life that reach beyond the job itself: its start, its completed checkpoints and savepoints, new
//! model versions, and its end.
//!
//! A job's record (in `meta`) is replicated; its execution is the leader's in-memory state of it. A sweep deletes the
//! checkpoint files that a job no longer needs.

use crate::failure::JobFailure;
use crate::leader::core::job::{JobEndPhase, JobExecution, ParsedJob};
use crate::leader::core::savepoints::{fail_savepoint_of_ended_job, fail_waiting_savepoints};
use crate::leader::core::{LeaderCore, RequestId};
use crate::leader::mailbox::LeaderResponse;
use crate::meta::{JobRecord, JobState, MetaCommand, StopParameters};
use ef_proto::error::{Error, ErrorKind};
use ef_proto::ids::{Epoch, JobId};
use ef_proto::rpc::AgentCommand;

impl LeaderCore {
    /// Builds a job's in-memory state: after its submission, for a new revision, or under a new leader.
    pub(super) fn create_job_execution(&mut self, job_id: &JobId, now: u64) {
        let Some(job) = self.meta.jobs.get(job_id) else { return };
        let parsed = match ParsedJob::from_record(job) {
            Ok(parsed) => parsed,
            // The plan was valid at submission, so a newer version of EdgeFlow must have written it.
            Err(error) => {
                let failure = JobFailure::new(ErrorKind::Other, format!("the job's plan cannot be read: {error}"));
                self.outbox.propose(MetaCommand::for_job_failure(job_id, now, JobState::Failed, failure));
                return;
            }
        };

        let previous = self.executions.remove(job_id);
        self.executions.insert(job_id, JobExecution::new(job, parsed, previous, &self.meta, &self.config, now));

        if let Some(mut controller) = self.job_controller(job_id, now) {
            controller.update_state_of_site_only_job();
        }
        self.begin_pending_change(job_id, now);
        self.model_watcher.notify_if_job_uses_models(job_id, &self.meta, &self.executions, &mut self.outbox);
    }

    /// Handles a checkpoint whose completion the replicated log has committed. Sinks may now commit their output.
    pub(super) fn handle_checkpoint_recorded(&mut self, job_id: &JobId, epoch: Epoch, now: u64) {
        let Some(mut controller) = self.job_controller(job_id, now) else { return };
        if !controller.mark_checkpoint_complete(epoch) {
            return;
        }

        let is_awaited_by_change = controller.execution().change.is_waiting_for_checkpoint(epoch);
        let starts_change = is_awaited_by_change && self.try_start_change_from_checkpoint(job_id, epoch, now);

        if let Some(mut controller) = self.job_controller(job_id, now) {
            controller.notify_checkpoint_complete(epoch, starts_change);
        }
        self.model_watcher.notify_if_job_uses_models(job_id, &self.meta, &self.executions, &mut self.outbox);
    }

    pub(super) fn start_savepoint(&mut self, savepoint_id: &str, job_id: &JobId, now: u64) {
        if self.meta.jobs.get(job_id).is_none_or(|job| job.state.has_ended()) {
            fail_savepoint_of_ended_job(savepoint_id, &mut self.outbox, now);
        } else if let Some(mut controller) = self.job_controller(job_id, now) {
            controller.request_checkpoint_for_savepoint(savepoint_id);
        }
    }

    pub(super) fn handle_savepoint_copied(&mut self, savepoint_id: &str, copied_bytes: Result<u64, Error>, now: u64) {
        self.savepoint_copier.handle_copy_result(savepoint_id, copied_bytes, &self.meta, &mut self.outbox, now);

        // The copied checkpoint may now be deleted if it is no longer retained.
        if !self.savepoint_copier.is_retrying(savepoint_id)
            && let Some(savepoint) = self.meta.savepoints.get(savepoint_id)
            && let Some(execution) = self.executions.get_mut(&savepoint.job)
        {
            execution.sweep.request_sweep();
        }
    }

    /// Called when a job's desired or assigned ML model versions have changed. The job may have waited for them.
    pub(super) fn handle_model_versions_changed(&mut self, job_id: &JobId, now: u64) {
        self.schedule_waiting_jobs(now);
        if let Some(mut controller) = self.job_controller(job_id, now) {
            controller.advance_model_switch();
        }
        self.model_watcher.notify_of_change(&self.meta, &self.executions, &mut self.outbox);
    }

    /// Ends a job without a new checkpoint. Unlike after a cancellation, workers and sites keep their data for a
    /// successor.
    pub(super) fn suspend_job_at_last_checkpoint(
        &mut self,
        request_id: RequestId,
        job_id: &JobId,
        response: LeaderResponse,
        now: u64,
    ) {
        // The empty savepoint id marks the job as resumable, although no savepoint is written.
        let stopping =
            StopParameters { drain: false, savepoint: Some(String::new()), waits: false, alone: false, flushes: false };
        let stop = MetaCommand::Stop { job: job_id.clone(), at_ms: now, stopping, path: None };
        self.outbox.propose_then_reply(stop, request_id, response);

        if let Some(mut controller) = self.job_controller(job_id, now) {
            controller.end_job(JobState::Finished, "suspended at its last checkpoint".into());
        }
    }

    /// Cancels a job's tasks once the replicated log has committed the job's final state.
    pub(super) fn clean_up_ended_job(&mut self, job_id: &JobId, now: u64) {
        // Unlike `Cancel`, `End` makes workers delete the data that they store for the job.
        let command = if self.may_ended_job_resume(job_id) { AgentCommand::Cancel } else { AgentCommand::End };
        if let Some(mut controller) = self.job_controller(job_id, now) {
            controller.broadcast_to_workers(&command);
        }
        self.shut_down_execution(job_id, now);

        self.model_watcher.notify_if_job_uses_models(job_id, &self.meta, &self.executions, &mut self.outbox);
        fail_waiting_savepoints(job_id, &self.meta, &mut self.outbox, now);
        self.schedule_waiting_jobs(now); // the freed slots may let other jobs start
        self.executions.retain(|id| self.meta.jobs.contains_key(id));
    }

    fn may_ended_job_resume(&self, job_id: &JobId) -> bool {
        let resumes_at_next_start = self.config.is_single_job_process();

        // A failed job's state is retained for the user who submitted it.
        let has_failed = self.meta.jobs.get(job_id).is_none_or(|job| job.state == JobState::Failed);
        let is_stopped =
            |job: &JobRecord| job.state == JobState::Finished && job.stopping.is_some() && !job.was_drained();
        let was_stopped = self.meta.jobs.get(job_id).is_some_and(is_stopped);
        self.meta.is_saved(job_id) || was_stopped || has_failed || resumes_at_next_start
    }

    /// True for a job that was cancelled without a savepoint, unless this process resumes it at its next start.
    pub(super) fn must_workers_delete_data_of(&self, job: &JobRecord) -> bool {
        job.abandoned && !self.config.is_single_job_process()
    }

    fn shut_down_execution(&mut self, job_id: &JobId, now: u64) {
        let Some(execution) = self.executions.get_mut(job_id) else { return };
        let had_undeployed_regions = execution.regions.is_any_waiting();
        execution.end = JobEndPhase::Decided;
        execution.regions.undeploy_all_permanently();
        execution.sweep.request_delayed_sweep(now); // late uploads may still arrive

        let must_delete_data = self.meta.jobs.get(job_id).is_some_and(|job| self.must_workers_delete_data_of(job));
        if must_delete_data && had_undeployed_regions {
            // Workers without a task of the job may also store files for it. The Welcome message lists such jobs.
            self.send_welcome_to_all_workers();
        }
    }
}
