//! What the components of a job may use besides their own state. It gives no access to other jobs.

use crate::leader::core::config::LeaderConfig;
use crate::leader::core::outbox::Outbox;
use crate::leader::core::workers::{WorkerDeployment, WorkerRegistry};
use crate::meta::{JobRecord, JobState, MetaCommand};
use ef_proto::ids::{Epoch, JobId};
use ef_proto::rpc::AgentCommand;

/// The surroundings of one job during one step of the leader.
pub struct JobContext<'a> {
    /// The job's record in the replicated state.
    pub job: &'a JobRecord,
    pub config: &'a LeaderConfig,
    pub workers: &'a WorkerRegistry,
    pub outbox: &'a mut Outbox,
    pub now: u64,
}

impl JobContext<'_> {
    pub fn job_id(&self) -> JobId {
        self.job.id.clone()
    }

    pub fn last_completed_epoch(&self) -> Option<Epoch> {
        self.job.latest_checkpoint().map(|checkpoint| checkpoint.epoch)
    }

    /// Whether the job's SQL was replaced and has not completed a checkpoint yet, so that it can still be rolled back.
    pub fn can_roll_back_revision(&self) -> bool {
        self.job.before.is_some()
    }

    /// Proposes a command to the replicated log.
    pub fn propose(&mut self, command: MetaCommand) {
        self.outbox.propose(command);
    }

    pub fn propose_job_state(&mut self, state: JobState, reason: String) {
        self.propose(MetaCommand::State { job: self.job_id(), at_ms: self.now, state, reason, detail: None });
    }

    pub fn propose_job_event(&mut self, kind: &str, message: String) {
        self.outbox.propose_job_event(&self.job.id, kind, message, self.now);
    }

    pub fn send_command_to_each(&mut self, recipients: Vec<WorkerDeployment>, command: &AgentCommand) {
        self.workers.send_command_to_each(recipients, command, self.outbox);
    }
}
