//! Deploys a job's waiting failover regions: prepares the restore, proposes the placement that the scheduler has
//! chosen, sends each worker its tasks, and marks the job as running.

use super::JobController;
use crate::checkpoint_machine::Event;
use crate::failure::JobFailure;
use crate::leader::core::job::{JobContext, JobExecution};
use crate::leader::core::slots::JobPlacement;
use crate::meta::{DeployedRegion, JobState, MetaCommand};
use ef_proto::error::{Error, ErrorKind};
use ef_proto::ids::WorkerId;
use ef_proto::rpc::AgentCommand;
use std::collections::BTreeMap;

impl JobController<'_> {
    /// Returns whether all waiting regions may start now. If the manifest to restore or the model versions are missing,
    /// asks for them.
    pub fn prepare_for_deployment(&mut self) -> bool {
        let JobExecution { regions, change, checkpoints, .. } = &*self.execution;
        if regions.reserved_slots().is_some() {
            return false; // an earlier placement is not committed yet
        }
        if regions.is_any_in_restart_delay(self.context.now) {
            return false;
        }
        if change.is_redeployment_imminent() {
            return false; // the plan or the placement is about to change
        }
        // A manifest is being written: its checkpoint may complete, and a region must not start from an older one.
        if checkpoints.machine().is_publishing() {
            return false;
        }
        if self.execution.is_over() {
            return false;
        }

        self.execution.checkpoints.restore_point_mut().prepare_restore(&mut self.context)
            && self.ensure_models_assigned()
    }

    /// Reports an error of the state store that keeps the job from restarting.
    pub fn postpone_restore_after_store_error(&mut self, problem: &str, error: &Error) {
        let JobContext { job, now, .. } = self.context;
        self.execution.checkpoints.restore_point_mut().schedule_retry(now);

        let reason = format!("{problem}: {}", error.message);
        if job.reason != reason && job.state != JobState::Stopping {
            let failure = JobFailure::new(error.kind.unwrap_or(ErrorKind::StateStore), reason);
            self.context.propose(MetaCommand::for_job_failure(&job.id, now, JobState::Restarting, failure));
        }
    }

    /// Records in the job's events why it cannot be deployed, once per reason.
    pub fn mark_job_pending(&mut self, reason: String) {
        let job = self.context.job;
        let is_recorded = job.state == JobState::Pending && job.reason == reason;
        if !is_recorded && job.state != JobState::Stopping {
            self.execution.notices.propose_state_if_reason_changed(JobState::Pending, reason, &mut self.context);
        }
    }

    pub fn propose_deployment(&mut self, placement: JobPlacement) {
        let JobPlacement { regions, slots, restore } = placement;
        self.execution.regions.reserve_slots(slots);
        self.context.propose(MetaCommand::Deploy {
            job: self.context.job_id(),
            at_ms: self.context.now,
            regions,
            restore,
        });
    }

    /// Deploys failover regions once the replicated log has committed their placement.
    pub fn deploy_regions(&mut self, placements: &BTreeMap<u32, DeployedRegion>) {
        let execution = &mut *self.execution;
        execution.regions.release_reserved_slots();
        if execution.is_over() {
            return; // the placement was proposed before the job ended
        }

        if execution.change.was_sink_commit_interrupted() {
            execution.change.reset_phase(); // stop waiting: a restarted sink commits its pending rows
        }
        execution.notices.clear_wait_reason();
        execution.prefetch.forget_prefetched_state();
        execution.sharing.clear_preemption();

        // The workers get a deadline, because one may have been lost while the placement was being committed.
        let connect_by_ms = self.context.now + self.context.config.heartbeat_timeout_ms;
        execution.regions.mark_deploying(&self.context.job.id, placements, connect_by_ms);

        for (region, deployed) in placements {
            for worker in deployed.slots.keys() {
                self.send_deploy_command(*region, worker);
            }
        }
    }

    /// Sends a worker its tasks of a failover region. For a disconnected worker, the command counts as sent and lost,
    /// so that the same process gets it when it reconnects.
    pub(super) fn send_deploy_command(&mut self, region: u32, worker_id: &WorkerId) {
        let workers = self.context.workers;
        let Some(worker) = workers.get(worker_id) else { return };
        let Some(request) = self.build_deploy_request(region, worker_id) else { return };

        self.execution.regions.mark_deploy_sent(region, worker_id, worker.hello.boot);
        if let Some(deployment) = self.execution.regions.current_deployment(region) {
            let command = AgentCommand::Deploy(Box::new(request));
            workers.send_command(worker_id, deployment.clone(), command, self.context.outbox);
        }
    }

    /// Once the tasks of all regions run, marks the job as running and resumes its checkpoints.
    pub(super) fn handle_tasks_running(&mut self, region: u32, worker: &WorkerId) {
        let boot_id = self.context.workers.get(worker).map(|worker| worker.hello.boot);
        let has_region_started = self.execution.regions.mark_running_on_worker(region, worker, boot_id);
        if !has_region_started || !self.execution.regions.are_all_running() {
            return;
        }

        if self.context.job.stopping.is_some() {
            self.stop_sources();
        } else if self.context.job.state != JobState::Running {
            self.context.propose_job_state(JobState::Running, String::new());
        }

        // New SQL gets its first checkpoint later, from `request_checkpoint_after_trial`.
        if !self.context.can_roll_back_revision() && !self.execution.change.is_redeployment_imminent() {
            self.step_checkpoint_machine(Event::Running);
        }
    }
}
