//! Names the output columns of queries and views as Flink does.

use crate::text::diagnose::convert_datafusion_error;
use crate::text::error::PlannerError;
use crate::text::name::SpannedName;
use datafusion_common::Column;
use datafusion_expr::{Expr, LogicalPlan, LogicalPlanBuilder};
use std::collections::BTreeSet;

/// Names the columns of VALUES as Flink does: `EXPR$0`, `EXPR$1`, and so on.
pub(super) fn name_values_columns(plan: LogicalPlan) -> datafusion_common::Result<LogicalPlan> {
    if !matches!(plan, LogicalPlan::Values(_)) {
        return Ok(plan);
    }
    let columns = plan.schema().columns().into_iter().enumerate();
    let named: Vec<Expr> = columns.map(|(index, column)| Expr::Column(column).alias(format!("EXPR${index}"))).collect();
    LogicalPlanBuilder::from(plan).project(named)?.build()
}

/// Renames duplicate columns as Flink does: `id` and `id0`.
pub(super) fn rename_duplicate_columns(plan: LogicalPlan) -> datafusion_common::Result<LogicalPlan> {
    let mut used_names = BTreeSet::new();
    let mut has_duplicates = false;
    let mut columns = Vec::new();
    for (table, field) in plan.schema().iter() {
        let name = field.name();
        let mut unique = name.clone();
        let mut suffix = 0;
        while !used_names.insert(unique.clone()) {
            unique = format!("{name}{suffix}");
            suffix += 1;
        }
        has_duplicates |= unique != *name;
        columns.push(Expr::Column(Column::new(table.cloned(), name)).alias(unique));
    }

    if has_duplicates { LogicalPlanBuilder::from(plan).project(columns)?.build() } else { Ok(plan) }
}

/// Renames the query's columns to the view's column list.
pub(super) fn rename_view_columns(
    plan: LogicalPlan,
    columns: &[SpannedName],
    view: &SpannedName,
) -> Result<LogicalPlan, PlannerError> {
    if columns.is_empty() {
        return Ok(plan);
    }

    let column_count = plan.schema().fields().len();
    if column_count != columns.len() {
        let message = format!("view `{}` names {} columns, its query gives {column_count}", view.text, columns.len());
        return Err(PlannerError::new(message, columns[0].span));
    }

    let exprs: Vec<Expr> =
        plan.schema().columns().into_iter().zip(columns).map(|(from, to)| Expr::Column(from).alias(&to.text)).collect();
    LogicalPlanBuilder::from(plan)
        .project(exprs)
        .and_then(LogicalPlanBuilder::build)
        .map_err(|error| convert_datafusion_error(error, view.span))
}
