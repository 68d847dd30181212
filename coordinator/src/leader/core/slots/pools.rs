//! The slots that jobs want from each pool of workers, by which an orchestrator adds and removes workers. A pool is the
//! workers with the same `pool` label.

use super::{SlotPlanner, SlotRequest};
use crate::leader::core::job::JobExecution;
use crate::meta::JobRecord;
use crate::scheduler::WorkerView;
use ef_proto::ids::JobId;
use ef_proto::placement::PlacementConstraint;
use ef_proto::plan::TaskGraph;
use ef_proto::wire::generated::control::WorkerPool;
use std::collections::BTreeMap;

/// The slots that one job wants from one pool.
struct PoolDemand {
    slots: u32,
    slots_per_worker: u32,
}

impl SlotPlanner<'_> {
    /// The slots that a job has or could get now.
    pub fn count_slots_usable_by_job(&self, job_id: &JobId, tasks: &TaskGraph) -> u32 {
        let regions: Vec<u32> = (0..tasks.regions).collect();
        let mut workers = self.list_workers_with_slot_usage(Some(SlotRequest { job_id, tasks, regions: &regions }));
        self.cordon_unshareable_workers(job_id, &mut workers, &JobExecution::is_isolated);

        workers
            .iter()
            .filter(|worker| !worker.cordoned)
            .filter(|worker| tasks.tasks.iter().any(|task| satisfies_constraint(worker, &task.constraint)))
            .map(|worker| worker.slots.saturating_sub(worker.taken))
            .sum()
    }

    pub fn list_worker_pools(&self, now: u64) -> Vec<WorkerPool> {
        let workers = self.list_workers_with_slot_usage(None);
        let mut pools: BTreeMap<&str, WorkerPool> = BTreeMap::new();
        for worker in &workers {
            let name = pool_name(worker);
            let pool = pools.entry(name).or_insert_with(|| WorkerPool { name: name.into(), ..WorkerPool::default() });
            if !worker.cordoned {
                pool.slots += worker.slots;
            }
        }

        for job in self.meta.jobs.values().filter(|job| !job.state.has_ended() && !job.is_paused_for_parent()) {
            let Some(execution) = self.executions.get(&job.id) else { continue };
            for (name, demand) in compute_demand_by_pool(job, execution, &workers, now) {
                // An isolated job takes whole workers.
                let granularity = if execution.is_isolated() { demand.slots_per_worker.max(1) } else { 1 };
                pools.entry(name).and_modify(|pool| pool.slots_wanted += demand.slots.next_multiple_of(granularity));
            }
        }
        pools.into_values().collect()
    }
}

fn compute_demand_by_pool<'w>(
    job: &JobRecord,
    execution: &JobExecution,
    workers: &'w [WorkerView],
    now: u64,
) -> BTreeMap<&'w str, PoolDemand> {
    let mut demand = BTreeMap::new();
    let mut missing_slots = execution.sharing.current_slot_demand(now).max(count_required_slots(&execution.tasks));

    // The job wants the slots that it has on connected workers.
    let mut own_workers = Vec::new();
    for (worker_id, &slots) in job.regions.values().flat_map(|region| &region.slots) {
        if let Some(worker) = workers.iter().find(|worker| worker.id == *worker_id) {
            add_demand_to_pool(&mut demand, worker, slots);
            missing_slots = missing_slots.saturating_sub(slots);
            own_workers.push(worker);
        }
    }

    // The missing slots are wanted where the job already runs, or else from the first pool that matches.
    let mut constraints = count_slots_by_constraint(&execution.tasks).into_iter().peekable();
    while let Some((constraint, required_slots)) = constraints.next() {
        // The last constraint also takes the demand beyond the current plan, such as that of a refused rescale.
        let is_last = constraints.peek().is_none();
        let slots = if is_last { missing_slots } else { required_slots.min(missing_slots) };
        missing_slots -= slots;

        let mut candidates = own_workers.iter().copied().chain(workers);
        if let Some(worker) = candidates.find(|worker| satisfies_constraint(worker, constraint)) {
            add_demand_to_pool(&mut demand, worker, slots);
        }
    }
    demand
}

fn add_demand_to_pool<'w>(demand: &mut BTreeMap<&'w str, PoolDemand>, pool_member: &'w WorkerView, slots: u32) {
    let no_demand = PoolDemand { slots: 0, slots_per_worker: pool_member.slots };
    demand.entry(pool_name(pool_member)).or_insert(no_demand).slots += slots;
}

pub fn count_required_slots(tasks: &TaskGraph) -> u32 {
    count_slots_by_constraint(tasks).values().sum()
}

fn count_slots_by_constraint(tasks: &TaskGraph) -> BTreeMap<&PlacementConstraint, u32> {
    // The tasks of one region with the same constraint share their slots.
    let mut sharing_groups: BTreeMap<(&PlacementConstraint, u32), u32> = BTreeMap::new();
    for task in &tasks.tasks {
        let slots = sharing_groups.entry((&task.constraint, task.region)).or_default();
        *slots = task.parallelism.max(*slots);
    }

    let mut totals = BTreeMap::new();
    for ((constraint, _region), slots) in sharing_groups {
        *totals.entry(constraint).or_default() += slots;
    }
    totals
}

fn pool_name(worker: &WorkerView) -> &str {
    worker.labels.get("pool").map_or("default", String::as_str)
}

fn satisfies_constraint(worker: &WorkerView, constraint: &PlacementConstraint) -> bool {
    constraint.matches(worker.tier, &worker.site, &worker.labels)
}
