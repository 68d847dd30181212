//! Limits for the size of a plan: views, WITH, and expressions that repeat their arguments multiply it.

use super::opaque::{self, OpaqueOperation};
use crate::contract::edition::{PlannerEdition, since};
use crate::text::diagnose::{from_datafusion, span_of};
use crate::text::error::{PlannerError, SqlSpan};
use crate::text::limits::{
    MERGED_DEPTH_MAX, PARTS_MAX, PLAN_DEPTH_MAX, PLAN_NODES_MAX, too_deep, too_large, too_many_operators,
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
pub fn expression(expr: &Expr, written: &Expr) -> Result<(), PlannerError> {
    let (written, _) = size(written);
    let (_, made) = size(expr);
    if made > PARTS_MAX.max(written.saturating_mul(16)) { Err(too_large(span_of(expr))) } else { Ok(()) }
}

/// The number of nodes of an expression as written, and after lowering has duplicated arguments (as for COALESCE or BETWEEN).
fn size(expr: &Expr) -> (usize, usize) {
    let mut written = 1;
    let mut made = 1;
    let mut at = 0;
    let _ = expr.apply_children(|child| {
        let (of_text, of_all) = size(child);
        written += of_text;
        made = of_all.saturating_mul(copies(expr, at)).saturating_add(made);
        at += 1;
        Ok(TreeNodeRecursion::Continue)
    });
    (written, made)
}

/// How many times the argument at this position is repeated when the expression is expanded.
fn copies(expr: &Expr, at: usize) -> usize {
    match expr {
        Expr::Between(_) if at == 0 => 2,
        Expr::Case(case) if case.expr.is_some() && at == 0 => case.when_then_expr.len(),
        Expr::ScalarFunction(call) => match opaque::of(&call.func).map(|opaque| &opaque.form) {
            Some(OpaqueOperation::NullIf) if at == 0 => 2,
            Some(OpaqueOperation::Overlaps) => 8,
            Some(OpaqueOperation::CastDigits { to: DataType::Time, .. }) => 3,
            None if call.func.name() == "coalesce" && at + 1 < call.args.len() => 2,
            None if call.func.name() == "nullif" && at == 0 => 2,
            _ => 1,
        },
        _ => 1,
    }
}

/// Rejects a plan that is too deep or too large after views and WITH are inlined. Each reference copies the view's
/// plan, so the size can grow exponentially.
pub fn plan(plan: &LogicalPlan, statement: SqlSpan) -> Result<(), PlannerError> {
    fn fits(plan: &LogicalPlan, depth: usize, nodes: &mut usize) -> bool {
        *nodes += 1;
        let mut fit = depth < PLAN_DEPTH_MAX
            && *nodes < PLAN_NODES_MAX
            && plan.inputs().into_iter().all(|input| fits(input, depth + 1, nodes));
        let _ = plan.apply_subqueries(|subquery| {
            fit = fit && fits(subquery, depth + 1, nodes);
            Ok(if fit { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Stop })
        });
        fit
    }

    if !fits(plan, 0, &mut 0) {
        return Err(too_many_operators(statement));
    }

    let mut checked = Ok(());
    let _ = plan.apply_with_subqueries(|node| {
        let typed = node.schema().fields().iter().try_for_each(|field| types::check_size(field.data_type()));
        checked = typed.map_err(|error| from_datafusion(error, statement));
        node.apply_expressions(|expr| {
            checked = std::mem::replace(&mut checked, Ok(())).and_then(|()| expression(expr, expr));
            Ok(TreeNodeRecursion::Continue)
        })?;
        Ok(if checked.is_ok() { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Stop })
    });
    checked.and_then(|()| merged(plan, &[], 0, &mut 0)).map_err(|error| error.or_at(statement))
}

/// The depth of an expression, or any greater number than `most` if it is deeper.
pub fn depth(expr: &Expr, most: usize) -> usize {
    let mut deepest = 0;
    if most > 0 {
        let _ = expr.apply_children(|child| {
            deepest = deepest.max(depth(child, most - 1));
            Ok(TreeNodeRecursion::Continue)
        });
    }
    deepest + 1
}

/// Rejects a plan whose expressions become too large when the optimizer merges projections, and replaces the columns in
/// a condition by the expressions that compute them: each `a + a AS a` doubles a condition on `a`.
///
/// `uses` has, for each output column, how often the conditions above `plan` read it; it is empty if there are none.
/// `above` is the depth of the expressions above `plan`, and `added` counts the nodes that the conditions gain.
fn merged(plan: &LogicalPlan, uses: &[usize], above: usize, added: &mut usize) -> Result<(), PlannerError> {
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
        *added = added.saturating_add((times - 1).saturating_mul(size(expr).0));
        for (column, count) in expr.column_refs_counts() {
            let reads = reads.entry(column).or_default();
            *reads = reads.saturating_add(count.saturating_mul(times));
        }
    }

    let own = outputs.iter().chain(conditions).map(|expr| depth(expr, MERGED_DEPTH_MAX)).max().unwrap_or(0);
    let above = if matches!(plan, LogicalPlan::Aggregate(_)) { own } else { above + own };
    if *added > INLINED_PARTS_MAX && !since(PlannerEdition::Third) {
        let error = PlannerError::new("a condition has too many parts once its columns are expanded", SqlSpan::UNKNOWN);
        return Err(error.hint("accepted: fewer views or subqueries that each use a computed column several times"));
    }
    if above > MERGED_DEPTH_MAX {
        return Err(too_deep(SqlSpan::UNKNOWN));
    }

    // Nodes that compute no columns pass those of their inputs through, in order.
    let mut passed = if outputs.is_empty() && !matches!(plan, LogicalPlan::Aggregate(_)) { uses } else { &[] };
    for input in plan.inputs() {
        let mut uses = vec![0; input.schema().fields().len()];
        uses.iter_mut().zip(passed).for_each(|(uses, passed)| *uses = *passed);
        if matches!(plan, LogicalPlan::Join(_)) {
            passed = passed.get(uses.len()..).unwrap_or_default();
        }
        for (column, count) in &reads {
            if let Some(at) = input.schema().maybe_index_of_column(column) {
                uses[at] = count.saturating_add(uses[at]);
            }
        }
        merged(input, &uses, above, added)?;
    }

    let mut checked = Ok(());
    let _ = plan.apply_subqueries(|subquery| {
        let inputs = if let LogicalPlan::Subquery(of) = subquery { of.subquery.as_ref() } else { subquery };
        checked = merged(inputs, &[], 0, added);
        Ok(if checked.is_ok() { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Stop })
    });
    checked
}
