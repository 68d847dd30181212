//! Keeps `x / (SELECT COUNT(*) FROM t)` from failing the job. The count is 0 until the first row of `t` arrives, which
//! may be after the first `x`, so a division by such a 0 gives NULL, which a later update corrects.
//!
//! The count may reach the divisor through projections, joins and subqueries, so each column is traced to its origin. A
//! divisor `d` that depends on a count is guarded: it becomes `CASE WHEN d <> 0 THEN d END`.

use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_common::{Column, DFSchema, DFSchemaRef, Result, ScalarValue};
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::utils::merge_schema;
use datafusion_expr::{Expr, ExprSchemable, LogicalPlan, Operator, lit, when};
use ef_proto::function::Builtin;
use std::cell::LazyCell;
use std::collections::HashSet;

/// Replaces 0 by NULL in each divisor that is computed from the columns named in `count_columns`, whose names are
/// unique.
pub fn replace_zero_count_divisors_with_null(
    plan: LogicalPlan,
    count_columns: &HashSet<String>,
) -> Result<LogicalPlan> {
    guard_divisions_in_plan(plan, count_columns, &[]).map(|guarded| guarded.data)
}

/// A node's input, and for each of its columns whether it is computed from a count.
#[derive(Clone)]
struct TracedInput {
    schema: DFSchemaRef,
    is_from_count: Vec<bool>,
}

/// Guards the divisions in a plan and its subqueries. If `plan` is itself a subquery, `outer` has the inputs of the
/// enclosing queries, innermost first.
fn guard_divisions_in_plan(
    plan: LogicalPlan,
    count_columns: &HashSet<String>,
    outer: &[TracedInput],
) -> Result<Transformed<LogicalPlan>> {
    plan.transform_up(|node| {
        let schema = merge_schema(&node.inputs());
        let names = NamePreserver::new(&node);
        let original = node.clone();
        // Tracing walks all upstream nodes, so it runs only if this node has a division or a subquery.
        let inputs = LazyCell::new(|| trace_counts_in_inputs(&original, count_columns, outer));
        let node = node.map_subqueries(|subquery| {
            let enclosing_inputs = [&inputs[..], outer].concat();
            guard_divisions_in_plan(subquery, count_columns, &enclosing_inputs)
        })?;

        let guarded = node.transform_data(|node| {
            node.map_expressions(|expr| {
                let name = names.save(&expr);
                let is_count = |divisor: &Expr| is_expr_derived_from_count(divisor, count_columns, &inputs, outer);
                let guarded = expr.transform_up(|expr| guard_division_by_zero(expr, &schema, is_count))?;
                Ok(if guarded.transformed { guarded.update_data(|expr| name.restore(expr)) } else { guarded })
            })
        })?;
        if guarded.transformed { guarded.map_data(LogicalPlan::recompute_schema) } else { Ok(guarded) }
    })
}

fn guard_division_by_zero(
    mut expr: Expr,
    schema: &DFSchema,
    is_count: impl Fn(&Expr) -> bool,
) -> Result<Transformed<Expr>> {
    let divisor = match &mut expr {
        Expr::BinaryExpr(division) if matches!(division.op, Operator::Divide | Operator::Modulo) => {
            Some(division.right.as_mut())
        }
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

fn trace_counts_in_inputs(
    node: &LogicalPlan,
    count_columns: &HashSet<String>,
    outer: &[TracedInput],
) -> Vec<TracedInput> {
    node.inputs()
        .into_iter()
        .map(|input| TracedInput {
            schema: input.schema().clone(),
            is_from_count: flag_columns_derived_from_counts(input, count_columns, outer),
        })
        .collect()
}

/// For each column of a plan, whether it is computed from a count. A name alone does not show this: two tables may
/// share it.
fn flag_columns_derived_from_counts(
    plan: &LogicalPlan,
    count_columns: &HashSet<String>,
    outer: &[TracedInput],
) -> Vec<bool> {
    let inputs = trace_counts_in_inputs(plan, count_columns, outer);
    let exprs = plan.expressions();
    let is_from_count = |expr: &Expr| is_expr_derived_from_count(expr, count_columns, &inputs, outer);
    let flags = plan.schema().columns().into_iter().enumerate().map(|(index, column)| {
        if count_columns.contains(&column.name) {
            return true;
        }
        match plan {
            LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_) => exprs.get(index).is_some_and(is_from_count),
            LogicalPlan::Union(_) | LogicalPlan::SubqueryAlias(_) => {
                inputs.iter().any(|input| input.is_from_count[index])
            }
            // Other nodes forward an input column, or append one that is named after its expression.
            _ => is_column_derived_from_count(&inputs, &column).unwrap_or_else(|| {
                exprs.iter().any(|expr| output_column_name(expr) == column.name && is_from_count(expr))
            }),
        }
    });
    flags.collect()
}

fn output_column_name(expr: &Expr) -> String {
    let (_qualifier, name) = expr.qualified_name();
    name
}

/// Whether the column is computed from a count. None: no input has the column.
fn is_column_derived_from_count(inputs: &[TracedInput], column: &Column) -> Option<bool> {
    inputs.iter().find_map(|input| Some(input.is_from_count[input.schema.maybe_index_of_column(column)?]))
}

fn is_expr_derived_from_count(
    expr: &Expr,
    count_columns: &HashSet<String>,
    inputs: &[TracedInput],
    outer: &[TracedInput],
) -> bool {
    expr.exists(|expr| {
        Ok(match expr {
            Expr::Column(column) => is_column_derived_from_count(inputs, column) == Some(true),
            Expr::OuterReferenceColumn(_, column) => is_column_derived_from_count(outer, column) == Some(true),
            Expr::ScalarSubquery(subquery) => {
                flag_columns_derived_from_counts(&subquery.subquery, count_columns, &[inputs, outer].concat())
                    .contains(&true)
            }
            _ => false,
        })
    })
    .unwrap_or(false)
}
