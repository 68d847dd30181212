//! Branch-free tree traversal for rows without NaN. A CPU cannot predict a row's path through a tree, so several rows
//! are traversed in lockstep, and a leaf points to itself.

use super::{Node, SplitMode};

/// The number of rows that are traversed in lockstep.
const LOCKSTEP_ROWS: usize = 8;

/// The number of tree levels that rows descend between checks whether they have all reached a leaf.
const STEPS: u32 = 4;

#[derive(Debug, Clone, Copy)]
struct Step {
    feature: u32,
    limit: f32,
    /// The next node for a value up to `limit`, and for a greater value.
    next: [u32; 2],
}

/// Decision trees in a form that several rows traverse in lockstep, without CPU branches.
#[derive(Debug)]
pub struct BranchFreeTrees {
    /// The comparison and the two successors of each tree node, at the node's index.
    steps: Vec<Step>,
    /// The depth of each tree.
    depths: Vec<u32>,
}

impl BranchFreeTrees {
    /// Flattens the trees, whose depths are `depths`. None if a node is not a threshold comparison.
    pub fn new(nodes: &[Node], depths: Vec<u32>) -> Option<BranchFreeTrees> {
        let step = |(at, node): (u32, &Node)| {
            let Node { feature, value, yes, no, mode, .. } = *node;
            let (limit, next) = match mode {
                SplitMode::Leaf => (0.0, [at, at]),
                _ if value.is_nan() || value == f32::NEG_INFINITY => return None,
                SplitMode::Leq => (value, [yes, no]),
                SplitMode::Lt => (value.next_down(), [yes, no]),
                SplitMode::Gt => (value, [no, yes]),
                SplitMode::Gte => (value.next_down(), [no, yes]),
                SplitMode::Eq | SplitMode::Neq => return None,
            };
            Some(Step { feature, limit, next })
        };

        let steps: Vec<Step> = (0..).zip(nodes).map(step).collect::<Option<_>>()?;
        Some(BranchFreeTrees { steps, depths })
    }

    /// Finds the leaves for all full groups of [`LOCKSTEP_ROWS`] rows, and returns the number of rows processed.
    pub fn walk(&self, tree: usize, root: u32, rows: &[f32], columns: usize, leaves: &mut [u32]) -> usize {
        let (groups, _) = leaves.as_chunks_mut::<LOCKSTEP_ROWS>();
        for (leaves, rows) in groups.iter_mut().zip(rows.chunks_exact(LOCKSTEP_ROWS * columns)) {
            let mut at = [root; LOCKSTEP_ROWS];
            let mut left = self.depths[tree];
            while left > 0 && at.iter().any(|at| self.steps[*at as usize].next[0] != *at) {
                for _ in 0..left.min(STEPS) {
                    for (row, at) in at.iter_mut().enumerate() {
                        let step = &self.steps[*at as usize];
                        *at = step.next[usize::from(rows[row * columns + step.feature as usize] > step.limit)];
                    }
                }
                left = left.saturating_sub(STEPS);
            }
            *leaves = at;
        }
        groups.len() * LOCKSTEP_ROWS
    }
}
