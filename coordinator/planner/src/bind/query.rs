//! Turns one query into a logical plan, which is not yet optimized.
//!
//! The query is first rewritten from Flink's dialect to DataFusion's. DataFusion plans it, and several passes then
//! restore Flink's semantics.

use super::context::StatementContext;
use super::output_names::name_values_columns;
use super::{array_subquery, implied_keys, mistakes};
use crate::logical::catalog::SqlCatalog;
use crate::logical::{lookup, size, subquery, time, unnest, using};
use crate::rewrite;
use crate::rewrite::name_spans::NameSpans;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_expr::LogicalPlan;
use datafusion_sql::planner::SqlToRel;
use datafusion_sql::sqlparser::ast;

/// Plans a query, and tries again whenever an unknown column turns out to be the constant PI.
pub(super) fn plan_query(
    catalog: &SqlCatalog,
    mut query: ast::Query,
    span: SqlSpan,
) -> Result<(LogicalPlan, NameSpans), PlannerError> {
    loop {
        match plan_query_once(catalog, &query, span) {
            Err(error) if rewrite::replace_unresolved_pi_with_call(&mut query, &error) => {}
            planned => return planned,
        }
    }
}

fn plan_query_once(
    catalog: &SqlCatalog,
    original: &ast::Query,
    span: SqlSpan,
) -> Result<(LogicalPlan, NameSpans), PlannerError> {
    let mut query = original.clone();
    let (calls, mut name_spans) = rewrite::rewrite_query(&mut query, catalog)?;
    let to_logical_plan = |query, calls| {
        SqlToRel::new(&StatementContext::new(catalog, calls, &name_spans))
            .sql_statement_to_plan(ast::Statement::Query(Box::new(query)))
    };
    let plan = to_logical_plan(query, calls).map_err(|error| name_spans.convert_and_locate_error(error, span))?;
    size::check_plan_size(&plan, span)?;

    // DataFusion adds GROUP BY keys that follow from the written ones. Finding them may need a second plan, of a
    // copy of the query that records how many keys were written.
    let plan = implied_keys::mark_explicit_group_keys(plan, || {
        let mut query = original.clone();
        let (mut calls, _) = rewrite::rewrite_query(&mut query, catalog)?;
        implied_keys::annotate_group_key_counts(&mut query, &mut calls);
        to_logical_plan(query, calls)
    });
    let plan = plan
        .and_then(implied_keys::remove_implied_group_keys)
        .map_err(|error| name_spans.convert_and_locate_error(error, span))?;

    let plan = resolve_joins_and_subqueries(plan, &name_spans, span)?;
    let plan = name_values_columns(plan).map_err(|error| name_spans.convert_and_locate_error(error, span))?;

    name_spans.notices.extend(mistakes::warn_of_likely_mistakes(original, &plan, span));
    Ok((plan, name_spans))
}

/// Completes the joins and subqueries that DataFusion cannot plan by Flink's rules.
fn resolve_joins_and_subqueries(
    plan: LogicalPlan,
    name_spans: &NameSpans,
    span: SqlSpan,
) -> Result<LogicalPlan, PlannerError> {
    let locate_error = |error| name_spans.convert_and_locate_error(error, span);
    let plan = using::resolve_using_join_columns(plan).map_err(locate_error)?;
    // This must precede `resolve_unnest_joins`, which rejects every UNNEST that remains outside a join.
    let plan = array_subquery::resolve_array_subqueries(plan).map_err(locate_error)?;
    let plan = lookup::resolve_system_time_joins(plan)?;
    let plan = unnest::resolve_unnest_joins(plan)?;
    subquery::enforce_single_row_subqueries(plan).map_err(locate_error)
}

/// Rejects an ORDER BY that a stream cannot support: its rows can only be sorted by their time attribute.
pub(super) fn check_order_by_is_streamable(plan: &LogicalPlan, name_spans: &NameSpans) -> Result<(), PlannerError> {
    match plan {
        LogicalPlan::Projection(projection) => check_order_by_is_streamable(&projection.input, name_spans),
        LogicalPlan::Sort(sort) if time::sort_time_attribute(sort).is_none() => {
            Err(time::unsupported_order_by_error(name_spans.order))
        }
        _ => Ok(()),
    }
}
