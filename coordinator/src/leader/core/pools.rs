//! The slots that jobs want from each pool of workers, by which an orchestrator adds and removes workers.

use super::LeaderCore;
use crate::scheduler::WorkerView;
use ef_proto::ids::JobId;
use ef_proto::placement::PlacementConstraint;
use ef_proto::plan::TaskGraph;
use ef_proto::wire::generated::control::WorkerPool;
use std::collections::BTreeMap;

fn pool_of(worker: &WorkerView) -> &str {
    worker.labels.get("pool").map_or("default", String::as_str)
}

fn matches(worker: &WorkerView, constraint: &PlacementConstraint) -> bool {
    constraint.matches(worker.tier, &worker.site, &worker.labels)
}

/// The slots that a job needs for each placement constraint.
fn slots_by_constraint(tasks: &TaskGraph) -> BTreeMap<&PlacementConstraint, u32> {
    let mut groups: BTreeMap<(&PlacementConstraint, u32), u32> = BTreeMap::new();
    for task in &tasks.tasks {
        let slots = groups.entry((&task.constraint, task.region)).or_default();
        *slots = task.parallelism.max(*slots);
    }
    let mut slots = BTreeMap::new();
    groups.into_iter().for_each(|((constraint, _), group)| *slots.entry(constraint).or_default() += group);
    slots
}

pub(super) fn slots_of(tasks: &TaskGraph) -> u32 {
    slots_by_constraint(tasks).values().sum()
}

impl LeaderCore {
    /// The slots that a job has or could get now.
    pub(super) fn slots_within_reach(&self, job: &JobId, tasks: &TaskGraph) -> u32 {
        let mut views = self.worker_views(Some((job, &Vec::from_iter(0..tasks.regions))));
        self.exclude_workers(job, &mut views, |run| run.scheduling.is_isolated);
        let usable =
            views.iter().filter(|view| !view.cordoned && tasks.tasks.iter().any(|it| matches(view, &it.constraint)));
        usable.map(|view| view.slots.saturating_sub(view.taken)).sum()
    }

    pub(super) fn pools(&self) -> Vec<WorkerPool> {
        let views = self.worker_views(None);
        let mut pools: BTreeMap<&str, WorkerPool> = BTreeMap::new();
        for view in &views {
            let name = pool_of(view);
            let pool = pools.entry(name).or_insert_with(|| WorkerPool { name: name.into(), ..WorkerPool::default() });
            pool.slots += if view.cordoned { 0 } else { view.slots };
        }

        for (job, run) in self.runs.iter().filter_map(|(id, run)| Some((self.meta.jobs.get(id)?, run))) {
            if job.state.has_ended() || job.is_held() {
                continue;
            }

            let mut wanted: BTreeMap<&str, (u32, u32)> = BTreeMap::new();
            let mut add = |view: Option<&'_ WorkerView>, slots: u32| {
                if let Some((name, view)) = view.and_then(|view| Some((*pools.get_key_value(pool_of(view))?.0, view))) {
                    wanted.entry(name).or_insert((0, view.slots)).0 += slots;
                }
            };
            let placed: Vec<_> = job.regions.values().flat_map(|region| &region.slots).collect();
            let view_of = |worker| views.iter().find(|view| view.id == worker);
            let connected: Vec<_> =
                placed.iter().filter_map(|(id, slots)| Some((view_of((*id).clone())?, **slots))).collect();
            connected.iter().for_each(|(view, slots)| add(Some(view), *slots));

            // The missing slots are wanted where the job already runs, or else from the first pool that matches.
            let all = run.sharing.wanted_slots(self.ticked_ms).max(slots_of(&run.tasks));
            let mut missing = all.saturating_sub(connected.iter().map(|(_, slots)| slots).sum());
            let mut constraints = slots_by_constraint(&run.tasks).into_iter().peekable();
            while let Some((constraint, slots)) = constraints.next() {
                let slots = if constraints.peek().is_some() { slots.min(missing) } else { missing };
                let mut candidates = connected.iter().map(|(view, _)| *view).chain(&views);
                add(candidates.find(|view| matches(view, constraint)), slots);
                missing -= slots;
            }

            for (name, (slots, per_worker)) in wanted {
                let slots = if run.scheduling.is_isolated { slots.next_multiple_of(per_worker.max(1)) } else { slots };
                pools.entry(name).and_modify(|pool| pool.slots_wanted += slots);
            }
        }
        pools.into_values().collect()
    }
}
