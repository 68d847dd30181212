//! Sends commands to workers.

use super::{LeaderCore, LeaderEffect};
use ef_proto::ids::{DeploymentId, JobId, WorkerId};
use ef_proto::rpc::{self, CoordinatorMessage, CoordinatorMessageBody};

impl LeaderCore {
    /// Sends a command to a worker, if it is connected.
    pub(super) fn send(&mut self, worker: &WorkerId, body: CoordinatorMessageBody) {
        let (Some(term), Some(session)) = (self.term(), self.workers.session(worker)) else { return };
        self.out.push(LeaderEffect::Send { worker: worker.clone(), session, order: CoordinatorMessage { term, body } });
    }

    /// Sends a command to all workers of a job, once for each failover region that a worker runs.
    pub(super) fn broadcast(&mut self, job: &JobId, command: &rpc::AgentCommand) {
        let Some(run) = self.runs.get(job) else { return };
        let to: Vec<(WorkerId, DeploymentId)> = run
            .regions
            .iter()
            .flat_map(|region| {
                let deployment = region.deployment.iter();
                deployment.flat_map(|id| region.workers.keys().map(|worker| (worker.clone(), id.clone())))
            })
            .collect();

        let replaced = if self.config.skip_fence { self.replaced(job) } else { Vec::new() };
        for (worker, deployment) in to.into_iter().chain(replaced) {
            self.send(&worker, CoordinatorMessageBody::Command { deployment, command: command.clone() });
        }
    }

    /// The job's superseded execution attempts (deployments) that workers still reported when they connected.
    pub(super) fn replaced(&self, job: &JobId) -> Vec<(WorkerId, DeploymentId)> {
        let of = |deployment: &DeploymentId| {
            let current = self.runs.get(job).and_then(|run| run.regions.get(deployment.region as usize));
            deployment.job == *job && current.is_none_or(|region| region.deployment.as_ref() != Some(deployment))
        };
        let held = self.workers.known.iter().flat_map(|(id, worker)| {
            worker.hello.deployments.iter().map(move |held| (id.clone(), held.deployment.clone()))
        });
        held.filter(|(_, deployment)| of(deployment)).collect()
    }
}
