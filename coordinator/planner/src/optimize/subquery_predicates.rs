//! Rewrites `EXISTS`, `IN`, `ANY` and `ALL` to scalar subqueries, with SQL's three-valued logic.
//!
//! `EXISTS (q)` becomes `(SELECT MAX(1) FROM q) IS NOT NULL`. `x IN (q)` applies the same test to the rows of `q` where
//! `x = item`; an item is a value of the subquery's only column. `outer` is the schema of the enclosing query.
//!
//! Each `is_edition_at_least` check guards a planner fix. A job whose state predates the fix keeps its old plan.

use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::functions::LIBRARY;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_common::{Column, DFSchema, ExprSchema, Result, ScalarValue, Spans, not_impl_err};
use datafusion_expr::expr::{Exists, InSubquery, SetComparison, SetQuantifier};
use datafusion_expr::{
    BinaryExpr, Expr, ExprSchemable, LogicalPlan, LogicalPlanBuilder, Operator, Subquery, binary_expr, lit, not, when,
};
use std::sync::Arc;

pub fn has_subquery(expr: &Expr) -> bool {
    expr.exists(|expr| {
        Ok(matches!(expr, Expr::Exists(_) | Expr::InSubquery(_) | Expr::SetComparison(_) | Expr::ScalarSubquery(_)))
    })
    .unwrap_or(false)
}

/// Whether an expression has a part that no operator can evaluate: a subquery, or a column of an outer query.
pub fn has_subquery_or_outer_reference(expr: &Expr) -> bool {
    has_subquery(expr) || expr.contains_outer()
}

/// Whether the expression is a `NOT IN` with a correlated subquery.
pub fn is_correlated_not_in(expr: &Expr) -> bool {
    match expr {
        Expr::InSubquery(predicate) => predicate.negated && is_correlated(&predicate.subquery.subquery),
        Expr::Not(inner) => match inner.as_ref() {
            Expr::InSubquery(predicate) => !predicate.negated && is_correlated(&predicate.subquery.subquery),
            _ => false,
        },
        _ => false,
    }
}

fn is_correlated(plan: &LogicalPlan) -> bool {
    !plan.all_out_ref_exprs().is_empty()
}

/// Whether the expression is `EXISTS` or `IN` over a correlated aggregate without keys. Such an aggregate has a row
/// even for empty input, which DataFusion's semi joins miss.
pub fn is_predicate_over_correlated_aggregate(expr: &Expr) -> bool {
    let (Expr::Exists(Exists { subquery, .. }) | Expr::InSubquery(InSubquery { subquery, .. })) = expr else {
        return false;
    };
    let has_aggregate = subquery.subquery.exists(|node| match node {
        LogicalPlan::Aggregate(aggregate) => Ok(aggregate.group_expr.is_empty() && is_correlated(&aggregate.input)),
        _ => Ok(false),
    });
    has_aggregate.unwrap_or(false) && is_edition_at_least(PlannerEdition::Second)
}

/// Rewrites a WHERE condition, in which NULL acts like FALSE. Where possible, top-level conjuncts are left as `EXISTS`
/// or `IN`, which DataFusion turns into semi joins and anti joins.
pub fn rewrite_subqueries_in_condition(expr: Expr, outer: &DFSchema) -> Result<Expr> {
    let is_conjunct = true;
    rewrite_subqueries_in_operand(expr, outer, is_conjunct)
}

/// Rewrites an operand of the ANDs and ORs in a condition. `is_conjunct` means that only ANDs enclose it.
fn rewrite_subqueries_in_operand(expr: Expr, outer: &DFSchema, is_conjunct: bool) -> Result<Expr> {
    match expr {
        Expr::BinaryExpr(BinaryExpr { left, op: op @ (Operator::And | Operator::Or), right }) => {
            let is_conjunct = is_conjunct && op == Operator::And;
            Ok(binary_expr(
                rewrite_subqueries_in_operand(*left, outer, is_conjunct)?,
                op,
                rewrite_subqueries_in_operand(*right, outer, is_conjunct)?,
            ))
        }
        Expr::Not(inner) if is_conjunct => match *inner {
            Expr::InSubquery(predicate) => {
                let negated = !predicate.negated;
                rewrite_subqueries_in_operand(Expr::InSubquery(InSubquery { negated, ..predicate }), outer, is_conjunct)
            }
            Expr::Exists(predicate) => {
                let negated = !predicate.negated;
                rewrite_subqueries_in_operand(Expr::Exists(Exists { negated, ..predicate }), outer, is_conjunct)
            }
            other => rewrite_to_scalar_subqueries(not(other), outer),
        },
        supported if is_conjunct && can_become_semi_or_anti_join(&supported) => Ok(supported),
        Expr::InSubquery(predicate) if is_conjunct || !predicate.negated => rewrite_in_condition(predicate, outer),
        Expr::SetComparison(predicate) if is_conjunct => rewrite_any_or_all_condition(predicate, outer),
        other => rewrite_to_scalar_subqueries(other, outer),
    }
}

/// Whether DataFusion handles this top-level conjunct correctly itself.
fn can_become_semi_or_anti_join(conjunct: &Expr) -> bool {
    matches!(conjunct, Expr::Exists(_) | Expr::InSubquery(_))
        && !is_predicate_over_correlated_aggregate(conjunct)
        && !is_correlated_not_in(conjunct)
}

/// NULL acts like FALSE in a condition, so one test is enough: IN needs an equal item, and NOT IN fails on any item
/// whose comparison is TRUE or NULL.
fn rewrite_in_condition(predicate: InSubquery, outer: &DFSchema) -> Result<Expr> {
    let InSubquery { expr, subquery, negated } = predicate;
    let items = alias_subquery_as_items(&subquery.subquery)?;
    let comparison = compare_with_subquery_item(&expr, Operator::Eq, outer)?;
    let rows = filter_subquery(&items, if negated { comparison.is_not_false() } else { comparison })?;
    let predicate = build_has_rows_test(&rows.subquery)?;
    Ok(negate_if(negated, predicate))
}

fn rewrite_any_or_all_condition(predicate: SetComparison, outer: &DFSchema) -> Result<Expr> {
    let SetComparison { expr, subquery, op, quantifier } = predicate;
    let items = alias_subquery_as_items(&subquery.subquery)?;
    let comparison = compare_with_subquery_item(&expr, op, outer)?;
    // ANY is `EXISTS (items that pass)`. ALL is `NOT EXISTS (items that do not pass)`.
    let (item_condition, negated) = match quantifier {
        SetQuantifier::Any => (comparison, false),
        SetQuantifier::All => (comparison.is_not_true(), true),
    };
    let rows = filter_subquery(&items, item_condition)?;
    // Leave an uncorrelated EXISTS to DataFusion. It would lose the outer references of a correlated one
    // inside an aliased subquery.
    if !is_correlated(&subquery.subquery) {
        return Ok(Expr::Exists(Exists::new(rows, negated)));
    }
    let predicate = build_has_rows_test(&rows.subquery)?;
    Ok(negate_if(negated, predicate))
}

/// Rewrites all subqueries of an expression to scalar ones.
pub fn rewrite_to_scalar_subqueries(expr: Expr, outer: &DFSchema) -> Result<Expr> {
    let replaced = expr.transform_up(|expr| {
        let (predicate, negated) = match expr {
            Expr::Exists(Exists { subquery, negated }) => (build_has_rows_test(&subquery.subquery)?, negated),
            Expr::InSubquery(InSubquery { expr, subquery, negated }) => {
                (build_any_comparison(&expr, &subquery.subquery, Operator::Eq, outer)?, negated)
            }
            Expr::SetComparison(SetComparison { expr, subquery, op, quantifier }) => match quantifier {
                SetQuantifier::Any => (build_any_comparison(&expr, &subquery.subquery, op, outer)?, false),
                // `x < ALL (q)` is `NOT (x >= ANY (q))`.
                SetQuantifier::All => {
                    (build_any_comparison(&expr, &subquery.subquery, negate_comparison(op)?, outer)?, true)
                }
            },
            other => return Ok(Transformed::no(other)),
        };
        Ok(Transformed::yes(negate_if(negated, predicate)))
    })?;
    Ok(replaced.data)
}

fn negate_comparison(op: Operator) -> Result<Operator> {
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

pub fn negate_if(is_negated: bool, expr: Expr) -> Expr {
    if is_negated { not(expr) } else { expr }
}

/// A never-NULL expression for whether the subquery has a row.
fn build_has_rows_test(subquery: &LogicalPlan) -> Result<Expr> {
    let max_of_one = LIBRARY.aggregates["max"].call(vec![lit(1)]).alias("__row");
    let plan = LogicalPlanBuilder::from(subquery.clone()).aggregate(Vec::<Expr>::new(), vec![max_of_one])?.build()?;
    Ok(Expr::ScalarSubquery(as_subquery(plan)).is_not_null())
}

/// Rewrites `expr op ANY (subquery)`. Additional EXISTS subqueries decide whether the result is NULL: they test for a
/// NULL on either side.
fn build_any_comparison(expr: &Expr, subquery: &LogicalPlan, op: Operator, outer: &DFSchema) -> Result<Expr> {
    let items = alias_subquery_as_items(subquery)?;
    let has_match =
        build_has_rows_test(&filter_subquery(&items, compare_with_subquery_item(expr, op, outer)?)?.subquery)?;
    let mut null_conditions = Vec::new();
    if expr.nullable(outer)? {
        null_conditions.push(expr.clone().is_null().and(build_has_rows_test(&items)?));
    }
    if item_column().nullable(items.schema().as_ref())? {
        null_conditions.push(build_has_rows_test(&filter_subquery(&items, item_column().is_null())?.subquery)?);
    }

    match null_conditions.into_iter().reduce(Expr::or) {
        None => Ok(has_match),
        Some(null_conditions) => {
            when(has_match, lit(true)).when(null_conditions, lit(ScalarValue::Boolean(None))).otherwise(lit(false))
        }
    }
}

/// Renames the subquery's column, so that it cannot clash with a column of the outer query.
fn alias_subquery_as_items(subquery: &LogicalPlan) -> Result<LogicalPlan> {
    let Some(column) = subquery.schema().columns().into_iter().next() else {
        return not_impl_err!("a subquery without a column is not supported");
    };
    let items = LogicalPlanBuilder::from(subquery.clone()).project([Expr::Column(column).alias(ITEM)])?;
    items.alias(ITEMS)?.build()
}

const ITEMS: &str = "__items";
const ITEM: &str = "__item";

fn item_column() -> Expr {
    Expr::Column(Column::new(Some(ITEMS), ITEM))
}

/// The comparison of `expr` with an item of the subquery, in which `expr`'s columns are outer references.
fn compare_with_subquery_item(expr: &Expr, op: Operator, outer: &DFSchema) -> Result<Expr> {
    let outer_value = expr.clone().transform_up(|expr| match expr {
        Expr::Column(column) => {
            let field = outer.field_from_column(&column)?.clone();
            Ok(Transformed::yes(Expr::OuterReferenceColumn(field, column)))
        }
        other => Ok(Transformed::no(other)),
    })?;
    Ok(binary_expr(outer_value.data, op, item_column()))
}

fn filter_subquery(subquery: &LogicalPlan, condition: Expr) -> Result<Subquery> {
    let plan = LogicalPlanBuilder::from(subquery.clone()).filter(condition)?.build()?;
    Ok(as_subquery(plan))
}

fn as_subquery(plan: LogicalPlan) -> Subquery {
    let outer_ref_columns = plan.all_out_ref_exprs();
    Subquery { subquery: Arc::new(plan), outer_ref_columns, spans: Spans::new() }
}
