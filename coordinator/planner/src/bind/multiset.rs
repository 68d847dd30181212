//! Plans `EXCEPT ALL` and `INTERSECT ALL`: counts each row on both sides, and emits it as many times as the difference
//! or the minimum of the counts.

use crate::functions::{LIBRARY, call_builtin};
use crate::logical::unnest;
use crate::rewrite::sets::EXCEPT_ALL;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_common::Result;
use datafusion_expr::{Expr, LogicalPlan, LogicalPlanBuilder, lit};
use ef_proto::function::Builtin;

/// The columns that count how often a row occurs on each side.
const LEFT_COUNT: &str = "__ef_left";
const RIGHT_COUNT: &str = "__ef_right";

pub fn plan_except_or_intersect_all(
    function: &str,
    left: LogicalPlan,
    right: LogicalPlan,
    span: SqlSpan,
) -> Result<LogicalPlan> {
    let width = left.schema().fields().len();
    let right_width = right.schema().fields().len();
    if width != right_width {
        let message = format!(
            "{function} of a query with {width} columns and one with {right_width}: both need the same number of \
             columns"
        );
        return Err(PlannerError::new(message, span).into());
    }

    let names: Vec<String> = left.schema().fields().iter().map(|field| field.name().clone()).collect();
    // Left rows get the counts (1, 0) and right rows (0, 1), so the sums over their union count each side.
    let left = append_count_columns(left, &names, 1, 0)?;
    let right = append_count_columns(right, &names, 0, 1)?;
    let union = LogicalPlanBuilder::from(left).union(right)?.build()?;

    let mut keys = output_columns(&union);
    let sums = keys
        .split_off(width)
        .into_iter()
        .zip([LEFT_COUNT, RIGHT_COUNT])
        .map(|(count, name)| LIBRARY.aggregates["sum"].call(vec![count]).alias(name));
    let grouped = LogicalPlanBuilder::from(union).aggregate(keys, sums)?.build()?;

    let columns = output_columns(&grouped);
    let left_count = columns[width].clone();
    let right_count = columns[width + 1].clone();
    let repetitions = match function {
        EXCEPT_ALL => left_count - right_count,
        _ => call_builtin(Builtin::Least, vec![left_count, right_count]),
    };
    unnest::repeat_rows(grouped, alias_leading_columns(columns, &names), repetitions, span)
}

fn append_count_columns(plan: LogicalPlan, names: &[String], left_count: i64, right_count: i64) -> Result<LogicalPlan> {
    let mut columns = alias_leading_columns(output_columns(&plan), names);
    columns.push(lit(left_count).alias(LEFT_COUNT));
    columns.push(lit(right_count).alias(RIGHT_COUNT));
    LogicalPlanBuilder::from(plan).project(columns)?.build()
}

fn output_columns(plan: &LogicalPlan) -> Vec<Expr> {
    plan.schema().columns().into_iter().map(Expr::Column).collect()
}

/// Gives the first columns these names, and drops the others.
fn alias_leading_columns(columns: Vec<Expr>, names: &[String]) -> Vec<Expr> {
    columns.into_iter().zip(names).map(|(column, name)| column.alias(name)).collect()
}
