//! Steps a job's checkpoint state machine, executes its actions in order, and handles what a checkpoint's outcome means
//! for the job's savepoints, pending change and model switch.
//!
//! An epoch is a checkpoint's id. A pending change (a rescale, a move or new SQL) redeploys the job from a checkpoint.
//! A model switch puts new ML model versions into use at a checkpoint's barrier.

use super::JobController;
use super::recovery::FailureOrigin;
use crate::checkpoint_machine::{Action, CheckpointCause, Event};
use crate::failure::JobFailure;
use crate::insight::traces::TraceStep;
use crate::leader::core::job::JobExecution;
use crate::leader::core::job::plans::replace_operator_ids_with_names;
use crate::meta::MetaCommand;
use ef_proto::error::{Error, ErrorCode, ErrorKind};
use ef_proto::ids::Epoch;
use ef_proto::rpc::AgentCommand;

impl JobController<'_> {
    pub fn request_checkpoint(&mut self) {
        self.step_checkpoint_machine(Event::Request);
    }

    /// Requests a checkpoint for a new savepoint, which will be a copy of it.
    pub fn request_checkpoint_for_savepoint(&mut self, savepoint_id: &str) {
        if let Some(stopping) = &self.context.job.stopping
            && stopping.savepoint.as_deref() == Some(savepoint_id)
        {
            return; // this savepoint is copied from the stopping job's last checkpoint
        }

        self.execution.checkpoints.queue_savepoint(savepoint_id.to_string());
        self.request_checkpoint();
    }

    pub fn request_checkpoint_before_exit(&mut self) {
        self.execution.checkpoints.suspend_after_next_checkpoint();
        self.request_checkpoint();
    }

    pub fn step_checkpoint_machine(&mut self, event: Event) {
        if self.execution.is_over() {
            return;
        }

        let is_end_deferred = self.must_defer_end_for_sites();
        self.execution.checkpoints.set_end_deferred(is_end_deferred);

        for action in self.execution.checkpoints.step(event, self.context.job, self.context.now) {
            self.execute_checkpoint_action(action);
        }
        self.restart_if_model_switch_interrupted();
    }

    fn execute_checkpoint_action(&mut self, action: Action) {
        match action {
            Action::Trigger { epoch, cause } => self.trigger_checkpoint(epoch, cause),
            Action::PutManifest(mut parts) => {
                self.trace_checkpoint_step(parts.epoch, TraceStep::Tasks);
                let losses = self.collect_checkpoint_losses(&mut parts);
                self.execution.checkpoints.write_manifest(parts, losses, &self.execution.plan, &mut self.context);
            }
            Action::Complete(epoch) => self.broadcast_to_workers(&AgentCommand::Complete { epoch }),
            Action::Abort { epoch, reason } => {
                self.abort_checkpoint(epoch, &replace_operator_ids_with_names(reason, &self.execution.plan));
            }
            Action::FailJob { reason } => {
                self.restart_after_checkpoint_failures(replace_operator_ids_with_names(reason, &self.execution.plan));
            }
            Action::Retire(epochs) => self.execution.checkpoints.retire_checkpoints(epochs, &mut self.context),
            // All sinks have committed the rows of all checkpoints up to this one.
            Action::Published(epoch) => {
                self.trace_checkpoint_step(epoch, TraceStep::Commit);
                self.execution.checkpoints.update_suspension_after_commit(epoch);
                self.execution.change.redeploy_if_sinks_committed(epoch, &mut self.context);
            }
            Action::Final(epoch) => self.finish_after_final_checkpoint(epoch),
            Action::Ignore(event) => self.resend_abort_after_late_ack(&event),
        }
    }

    fn trigger_checkpoint(&mut self, epoch: Epoch, cause: CheckpointCause) {
        let JobExecution { checkpoints, diagnostics, prefetch, change, .. } = self.execution;
        checkpoints.begin_checkpoint(epoch, cause, &mut self.context);
        diagnostics.update_traces(|traces| traces.start_checkpoint_trace(epoch, self.context.now));

        // A pending change starts from this checkpoint, unless it is the job's final one, after which nothing is
        // redeployed.
        let is_change_ready = self.context.job.pending.is_some() && !prefetch.is_in_progress();
        if is_change_ready && !change.has_started() && cause != CheckpointCause::Terminal {
            change.mark_waiting_for_checkpoint(epoch);
        }

        self.send_trigger_if_epoch_reserved();
    }

    pub fn send_trigger_if_epoch_reserved(&mut self) {
        let JobExecution { checkpoints, models, regions, .. } = self.execution;
        if models.is_interrupted() {
            return; // a switch to new model versions has failed halfway, so the job's tasks are about to restart
        }

        let job = self.context.job;
        let trigger = checkpoints.take_trigger_if_epoch_reserved(job.reserved, |cause| {
            models.choose_versions_for_barrier(cause, job, regions)
        });
        if let Some(trigger) = trigger {
            self.broadcast_to_workers(&trigger);
        }
    }

    /// Proposes the completion of a checkpoint whose manifest is in the store.
    pub fn handle_manifest_stored(&mut self, epoch: Epoch) {
        // The store works again, so a later checkpoint timeout must not be blamed on its last error.
        self.execution.checkpoints.set_last_error_kind(None);
        if self.execution.is_over() {
            return;
        }

        let Some(record) = self.execution.checkpoints.mark_manifest_stored(epoch, self.context.now) else { return };
        self.trace_checkpoint_step(epoch, TraceStep::Manifest);

        // This must precede completing the checkpoint, after which the job cannot roll back and the loss is final.
        if self.context.can_roll_back_revision() {
            self.report_state_dropped_by_plan(&self.execution.plan.clone());
        }
        self.execution.checkpoints.propose_completion(record, &mut self.context);
    }

    pub fn handle_manifest_write_failure(&mut self, epoch: Epoch, error: Error) {
        let reason = error.message;
        // Manifests are never overwritten, so a conflict means that another writer has used this job's directory.
        if error.code == ErrorCode::Conflict {
            let message = format!("cannot write the manifest of checkpoint {epoch}: {reason}");
            return self.fail_job(JobFailure::new(ErrorKind::StateStore, message));
        }

        self.execution.checkpoints.set_last_error_kind(error.kind);
        self.step_checkpoint_machine(Event::ManifestFailed { epoch, reason });
    }

    /// Called once the replicated log has recorded a checkpoint. Returns false if the job no longer waits for it;
    /// otherwise [`Self::notify_checkpoint_complete`] must follow.
    pub fn mark_checkpoint_complete(&mut self, epoch: Epoch) -> bool {
        if self.execution.is_over() || !self.execution.checkpoints.complete_checkpoint(epoch, &mut self.context) {
            return false;
        }

        self.trace_checkpoint_step(epoch, TraceStep::Record);
        self.update_losses();
        true
    }

    /// Lets the sinks commit. A change that starts from this checkpoint either proceeds now or first waits for them.
    pub fn notify_checkpoint_complete(&mut self, epoch: Epoch, starts_change: bool) {
        if starts_change {
            self.pause_checkpoints_until_redeployed();
        }

        // Read this first: the next step may itself propose the redeployment, which must not happen twice.
        let redeploys_now = starts_change && self.execution.change.is_redeploying();
        self.step_checkpoint_machine(Event::ManifestPut { epoch });
        if redeploys_now {
            self.execution.change.propose_redeployment(epoch, &mut self.context);
        }

        self.advance_model_switch();
    }

    /// The state machine triggers no checkpoint during a restart, even one that names no subtask.
    fn pause_checkpoints_until_redeployed(&mut self) {
        let reason = "a part of the job is about to be redeployed".to_string();
        self.step_checkpoint_machine(Event::Restarting { subtasks: Vec::new(), reason });
    }

    fn abort_checkpoint(&mut self, epoch: Epoch, reason: &str) {
        self.broadcast_to_workers(&AgentCommand::Abort { epoch });

        let now = self.context.now;
        let JobExecution { checkpoints, models, diagnostics, change, regions, .. } = self.execution;
        let was_switching_models = checkpoints.is_switching_models(self.context.job);
        let Some(aborted) = checkpoints.abort_checkpoint(epoch, reason, now) else { return };
        diagnostics.update_traces(|traces| traces.fail_checkpoint_trace(epoch, reason, now));
        if was_switching_models {
            models.set_interrupted(true);
        }

        let was_for_change = change.is_waiting_for_checkpoint(epoch);
        if was_for_change {
            change.reset_phase();
        }

        if regions.are_all_running() {
            let reason = format!("checkpoint {epoch} has failed: {reason}");
            self.fail_savepoints(aborted.savepoints, &reason);
            if was_for_change {
                self.abandon_change(reason);
            }
        } else if was_for_change || !aborted.savepoints.is_empty() {
            // Failover regions are restarting, so the savepoints and the change wait for the next checkpoint.
            self.requeue_savepoints_and_request_checkpoint(aborted.savepoints);
        }
    }

    fn fail_savepoints(&mut self, savepoint_ids: Vec<String>, reason: &str) {
        let at_ms = self.context.now;
        for id in savepoint_ids {
            self.context.propose(MetaCommand::SavepointFailed { id, at_ms, reason: reason.to_owned() });
        }
    }

    fn requeue_savepoints_and_request_checkpoint(&mut self, savepoint_ids: Vec<String>) {
        for id in savepoint_ids {
            self.execution.checkpoints.queue_savepoint(id);
        }
        self.request_checkpoint();
    }

    /// Sends Abort again when a task acknowledges a checkpoint that was already aborted.
    fn resend_abort_after_late_ack(&mut self, ignored_event: &Event) {
        let Event::Acked { epoch, .. } = *ignored_event else { return };
        let is_in_flight = self.execution.checkpoints.machine().in_flight() == Some(epoch);
        if !is_in_flight && epoch > self.context.last_completed_epoch().unwrap_or_default() {
            self.broadcast_to_workers(&AgentCommand::Abort { epoch });
        }
    }

    /// Restarts the whole job after too many consecutive checkpoint failures, and resets the failure count.
    fn restart_after_checkpoint_failures(&mut self, cause: String) {
        let checkpoints = &mut self.execution.checkpoints;
        let failure = JobFailure::new(checkpoints.last_error_kind(), cause);

        checkpoints.reset_state_machine(self.context.job, &self.execution.plan);
        if checkpoints.has_queued_savepoints() || self.context.job.pending.is_some() {
            self.request_checkpoint(); // the reset has dropped the pending requests
        }

        self.recover_failed_regions(&self.execution.list_all_regions(), failure, FailureOrigin::Job);
    }

    #[inline]
    fn trace_checkpoint_step(&mut self, epoch: Epoch, step: TraceStep) {
        self.execution.diagnostics.update_traces(|traces| traces.record_checkpoint_step(epoch, step, self.context.now));
    }
}
