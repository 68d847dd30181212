//! Rewrites `EXISTS`, `IN`, `ANY` and `ALL` to scalar subqueries, with SQL's three-valued logic.

use crate::contract::edition::{PlannerEdition, since};
use crate::functions::LIBRARY;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_common::{Column, DFSchema, ExprSchema, Result, ScalarValue, Spans, not_impl_err};
use datafusion_expr::expr::{Exists, InSubquery, SetComparison, SetQuantifier};
use datafusion_expr::{
    BinaryExpr, Expr, ExprSchemable, LogicalPlan, LogicalPlanBuilder, Operator, Subquery, binary_expr, lit, not, when,
};
use std::sync::Arc;

pub fn has_subquery(expr: &Expr) -> bool {
    let is_subquery = |expr: &Expr| {
        let found =
            matches!(expr, Expr::Exists(_) | Expr::InSubquery(_) | Expr::SetComparison(_) | Expr::ScalarSubquery(_));
        Ok(found)
    };
    expr.exists(is_subquery).unwrap_or(false)
}

/// Whether an expression has a part that no operator can evaluate: a subquery, or a column of an outer query.
pub fn is_left_over(expr: &Expr) -> bool {
    has_subquery(expr) || expr.contains_outer()
}

/// Whether the expression is a `NOT IN` with a correlated subquery.
pub fn excludes(expr: &Expr) -> bool {
    let reads_outside = |found: &InSubquery| !found.subquery.subquery.all_out_ref_exprs().is_empty();
    match expr {
        Expr::InSubquery(found) => found.negated && reads_outside(found),
        Expr::Not(inner) => match inner.as_ref() {
            Expr::InSubquery(found) => !found.negated && reads_outside(found),
            _ => false,
        },
        _ => false,
    }
}

/// Whether the expression is `EXISTS` or `IN` over a correlated aggregate without keys. Such an aggregate has a row
/// even for empty input, which DataFusion's semi joins miss.
pub fn has_total(expr: &Expr) -> bool {
    let is_total = |node: &LogicalPlan| match node {
        LogicalPlan::Aggregate(aggregate) => {
            Ok(aggregate.group_expr.is_empty() && !aggregate.input.all_out_ref_exprs().is_empty())
        }
        _ => Ok(false),
    };
    let subquery = match expr {
        Expr::Exists(found) => &found.subquery,
        Expr::InSubquery(found) => &found.subquery,
        _ => return false,
    };
    subquery.subquery.exists(is_total).unwrap_or(false) && since(PlannerEdition::Second)
}

/// Rewrites a WHERE condition, in which NULL acts like FALSE. Unless `all`, subqueries that are top-level conjuncts
/// become `EXISTS`, which DataFusion turns into semi joins and anti joins.
pub fn condition(expr: Expr, outer: &DFSchema, all: bool) -> Result<Expr> {
    fn inside(expr: Expr, outer: &DFSchema, whole: bool) -> Result<Expr> {
        match expr {
            Expr::BinaryExpr(BinaryExpr { left, op: op @ (Operator::And | Operator::Or), right }) => {
                let whole = whole && op == Operator::And;
                Ok(binary_expr(inside(*left, outer, whole)?, op, inside(*right, outer, whole)?))
            }
            Expr::Not(inner) if whole => match *inner {
                Expr::InSubquery(found) => {
                    let negated = !found.negated;
                    inside(Expr::InSubquery(InSubquery { negated, ..found }), outer, true)
                }
                Expr::Exists(found) => {
                    let negated = !found.negated;
                    inside(Expr::Exists(Exists { negated, ..found }), outer, true)
                }
                other => value(not(other), outer),
            },
            // DataFusion handles an EXISTS or IN subquery itself if it is a top-level conjunct.
            own @ (Expr::Exists(_) | Expr::InSubquery(_)) if whole && !has_total(&own) && !excludes(&own) => Ok(own),
            Expr::InSubquery(InSubquery { expr, subquery, negated }) if whole || !negated => {
                let items = items(&subquery.subquery)?;
                let pair = compared(&expr, Operator::Eq, outer)?;
                let rows = filtered(&items, if negated { pair.is_not_false() } else { pair })?;
                let found = exists(&rows.subquery)?;
                Ok(if negated { not(found) } else { found })
            }
            Expr::SetComparison(SetComparison { expr, subquery, op, quantifier }) if whole => {
                let items = items(&subquery.subquery)?;
                let pair = compared(&expr, op, outer)?;
                let is_all = quantifier == SetQuantifier::All;
                let rows = filtered(&items, if is_all { pair.is_not_true() } else { pair })?;
                // Leave an uncorrelated EXISTS to DataFusion. It would lose the outer references of a correlated one
                // inside an aliased subquery.
                if subquery.subquery.all_out_ref_exprs().is_empty() {
                    return Ok(Expr::Exists(Exists::new(rows, is_all)));
                }
                let found = exists(&rows.subquery)?;
                Ok(if is_all { not(found) } else { found })
            }
            other => value(other, outer),
        }
    }
    if all { value(expr, outer) } else { inside(expr, outer, true) }
}

/// Rewrites all subqueries of an expression to scalar ones.
pub fn value(expr: Expr, outer: &DFSchema) -> Result<Expr> {
    let replaced = expr.transform_up(|expr| {
        let (found, negated) = match expr {
            Expr::Exists(Exists { subquery, negated }) => (exists(&subquery.subquery)?, negated),
            Expr::InSubquery(InSubquery { expr, subquery, negated }) => {
                (any(&expr, &subquery.subquery, Operator::Eq, outer)?, negated)
            }
            Expr::SetComparison(SetComparison { expr, subquery, op, quantifier }) => match quantifier {
                SetQuantifier::Any => (any(&expr, &subquery.subquery, op, outer)?, false),
                SetQuantifier::All => (any(&expr, &subquery.subquery, opposite(op)?, outer)?, true),
            },
            other => return Ok(Transformed::no(other)),
        };
        Ok(Transformed::yes(if negated { not(found) } else { found }))
    })?;
    Ok(replaced.data)
}

fn opposite(op: Operator) -> Result<Operator> {
    Ok(match op {
        Operator::Eq => Operator::NotEq,
        Operator::NotEq => Operator::Eq,
        Operator::Lt => Operator::GtEq,
        Operator::GtEq => Operator::Lt,
        Operator::Gt => Operator::LtEq,
        Operator::LtEq => Operator::Gt,
        other => return not_impl_err!("{other} ALL"),
    })
}

/// A never-NULL expression for whether the subquery has a row.
fn exists(subquery: &LogicalPlan) -> Result<Expr> {
    let one = LIBRARY.aggregates["max"].call(vec![lit(1)]).alias("__row");
    let plan = LogicalPlanBuilder::from(subquery.clone()).aggregate(Vec::<Expr>::new(), vec![one])?.build()?;
    Ok(Expr::ScalarSubquery(as_subquery(plan)).is_not_null())
}

/// Rewrites `expr op ANY (subquery)`. Additional EXISTS subqueries decide whether the result is NULL: they test for a
/// NULL on either side.
fn any(expr: &Expr, subquery: &LogicalPlan, op: Operator, outer: &DFSchema) -> Result<Expr> {
    let items = items(subquery)?;
    let found = exists(&filtered(&items, compared(expr, op, outer)?)?.subquery)?;
    let mut unknown = Vec::new();
    if expr.nullable(outer)? {
        unknown.push(expr.clone().is_null().and(exists(&items)?));
    }
    if item().nullable(items.schema().as_ref())? {
        unknown.push(exists(&filtered(&items, item().is_null())?.subquery)?);
    }

    match unknown.into_iter().reduce(Expr::or) {
        None => Ok(found),
        Some(unknown) => when(found, lit(true)).when(unknown, lit(ScalarValue::Boolean(None))).otherwise(lit(false)),
    }
}

/// Renames the subquery's column, so that it cannot clash with a column of the outer query.
fn items(subquery: &LogicalPlan) -> Result<LogicalPlan> {
    let Some(column) = subquery.schema().columns().into_iter().next() else {
        return not_impl_err!("a subquery without a column is not supported");
    };
    let items = LogicalPlanBuilder::from(subquery.clone()).project([Expr::Column(column).alias(ITEM)])?;
    items.alias(ITEMS)?.build()
}

const ITEMS: &str = "__items";
const ITEM: &str = "__item";

fn item() -> Expr {
    Expr::Column(Column::new(Some(ITEMS), ITEM))
}

/// The comparison of `expr` with an item of the subquery, in which `expr`'s columns are outer references.
fn compared(expr: &Expr, op: Operator, outer: &DFSchema) -> Result<Expr> {
    let outside = expr.clone().transform_up(|expr| match expr {
        Expr::Column(column) => {
            let field = outer.field_from_column(&column)?.clone();
            Ok(Transformed::yes(Expr::OuterReferenceColumn(field, column)))
        }
        other => Ok(Transformed::no(other)),
    })?;
    Ok(binary_expr(outside.data, op, item()))
}

fn filtered(subquery: &LogicalPlan, condition: Expr) -> Result<Subquery> {
    let plan = LogicalPlanBuilder::from(subquery.clone()).filter(condition)?.build()?;
    Ok(as_subquery(plan))
}

fn as_subquery(plan: LogicalPlan) -> Subquery {
    let outer_ref_columns = plan.all_out_ref_exprs();
    Subquery { subquery: Arc::new(plan), outer_ref_columns, spans: Spans::new() }
}
