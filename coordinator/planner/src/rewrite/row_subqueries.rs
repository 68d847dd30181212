//! Rewrites `(a, b) IN (SELECT x, y …)` in a WHERE or HAVING to EXISTS with one comparison per value, because
//! DataFusion's IN takes only one value.

use crate::functions::names::is_aggregate;
use crate::statement::dialect::FlinkDialect;
use crate::text::error::{PlannerError, SqlSpan};
use crate::text::limits;
use crate::text::token::span;
use datafusion_sql::sqlparser::ast::{
    BinaryOperator, Expr, Ident, Query, Select, SelectItem, SetExpr, Spanned, TableFactor, UnaryOperator,
    visit_expressions,
};
use datafusion_sql::sqlparser::parser::Parser;
use std::ops::ControlFlow;

pub fn replace(select: &mut Select) -> Result<(), PlannerError> {
    select.selection.iter_mut().chain(&mut select.having).try_for_each(condition)
}

/// Replaces `= ANY` and `<> ALL` of a subquery by IN and NOT IN.
pub fn as_in(expr: &Expr) -> Option<Expr> {
    let (left, right, negated) = match expr {
        Expr::AnyOp { left, compare_op: BinaryOperator::Eq, right, .. } => (left, right, false),
        Expr::AllOp { left, compare_op: BinaryOperator::NotEq, right } => (left, right, true),
        _ => return None,
    };
    let Expr::Subquery(subquery) = right.as_ref() else { return None };
    Some(Expr::InSubquery { expr: left.clone(), subquery: subquery.clone(), negated })
}

/// Rewrites `(a, b) IN (SELECT …)` in a WHERE or HAVING condition, where NULL counts as FALSE.
fn condition(expr: &mut Expr) -> Result<(), PlannerError> {
    if let Some(same) = as_in(expr) {
        *expr = same;
    }

    match expr {
        Expr::BinaryOp { left, op: BinaryOperator::And | BinaryOperator::Or, right } => {
            condition(left)?;
            condition(right)
        }
        Expr::Nested(inner) => condition(inner),
        Expr::UnaryOp { op: UnaryOperator::Not, expr: inner } => {
            let mut inner = inner.as_mut();
            while let Expr::Nested(nested) = inner {
                inner = nested;
            }
            let Expr::InSubquery { negated, .. } = inner else { return Ok(()) };
            *negated = !*negated;
            *expr = inner.clone();
            condition(expr)
        }
        Expr::InSubquery { expr: row, subquery, negated } => {
            let at = span(row.span());
            let Expr::Tuple(values) = row.as_ref() else { return Ok(()) };
            limits::chained(values.len(), at)?;
            check(values, subquery, at)?;
            *expr = exists(values, subquery, *negated).map_err(|error| PlannerError::new(error.to_string(), at))?;
            Ok(())
        }
        _ => Ok(()),
    }
}

fn check(values: &[Expr], subquery: &Query, at: SqlSpan) -> Result<(), PlannerError> {
    let is_wildcard = |item: &SelectItem| matches!(item, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..));
    if let SetExpr::Select(select) = subquery.body.as_ref()
        && select.projection.len() != values.len()
        && !select.projection.iter().any(is_wildcard)
    {
        let found = select.projection.len();
        let wanted = values.len();
        return Err(PlannerError::new(format!("{wanted} values IN (SELECT …) of {found}"), at));
    }

    let aggregates = |expr: &Expr| match expr {
        Expr::Function(function) if is_aggregate(&function.name.to_string()) => ControlFlow::Break(()),
        _ => ControlFlow::Continue(()),
    };
    if values.iter().any(|value| visit_expressions(value, aggregates).is_break()) {
        let what = "an aggregate among several values of IN (SELECT …) is not supported";
        return Err(PlannerError::new(what, at).hint("accepted: a WHERE over (SELECT … GROUP BY …)"));
    }
    Ok(())
}

fn exists(
    values: &[Expr],
    subquery: &Query,
    negated: bool,
) -> Result<Expr, datafusion_sql::sqlparser::parser::ParserError> {
    let column = |at: usize| format!("`__value_{at}`");
    let columns: Vec<String> = (0..values.len()).map(column).collect();
    let pairs: Vec<String> = columns.iter().map(|column| format!("TRUE = {column}")).collect();

    // NOT IN excludes a row if a comparison is TRUE or UNKNOWN.
    let unless = if negated { " IS NOT FALSE" } else { "" };
    let columns = columns.join(", ");
    let pairs = pairs.join(" AND ");
    let text = format!("SELECT 1 FROM (SELECT 1) AS `__rows` ({columns}) WHERE ({pairs}){unless}");
    let mut query = Parser::new(&FlinkDialect::default()).try_with_sql(&text)?.parse_query()?;

    if let SetExpr::Select(select) = query.body.as_mut() {
        let rows = select.from.first_mut().map(|from| &mut from.relation);
        if let Some(TableFactor::Derived { subquery: rows, .. }) = rows {
            **rows = subquery.clone();
        }
        if let Some(condition) = &mut select.selection {
            compare(condition, values);
        }
    }
    Ok(Expr::Exists { subquery: query, negated })
}

/// In the generated EXISTS condition, replaces the placeholder on the left of each comparison by the corresponding value.
fn compare(condition: &mut Expr, values: &[Expr]) {
    match condition {
        Expr::Nested(inner) | Expr::IsNotFalse(inner) => compare(inner, values),
        Expr::BinaryOp { left, op: BinaryOperator::And, right } => {
            compare(left, values);
            compare(right, values);
        }
        Expr::BinaryOp { left, op: BinaryOperator::Eq, right } => {
            if let Expr::Identifier(Ident { value, .. }) = right.as_ref()
                && let Some(value) = value.strip_prefix("__value_").and_then(|at| values.get(at.parse::<usize>().ok()?))
            {
                **left = value.clone();
            }
        }
        _ => {}
    }
}
