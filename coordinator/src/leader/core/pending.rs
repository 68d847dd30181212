//! Job changes that take effect at a checkpoint: a new parallelism, new SQL, or a move to other workers. The affected
//! failover regions are redeployed. [`ChangePhase`] tracks the progress of such a change.

use super::LeaderCore;
use super::run::{ChangePhase, RegionExecution, RegionPhase, sinks, subtasks};
use crate::checkpoint_machine::Event as Step;
use crate::meta::{JobState, MetaCommand};
use ef_proto::features::CLUSTER;
use ef_proto::ids::{Epoch, JobId, SubtaskId};
use ef_proto::plan::Plan;
use ef_proto::rpc::{self, CoordinatorMessageBody};
use std::sync::Arc;

impl LeaderCore {
    /// Takes up a committed job change, such as a rescale. The future workers prefetch the job's state first.
    pub(super) fn begin_pending(&mut self, job: &JobId, now: u64) {
        let Some(run) = self.runs.get_mut(job) else { return };
        run.rescaling = false;
        if !(CLUSTER && self.start_prefetch(job, now)) {
            self.start_change(job, now);
        }
    }

    /// Starts the job's pending change, if it has one. It normally waits for a checkpoint. It starts immediately if
    /// none of the affected failover regions is running, because the job may only fit on the workers after the change.
    /// New SQL for a partly running job also starts immediately, because such a job takes no checkpoints.
    pub(super) fn start_change(&mut self, job: &JobId, now: u64) {
        let (Some(run), Some(meta)) = (self.runs.get_mut(job), self.meta.jobs.get(job)) else { return };
        let Some(pending) = &meta.pending else { return };
        let epoch = meta.newest().map_or(Epoch(0), |record| record.epoch);
        if run.machine.is_ending() {
            return; // the job is ending, so the change is dropped
        }

        let waits = |number: &u32| {
            let region = run.regions.get(*number as usize);
            region.is_some_and(|region| matches!(region.phase, RegionPhase::Waiting { .. }))
        };
        let comes_now = match pending.text() {
            Some(_) => run.tasks.regions == 0 || (0..run.tasks.regions).any(|number| waits(&number)),
            None if pending.rescale.is_some() && meta.state == JobState::Pending => pending.regions.iter().any(waits),
            None => pending.regions.iter().all(waits),
        };
        let at_rest = run.deploying.is_none() && run.change == ChangePhase::None && run.machine.in_flight().is_none();
        if at_rest && comes_now {
            run.change = ChangePhase::Proceeds;
            self.propose(MetaCommand::Proceed { job: job.clone(), at_ms: now, epoch });
        } else {
            self.request_checkpoint(job, now);
        }
    }

    /// Carries out a committed job change, such as a rescale: cancels the tasks of the affected failover regions and
    /// switches to the new plan.
    pub(super) fn proceed(&mut self, id: &JobId, now: u64) {
        let Some(job) = self.meta.jobs.get(id) else { return };
        if self.runs.get(id).is_some_and(|run| !run.is_over() && run.revision != job.revision) {
            return self.start_new_revision(id, now);
        }

        let Ok(plan) = Plan::decode(&job.plan) else { return };
        let deployed: Vec<u32> = job.regions.keys().copied().collect();
        let Some(run) = self.runs.get_mut(id).filter(|run| !run.is_over()) else { return };
        run.change = ChangePhase::None;

        let tasks = plan.tasks();
        let mut orders = Vec::new();
        let old = std::mem::take(&mut run.regions).into_iter();
        let regions: Vec<RegionExecution> = (0..)
            .zip(old)
            .map(|(number, region)| {
                if deployed.contains(&number) || matches!(region.phase, RegionPhase::Waiting { .. }) {
                    return region;
                }
                let workers = region.workers.into_keys();
                orders.extend(workers.filter_map(|worker| Some((worker, region.deployment.clone()?))));
                RegionExecution { previous: region.previous, ..RegionExecution::waiting() }
            })
            .collect();

        let restarting: Vec<u32> =
            (0..).zip(&regions).filter(|(number, _)| !deployed.contains(number)).map(|(n, _)| n).collect();
        run.regions = regions;
        let gone: Vec<SubtaskId> = restarting.iter().flat_map(|region| run.subtasks(Some(*region))).collect();

        // Drop the counters of the cancelled subtasks, unless the parent coordinator has paused the job: then they
        // still show how many rows wait at this site.
        for subtask in gone.iter().filter(|_| !job.is_held()) {
            run.let_go(subtask);
        }

        for (worker, deployment) in orders {
            self.send(&worker, CoordinatorMessageBody::Command { deployment, command: rpc::AgentCommand::Cancel });
        }

        let reason = "redeployed".to_string();
        self.step_machine(id, Step::Restarting { subtasks: gone, reason }, now);
        if let Some(run) = self.runs.get_mut(id) {
            run.machine.rescale(subtasks(&plan, |_| true), sinks(&plan));
            (run.plan, run.tasks) = (Arc::new(plan), tasks);
        }

        // All failover regions may still be running, if the job's change was aborted in the meantime because the job is stopping.
        if self.runs.get(id).is_some_and(|run| run.tasks.regions > 0 && run.all_running()) {
            self.step_machine(id, Step::Running, now);
        }
        self.schedule(now);
    }
}
