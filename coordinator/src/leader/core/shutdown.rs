//! Graceful shutdown of a worker: its jobs move to other workers at a checkpoint, as in a drain, or wait there for slots.
//!
//! Unlike a drain, this is not in the decision log: it ends with the worker's process, and the next one gets tasks again.

use super::LeaderCore;
use crate::meta::MetaCommand;
use ef_proto::ids::{DeploymentId, JobId, WorkerId};
use std::collections::{BTreeMap, BTreeSet};

/// The progress of moving the tasks off a worker that is shutting down.
pub struct WorkerShutdown {
    /// When the moves must begin, prefetched or not: halfway to the worker's deadline, which leaves time for the checkpoint.
    move_by_ms: u64,
    /// The deployments whose move has been proposed.
    moved: BTreeSet<DeploymentId>,
}

impl LeaderCore {
    pub(super) fn worker_shuts_down(&mut self, worker: &WorkerId, within_ms: u64, now: u64) {
        if let Some(known) = self.workers.known.get_mut(worker) {
            known.shutdown =
                Some(WorkerShutdown { move_by_ms: now.saturating_add(within_ms / 2), moved: BTreeSet::new() });
        }
        self.move_off_stopping_workers(now);
    }

    /// Moves the regions of workers that are shutting down. Also called at each tick, because a placement that was decided
    /// earlier may still arrive there.
    pub(super) fn move_off_stopping_workers(&mut self, now: u64) {
        let stopping =
            self.workers.known.iter().filter(|(_, known)| known.shutdown.is_some() && known.session.is_some());
        for worker in stopping.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            let regions = self.regions_on(&worker);
            let Some(shutdown) = self.workers.known.get_mut(&worker).and_then(|known| known.shutdown.as_mut()) else {
                continue;
            };

            let mut moves: BTreeMap<JobId, Vec<u32>> = BTreeMap::new();
            for (job, region) in regions {
                let incarnation = self.meta.jobs[&job].regions[&region].incarnation;
                if shutdown.moved.insert(DeploymentId { job: job.clone(), region, incarnation }) {
                    moves.entry(job).or_default().push(region);
                }
            }

            for (job, regions) in moves {
                let reason = format!("worker `{worker}` is shutting down");
                self.propose(MetaCommand::Move { job, at_ms: now, regions, reason });
            }
        }
    }

    /// If the job has tasks on workers that are shutting down: when their move must begin.
    pub(super) fn move_by_ms(&self, job: &JobId) -> Option<u64> {
        let workers = self.runs.get(job)?.regions.iter().flat_map(|region| region.workers.keys());
        workers.filter_map(|worker| Some(self.workers.known.get(worker)?.shutdown.as_ref()?.move_by_ms)).min()
    }

    /// Whether a job that is preempted, or leaves a worker which is shutting down, will have to wait for slots.
    pub(super) fn will_wait_for_slots(&self, job: &JobId) -> bool {
        let pending = self.meta.jobs.get(job).and_then(|job| job.pending.as_ref());
        let (Some(run), Some(pending)) = (self.runs.get(job), pending) else { return false };
        run.sharing.preempted.is_some()
            || (self.move_by_ms(job).is_some() && self.could_place(job, &run.tasks, &pending.regions).is_err())
    }
}
