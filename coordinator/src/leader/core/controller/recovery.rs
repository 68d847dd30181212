//! Restarts a job's failover regions when a task or a worker is lost: cancels their remaining tasks, aborts the
//! checkpoint in flight, and lets them wait for the restart delay. The scheduler then deploys them from the latest
//! completed checkpoint.
//!
//! If new SQL fails before its first checkpoint, all regions restart at once with the previous SQL (a rollback).

use super::JobController;
use crate::checkpoint_machine::Event;
use crate::failure::JobFailure;
use crate::meta::MetaCommand;
use ef_proto::error::ErrorKind;
use ef_proto::features::CLUSTER;
use ef_proto::ids::WorkerId;
use ef_proto::rpc::AgentCommand;
use rand::RngExt;

/// The restart time of a region that does not restart.
const NEVER_MS: u64 = u64::MAX;

/// A short checkpoint interval does not cap the restart delay to less than this.
const DELAY_CAP_MIN_MS: u64 = 1_000;

/// What may have caused a failure.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FailureOrigin {
    /// The job's SQL may be the cause. New SQL that has not completed a checkpoint yet is rolled back.
    Job,
    Infrastructure,
}

/// The reason why failover regions of a job are restarted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RestartReason {
    /// A failure, which counts towards the job's restart strategy.
    Failure(FailureOrigin),
    /// No task has failed.
    Planned { delay_ms: u64 },
}

impl JobController<'_> {
    pub fn recover_timed_out_deployments(&mut self) {
        let timeout = self.context.config.heartbeat_timeout_ms;
        for (region, worker) in
            self.execution.regions.list_timed_out_deployments(self.context.workers, self.context.now)
        {
            let cause = format!("worker `{worker}` has not connected to run its tasks within {timeout} ms");
            self.recover_region_after_worker_loss(region, &worker, cause);
        }
    }

    pub fn recover_region_after_worker_loss(&mut self, region: u32, worker: &WorkerId, cause: String) {
        self.recover_failed_regions(&[region], JobFailure::worker_lost(worker, cause), FailureOrigin::Infrastructure);
    }

    pub(super) fn recover_failed_regions(&mut self, regions: &[u32], failure: JobFailure, origin: FailureOrigin) {
        if CLUSTER && failure.detail.kind == ErrorKind::WorkerLost {
            self.execution.sharing.record_worker_crash(self.context.now);
        }

        // Tasks that could not move before their worker's shutdown restart even if the strategy allows no failure.
        if origin == FailureOrigin::Infrastructure && self.worker_evacuation_deadline_ms().is_some() {
            return self.restart_regions(regions, failure, RestartReason::Planned { delay_ms: 0 });
        }

        if CLUSTER {
            self.execution.blocklist.record_failure(&failure.detail, &self.execution.plan, self.context.now);
        }
        self.restart_regions(regions, failure, RestartReason::Failure(origin));
    }

    /// Fails the job if its restart strategy allows no further attempt.
    pub(super) fn restart_regions(&mut self, affected: &[u32], failure: JobFailure, reason: RestartReason) {
        let jitter: f64 = self.rng.random();
        if self.execution.is_over() {
            return;
        }

        let is_rollback = self.should_roll_back_revision(reason);
        let mut regions = if is_rollback { self.execution.list_all_regions() } else { affected.to_vec() };
        regions.retain(|region| self.execution.regions.is_deployed(*region));
        if regions.is_empty() {
            return;
        }

        self.execution.change.record_region_restart(is_rollback);
        let delay_ms = if is_rollback { Some(0) } else { self.next_restart_delay_ms(reason, jitter) };
        let Some(delay_ms) = delay_ms else {
            // The restart attempts are used up.
            self.cancel_tasks_and_checkpoint(&regions, NEVER_MS, &failure);
            return self.fail_job(failure);
        };

        self.cancel_tasks_and_checkpoint(&regions, self.context.now + delay_ms, &failure);
        self.context.propose(MetaCommand::Restart {
            job: self.context.job_id(),
            at_ms: self.context.now,
            regions,
            cause: failure.message,
            detail: Some(failure.detail),
            delay_ms,
            back: is_rollback,
        });
    }

    fn should_roll_back_revision(&self, reason: RestartReason) -> bool {
        reason == RestartReason::Failure(FailureOrigin::Job)
            && self.context.can_roll_back_revision()
            && !self.execution.change.is_redeployment_imminent()
            // While a manifest is being written, its checkpoint may complete and make the new SQL final.
            && !self.execution.checkpoints.machine().is_publishing()
    }

    /// Returns None if the job has used up its restart attempts.
    fn next_restart_delay_ms(&mut self, reason: RestartReason, jitter: f64) -> Option<u64> {
        if let RestartReason::Planned { delay_ms } = reason {
            return Some(delay_ms);
        }
        let delay_ms = self.execution.restarts.next(self.context.now, jitter)?;

        // A join with a site's copy of the parent's table may fail because of a bad row in that table. Such a job
        // restarts at least once per checkpoint interval, so that it soon receives the corrected row.
        let joins_copied_table = self.execution.plan.operators.iter().any(|operator| operator.kind.joins_copy());
        match self.execution.checkpoints.config().interval_ms {
            Some(interval_ms) if joins_copied_table => Some(delay_ms.min(interval_ms.max(DELAY_CAP_MIN_MS))),
            _ => Some(delay_ms),
        }
    }

    fn cancel_tasks_and_checkpoint(&mut self, regions: &[u32], restart_at_ms: u64, failure: &JobFailure) {
        let mut subtasks = Vec::new();
        for &region in regions {
            for subtask in self.execution.list_subtasks_in_region(region) {
                self.execution.metrics.reset_subtask(&subtask);
                subtasks.push(subtask);
            }

            let deployments = self.execution.regions.undeploy_region(region, restart_at_ms);
            // `skip_fence` is a deliberate bug that only the simulation tests enable.
            if !self.context.config.skip_fence {
                self.context.send_command_to_each(deployments, &AgentCommand::Cancel);
            }
        }
        self.step_checkpoint_machine(Event::Restarting { subtasks, reason: failure.message.clone() });
    }
}
