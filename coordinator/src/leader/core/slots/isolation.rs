//! Keeps a job off the workers that it must not or should not use: those of isolated jobs, those of jobs that may crash
//! workers, and those on which it keeps failing. Such workers are shown to the scheduler as cordoned.
//!
//! An isolated job is configured to share no worker with other jobs. A cordoned worker gets no new tasks.

use super::{SlotPlanner, SlotRequest};
use crate::leader::core::job::JobExecution;
use crate::scheduler::WorkerView;
use ef_proto::ids::{JobId, WorkerId};
use std::collections::BTreeSet;

/// Selects the jobs that share no worker with others.
type IsolationRule<'a> = &'a dyn Fn(&JobExecution) -> bool;

impl SlotPlanner<'_> {
    /// Whether any job must run alone, or is suspected of crashing workers.
    pub fn has_isolated_jobs(&self, now: u64) -> bool {
        self.executions.values().any(|execution| is_isolated_or_suspected(execution, now))
    }

    pub fn has_blocked_workers(&self, job_id: &JobId, now: u64) -> bool {
        self.executions.get(job_id).is_some_and(|execution| !execution.blocklist.list_blocked_workers(now).is_empty())
    }

    /// The workers for the waiting regions of a job, or None if it may use all. The job avoids those on which it keeps
    /// failing, as far as it fits on the others.
    pub fn restrict_workers_for_job(
        &self,
        job_id: &JobId,
        workers: &[WorkerView],
        now: u64,
    ) -> Option<Vec<WorkerView>> {
        let execution = self.executions.get(job_id)?;
        let request = SlotRequest { job_id, tasks: &execution.tasks, regions: &execution.regions.list_waiting() };
        self.restrict_workers_for_request(request, workers, now)
    }

    /// Like [`Self::restrict_workers_for_job`], for any regions of the job.
    pub(super) fn restrict_workers_for_request(
        &self,
        request: SlotRequest<'_>,
        workers: &[WorkerView],
        now: u64,
    ) -> Option<Vec<WorkerView>> {
        let execution = self.executions.get(request.job_id)?;
        let mut restricted = self.restrict_workers_by_isolation(request, workers, now);

        // Avoid one more blocked worker at a time, as long as the job still fits.
        let mut avoided = Vec::new();
        for (blocked, _) in execution.blocklist.list_blocked_workers(now) {
            let mut others = workers.to_vec();
            for worker in &mut others {
                worker.cordoned |= worker.id == *blocked || avoided.contains(&&worker.id);
            }

            let candidates = self.restrict_workers_by_isolation(request, &others, now).unwrap_or(others);
            if request.fits_on_workers(candidates.clone()) {
                avoided.push(blocked);
                restricted = Some(candidates);
            }
        }
        restricted
    }

    /// Returns None if no job must run alone. A job suspected of crashing workers runs alone only if the request still
    /// fits then.
    fn restrict_workers_by_isolation(
        &self,
        request: SlotRequest<'_>,
        workers: &[WorkerView],
        now: u64,
    ) -> Option<Vec<WorkerView>> {
        if !self.has_isolated_jobs(now) {
            return None;
        }

        let mut with_suspects_isolated = workers.to_vec();
        self.apply_job_isolation(request, &mut with_suspects_isolated, &|execution| {
            is_isolated_or_suspected(execution, now)
        });
        if request.fits_on_workers(with_suspects_isolated.clone()) {
            return Some(with_suspects_isolated);
        }

        let mut with_suspects_sharing = workers.to_vec();
        self.apply_job_isolation(request, &mut with_suspects_sharing, &JobExecution::is_isolated);
        Some(with_suspects_sharing)
    }

    /// Cordons the workers on which the requested regions may not be placed.
    pub(super) fn apply_job_isolation(
        &self,
        request: SlotRequest<'_>,
        workers: &mut [WorkerView],
        runs_alone: IsolationRule<'_>,
    ) {
        self.cordon_unshareable_workers(request.job_id, workers, runs_alone);
        if let Some(execution) = self.executions.get(request.job_id)
            && runs_alone(execution)
        {
            cordon_unneeded_workers(request, execution, workers);
        }
    }

    /// Cordons the workers that a job cannot share with the jobs on them, because it or one of them runs alone.
    pub(super) fn cordon_unshareable_workers(
        &self,
        job_id: &JobId,
        workers: &mut [WorkerView],
        runs_alone: IsolationRule<'_>,
    ) {
        let is_alone = self.executions.get(job_id).is_some_and(runs_alone);
        self.cordon_workers_of_selected_jobs(workers, &|other_id, other| {
            other_id != job_id && (is_alone || runs_alone(other))
        });
    }

    /// Cordons the workers on which the selected active jobs have tasks, or are about to.
    pub(super) fn cordon_workers_of_selected_jobs(
        &self,
        workers: &mut [WorkerView],
        is_selected: &dyn Fn(&JobId, &JobExecution) -> bool,
    ) {
        let mut occupied: BTreeSet<&WorkerId> = BTreeSet::new();
        for (job_id, execution) in self.executions.iter() {
            if execution.is_over() || !is_selected(job_id, execution) {
                continue;
            }

            let regions = self.meta.jobs.get(job_id).into_iter().flat_map(|job| job.regions.values());
            for slots in regions.map(|region| &region.slots).chain(execution.regions.reserved_slots()) {
                occupied.extend(slots.keys());
            }
        }

        for worker in workers {
            worker.cordoned |= occupied.contains(&worker.id);
        }
    }
}

fn is_isolated_or_suspected(execution: &JobExecution, now: u64) -> bool {
    !execution.is_over() && (execution.is_isolated() || execution.sharing.is_suspected_of_crashing_workers(now))
}

/// A job that runs alone gets as few workers as it needs, because it keeps all others off them. It prefers those on
/// which it has run.
fn cordon_unneeded_workers(request: SlotRequest<'_>, execution: &JobExecution, workers: &mut [WorkerView]) {
    let previous: BTreeSet<&WorkerId> =
        execution.regions.iter_last_placements().flat_map(|placement| placement.values()).collect();
    let mut candidates: Vec<&mut WorkerView> = workers.iter_mut().filter(|worker| !worker.cordoned).collect();
    candidates.sort_by_key(|worker| !previous.contains(&worker.id)); // previous workers first

    let mut chosen = Vec::new();
    let mut has_enough = false;
    for worker in candidates {
        if has_enough {
            worker.cordoned = true;
        } else {
            chosen.push(worker.clone());
            has_enough = request.fits_on_workers(chosen.clone());
        }
    }
}
