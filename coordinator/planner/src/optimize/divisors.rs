//! Keeps `x / (SELECT COUNT(*) FROM t)` from failing the job. The count is 0 until the first row of `t` arrives, which
//! may be after the first `x`, so a division by such a 0 gives NULL, which a later update corrects.

use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_common::{Column, DFSchema, DFSchemaRef, Result, ScalarValue};
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::utils::merge_schema;
use datafusion_expr::{Expr, ExprSchemable, LogicalPlan, Operator, lit, when};
use ef_proto::function::Builtin;
use std::cell::LazyCell;
use std::collections::HashSet;

/// Replaces 0 by NULL in each divisor that is computed from the columns named in `counts`, whose names are unique.
pub fn null_if_zero(plan: LogicalPlan, counts: &HashSet<String>) -> Result<LogicalPlan> {
    guard_plan(plan, counts, &[]).map(|guarded| guarded.data)
}

/// A node's input, and for each of its columns whether it is computed from a count.
type TracedInput = (DFSchemaRef, Vec<bool>);

/// `outer`: the inputs of the queries around `plan`, if that is a subquery.
fn guard_plan(plan: LogicalPlan, counts: &HashSet<String>, outer: &[TracedInput]) -> Result<Transformed<LogicalPlan>> {
    plan.transform_up(|node| {
        let schema = merge_schema(&node.inputs());
        let names = NamePreserver::new(&node);
        let before = node.clone();
        let inputs = LazyCell::new(|| trace_inputs(&before, counts, outer));
        let node = node.map_subqueries(|subquery| guard_plan(subquery, counts, &[&inputs[..], outer].concat()))?;

        let guarded = node.transform_data(|node| {
            node.map_expressions(|expr| {
                let name = names.save(&expr);
                let is_count = |divisor: &Expr| reads_count(divisor, counts, &inputs, outer);
                let guarded = expr.transform_up(|expr| guard(expr, &schema, is_count))?;
                Ok(if guarded.transformed { guarded.update_data(|expr| name.restore(expr)) } else { guarded })
            })
        })?;
        if guarded.transformed { guarded.map_data(LogicalPlan::recompute_schema) } else { Ok(guarded) }
    })
}

fn guard(mut expr: Expr, schema: &DFSchema, is_count: impl Fn(&Expr) -> bool) -> Result<Transformed<Expr>> {
    let divisor = match &mut expr {
        Expr::BinaryExpr(both) if matches!(both.op, Operator::Divide | Operator::Modulo) => Some(both.right.as_mut()),
        Expr::ScalarFunction(call)
            if matches!(Builtin::by_name(call.func.name()), Some(Builtin::Divide | Builtin::Modulo)) =>
        {
            call.args.last_mut()
        }
        _ => None,
    };

    let Some(divisor) = divisor.filter(|divisor| is_count(divisor)) else { return Ok(Transformed::no(expr)) };
    let zero = ScalarValue::Int64(Some(0)).cast_to(&divisor.get_type(schema)?)?;
    *divisor = when(divisor.clone().not_eq(lit(zero)), divisor.clone()).end()?;
    Ok(Transformed::yes(expr))
}

fn trace_inputs(node: &LogicalPlan, counts: &HashSet<String>, outer: &[TracedInput]) -> Vec<TracedInput> {
    node.inputs().into_iter().map(|input| (input.schema().clone(), trace(input, counts, outer))).collect()
}

/// For each column of a plan, whether it is computed from a count. A name alone does not show this: two tables may share it.
fn trace(plan: &LogicalPlan, counts: &HashSet<String>, outer: &[TracedInput]) -> Vec<bool> {
    let inputs = trace_inputs(plan, counts, outer);
    let exprs = plan.expressions();
    let reads = |expr: &Expr| reads_count(expr, counts, &inputs, outer);
    let is_count = |(at, column): (usize, Column)| {
        counts.contains(&column.name)
            || match plan {
                LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_) => exprs.get(at).is_some_and(reads),
                LogicalPlan::Union(_) | LogicalPlan::SubqueryAlias(_) => inputs.iter().any(|(_, traced)| traced[at]),
                _ => find(&inputs, &column)
                    .unwrap_or_else(|| exprs.iter().any(|expr| expr.qualified_name().1 == column.name && reads(expr))),
            }
    };
    plan.schema().columns().into_iter().enumerate().map(is_count).collect()
}

/// Whether the column is computed from a count. None: no input has the column.
fn find(inputs: &[TracedInput], column: &Column) -> Option<bool> {
    inputs.iter().find_map(|(schema, traced)| Some(traced[schema.maybe_index_of_column(column)?]))
}

fn reads_count(expr: &Expr, counts: &HashSet<String>, inputs: &[TracedInput], outer: &[TracedInput]) -> bool {
    let is_count = |expr: &Expr| {
        Ok(match expr {
            Expr::Column(column) => find(inputs, column) == Some(true),
            Expr::OuterReferenceColumn(_, column) => find(outer, column) == Some(true),
            Expr::ScalarSubquery(of) => trace(&of.subquery, counts, &[inputs, outer].concat()).contains(&true),
            _ => false,
        })
    };
    expr.exists(is_count).unwrap_or(false)
}
