//! Limits for the size of a plan: views, WITH, and expressions that repeat their arguments multiply it.

use super::opaque::{self, OpaqueOperation};
use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::text::diagnose::{convert_datafusion_error, first_column_span};
use crate::text::error::{PlannerError, SqlSpan};
use crate::text::limits::{
    MERGED_DEPTH_MAX, PARTS_MAX, PLAN_DEPTH_MAX, PLAN_NODES_MAX, too_deep_error, too_large_error,
    too_many_operators_error,
};
use crate::text::types;
use datafusion_common::Column;
use datafusion_common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion_expr::{Expr, LogicalPlan};
use ef_proto::schema::DataType;
use std::collections::HashMap;

/// Maximum number of expression nodes that the optimizer may add when it moves conditions below projections. Since
/// the third planner edition, it leaves such conditions where they are.
const INLINED_PARTS_MAX: usize = 50_000;

/// Rejects an expression that expands to many more nodes than its `written` form has.
pub fn check_expression_size(expr: &Expr, written: &Expr) -> Result<(), PlannerError> {
    let nodes_max = PARTS_MAX.max(count_nodes(written).written.saturating_mul(16));
    if count_nodes(expr).expanded > nodes_max { Err(too_large_error(first_column_span(expr))) } else { Ok(()) }
}

/// The number of nodes of an expression.
struct NodeCount {
    written: usize,
    /// The number after lowering has duplicated arguments, as for COALESCE or BETWEEN.
    expanded: usize,
}

fn count_nodes(expr: &Expr) -> NodeCount {
    let mut count = NodeCount { written: 1, expanded: 1 };
    let mut index = 0;
    let _ = expr.apply_children(|child| {
        let child_count = count_nodes(child);
        count.written += child_count.written;
        count.expanded =
            child_count.expanded.saturating_mul(argument_copy_count(expr, index)).saturating_add(count.expanded);
        index += 1;
        Ok(TreeNodeRecursion::Continue)
    });
    count
}

/// How many times the argument at this position is repeated when the expression is expanded.
fn argument_copy_count(expr: &Expr, index: usize) -> usize {
    match expr {
        Expr::Between(_) if index == 0 => 2,
        Expr::Case(case) if case.expr.is_some() && index == 0 => case.when_then_expr.len(),
        Expr::ScalarFunction(call) => match opaque::as_opaque_udf(&call.func).map(|opaque| &opaque.operation) {
            Some(OpaqueOperation::NullIf) if index == 0 => 2,
            Some(OpaqueOperation::Overlaps) => 8,
            Some(OpaqueOperation::CastDigits { to: DataType::Time, .. }) => 3,
            None if call.func.name() == "coalesce" && index + 1 < call.args.len() => 2,
            None if call.func.name() == "nullif" && index == 0 => 2,
            _ => 1,
        },
        _ => 1,
    }
}

/// Rejects a plan that is too deep or too large after views and WITH are inlined. Each reference copies the view's
/// plan, so the size can grow exponentially.
pub fn check_plan_size(plan: &LogicalPlan, statement: SqlSpan) -> Result<(), PlannerError> {
    fn is_within_plan_limits(plan: &LogicalPlan, depth: usize, nodes: &mut usize) -> bool {
        *nodes += 1;
        let mut is_within = depth < PLAN_DEPTH_MAX
            && *nodes < PLAN_NODES_MAX
            && plan.inputs().into_iter().all(|input| is_within_plan_limits(input, depth + 1, nodes));
        let _ = plan.apply_subqueries(|subquery| {
            is_within = is_within && is_within_plan_limits(subquery, depth + 1, nodes);
            Ok(if is_within { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Stop })
        });
        is_within
    }

    if !is_within_plan_limits(plan, 0, &mut 0) {
        return Err(too_many_operators_error(statement));
    }

    let mut result = Ok(());
    let _ = plan.apply_with_subqueries(|node| {
        result = node
            .schema()
            .fields()
            .iter()
            .try_for_each(|field| types::check_type_size(field.data_type()))
            .map_err(|error| convert_datafusion_error(error, statement));
        node.apply_expressions(|expr| {
            if result.is_ok() {
                result = check_expression_size(expr, expr);
            }
            Ok(TreeNodeRecursion::Continue)
        })?;
        Ok(if result.is_ok() { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Stop })
    });
    result
        .and_then(|()| check_size_after_merging(plan, &[], 0, &mut 0))
        .map_err(|error| error.with_fallback_span(statement))
}

/// The depth of an expression, or any greater number than `depth_max` if it is deeper.
pub fn capped_expression_depth(expr: &Expr, depth_max: usize) -> usize {
    let mut deepest = 0;
    if depth_max > 0 {
        let _ = expr.apply_children(|child| {
            deepest = deepest.max(capped_expression_depth(child, depth_max - 1));
            Ok(TreeNodeRecursion::Continue)
        });
    }
    deepest + 1
}

/// Rejects a plan whose expressions become too large when the optimizer merges projections, and replaces the columns in
/// a condition by the expressions that compute them: each `a + a AS a` doubles a condition on `a`.
///
/// `uses` has, for each output column, how often the conditions above `plan` read it; it is empty if there are none.
/// `parent_depth` is the depth of the expressions above `plan`, and `added_nodes` counts the nodes that the conditions
/// gain.
fn check_size_after_merging(
    plan: &LogicalPlan,
    uses: &[usize],
    parent_depth: usize,
    added_nodes: &mut usize,
) -> Result<(), PlannerError> {
    let mut reads: HashMap<&Column, usize> = HashMap::new();
    let (outputs, conditions): (&[Expr], _) = match plan {
        LogicalPlan::Projection(projection) => (&projection.expr, None),
        LogicalPlan::Aggregate(aggregate) => (&aggregate.group_expr, None),
        LogicalPlan::Filter(filter) => (&[], Some(&filter.predicate)),
        LogicalPlan::Join(join) => (&[], join.filter.as_ref()),
        _ => (&[], None),
    };

    let copies = outputs.iter().zip(uses.iter().copied()).filter(|(_, uses)| *uses > 0);
    for (expr, times) in copies.chain(conditions.map(|condition| (condition, 1))) {
        *added_nodes = added_nodes.saturating_add((times - 1).saturating_mul(count_nodes(expr).written));
        for (column, count) in expr.column_refs_counts() {
            let reads = reads.entry(column).or_default();
            *reads = reads.saturating_add(count.saturating_mul(times));
        }
    }

    let node_depth =
        outputs.iter().chain(conditions).map(|expr| capped_expression_depth(expr, MERGED_DEPTH_MAX)).max().unwrap_or(0);
    let parent_depth = if matches!(plan, LogicalPlan::Aggregate(_)) { node_depth } else { parent_depth + node_depth };
    if *added_nodes > INLINED_PARTS_MAX && !is_edition_at_least(PlannerEdition::Third) {
        let error = PlannerError::new("a condition has too many parts once its columns are expanded", SqlSpan::UNKNOWN);
        return Err(error.hint("accepted: fewer views or subqueries that each use a computed column several times"));
    }
    if parent_depth > MERGED_DEPTH_MAX {
        return Err(too_deep_error(SqlSpan::UNKNOWN));
    }

    // Nodes that compute no columns pass those of their inputs through, in order.
    let mut forwarded_uses = if outputs.is_empty() && !matches!(plan, LogicalPlan::Aggregate(_)) { uses } else { &[] };
    for input in plan.inputs() {
        let mut uses = vec![0; input.schema().fields().len()];
        uses.iter_mut().zip(forwarded_uses).for_each(|(uses, forwarded_uses)| *uses = *forwarded_uses);
        if matches!(plan, LogicalPlan::Join(_)) {
            forwarded_uses = forwarded_uses.get(uses.len()..).unwrap_or_default();
        }
        for (column, count) in &reads {
            if let Some(index) = input.schema().maybe_index_of_column(column) {
                uses[index] = count.saturating_add(uses[index]);
            }
        }
        check_size_after_merging(input, &uses, parent_depth, added_nodes)?;
    }

    let mut result = Ok(());
    let _ = plan.apply_subqueries(|subquery| {
        let subquery_plan =
            if let LogicalPlan::Subquery(inner) = subquery { inner.subquery.as_ref() } else { subquery };
        result = check_size_after_merging(subquery_plan, &[], 0, added_nodes);
        Ok(if result.is_ok() { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Stop })
    });
    result
}
