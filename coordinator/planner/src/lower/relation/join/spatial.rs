//! Lowers a plain join of positions with a file of areas as a broadcast join, which keeps the positions' event time and
//! indexes the areas. Other jobs keep their regular join, because their state depends on it.

use super::{JoinInputs, PreparedJoin};
use crate::lower::graph::{NodeId, OperatorGraph, OutputPort};
use crate::lower::relation::RelationLowering;
use crate::lower::relation::rel::PendingRelation;
use crate::lower::relation::roles::ColumnTimeRole;
use crate::text::error::PlannerError;
use datafusion_common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion_expr::{Expr, LogicalPlan};
use ef_proto::function::{Builtin, Family};
use ef_proto::plan::{JoinKind, OperatorKind, TemporalJoin};
use std::collections::BTreeSet;

fn calls_geo(expr: &Expr) -> bool {
    let is_geo = |name: &str| Builtin::by_name(name).is_some_and(|function| function.family() == Family::Geo);
    expr.exists(|expr| Ok(matches!(expr, Expr::ScalarFunction(call) if is_geo(call.name())))).unwrap_or(false)
}

/// Whether a query calls a function such as ST_CONTAINS.
pub fn uses_geometries(plan: &LogicalPlan) -> bool {
    let visit = |plan: &LogicalPlan| {
        if plan.expressions().iter().any(calls_geo) {
            Ok(TreeNodeRecursion::Stop)
        } else {
            Ok(TreeNodeRecursion::Continue)
        }
    };
    plan.apply_with_subqueries(visit).is_ok_and(|ended| ended == TreeNodeRecursion::Stop)
}

fn upstream(graph: &OperatorGraph, ports: &[OutputPort]) -> BTreeSet<NodeId> {
    let mut found = BTreeSet::new();
    let mut next = ports.to_vec();
    while let Some(port) = next.pop() {
        if found.insert(port.node) {
            next.extend(graph.nodes[port.node.0].inputs.iter().flatten());
        }
    }
    found
}

impl RelationLowering<'_> {
    /// The input of a join that is a table of areas: 0 (left) or 1 (right).
    pub fn areas_of(&self, inputs: &JoinInputs) -> Option<usize> {
        let JoinInputs { join, kind, left, right, .. } = inputs;
        let is_spatial = join.filter.as_ref().is_some_and(calls_geo) || self.uses_geometries && join.on.is_empty();
        if !is_spatial || left.changelog || right.changelog {
            return None;
        }

        // The positions wait until the areas have been read, so the two must not come from the same source.
        if !upstream(&self.graph, &left.ports).is_disjoint(&upstream(&self.graph, &right.ports)) {
            return None;
        }

        let is_table =
            |rel: &PendingRelation| self.graph.ends(&rel.ports) && !rel.roles.contains(&ColumnTimeRole::Rowtime);
        // With an equality, a regular join is efficient too, and takes tables of any size.
        let needs_broadcast = |positions: &PendingRelation| join.on.is_empty() || !is_table(positions);

        match kind {
            JoinKind::Inner
                if is_table(left) && (!is_table(right) || contains_from_left(inputs)) && needs_broadcast(right) =>
            {
                Some(0)
            }
            JoinKind::Inner | JoinKind::Left if is_table(right) && needs_broadcast(left) => Some(1),
            _ => None,
        }
    }

    /// `areas` is the result of [`RelationLowering::areas_of`].
    pub fn spatial_join(&mut self, mut inputs: JoinInputs, areas: usize) -> Result<PendingRelation, PlannerError> {
        if areas == 0 {
            std::mem::swap(&mut inputs.left, &mut inputs.right);
            inputs.plans.reverse();
            inputs.equal.iter_mut().for_each(|(left, right)| std::mem::swap(left, right));
        }

        let kind = inputs.kind;
        let keys = inputs.keys();
        let windowing = inputs.left.windowing.clone();
        let PreparedJoin { mut both, keys, filter, .. } = inputs.paired(keys, None, &[], self)?;

        let join = TemporalJoin {
            outer: kind == JoinKind::Left,
            keys,
            left_time: 0,
            right_time: 0,
            filter,
            ttl_ms: None,
            shared: Some(Vec::new()),
            copied: false,
        };

        both.right.ports = self.graph.with_op(std::mem::take(&mut both.right.ports), &both.right.schema);
        let mut out = both.joined(kind, OperatorKind::TemporalJoin(join), false, &mut self.graph);
        for (at, role) in both.visible.iter().zip(&both.roles).take(both.of_left) {
            out.roles[*at] = *role;
        }

        out.windowing = windowing;
        if areas == 0 {
            out.columns.rotate_left(both.of_left);
            out.names.rotate_left(both.of_left);
        }
        Ok(out)
    }
}

/// Whether the join condition has an ST_CONTAINS whose area is of the left input.
fn contains_from_left(inputs: &JoinInputs) -> bool {
    let is_left = |area: &Expr| area.column_refs().iter().all(|column| inputs.plans[0].schema().has_column(column));
    let is_it = |expr: &Expr| {
        Ok(
            matches!(expr, Expr::ScalarFunction(call) if call.name() == Builtin::StContains.name() && is_left(&call.args[0])),
        )
    };
    inputs.join.filter.as_ref().is_some_and(|filter| filter.exists(is_it).unwrap_or(false))
}
