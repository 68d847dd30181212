//! Decides on which workers the failover regions of jobs are placed. `crate::scheduler` places one region; this module
//! works out which slots it may use, given all other jobs. It changes nothing.
//!
//! A job's record (in `meta`) is replicated; its execution is the leader's in-memory state of it. `CLUSTER` is false in
//! builds for a single device; testing it leaves the cluster's code out of them.

mod drain;
mod isolation;
mod pools;
mod preemption;

pub use pools::count_required_slots;

use super::job::prefetch::PrefetchTarget;
use super::job::regions::SubtaskPlacement;
use super::job::{JobExecution, JobExecutions};
use super::workers::WorkerRegistry;
use crate::meta::{ClusterMetadata, DeployedRegion, JobRecord};
use crate::scheduler::{self, PlacementError, SchedulerPlacement, WorkerView};
use ef_proto::checkpoint::StateFile;
use ef_proto::compact::CompactSort;
use ef_proto::features::CLUSTER;
use ef_proto::ids::{Epoch, Incarnation, JobId, WorkerId};
use ef_proto::plan::{Plan, PlanTask, TaskGraph};
use std::collections::BTreeMap;

/// Answers questions about the task slots of the cluster's workers.
pub struct SlotPlanner<'a> {
    meta: &'a ClusterMetadata,
    executions: &'a JobExecutions,
    workers: &'a WorkerRegistry,
}

/// Some failover regions of a job that need slots.
#[derive(Clone, Copy)]
pub struct SlotRequest<'a> {
    pub job_id: &'a JobId,
    pub tasks: &'a TaskGraph,
    pub regions: &'a [u32],
}

/// The workers chosen for the waiting regions of a job.
pub struct JobPlacement {
    pub regions: BTreeMap<u32, DeployedRegion>,
    /// The slots that these regions take together.
    pub slots: BTreeMap<WorkerId, u32>,
    /// The checkpoint that they start from.
    pub restore: Option<Epoch>,
}

impl SlotRequest<'_> {
    fn fits_on_workers(&self, mut workers: Vec<WorkerView>) -> bool {
        self.regions.iter().all(|region| place_region(self.tasks, *region, &mut workers, &BTreeMap::new()).is_ok())
    }
}

impl<'a> SlotPlanner<'a> {
    pub fn new(meta: &'a ClusterMetadata, executions: &'a JobExecutions, workers: &'a WorkerRegistry) -> Self {
        SlotPlanner { meta, executions, workers }
    }

    /// The jobs with waiting regions: by priority, then in the order of submission.
    pub fn list_jobs_to_schedule(&self) -> Vec<JobId> {
        let mut queue = Vec::new();
        for (job_id, execution) in self.executions.iter() {
            if execution.regions.is_any_waiting()
                && !execution.is_over()
                && let Some(job) = self.meta.jobs.get(job_id)
                && !job.is_paused_for_parent()
            {
                queue.push((execution.scheduling.priority, job.submitted_at_ms, job_id));
            }
        }

        queue.compact_sort();
        queue.iter().map(|&(_, _, job_id)| job_id.clone()).collect()
    }

    /// The connected workers, as the scheduler sees them. The slots that the `vacated` regions hold now count as free.
    pub fn list_workers_with_slot_usage(&self, vacated: Option<SlotRequest<'_>>) -> Vec<WorkerView> {
        let mut taken: BTreeMap<&WorkerId, u32> = BTreeMap::new();
        for job in self.meta.jobs.values().filter(|job| !job.state.has_ended()) {
            for (region, deployed) in &job.regions {
                if vacated.is_some_and(|vacated| *vacated.job_id == job.id && vacated.regions.contains(region)) {
                    continue;
                }
                for (worker, slots) in &deployed.slots {
                    *taken.entry(worker).or_default() += slots;
                }
            }
        }

        let reservations = self.executions.values().filter_map(|execution| execution.regions.reserved_slots());
        for (worker, slots) in reservations.flatten() {
            *taken.entry(worker).or_default() += slots;
        }

        self.workers
            .iter_connected()
            .map(|(id, worker)| WorkerView {
                id: id.clone(),
                tier: worker.hello.tier,
                site: worker.hello.site.clone(),
                labels: worker.hello.labels.clone(),
                slots: worker.hello.slots,
                taken: taken.get(id).copied().unwrap_or(0),
                cordoned: self.meta.cordoned.contains(id) || worker.is_shutting_down(),
            })
            .collect()
    }

    /// Places all waiting regions of a job or none, and marks their slots as taken in `workers`.
    pub fn place_waiting_regions(
        &self,
        job_id: &JobId,
        workers: &mut [WorkerView],
    ) -> Result<JobPlacement, PlacementError> {
        let (Some(execution), Some(job)) = (self.executions.get(job_id), self.meta.jobs.get(job_id)) else {
            return Err(PlacementError("the job no longer exists".into()));
        };

        let restore = job.latest_checkpoint().map(|checkpoint| checkpoint.epoch);
        let mut incarnation = self.find_highest_incarnation(job);
        let mut remaining = workers.to_vec();
        let mut regions = BTreeMap::new();
        let mut slots: BTreeMap<WorkerId, u32> = BTreeMap::new();

        for (region, last_placement) in (0..).zip(execution.regions.iter_last_placements()) {
            if !execution.regions.is_waiting(region) {
                continue;
            }

            let preferred = preferred_placement(execution, last_placement);
            let placed = place_region(&execution.tasks, region, &mut remaining, &preferred)
                .map_err(|error| error.with_reserved_slots(slots.values().sum()))?;

            for (worker, count) in &placed.slots {
                *slots.entry(worker.clone()).or_default() += count;
            }
            incarnation = Incarnation(incarnation.0 + 1);
            regions.insert(region, DeployedRegion { incarnation, tasks: placed.tasks, slots: placed.slots, restore });
        }

        workers.clone_from_slice(&remaining);
        Ok(JobPlacement { regions, slots, restore })
    }

    /// The highest deployment attempt number of a job, including those that workers report. Workers ignore lower ones,
    /// and a coordinator restored from a backup may not know the latest.
    fn find_highest_incarnation(&self, job: &JobRecord) -> Incarnation {
        self.workers
            .iter()
            .flat_map(|(_, worker)| &worker.hello.deployments)
            .filter(|held| held.deployment.job == job.id)
            .map(|held| held.deployment.incarnation)
            .fold(job.incarnation, Incarnation::max)
    }

    /// The workers on which these regions can be placed once their current tasks are removed.
    fn list_workers_for_redeployment(&self, request: SlotRequest<'_>) -> Vec<WorkerView> {
        let mut workers = self.list_workers_with_slot_usage(Some(request));
        if CLUSTER {
            self.apply_job_isolation(request, &mut workers, &JobExecution::is_isolated);
        }
        workers
    }

    /// Checks that the regions would fit once their current tasks are removed. The error gives the reason.
    fn check_fits_in_free_slots(&self, request: SlotRequest<'_>) -> Result<(), String> {
        let mut workers = self.list_workers_for_redeployment(request);
        let mut placed_slots = 0;
        for region in request.regions {
            match place_region(request.tasks, *region, &mut workers, &BTreeMap::new()) {
                Ok(placed) => placed_slots += placed.slots.values().sum::<u32>(),
                Err(error) => {
                    let PlacementError(reason) = error.with_reserved_slots(placed_slots);
                    return Err(reason);
                }
            }
        }
        Ok(())
    }

    /// Checks that a job will get slots for these regions of a new plan, by preempting other jobs if it may.
    pub fn check_slots_available(&self, request: SlotRequest<'_>) -> Result<(), String> {
        match self.check_fits_in_free_slots(request) {
            Err(_) if CLUSTER && self.can_fit_by_preempting(request) => Ok(()),
            result => result,
        }
    }

    /// Whether a job that is preempted, or leaves a worker which is shutting down, will have to wait for slots.
    pub fn will_wait_for_slots(&self, job_id: &JobId) -> bool {
        let Some(execution) = self.executions.get(job_id) else { return false };
        let Some(pending) = self.meta.jobs.get(job_id).and_then(|job| job.pending.as_ref()) else { return false };
        if execution.sharing.preemption().is_some() {
            return true;
        }

        let request = SlotRequest { job_id, tasks: &execution.tasks, regions: &pending.regions };
        execution.regions.earliest_evacuation_deadline_ms(self.workers).is_some()
            && self.check_fits_in_free_slots(request).is_err()
    }

    /// Predicts where a job's tasks will run after its pending change. None if there is nothing to prefetch, or the job
    /// will not restart soon.
    pub fn plan_state_prefetch(&self, job_id: &JobId) -> Option<PrefetchTarget> {
        let execution = self.executions.get(job_id)?;
        let job = self.meta.jobs.get(job_id)?;
        let manifest = execution.checkpoints.latest_manifest()?;
        let pending = job.pending.as_ref()?;
        if job.is_paused_for_parent()
            || execution.sharing.preemption().is_some()
            || !manifest.files().any(StateFile::is_sst)
        {
            return None;
        }

        let plan = Plan::decode(pending.rescale.as_ref().map_or(&job.plan, |change| &change.plan)).ok()?;
        let tasks = plan.tasks();
        let mut workers =
            self.list_workers_for_redeployment(SlotRequest { job_id, tasks: &tasks, regions: &pending.regions });
        let last_placement: SubtaskPlacement =
            execution.regions.iter_last_placements().flat_map(Clone::clone).collect();
        let preferred = preferred_placement(execution, &last_placement);

        let mut placement = BTreeMap::new();
        for region in &pending.regions {
            placement.extend(place_region(&tasks, *region, &mut workers, &preferred).ok()?.tasks);
        }
        Some(PrefetchTarget { manifest: manifest.clone(), plan, placement })
    }
}

/// Chooses workers for one region, and marks its slots as taken.
fn place_region(
    tasks: &TaskGraph,
    region: u32,
    workers: &mut [WorkerView],
    preferred: &SubtaskPlacement,
) -> Result<SchedulerPlacement, PlacementError> {
    let region_tasks: Vec<&PlanTask> = tasks.in_region(region).collect();
    let placed = scheduler::assign_tasks_to_workers(&region_tasks, workers, preferred)?;
    for worker in workers {
        worker.taken += placed.slots.get(&worker.id).copied().unwrap_or(0);
    }
    Ok(placed)
}

/// A subtask prefers the worker that has prefetched its state, and otherwise the one on which it last ran.
fn preferred_placement(execution: &JobExecution, last_placement: &SubtaskPlacement) -> SubtaskPlacement {
    let mut preferred = last_placement.clone();
    for (subtask, worker) in execution.prefetch.prefetched_placement() {
        preferred.insert(*subtask, worker.clone());
    }
    preferred
}
