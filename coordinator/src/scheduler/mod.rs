//! The scheduler: computes a placement from a region's tasks and the available workers. Deterministic and stateless.
//!
//! - Tasks with the same constraint share slots: slot j runs subtask j of each, so the group takes as many slots as its
//!   highest parallelism.
//! - Running subtasks stay where they are, unless their worker is gone, cordoned, full, or no longer matches the constraint.
//! - Subtasks that must move go to the worker with the largest share of free slots.
//! - If any placement exists, one is found, even if running subtasks have to move (`assign`).

mod assign;
#[cfg(test)]
mod tests;

use assign::SlotMatching;
use ef_proto::compact::CompactSort;
use ef_proto::ids::{SubtaskId, WorkerId};
use ef_proto::placement::{PlacementConstraint, Tier};
use ef_proto::plan::PlanTask;
use std::collections::BTreeMap;

/// The scheduler's input about one worker, such as its total and used task slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerView {
    pub id: WorkerId,
    pub tier: Tier,
    pub site: String,
    pub labels: BTreeMap<String, String>,
    pub slots: u32,
    /// The task slots that other jobs or failover regions use.
    pub taken: u32,
    /// A cordoned worker gets no subtasks, not even those that it runs now. This is how it is drained.
    pub cordoned: bool,
}

impl WorkerView {
    /// The number of this worker's task slots that the failover region being placed may use.
    fn available(&self) -> u32 {
        if self.cordoned { 0 } else { self.slots.saturating_sub(self.taken) }
    }

    fn matches(&self, constraint: &PlacementConstraint) -> bool {
        constraint.matches(self.tier, &self.site, &self.labels)
    }
}

/// The placement of a failover region's tasks on workers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SchedulerPlacement {
    /// The worker of each subtask, keyed by the subtask of the task's head operator.
    pub tasks: BTreeMap<SubtaskId, WorkerId>,
    /// How many task slots the failover region uses on each worker.
    pub slots: BTreeMap<WorkerId, u32>,
}

/// A human-readable reason why no placement exists.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PlacementError(pub String);

impl PlacementError {
    /// Adds that `taken` slots, which the workers still show as free, are reserved for the same job.
    pub fn with_reserved_slots(self, taken: u32) -> PlacementError {
        match taken {
            0 => self,
            _ => PlacementError(format!("{}, after {} for the job's other failover regions", self.0, slots(taken))),
        }
    }
}

/// Tasks with the same placement constraint, which share task slots.
struct Group<'a> {
    constraint: &'a PlacementConstraint,
    tasks: Vec<&'a PlanTask>,
    /// The number of slots: the highest parallelism among the group's tasks.
    slots: u32,
}

impl Group<'_> {
    /// The subtasks that slot `index` runs.
    fn members(&self, index: u32) -> impl Iterator<Item = SubtaskId> + '_ {
        let wide_enough = self.tasks.iter().filter(move |task| index < task.parallelism);
        wide_enough.map(move |task| SubtaskId { operator: task.root, index })
    }

    /// Returns the worker that previously ran most of the subtasks that share task slot `index`. Ties go to the first worker.
    fn home<'p>(&self, index: u32, previous: &'p BTreeMap<SubtaskId, WorkerId>) -> Option<&'p WorkerId> {
        let mut counts: BTreeMap<&WorkerId, usize> = BTreeMap::new();
        for worker in self.members(index).filter_map(|member| previous.get(&member)) {
            *counts.entry(worker).or_default() += 1;
        }
        let most = counts.values().copied().max()?;
        counts.into_iter().find(|(_, count)| *count == most).map(|(worker, _)| worker)
    }
}

/// Assigns the tasks of one region to workers. `previous` is where its subtasks last ran, in the form of
/// [`SchedulerPlacement::tasks`].
pub fn assign_tasks_to_workers(
    tasks: &[&PlanTask],
    workers: &[WorkerView],
    previous: &BTreeMap<SubtaskId, WorkerId>,
) -> Result<SchedulerPlacement, PlacementError> {
    let mut workers: Vec<&WorkerView> = workers.iter().collect();
    workers.compact_sort_by(|a, b| a.id.cmp(&b.id));
    let groups = groups(tasks);
    let fits = |group: &Group| workers.iter().map(|worker| worker.matches(group.constraint)).collect();
    let mut assignment = SlotMatching::new(
        groups.iter().map(|group| (group.slots, fits(group))).collect(),
        workers.iter().map(|worker| (worker.slots, worker.available())).collect(),
    );

    for (g, group) in groups.iter().enumerate() {
        for slot in 0..group.slots {
            let home = group.home(slot, previous);
            if let Some(at) = home.and_then(|home| workers.binary_search_by(|worker| worker.id.cmp(home)).ok()) {
                assignment.keep(g, slot, at);
            }
        }
    }

    assignment.complete().map_err(|short| unplaceable(&groups, &short, &workers))?;
    let mut placed = SchedulerPlacement::default();
    for (g, slot, at) in assignment.placed() {
        let worker = &workers[at].id;
        *placed.slots.entry(worker.clone()).or_default() += 1;
        placed.tasks.extend(groups[g].members(slot).map(|member| (member, worker.clone())));
    }
    Ok(placed)
}

fn groups<'a>(tasks: &[&'a PlanTask]) -> Vec<Group<'a>> {
    let mut by_constraint: BTreeMap<&PlacementConstraint, Group> = BTreeMap::new();
    for &task in tasks {
        let constraint = &task.constraint;
        let group = by_constraint.entry(constraint).or_insert(Group { constraint, tasks: Vec::new(), slots: 0 });
        group.slots = group.slots.max(task.parallelism);
        group.tasks.push(task);
    }
    by_constraint.into_values().collect()
}

/// Builds the error message for a failed placement. `short` are the slot sharing groups that together need more slots
/// than all their matching workers have.
fn unplaceable(groups: &[Group], short: &[usize], workers: &[&WorkerView]) -> PlacementError {
    let short = || short.iter().map(|g| &groups[*g]);
    let needs: Vec<String> = short().map(|group| format!("{} in {}", slots(group.slots), group.constraint)).collect();
    let matching: Vec<&&WorkerView> =
        workers.iter().filter(|worker| short().any(|group| worker.matches(group.constraint))).collect();
    let needs = format!("needs {}", needs.join(" and "));

    if matching.is_empty() {
        let there = match workers.len() {
            0 => "there are no workers".to_string(),
            1 => "the only worker does not match".to_string(),
            count => format!("none of the {count} workers matches"),
        };
        return PlacementError(format!("{needs}; {there}"));
    }

    let free: u32 = matching.iter().map(|worker| worker.available()).sum();
    let with_free_slots = matching.iter().filter(|worker| worker.available() > 0).count();
    let rest = matching.len() - with_free_slots;
    let are = if free == 1 { "is" } else { "are" };

    let workers = match (with_free_slots, rest) {
        (0, 1) => "the only matching worker, which is cordoned or full".to_string(),
        (0, rest) => format!("{rest} matching workers, which are cordoned or full"),
        (open, 0) => counted(open, "matching worker"),
        (open, rest) => {
            let are = if rest == 1 { "is" } else { "are" };
            format!("{} ({rest} more {are} cordoned or full)", counted(open, "matching worker"))
        }
    };
    PlacementError(format!("{needs}; {free} {are} free on {workers}"))
}

fn slots(count: u32) -> String {
    counted(count as usize, "slot")
}

fn counted(count: usize, what: &str) -> String {
    if count == 1 { format!("1 {what}") } else { format!("{count} {what}s") }
}
