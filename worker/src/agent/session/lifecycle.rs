//! The session's rules for starting, cancelling and forgetting deployments.
//!
//! A *deployment* is one run of a *region*, an independently deployed part of a job. Its *incarnation* grows with each
//! restart, and its *agent* controls its tasks. It goes through the stages Queued, Starting, Running, Stopping and
//! Gone, and is forgotten once it is cancelled and its tasks have exited. All I/O is left to the caller, as `actions`.

use super::deployment::{DeploymentStage, TrackedDeployment};
use super::{Action, CoordinatorSession, QueuedReport, TASK_EXIT_TIMEOUT_MS};
use crate::agent::NO_OPERATOR;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::{DeploymentId, Incarnation, JobId};
use ef_proto::rpc::{self, AgentCommand, DeployRequest};

impl CoordinatorSession {
    pub(super) fn handle_deploy_request(
        &mut self,
        id: DeploymentId,
        request: Box<DeployRequest>,
        now_ms: u64,
        actions: &mut Vec<Action>,
    ) {
        if self.deployments.contains_key(&id) {
            return; // ignore a duplicate command
        }

        let known_runs = self.list_deployments_of_same_region(&id);
        if let Some(newest) = known_runs.last().filter(|newest| newest.incarnation > id.incarnation) {
            let message = format!("the request to start the job run {id} is ignored: the newer run {newest} exists");
            return actions.push(Action::Warn { job: Some(id.job), message });
        }

        for older_run in known_runs {
            self.cancel_deployment(AgentCommand::Cancel, &older_run, now_ms, actions);
        }

        self.deployments.insert(id.clone(), TrackedDeployment::new_queued(request));
        self.start_queued_deployments_if_ready(&id.job, now_ms, actions);
    }

    /// The runs that this worker knows of the same part (region) of the same job as `id`, the newest last.
    pub(super) fn list_deployments_of_same_region(&self, id: &DeploymentId) -> Vec<DeploymentId> {
        let first = DeploymentId { incarnation: Incarnation(0), ..id.clone() };
        let last = DeploymentId { incarnation: Incarnation(u64::MAX), ..id.clone() };
        self.deployments.range(first..=last).map(|(id, _)| id.clone()).collect()
    }

    /// Starts a job's queued tasks, unless cancelled tasks of the same job are still within their time to stop. This
    /// check covers all parts (regions) of the job, because changing its SQL may move an operator from one to another.
    fn start_queued_deployments_if_ready(&mut self, job: &JobId, now_ms: u64, actions: &mut Vec<Action>) {
        let has_stopping_tasks = self.deployments.iter().any(|(id, tracked)| {
            id.job == *job && tracked.exit_deadline_ms().is_some_and(|deadline_ms| deadline_ms > now_ms)
        });
        if has_stopping_tasks {
            return;
        }

        for (id, tracked) in &mut self.deployments {
            if id.job == *job
                && let Some(request) = tracked.start_if_queued()
            {
                actions.push(Action::StartAgent { deployment: id.clone(), deploy: request });
            }
        }
    }

    pub(super) fn cancel_deployment(
        &mut self,
        command: AgentCommand,
        id: &DeploymentId,
        now_ms: u64,
        actions: &mut Vec<Action>,
    ) {
        let Some(tracked) = self.deployments.get_mut(id) else {
            // The coordinator waits for `Stopped` even if the deployment is unknown here.
            return self.queue_report(QueuedReport::Stopped(id.clone()));
        };

        let was_running = tracked.is_starting_or_running();
        tracked.cancel(now_ms);
        if was_running {
            actions.push(Action::Command { deployment: id.clone(), command });
        } else if !tracked.has_agent() {
            self.remove_stopped_deployment(id, now_ms, actions);
        }
    }

    fn remove_stopped_deployment(&mut self, id: &DeploymentId, now_ms: u64, actions: &mut Vec<Action>) {
        self.deployments.remove(id);
        self.queue_report(QueuedReport::Stopped(id.clone()));
        self.start_queued_deployments_if_ready(&id.job, now_ms, actions);
    }

    pub(super) fn handle_agent_report(
        &mut self,
        id: &DeploymentId,
        report: rpc::DeploymentReport,
        now_ms: u64,
        actions: &mut Vec<Action>,
    ) {
        if report == rpc::DeploymentReport::Stopped {
            return self.handle_tasks_stopped(id, now_ms, actions);
        }

        let Some(tracked) = self.deployments.get_mut(id) else { return };
        let has_just_started = tracked.stage == DeploymentStage::Starting && report == rpc::DeploymentReport::Running;
        if let Some(queued_report) = tracked.record_report(id, report, now_ms) {
            self.queue_report(queued_report);
        }

        if has_just_started && let Some(tracked) = self.deployments.get_mut(id) {
            for command in tracked.take_deferred_commands() {
                actions.push(Action::Command { deployment: id.clone(), command });
            }
        }
    }

    fn handle_tasks_stopped(&mut self, id: &DeploymentId, now_ms: u64, actions: &mut Vec<Action>) {
        let Some(tracked) = self.deployments.get_mut(id) else { return };
        if !tracked.has_agent() {
            return;
        }

        actions.push(Action::DropAgent(id.clone()));
        if tracked.is_cancelled {
            return self.remove_stopped_deployment(id, now_ms, actions);
        }

        // Keep the record, so that a failure is resent until the coordinator cancels the deployment.
        tracked.stage = DeploymentStage::Gone;
        self.queue_report(QueuedReport::Stopped(id.clone()));
        self.start_queued_deployments_if_ready(&id.job, now_ms, actions);
    }

    pub(super) fn handle_lost_agent(&mut self, id: &DeploymentId, now_ms: u64, actions: &mut Vec<Action>) {
        let error =
            Error::new(ErrorCode::Internal, format!("the controller of the tasks of {id} has ended unexpectedly"));
        self.fail_deployment(id, error, now_ms);
        self.handle_tasks_stopped(id, now_ms, actions);
    }

    fn fail_deployment(&mut self, id: &DeploymentId, error: Error, now_ms: u64) {
        let Some(tracked) = self.deployments.get_mut(id) else { return };
        let failed = rpc::DeploymentReport::Failed { operator: NO_OPERATOR, error };
        if let Some(queued_report) = tracked.record_report(id, failed, now_ms) {
            self.queue_report(queued_report);
        }
    }

    /// Reports all deployments as failed, so that the coordinator restarts them, and cancels their tasks.
    pub(super) fn shut_down(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        self.is_shut_down = true;
        self.drain_deadline_ms = None;
        self.message_awaiting_term = None;

        let ids: Vec<DeploymentId> = self.deployments.keys().cloned().collect();
        for id in ids {
            let tracked = &self.deployments[&id];
            let was_running = tracked.is_starting_or_running();
            let error = format!("worker {} is shutting down", self.identity.worker);
            self.fail_deployment(&id, Error::new(ErrorCode::Unavailable, error), now_ms);
            if was_running {
                actions.push(Action::Command { deployment: id, command: AgentCommand::Cancel });
            } else if !self.deployments[&id].has_agent() {
                self.queue_report(QueuedReport::Stopped(id));
            }
        }
    }

    /// Warns of cancelled tasks that have not exited in time, and starts the deployments that were waiting for them.
    pub(super) fn handle_overdue_task_exits(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        let mut overdue = Vec::new();
        for (id, tracked) in &mut self.deployments {
            if tracked.exit_deadline_ms().is_some_and(|deadline_ms| deadline_ms <= now_ms) {
                // This also clears the deadline.
                tracked.is_exit_overdue = true;
                let message =
                    format!("tasks of {id} have not stopped {TASK_EXIT_TIMEOUT_MS} ms after they were cancelled");
                actions.push(Action::Warn { job: Some(id.job.clone()), message });
                overdue.push(id.clone());
            }
        }

        for id in overdue {
            self.start_queued_deployments_if_ready(&id.job, now_ms, actions);
        }
    }
}
