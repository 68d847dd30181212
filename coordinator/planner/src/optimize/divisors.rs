//! Keeps `x / (SELECT COUNT(*) FROM t)` from failing the job. The count is 0 until the first row of `t` arrives, which
//! may be after the first `x`, so a division by such a 0 gives NULL, which a later update corrects.

use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_common::{DFSchema, Result, ScalarValue};
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::utils::merge_schema;
use datafusion_expr::{Expr, ExprSchemable, LogicalPlan, Operator, lit, when};
use ef_proto::function::Builtin;
use std::collections::HashSet;

/// Replaces 0 by NULL in each divisor that is computed from the columns named in `counts`.
pub fn null_if_zero(plan: LogicalPlan, mut counts: HashSet<String>) -> Result<LogicalPlan> {
    let guarded = plan.transform_up_with_subqueries(|node| {
        // The columns that this node computes from a count are counts for the nodes above it.
        let mut computed: Vec<String> =
            node.expressions().iter().filter(|expr| reads(expr, &counts)).map(|expr| expr.qualified_name().1).collect();
        if let LogicalPlan::Union(union) = &node {
            let pairs = union.inputs.iter().flat_map(|input| input.schema().fields().iter().zip(union.schema.fields()));
            computed.extend(pairs.filter(|(from, _)| counts.contains(from.name())).map(|(_, to)| to.name().clone()));
        }
        let (schema, names) = (merge_schema(&node.inputs()), NamePreserver::new(&node));
        let guarded = node.map_expressions(|expr| {
            let name = names.save(&expr);
            let guarded = expr.transform_up(|expr| guard(expr, &schema, &counts))?;
            Ok(if guarded.transformed { guarded.update_data(|expr| name.restore(expr)) } else { guarded })
        })?;
        counts.extend(computed);
        if guarded.transformed { guarded.map_data(LogicalPlan::recompute_schema) } else { Ok(guarded) }
    })?;
    Ok(guarded.data)
}

fn guard(mut expr: Expr, schema: &DFSchema, counts: &HashSet<String>) -> Result<Transformed<Expr>> {
    let divisor = match &mut expr {
        Expr::BinaryExpr(both) if matches!(both.op, Operator::Divide | Operator::Modulo) => Some(both.right.as_mut()),
        Expr::ScalarFunction(call)
            if matches!(Builtin::by_name(call.func.name()), Some(Builtin::Divide | Builtin::Modulo)) =>
        {
            call.args.last_mut()
        }
        _ => None,
    };
    let Some(divisor) = divisor.filter(|divisor| reads(divisor, counts)) else { return Ok(Transformed::no(expr)) };
    let zero = ScalarValue::Int64(Some(0)).cast_to(&divisor.get_type(schema)?)?;
    *divisor = when(divisor.clone().not_eq(lit(zero)), divisor.clone()).end()?;
    Ok(Transformed::yes(expr))
}

fn reads(expr: &Expr, counts: &HashSet<String>) -> bool {
    let is_count = |expr: &Expr| {
        Ok(match expr {
            Expr::Column(column) | Expr::OuterReferenceColumn(_, column) => counts.contains(&column.name),
            Expr::ScalarSubquery(of) => of.subquery.schema().fields().iter().any(|field| counts.contains(field.name())),
            _ => false,
        })
    };
    expr.exists(is_count).unwrap_or(false)
}
