//! Groups operators into tasks and tasks into failover regions. Both are derived from the plan alone, so that
//! coordinator and workers agree.
//!
//! A task is a tree of operators chained by direct calls, identified by its root; its subtask i runs subtask i of each
//! operator. A region is a set of tasks that exchange rows, directly or indirectly, and restart together.

use super::{ExchangeStrategy, Plan, PlanEdge};
use crate::compact::CompactCollect;
use crate::ids::{OperatorId, SubtaskId};
use crate::placement::PlacementConstraint;
use std::collections::BTreeMap;

/// A task: a tree of chained operators that run together, in one thread per subtask.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlanTask {
    pub root: OperatorId,
    /// The task's operators: the head of the chain first, then those chained to it, in plan order.
    pub operators: Vec<OperatorId>,
    pub parallelism: u32,
    pub constraint: PlacementConstraint,
    /// The index of the task's failover region, in `0..TaskGraph::regions`.
    pub region: u32,
}

impl PlanTask {
    pub fn subtasks(&self) -> impl Iterator<Item = SubtaskId> + '_ {
        (0..self.parallelism).map(|index| SubtaskId { operator: self.root, index })
    }
}

/// A plan's operators grouped into tasks, and its tasks grouped into failover regions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskGraph {
    /// The tasks, sorted by the position of their first operator in the plan.
    pub tasks: Vec<PlanTask>,
    pub regions: u32,
}

impl TaskGraph {
    pub fn in_region(&self, region: u32) -> impl Iterator<Item = &PlanTask> {
        self.tasks.iter().filter(move |task| task.region == region)
    }

    /// The task that runs an operator.
    pub fn of(&self, operator: OperatorId) -> Option<&PlanTask> {
        self.tasks.iter().find(|task| task.operators.contains(&operator))
    }
}

impl Plan {
    /// Whether the edge is chained as a direct call: the consumer has no other input, no row changes its subtask, and
    /// both operators have the same placement constraint.
    pub fn is_fused(&self, edge: &PlanEdge) -> bool {
        let (Some(from), Some(to)) = (self.operator(edge.from), self.operator(edge.to)) else { return false };
        let same_subtask = match edge.exchange {
            ExchangeStrategy::Forward => true,
            ExchangeStrategy::Hash(_)
            | ExchangeStrategy::Rebalance
            | ExchangeStrategy::Gather
            | ExchangeStrategy::Broadcast => from.parallelism == 1,
        };
        same_subtask
            && from.parallelism == to.parallelism
            && from.constraint == to.constraint
            && self.inputs_of(edge.to).count() == 1
    }

    pub fn tasks(&self) -> TaskGraph {
        // Maps each operator to the head operator of its chain. Operators are in topological order, so an upstream
        // operator's head is already known.
        let mut roots: BTreeMap<OperatorId, OperatorId> = BTreeMap::new();
        let mut tasks: Vec<PlanTask> = Vec::new();

        for op in &self.operators {
            let fused = self.inputs_of(op.id).find(|edge| self.is_fused(edge));
            let root = fused.and_then(|edge| roots.get(&edge.from).copied()).unwrap_or(op.id);
            roots.insert(op.id, root);
            match tasks.iter_mut().find(|task| task.root == root) {
                Some(task) => task.operators.push(op.id),
                None => tasks.push(PlanTask {
                    root,
                    operators: vec![op.id],
                    parallelism: op.parallelism,
                    constraint: op.constraint.clone(),
                    region: 0,
                }),
            }
        }

        let regions = self.number_regions(&roots, &mut tasks);
        TaskGraph { tasks, regions }
    }

    /// Gives connected tasks the same failover region number, in the order of their first task.
    fn number_regions(&self, roots: &BTreeMap<OperatorId, OperatorId>, tasks: &mut [PlanTask]) -> u32 {
        let position: BTreeMap<OperatorId, usize> =
            tasks.iter().enumerate().map(|(position, task)| (task.root, position)).compact_collect();
        // Union-find: each task points to an earlier task of its failover region, and the first task to itself.
        let mut first: Vec<usize> = (0..tasks.len()).collect();
        let find = |first: &[usize], mut at: usize| {
            while first[at] != at {
                at = first[at];
            }
            at
        };

        for edge in &self.edges {
            let (Some(from), Some(to)) = (roots.get(&edge.from), roots.get(&edge.to)) else { continue };
            let a = find(&first, position[from]);
            let b = find(&first, position[to]);
            first[a.max(b)] = a.min(b);
        }

        let mut numbers: BTreeMap<usize, u32> = BTreeMap::new();
        for (at, task) in tasks.iter_mut().enumerate() {
            let next = numbers.len() as u32;
            task.region = *numbers.entry(find(&first, at)).or_insert(next);
        }
        numbers.len() as u32
    }
}
