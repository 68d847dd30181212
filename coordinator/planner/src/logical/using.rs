//! `USING` and `NATURAL` in a RIGHT or FULL JOIN: an unqualified common column has the value of the side that has a row,
//! but DataFusion reads the left column.
//!
//! A qualified common column still means the column of that table. The rewrite of the syntax tree marks qualified names
//! by a call that only this module knows.

use crate::contract::edition::{PlannerEdition, since};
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

const NAME: &str = "column of a table";

static OF_TABLE: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    let signature = Signature::any(1, Volatility::Immutable);
    Arc::new(ScalarUDF::from(QualifiedColumnMarker { signature }))
});

/// Wraps a table-qualified column name in a marker call, so that it is not taken for the merged column of a USING or
/// NATURAL join.
pub fn mark(column: ast::Expr) -> ast::Expr {
    build::call(Ident::with_quote('`', NAME), vec![column])
}

/// Looks up by name the marker function in which [`mark`] wraps qualified column names.
pub fn by_name(name: &str) -> Option<Arc<ScalarUDF>> {
    (name == NAME).then(|| OF_TABLE.clone())
}

/// Computes the merged columns of RIGHT and FULL joins with USING or NATURAL, and removes the marker calls around
/// qualified names.
pub fn resolve(plan: LogicalPlan) -> Result<LogicalPlan> {
    let is_merging = |node: &LogicalPlan| match node {
        LogicalPlan::Join(join) => {
            join.join_constraint == JoinConstraint::Using && matches!(join.join_type, JoinType::Right | JoinType::Full)
        }
        _ => false,
    };

    let mut found = false;
    plan.apply_with_subqueries(|node| {
        // Also process nodes that only contain the marker calls around table-qualified column names: a NATURAL JOIN
        // without a common column merges no columns, but its markers must still be removed.
        found |= is_merging(node) || node.expressions().iter().any(is_marked);
        Ok(TreeNodeRecursion::Continue)
    })?;

    if !found {
        return Ok(plan);
    }

    let resolved = plan.transform_up_with_subqueries(|node| {
        let (node, selected) = sorted(node)?;
        let schema = merge_schema(&node.inputs());
        let inside = |subquery: LogicalPlan| subquery.transform_up_with_subqueries(|node| unmark(node, Some(&schema)));
        let node = unmark(node.map_subqueries(inside)?.data, Some(&schema))?.data;

        match &node {
            LogicalPlan::Join(join) if is_merging(&node) && since(PlannerEdition::Second) => {
                merged(join, &node).map(Transformed::yes)
            }
            _ => match selected {
                Some(columns) => LogicalPlanBuilder::from(node).project(columns)?.build().map(Transformed::yes),
                None => Ok(Transformed::yes(node)),
            },
        }
    })?;

    // Remove the remaining marker calls around table-qualified column names. They are in LATERAL subqueries, which read
    // columns of the preceding tables.
    Ok(resolved.data.transform_up_with_subqueries(|node| unmark(node, None))?.data)
}

/// If ORDER BY names a USING column with its table, as in `b.k`, adds that table's value to the projection below the
/// sort. Also returns the original output columns, without the added one.
fn sorted(node: LogicalPlan) -> Result<(LogicalPlan, Option<Vec<Expr>>)> {
    let LogicalPlan::Sort(sort) = &node else { return Ok((node, None)) };
    let LogicalPlan::Projection(projection) = sort.input.as_ref() else { return Ok((node, None)) };
    let mut exprs = projection.expr.clone();
    for by in &sort.expr {
        by.expr.apply(|expr| {
            if let Some(Expr::Column(column)) = marked(expr)
                && projection.input.schema().has_column(&own(column))
                && !exprs.contains(&Expr::Column(own(column)))
            {
                exprs.push(Expr::Column(own(column)));
            }
            Ok(TreeNodeRecursion::Continue)
        })?;
    }

    if exprs.len() == projection.expr.len() {
        return Ok((node, None));
    }

    let selected = projection.schema.columns().into_iter().map(Expr::Column).collect();
    let input = LogicalPlanBuilder::from(projection.input.as_ref().clone()).project(exprs)?.build()?;
    Ok((LogicalPlan::Sort(Sort { input: Arc::new(input), ..sort.clone() }), Some(selected)))
}

fn is_marked(expr: &Expr) -> bool {
    expr.exists(|expr| Ok(marked(expr).is_some())).unwrap_or(false)
}

fn marked(expr: &Expr) -> Option<&Expr> {
    match expr {
        Expr::ScalarFunction(ScalarFunction { func, args }) if func.name() == NAME => args.first(),
        _ => None,
    }
}

/// Replaces the marker calls around qualified names by columns. `schema` is that of the node's input or of the
/// enclosing query; None removes all marker calls.
fn unmark(node: LogicalPlan, schema: Option<&DFSchema>) -> Result<Transformed<LogicalPlan>> {
    let own_of = |column: &Column| Some(own(column)).filter(|own| schema.is_some_and(|schema| schema.has_column(own)));
    let names = NamePreserver::new(&node);
    let node = node.map_expressions(|expr| {
        let name = names.save(&expr);
        let resolved = expr.transform_up(|expr| {
            let column = match marked(&expr) {
                None => return Ok(Transformed::no(expr)),
                Some(Expr::Column(column)) => Expr::Column(own_of(column).unwrap_or_else(|| column.clone())),
                // A correlated column reference may belong to a query further out than the one that `schema` describes.
                Some(Expr::OuterReferenceColumn(_, column))
                    if schema.is_some_and(|schema| !schema.has_column(column)) =>
                {
                    return Ok(Transformed::no(expr));
                }
                Some(Expr::OuterReferenceColumn(field, column)) => {
                    Expr::OuterReferenceColumn(field.clone(), own_of(column).unwrap_or_else(|| column.clone()))
                }
                // The dotted name turned out to be a field of a ROW column, not a table-qualified column, so leave it unchanged.
                Some(other) => other.clone(),
            };
            Ok(Transformed::yes(column))
        })?;
        Ok(resolved.update_data(|expr| name.restore(expr)))
    })?;
    Ok(Transformed::yes(node.data.recompute_schema()?))
}

/// The name of a table's own copy of a USING column, as opposed to the column merged from both sides of the join.
fn own(column: &Column) -> Column {
    Column::new_unqualified(format!("{} alone", column.flat_name()))
}

fn merged(join: &Join, node: &LogicalPlan) -> Result<LogicalPlan> {
    let mut exprs = Vec::new();
    let mut alone = Vec::new();
    for column in node.schema().columns() {
        let pair = join.on.iter().find(|(left, _)| matches!(left, Expr::Column(left) if *left == column));
        let Some((left, right)) = pair else {
            exprs.push(Expr::Column(column));
            continue;
        };
        let own = own(&column);
        if !node.schema().has_column(&own) {
            alone.push(left.clone().alias(own.name));
        }
        let value = when(left.clone().is_not_null(), left.clone()).otherwise(right.clone())?;
        exprs.push(value.alias_qualified(column.relation, column.name));
    }
    LogicalPlanBuilder::from(node.clone()).project(exprs.into_iter().chain(alone))?.build()
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct QualifiedColumnMarker {
    signature: Signature,
}

impl ScalarUDFImpl for QualifiedColumnMarker {
    fn name(&self) -> &str {
        NAME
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
