//! Ends a job: because all inputs have ended, it was stopped or cancelled, or it has failed.

use super::LeaderCore;
use super::run::{JobEndPhase, RegionPhase};
use crate::failure::JobFailure;
use crate::meta::{JobState, MetaCommand, StopParameters};
use ef_proto::ids::{Epoch, JobId};
use ef_proto::rpc;

impl LeaderCore {
    /// Proposes the job's final state, unless one was proposed already.
    pub(super) fn end(&mut self, job: &JobId, state: JobState, reason: String, now: u64) {
        self.propose_end(job, MetaCommand::State { job: job.clone(), at_ms: now, state, reason, detail: None });
    }

    pub(super) fn fail(&mut self, job: &JobId, failure: JobFailure, now: u64) {
        self.propose_end(job, MetaCommand::failure(job, now, JobState::Failed, failure));
    }

    fn propose_end(&mut self, job: &JobId, command: MetaCommand) {
        let Some(run) = self.runs.get_mut(job).filter(|run| !run.is_over()) else { return };
        run.end = JobEndPhase::Decided;
        self.propose(command);
    }

    /// Finishes a job whose sources have all ended and whose sinks have committed the last checkpoint.
    pub(super) fn finished(&mut self, job: &JobId, epoch: Epoch, now: u64) {
        let stopping = self.meta.jobs.get(job).and_then(|job| job.stopping.clone());
        let reason = match &stopping {
            None => "all inputs have ended".to_string(),
            Some(stopping) if stopping.drain => format!("stopped and drained, with checkpoint {epoch}"),
            Some(_) => format!("stopped, with checkpoint {epoch}"),
        };
        if let Some(id) = stopping.and_then(|stopping| stopping.savepoint) {
            self.propose(MetaCommand::SavepointEpoch { id, epoch });
        }
        self.end(job, JobState::Finished, reason, now);
    }

    /// Cancels a job's tasks once the replicated log has committed the job's final state.
    pub(super) fn ended(&mut self, job: &JobId, now: u64) {
        // A job cancelled without a savepoint cannot be resumed, so workers delete the data that they store for it. A
        // failed job's state is retained for the user who submitted it.
        let meta = self.meta.jobs.get(job);
        let failed = meta.is_none_or(|meta| meta.state == JobState::Failed);
        let may_resume = self.meta.is_saved(job) || failed || self.config.alone;
        let abandoned = meta.is_some_and(|meta| meta.abandoned) && !self.config.alone;
        self.broadcast(job, &if may_resume { rpc::AgentCommand::Cancel } else { rpc::AgentCommand::End });

        if let Some(run) = self.runs.get_mut(job) {
            let is_elsewhere = run.regions.iter().any(|region| region.deployment.is_none());
            run.end = JobEndPhase::Decided;
            // Delay the cleanup of the checkpoint store: late uploads may still arrive.
            (run.sweep.wanted, run.sweep.last_ms) = (true, now);
            for region in &mut run.regions {
                region.phase = RegionPhase::Waiting { from_ms: u64::MAX };
                region.deployment = None;
                region.workers.clear();
            }

            if abandoned && is_elsewhere {
                // Notify all workers of the job's end: those without a task of the job may also store files for it.
                self.welcome_all();
            }
        }

        self.publish_model_uses_of(job);
        self.savepoints_of_ended(job, now);
        // The freed slots may let other jobs start.
        self.schedule(now);

        let meta = &self.meta;
        self.runs.retain(|id, _| meta.jobs.contains_key(id));
    }

    pub(super) fn stop(&mut self, job: &JobId, stopping: StopParameters, now: u64) {
        self.stop_sources(job, now);
        // The savepoint is copied from the job's last checkpoint. It fails if the job has ended in the meantime.
        if let Some(savepoint) = stopping.savepoint {
            self.savepoint_created(&savepoint, job, now);
        }
    }

    pub(super) fn stop_sources(&mut self, job: &JobId, now: u64) {
        let Some(order) = self.stop_order(job) else { return };
        if self.runs.get(job).is_some_and(|run| run.plan.operators.is_empty()) {
            self.run_elsewhere(job, now)
        } else {
            self.broadcast(job, &order)
        }
    }

    /// Returns the Stop command for the sources of a stopping job. None while they must still receive rows from edge sites.
    pub(super) fn stop_order(&self, job: &JobId) -> Option<rpc::AgentCommand> {
        let meta = self.meta.jobs.get(job)?;
        let run = self.runs.get(job)?;
        let drain = meta.stopping.as_ref()?.drain;
        let stops = run.end == JobEndPhase::SitesAreDone || !meta.awaits_sites() || meta.offered().is_none();
        stops.then_some(rpc::AgentCommand::Stop { drain })
    }
}
