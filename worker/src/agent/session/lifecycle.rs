//! The session's rules for starting, cancelling and forgetting deployments.

use super::deployment::{DeploymentStage, TrackedDeployment};
use super::{Action, CoordinatorSession, LEAVE_MS, QueuedReport};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::{DeploymentId, Incarnation, JobId, OperatorId};
use ef_proto::rpc::{self, AgentCommand, DeployRequest};

impl CoordinatorSession {
    pub(super) fn deploy(&mut self, id: DeploymentId, deploy: Box<DeployRequest>, now_ms: u64, out: &mut Vec<Action>) {
        if self.deployments.contains_key(&id) {
            return; // ignore a duplicate command
        }

        let older = self.region(&id);
        if let Some(newest) = older.last().filter(|newest| newest.incarnation > id.incarnation) {
            let message = format!("the request to start the job run {id} is ignored: the newer run {newest} exists");
            return out.push(Action::Warn { job: Some(id.job), message });
        }

        for old in older {
            self.cancel_by(AgentCommand::Cancel, &old, now_ms, out);
        }

        self.deployments.insert(id.clone(), TrackedDeployment::queued(deploy));
        self.start_if_free(&id.job, now_ms, out);
    }

    /// The runs that this worker knows of the same part (region) of the same job as `id`, the newest last.
    fn region(&self, id: &DeploymentId) -> Vec<DeploymentId> {
        let at = |incarnation| DeploymentId { incarnation: Incarnation(incarnation), ..id.clone() };
        self.deployments.range(at(0)..=at(u64::MAX)).map(|(id, _)| id.clone()).collect()
    }

    /// Starts a job's queued tasks, unless cancelled tasks of the same job are still within their time to stop. This
    /// check covers all parts (regions) of the job, because changing its SQL may move an operator from one to another.
    fn start_if_free(&mut self, job: &JobId, now_ms: u64, out: &mut Vec<Action>) {
        let of_job = |(id, _): &(&DeploymentId, &mut TrackedDeployment)| id.job == *job;
        if self.deployments.iter_mut().filter(of_job).any(|(_, held)| held.late_at().is_some_and(|at| at > now_ms)) {
            return;
        }
        for (id, held) in self.deployments.iter_mut().filter(of_job) {
            if let Some(deploy) = held.start() {
                out.push(Action::StartAgent { deployment: id.clone(), deploy });
            }
        }
    }

    pub(super) fn cancel_by(&mut self, command: AgentCommand, id: &DeploymentId, now_ms: u64, out: &mut Vec<Action>) {
        let Some(held) = self.deployments.get_mut(id) else {
            return self.queue_report(QueuedReport::Stopped(id.clone()));
        };
        let running = matches!(held.stage, DeploymentStage::Starting | DeploymentStage::Running);
        held.cancel(now_ms);
        if running {
            out.push(Action::Command { deployment: id.clone(), command });
        } else if !held.has_agent() {
            self.forget(id, now_ms, out);
        }
    }

    fn forget(&mut self, id: &DeploymentId, now_ms: u64, out: &mut Vec<Action>) {
        self.deployments.remove(id);
        self.queue_report(QueuedReport::Stopped(id.clone()));
        self.start_if_free(&id.job, now_ms, out);
    }

    pub(super) fn agent(
        &mut self,
        id: &DeploymentId,
        event: rpc::DeploymentReport,
        now_ms: u64,
        out: &mut Vec<Action>,
    ) {
        let Some(held) = self.deployments.get_mut(id) else { return };
        if event == rpc::DeploymentReport::Stopped {
            if !held.has_agent() {
                return;
            }
            out.push(Action::DropAgent(id.clone()));
            if held.cancelled {
                return self.forget(id, now_ms, out);
            }
            held.stage = DeploymentStage::Gone;
            self.queue_report(QueuedReport::Stopped(id.clone()));
            return self.start_if_free(&id.job, now_ms, out);
        }

        let started = held.stage == DeploymentStage::Starting && event == rpc::DeploymentReport::Running;
        if let Some(item) = held.event(id, event, now_ms) {
            self.queue_report(item);
        }
        if started {
            let commands = self.deployments.get_mut(id).map(TrackedDeployment::take_later).unwrap_or_default();
            out.extend(commands.into_iter().map(|command| Action::Command { deployment: id.clone(), command }));
        }
    }

    pub(super) fn agent_lost(&mut self, id: &DeploymentId, now_ms: u64, out: &mut Vec<Action>) {
        let error =
            Error::new(ErrorCode::Internal, format!("the controller of the tasks of {id} has ended unexpectedly"));
        self.fail(id, error, now_ms);
        self.agent(id, rpc::DeploymentReport::Stopped, now_ms, out);
    }

    fn fail(&mut self, id: &DeploymentId, error: Error, now_ms: u64) {
        let Some(held) = self.deployments.get_mut(id) else { return };
        let failed = rpc::DeploymentReport::Failed { operator: OperatorId(0), error };
        if let Some(item) = held.event(id, failed, now_ms) {
            self.queue_report(item);
        }
    }

    pub(super) fn shut_down(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        (self.shutdown, self.drain_by_ms, self.waiting) = (true, None, None);
        let ids: Vec<DeploymentId> = self.deployments.keys().cloned().collect();
        for id in ids {
            let held = &self.deployments[&id];
            let running = matches!(held.stage, DeploymentStage::Starting | DeploymentStage::Running);
            let error = format!("worker {} is shutting down", self.identity.worker);
            self.fail(&id, Error::new(ErrorCode::Unavailable, error), now_ms);
            if running {
                out.push(Action::Command { deployment: id, command: AgentCommand::Cancel });
            } else if !self.deployments[&id].has_agent() {
                self.queue_report(QueuedReport::Stopped(id));
            }
        }
    }

    pub(super) fn tick(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        let mut waiting = Vec::new();
        for (id, held) in &mut self.deployments {
            if held.late_at().is_some_and(|at| at <= now_ms) {
                held.warned_late = true;
                let message = format!("tasks of {id} have not stopped {LEAVE_MS} ms after they were cancelled");
                out.push(Action::Warn { job: Some(id.job.clone()), message });
                waiting.push(id.clone());
            }
        }
        for id in waiting {
            self.start_if_free(&id.job, now_ms, out);
        }
    }
}
