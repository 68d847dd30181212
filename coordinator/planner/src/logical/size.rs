//! Rejects queries that would become too large to plan.
//!
//! Short SQL can expand exponentially. Each reference to a view or WITH query copies its plan, and some expressions
//! repeat an argument: `x BETWEEN a AND b` becomes `x >= a AND x <= b`. The size of an expression is its number of tree
//! nodes, which the limits and error messages call parts.
//!
//! Each `is_edition_at_least` check guards a planner fix. A job whose state predates the fix keeps its old plan.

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

/// An expression may always expand to this multiple of its written size, even beyond [`PARTS_MAX`] nodes.
const GROWTH_FACTOR_MAX: usize = 16;

/// Rejects an expression that expands to many more nodes than its `written` form has.
pub fn check_expression_size(expr: &Expr, written: &Expr) -> Result<(), PlannerError> {
    let nodes_max = PARTS_MAX.max(count_nodes(written).written.saturating_mul(GROWTH_FACTOR_MAX));
    if count_nodes(expr).expanded > nodes_max { Err(too_large_error(first_column_span(expr))) } else { Ok(()) }
}

/// The number of nodes of an expression.
struct NodeCount {
    written: usize,
    /// The number after arguments have been duplicated, as for COALESCE or BETWEEN.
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
    let root_depth = 0;
    let mut plan_nodes = 0;
    if !is_within_plan_limits(plan, root_depth, &mut plan_nodes) {
        return Err(too_many_operators_error(statement));
    }

    let mut added_nodes = 0;
    check_type_and_expression_sizes(plan, statement)
        .and_then(|()| check_size_after_merging(plan, &[], root_depth, &mut added_nodes))
        .map_err(|error| error.with_fallback_span(statement))
}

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

fn check_type_and_expression_sizes(plan: &LogicalPlan, statement: SqlSpan) -> Result<(), PlannerError> {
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

/// Rejects a plan whose expressions become too large when the optimizer merges projections and pushes conditions down.
/// A pushed condition gets a copy of a column's expression for each use: `a + a AS a` doubles a condition on `a`.
///
/// `output_uses` has, for each output column, how often the downstream conditions use it; it is empty if there are
/// none. `parent_depth` is the depth of the downstream expressions, and `added_nodes` counts the nodes that the
/// conditions gain.
fn check_size_after_merging(
    plan: &LogicalPlan,
    output_uses: &[usize],
    parent_depth: usize,
    added_nodes: &mut usize,
) -> Result<(), PlannerError> {
    let is_aggregate = matches!(plan, LogicalPlan::Aggregate(_));
    let (outputs, condition): (&[Expr], _) = match plan {
        LogicalPlan::Projection(projection) => (&projection.expr, None),
        LogicalPlan::Aggregate(aggregate) => (&aggregate.group_expr, None),
        LogicalPlan::Filter(filter) => (&[], Some(&filter.predicate)),
        LogicalPlan::Join(join) => (&[], join.filter.as_ref()),
        _ => (&[], None),
    };

    let uses_by_column = count_pushed_column_uses(outputs, output_uses, condition, added_nodes);
    let node_depth =
        outputs.iter().chain(condition).map(|expr| capped_expression_depth(expr, MERGED_DEPTH_MAX)).max().unwrap_or(0);
    // Projections are not merged across an aggregate.
    let merged_depth = if is_aggregate { node_depth } else { parent_depth + node_depth };
    check_merged_limits(*added_nodes, merged_depth)?;

    // Nodes that compute no columns pass those of their inputs through, in order.
    let mut forwarded_uses = if outputs.is_empty() && !is_aggregate { output_uses } else { &[] };
    for input in plan.inputs() {
        let input_uses = count_input_column_uses(input, forwarded_uses, &uses_by_column);
        if matches!(plan, LogicalPlan::Join(_)) {
            // The right input's columns follow those of the left input.
            forwarded_uses = forwarded_uses.get(input_uses.len()..).unwrap_or_default();
        }
        check_size_after_merging(input, &input_uses, merged_depth, added_nodes)?;
    }

    check_subqueries_after_merging(plan, added_nodes)
}

/// For each column of `input`, adds up its uses by position (`forwarded_uses`) and by name (`uses_by_column`).
fn count_input_column_uses(
    input: &LogicalPlan,
    forwarded_uses: &[usize],
    uses_by_column: &HashMap<&Column, usize>,
) -> Vec<usize> {
    let mut input_uses = forwarded_uses.to_vec();
    input_uses.resize(input.schema().fields().len(), 0);

    for (column, count) in uses_by_column {
        if let Some(index) = input.schema().maybe_index_of_column(column) {
            input_uses[index] = count.saturating_add(input_uses[index]);
        }
    }
    input_uses
}

/// Counts how often the conditions use each input column once they are pushed past a node that computes `outputs` and
/// has its own `condition`. Adds their growth to `added_nodes`.
fn count_pushed_column_uses<'a>(
    outputs: &'a [Expr],
    output_uses: &[usize],
    condition: Option<&'a Expr>,
    added_nodes: &mut usize,
) -> HashMap<&'a Column, usize> {
    let mut uses_by_column: HashMap<&Column, usize> = HashMap::new();
    let used_outputs = outputs.iter().zip(output_uses.iter().copied()).filter(|(_, uses)| *uses > 0);
    for (expr, copies) in used_outputs.chain(condition.map(|condition| (condition, 1))) {
        // Only the copies after the first count as growth.
        *added_nodes = added_nodes.saturating_add((copies - 1).saturating_mul(count_nodes(expr).written));
        for (column, count) in expr.column_refs_counts() {
            let uses = uses_by_column.entry(column).or_default();
            *uses = uses.saturating_add(count.saturating_mul(copies));
        }
    }

    uses_by_column
}

fn check_merged_limits(added_nodes: usize, merged_depth: usize) -> Result<(), PlannerError> {
    if added_nodes > INLINED_PARTS_MAX && !is_edition_at_least(PlannerEdition::Third) {
        let error = PlannerError::new("a condition has too many parts once its columns are expanded", SqlSpan::UNKNOWN);
        return Err(error.hint("accepted: fewer views or subqueries that each use a computed column several times"));
    }
    if merged_depth > MERGED_DEPTH_MAX {
        return Err(too_deep_error(SqlSpan::UNKNOWN));
    }
    Ok(())
}

/// Checks each subquery of a node as a plan of its own, without downstream conditions.
fn check_subqueries_after_merging(plan: &LogicalPlan, added_nodes: &mut usize) -> Result<(), PlannerError> {
    let mut result = Ok(());
    let _ = plan.apply_subqueries(|subquery| {
        let subquery_plan =
            if let LogicalPlan::Subquery(inner) = subquery { inner.subquery.as_ref() } else { subquery };
        result = check_size_after_merging(subquery_plan, &[], 0, added_nodes);
        Ok(if result.is_ok() { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Stop })
    });
    result
}
