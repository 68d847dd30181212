//! The lifecycle of one job: deployment, checkpoints, recovery, changes and its end.
//!
//! [`JobController`] coordinates the components of a [`JobExecution`], much like Flink's JobMaster. It can change only
//! that job. Whatever involves several jobs, such as the choice of workers, is decided outside and passed in.

mod changes;
mod checkpoints;
mod deploy_request;
mod deployment;
mod ending;
mod losses;
mod models;
mod monitoring;
mod recovery;
mod task_reports;

pub use ending::PREVIEW_TIMEOUT_MS;

use super::job::{JobContext, JobExecution};
use super::sites::SiteDirectory;
use ef_proto::features::CLUSTER;
use ef_proto::rpc::AgentCommand;
use rand::rngs::SmallRng;

/// Borrows one job for one step of the leader.
pub struct JobController<'a> {
    execution: &'a mut JobExecution,
    context: JobContext<'a>,
    sites: SiteDirectory<'a>,
    /// The source of jitter for restart delays.
    rng: &'a mut SmallRng,
}

impl<'a> JobController<'a> {
    pub fn new(
        execution: &'a mut JobExecution,
        context: JobContext<'a>,
        sites: SiteDirectory<'a>,
        rng: &'a mut SmallRng,
    ) -> JobController<'a> {
        JobController { execution, context, sites, rng }
    }

    pub fn execution(&self) -> &JobExecution {
        self.execution
    }

    /// Sends a command to all workers of the job, once for each failover region that a worker runs.
    pub fn broadcast_to_workers(&mut self, command: &AgentCommand) {
        let JobContext { job, workers, config, .. } = self.context;
        let recipients = self.execution.regions.list_broadcast_recipients(&job.id, workers, config);
        self.context.send_command_to_each(recipients, command);
    }

    /// If the job has tasks on workers that are shutting down: when their move must begin.
    fn worker_evacuation_deadline_ms(&self) -> Option<u64> {
        if CLUSTER { self.execution.regions.earliest_evacuation_deadline_ms(self.context.workers) } else { None }
    }
}
