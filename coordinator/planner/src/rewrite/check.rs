//! Rejects syntax that parses but is not supported, naming the construct and its position, before anything is
//! rewritten.

use super::named_windows::unknown_window_error;
use crate::functions::LIBRARY;
use crate::functions::names::{can_be_shadowed_by_udf, is_aggregate};
use crate::logical::time::unsupported_order_by_error;
use crate::statement::table_functions::TABLE_FUNCTIONS;
use crate::text::build::number_literal;
use crate::text::error::PlannerError;
use crate::text::token::{to_sql_span, unsupported};
use datafusion_sql::sqlparser::ast::{
    Distinct, Expr, Fetch, Function, FunctionArguments, GroupByExpr, JoinOperator, LimitClause, Query, Select,
    SelectItem, SetExpr, SetOperator, SetQuantifier, Spanned, WindowSpec, WindowType,
};

/// Checks a query. `is_top_level` is true for a top-level query, false for a subquery.
pub fn check_query_supported(query: &Query, is_top_level: bool) -> Result<(), PlannerError> {
    let span = query.body.span();
    if let Some(with) = &query.with
        && with.recursive
    {
        return Err(unsupported("WITH RECURSIVE", with.span(), "accepted: WITH name AS (SELECT …)"));
    }

    // Without a LIMIT, only the top-level query can be sorted. Whether its input allows that is checked after planning.
    if let Some(order) = &query.order_by
        && query.limit_clause.is_none()
        && !is_top_level
    {
        return Err(unsupported_order_by_error(to_sql_span(order.span())));
    }

    let is_limit_optional = is_top_level && query.order_by.is_some();
    if let Some(limit) = &query.limit_clause
        && !matches!(limit, LimitClause::LimitOffset { limit, limit_by, .. }
            if limit_by.is_empty() && (limit.is_some() || is_limit_optional))
    {
        return Err(unsupported("this LIMIT", limit.span(), "accepted: LIMIT n, LIMIT n OFFSET m"));
    }

    // `replace_fetch_with_limit` has already removed the supported form.
    if query.fetch.is_some() {
        return Err(unsupported("this FETCH", span, "accepted: FETCH FIRST n ROWS ONLY, without a LIMIT"));
    }

    if !query.locks.is_empty()
        || query.for_clause.is_some()
        || query.settings.is_some()
        || !query.pipe_operators.is_empty()
    {
        return Err(unsupported("a trailing clause of this query (such as FOR UPDATE or SETTINGS)", span, ""));
    }
    check_query_body_supported(&query.body)
}

/// Replaces `FETCH FIRST n ROWS ONLY` by `LIMIT n`.
pub fn replace_fetch_with_limit(query: &mut Query) {
    let Some(Fetch { with_ties: false, percent: false, quantity }) = &query.fetch else { return };
    let rows = quantity.clone().unwrap_or_else(|| number_literal(1));
    match &mut query.limit_clause {
        Some(LimitClause::LimitOffset { limit: limit @ None, .. }) => *limit = Some(rows),
        Some(_) => return,
        none => *none = Some(LimitClause::LimitOffset { limit: Some(rows), offset: None, limit_by: vec![] }),
    }
    query.fetch = None;
}

fn check_query_body_supported(body: &SetExpr) -> Result<(), PlannerError> {
    match body {
        SetExpr::SetOperation { op, set_quantifier, left, right } => {
            use SetQuantifier::{AllByName, ByName, DistinctByName};
            if *op == SetOperator::Union && matches!(set_quantifier, ByName | AllByName | DistinctByName) {
                let hint = "accepted: UNION ALL, UNION, INTERSECT, EXCEPT";
                return Err(unsupported("UNION BY NAME", right.span(), hint));
            }
            check_query_body_supported(left)?;
            check_query_body_supported(right)
        }
        SetExpr::Select(_) | SetExpr::Query(_) | SetExpr::Values(_) => Ok(()),
        other => Err(unsupported("this form of query", other.span(), "accepted: SELECT, VALUES, UNION ALL")),
    }
}

pub fn check_select_supported(select: &mut Select) -> Result<(), PlannerError> {
    let span = select.select_token.0.span;
    if let Some(Distinct::On(_)) = &select.distinct {
        return Err(unsupported(
            "DISTINCT ON",
            span,
            "accepted: SELECT DISTINCT, or QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts) = 1",
        ));
    }
    if let GroupByExpr::All(_) = &select.group_by {
        return Err(unsupported("GROUP BY ALL", span, "accepted: GROUP BY column, …"));
    }

    if let GroupByExpr::Expressions(_, modifiers) = &select.group_by
        && !modifiers.is_empty()
    {
        return Err(unsupported("a modifier of GROUP BY", select.group_by.span(), "accepted: GROUP BY column, …"));
    }

    if let GroupByExpr::Expressions(keys, _) = &select.group_by
        && let Some(key) = keys.iter().find(|key| is_standard_aggregate(key))
    {
        let hint = "accepted: GROUP BY the other columns, or a subquery that computes the aggregate";
        return Err(unsupported("an aggregate in GROUP BY", key.span(), hint));
    }

    reject_clauses_of_other_dialects(select)?;
    check_from_supported(select)
}

/// Whether this calls an aggregate that no user-defined function can shadow.
fn is_standard_aggregate(expr: &Expr) -> bool {
    let Expr::Function(call) = expr else { return false };
    let name = call.name.to_string().to_uppercase();
    is_aggregate(&name) && !can_be_shadowed_by_udf(&name)
}

fn reject_clauses_of_other_dialects(select: &Select) -> Result<(), PlannerError> {
    let span = select.select_token.0.span;
    if select.top.is_some() {
        return Err(unsupported("TOP", span, "accepted: LIMIT n at the end of the query"));
    }

    let foreign_clauses = [
        ("SELECT INTO", select.into.is_some()),
        ("LATERAL VIEW", !select.lateral_views.is_empty()),
        ("PREWHERE", select.prewhere.is_some()),
        ("CONNECT BY", !select.connect_by.is_empty()),
        ("CLUSTER BY", !select.cluster_by.is_empty()),
        ("DISTRIBUTE BY", !select.distribute_by.is_empty()),
        ("SORT BY", !select.sort_by.is_empty()),
    ];

    if let Some((construct, _)) = foreign_clauses.iter().find(|(_, is_present)| *is_present) {
        return Err(unsupported(construct, span, ""));
    }
    Ok(())
}

fn check_from_supported(select: &Select) -> Result<(), PlannerError> {
    let span = select.select_token.0.span;
    if select.from.len() > FROM_MAX {
        return Err(unsupported(format!("a FROM with more than {FROM_MAX} tables"), span, ""));
    }

    for table in &select.from {
        for join in &table.joins {
            let construct = match &join.join_operator {
                JoinOperator::AsOf { .. } => "ASOF JOIN",
                JoinOperator::CrossApply | JoinOperator::OuterApply => "APPLY",
                JoinOperator::ArrayJoin | JoinOperator::LeftArrayJoin | JoinOperator::InnerArrayJoin => "ARRAY JOIN",
                JoinOperator::StraightJoin(_) => "STRAIGHT_JOIN",
                _ => continue,
            };
            let hint = "accepted: JOIN, LEFT JOIN, RIGHT JOIN, FULL JOIN";
            return Err(unsupported(construct, join.relation.span(), hint));
        }
    }
    Ok(())
}

/// Rejects a string literal after a selected expression, as in `SELECT a 'b'`. sqlparser reads it as an alias and
/// loses its position.
pub(super) fn reject_string_aliases(select: &Select) -> Result<(), PlannerError> {
    for item in &select.projection {
        if let SelectItem::ExprWithAlias { expr, alias } = item
            && alias.quote_style == Some('\'')
        {
            let error =
                PlannerError::new(format!("unexpected `{alias}` after this expression"), to_sql_span(expr.span()));
            return Err(error.hint(format!("accepted: AS `{0}` for a name, || '{0}' to join strings", alias.value)));
        }
    }
    Ok(())
}

/// Maximum number of tables in a FROM, because each adds a level of nested cross joins.
const FROM_MAX: usize = 100;
/// Functions that need an OVER.
const WINDOWED: [&str; 4] = ["ROW_NUMBER", "RANK", "DENSE_RANK", "LAG"];
const OVER_HINT: &str =
    "accepted: aggregates, LAG, ROW_NUMBER, RANK and DENSE_RANK with OVER (PARTITION BY k ORDER BY ts)";

/// Checks a call before its arguments are rewritten. `scalar_only` forbids aggregates, as in a column definition.
/// `is_user_defined` is whether the SQL file declares a function of this name.
pub fn check_call_supported(function: &Function, scalar_only: bool, is_user_defined: bool) -> Result<(), PlannerError> {
    let span = function.span();
    let name = function.name.to_string().to_uppercase();
    check_over_clause(function, &name)?;

    if TABLE_FUNCTIONS.contains(&name.as_str()) && !is_user_defined {
        let hint = "accepted: FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), …))";
        return Err(unsupported(format!("{name} outside FROM"), span, hint));
    }

    if let "TUMBLE_START" | "TUMBLE_END" | "HOP_START" | "HOP_END" | "SESSION_START" | "SESSION_END"
    | "TUMBLE_ROWTIME" = name.as_str()
    {
        let hint = "accepted: the columns window_start, window_end and window_time of TABLE(TUMBLE(…))";
        return Err(unsupported(name, span, hint));
    }

    if !function.within_group.is_empty() {
        return Err(unsupported("WITHIN GROUP", span, ""));
    }

    if let FunctionArguments::List(list) = &function.args
        && !list.clauses.is_empty()
    {
        return Err(unsupported(format!("a clause inside {name}(…)"), span, ""));
    }

    if scalar_only && is_aggregate(&name) {
        let message = format!("the aggregate {name} in a column definition is not allowed");
        return Err(PlannerError::new(message, to_sql_span(span)));
    }
    Ok(())
}

fn check_over_clause(function: &Function, name: &str) -> Result<(), PlannerError> {
    match &function.over {
        // All defined windows have been inlined, so a remaining name is unknown.
        Some(WindowType::WindowSpec(WindowSpec { window_name: Some(name), .. }) | WindowType::NamedWindow(name)) => {
            Err(unknown_window_error(name))
        }
        Some(_) if supports_over_clause(name) => Ok(()),
        Some(_) => Err(unsupported(format!("the OVER window of {name}"), function.span(), OVER_HINT)),
        None if WINDOWED.contains(&name) => {
            let hint = "accepted: … OVER (PARTITION BY k ORDER BY ts)";
            Err(unsupported(format!("{name} without OVER"), function.span(), hint))
        }
        None => Ok(()),
    }
}

fn supports_over_clause(name: &str) -> bool {
    WINDOWED.contains(&name)
        || matches!(name, "LISTAGG" | "PERCENTILE")
        || (name.starts_with("BITMAP_") || name.starts_with("ML_")) && is_aggregate(name)
        || LIBRARY.aggregates.contains_key(&name.to_lowercase())
}
