//! Corrects the common columns of a RIGHT or FULL JOIN with `USING` or `NATURAL`.
//!
//! In `a FULL JOIN b USING (k)`, a plain `k` means the merged column `COALESCE(a.k, b.k)`, but DataFusion reads `a.k`.
//! So a projection after the join overwrites `a.k` with the merged value, and keeps the original as an unmerged copy.
//!
//! Where the user wrote `a.k`, the query must read that copy. DataFusion plans `k` and `a.k` alike, so qualified names
//! are wrapped in a dummy function, the marker, before planning. This file replaces each marker by its column.
//!
//! Each `is_edition_at_least` check guards a planner fix. A job whose state predates the fix keeps its old plan.

use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::text::build;
use arrow_schema::DataType as Arrow;
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_common::{Column, DFSchema, DataFusionError, JoinConstraint, JoinType, Result};
use datafusion_expr::expr::ScalarFunction;
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::utils::merge_schema;
use datafusion_expr::{
    ColumnarValue, Expr, Join, LogicalPlan, LogicalPlanBuilder, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl,
    Signature, Sort, Volatility, when,
};
use datafusion_sql::sqlparser::ast::{self, Ident};
use std::sync::{Arc, LazyLock};

const MARKER_NAME: &str = "column of a table";

static MARKER: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    let signature = Signature::any(1, Volatility::Immutable);
    Arc::new(ScalarUDF::from(QualifiedColumnMarker { signature }))
});

/// Wraps a table-qualified column name in a marker call, so that it is not taken for the merged column of a USING or
/// NATURAL join.
pub fn mark_qualified_column(column: ast::Expr) -> ast::Expr {
    build::build_call(Ident::with_quote('`', MARKER_NAME), vec![column])
}

/// Looks up by name the marker function in which [`mark_qualified_column`] wraps qualified column names.
pub fn find_qualified_column_marker_udf(name: &str) -> Option<Arc<ScalarUDF>> {
    (name == MARKER_NAME).then(|| MARKER.clone())
}

/// Computes the merged columns of RIGHT and FULL joins with USING or NATURAL, and removes the marker calls around
/// qualified names.
pub fn resolve_using_join_columns(plan: LogicalPlan) -> Result<LogicalPlan> {
    let mut needs_rewrite = false;
    plan.apply_with_subqueries(|node| {
        // A NATURAL JOIN without a common column merges no columns, but its markers must still be removed.
        needs_rewrite |= is_right_or_full_using_join(node) || node.expressions().iter().any(contains_marker);
        Ok(TreeNodeRecursion::Continue)
    })?;
    if !needs_rewrite {
        return Ok(plan);
    }

    let resolved =
        plan.transform_up_with_subqueries(|node| resolve_using_columns_in_node(node).map(Transformed::yes))?;

    // The remaining markers are in LATERAL subqueries, which read columns of the preceding tables.
    Ok(resolved
        .data
        .transform_up_with_subqueries(|node| replace_markers_with_columns(node, MarkerResolution::Unwrap))?
        .data)
}

fn is_right_or_full_using_join(node: &LogicalPlan) -> bool {
    let LogicalPlan::Join(join) = node else { return false };
    join.join_constraint == JoinConstraint::Using && matches!(join.join_type, JoinType::Right | JoinType::Full)
}

fn resolve_using_columns_in_node(node: LogicalPlan) -> Result<LogicalPlan> {
    let (node, original_columns) = project_sort_columns(node)?;
    let schema = merge_schema(&node.inputs());
    let with_resolved_subqueries = node.map_subqueries(|subquery| {
        subquery.transform_up_with_subqueries(|inner| {
            replace_markers_with_columns(inner, MarkerResolution::Against(&schema))
        })
    })?;
    let node = replace_markers_with_columns(with_resolved_subqueries.data, MarkerResolution::Against(&schema))?.data;

    if let LogicalPlan::Join(join) = &node
        && is_right_or_full_using_join(&node)
        && is_edition_at_least(PlannerEdition::Second)
    {
        return project_merged_using_columns(join, &node);
    }
    // Drop the columns that were added only for the sort.
    match original_columns {
        Some(columns) => LogicalPlanBuilder::from(node).project(columns)?.build(),
        None => Ok(node),
    }
}

/// If ORDER BY names a USING column with its table, as in `b.k`, adds that table's value to the projection below the
/// sort. Also returns the original output columns, without the added one.
fn project_sort_columns(node: LogicalPlan) -> Result<(LogicalPlan, Option<Vec<Expr>>)> {
    let LogicalPlan::Sort(sort) = &node else { return Ok((node, None)) };
    let LogicalPlan::Projection(projection) = sort.input.as_ref() else { return Ok((node, None)) };
    let mut exprs = projection.expr.clone();
    for sort_key in &sort.expr {
        sort_key.expr.apply(|expr| {
            if let Some(Expr::Column(column)) = marker_argument(expr)
                && projection.input.schema().has_column(&unmerged_column(column))
                && !exprs.contains(&Expr::Column(unmerged_column(column)))
            {
                exprs.push(Expr::Column(unmerged_column(column)));
            }
            Ok(TreeNodeRecursion::Continue)
        })?;
    }

    if exprs.len() == projection.expr.len() {
        return Ok((node, None));
    }

    let original_columns = projection.schema.columns().into_iter().map(Expr::Column).collect();
    let input = LogicalPlanBuilder::from(projection.input.as_ref().clone()).project(exprs)?.build()?;
    Ok((LogicalPlan::Sort(Sort { input: Arc::new(input), ..sort.clone() }), Some(original_columns)))
}

fn contains_marker(expr: &Expr) -> bool {
    expr.exists(|expr| Ok(marker_argument(expr).is_some())).unwrap_or(false)
}

fn marker_argument(expr: &Expr) -> Option<&Expr> {
    match expr {
        Expr::ScalarFunction(ScalarFunction { func, args }) if func.name() == MARKER_NAME => args.first(),
        _ => None,
    }
}

/// How markers are replaced by columns.
#[derive(Clone, Copy)]
enum MarkerResolution<'a> {
    /// Read the unmerged copies in this schema, which is that of a node's input or of the enclosing query.
    Against(&'a DFSchema),
    /// Read each column as it was written.
    Unwrap,
}

/// Replaces the marker calls around qualified names by columns.
fn replace_markers_with_columns(
    node: LogicalPlan,
    resolution: MarkerResolution<'_>,
) -> Result<Transformed<LogicalPlan>> {
    let names = NamePreserver::new(&node);
    let node = node.map_expressions(|expr| {
        let name = names.save(&expr);
        let resolved = expr.transform_up(|expr| {
            let column = match marker_argument(&expr) {
                None => return Ok(Transformed::no(expr)),
                Some(Expr::Column(column)) => Expr::Column(prefer_unmerged_column(column, resolution)),
                // A correlated column reference may belong to a query further out than the one that `schema` describes.
                Some(Expr::OuterReferenceColumn(_, column))
                    if matches!(resolution, MarkerResolution::Against(schema) if !schema.has_column(column)) =>
                {
                    return Ok(Transformed::no(expr));
                }
                Some(Expr::OuterReferenceColumn(field, column)) => {
                    Expr::OuterReferenceColumn(field.clone(), prefer_unmerged_column(column, resolution))
                }
                // The dotted name turned out to be a field of a ROW column, not a table-qualified column, so leave it
                // unchanged.
                Some(other) => other.clone(),
            };
            Ok(Transformed::yes(column))
        })?;
        Ok(resolved.update_data(|expr| name.restore(expr)))
    })?;
    Ok(Transformed::yes(node.data.recompute_schema()?))
}

/// The name of a table's own copy of a USING column, as opposed to the column merged from both sides of the join.
fn unmerged_column(column: &Column) -> Column {
    Column::new_unqualified(format!("{} alone", column.flat_name()))
}

fn prefer_unmerged_column(column: &Column, resolution: MarkerResolution<'_>) -> Column {
    let unmerged = unmerged_column(column);
    match resolution {
        MarkerResolution::Against(schema) if schema.has_column(&unmerged) => unmerged,
        _ => column.clone(),
    }
}

/// Adds the projection that overwrites each left USING column with the merged value, and appends the unmerged copies.
fn project_merged_using_columns(join: &Join, node: &LogicalPlan) -> Result<LogicalPlan> {
    let mut exprs = Vec::new();
    let mut unmerged_copies = Vec::new();
    for column in node.schema().columns() {
        let key_pair = join.on.iter().find(|(left, _)| matches!(left, Expr::Column(left) if *left == column));
        let Some((left, right)) = key_pair else {
            exprs.push(Expr::Column(column));
            continue;
        };
        let unmerged = unmerged_column(&column);
        // In a chain of joins, an earlier join may already have made the copy.
        if !node.schema().has_column(&unmerged) {
            unmerged_copies.push(left.clone().alias(unmerged.name));
        }
        let value = when(left.clone().is_not_null(), left.clone()).otherwise(right.clone())?;
        exprs.push(value.alias_qualified(column.relation, column.name));
    }
    LogicalPlanBuilder::from(node.clone()).project(exprs.into_iter().chain(unmerged_copies))?.build()
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct QualifiedColumnMarker {
    signature: Signature,
}

impl ScalarUDFImpl for QualifiedColumnMarker {
    fn name(&self) -> &str {
        MARKER_NAME
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, args: &[Arrow]) -> Result<Arrow> {
        args.first().cloned().ok_or_else(|| {
            DataFusionError::Internal("the marker call for a table-qualified column has no argument".into())
        })
    }

    fn invoke_with_args(&self, _args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Err(DataFusionError::Internal(
            "the planner's marker call for a table-qualified column cannot be evaluated".into(),
        ))
    }
}
