//! The order in which checks and rewrites are applied during the walk over a query's syntax tree.
//!
//! A `pre_visit` hook sees a node's children as the user wrote them. A `post_visit` hook sees them rewritten.

use super::column_names::{apply_column_names, output_column_names};
use super::opaque_calls::make_cast_or_like_opaque;
use super::rewriter::QueryRewriter;
use super::{call, check, group_window, grouping, named_windows, row_subqueries, sets, using, version};
use crate::functions::names::is_aggregate;
use crate::text::error::PlannerError;
use crate::text::limits;
use crate::text::token::to_sql_span;
use datafusion_sql::sqlparser::ast::{Expr, OrderBy, OrderByKind, Query, Select, Spanned, TableFactor, VisitorMut};
use std::ops::ControlFlow;

type Flow = ControlFlow<Box<PlannerError>>;

fn break_with_error(error: PlannerError) -> Flow {
    ControlFlow::Break(Box::new(error))
}

fn break_on_error(result: Result<(), PlannerError>) -> Flow {
    match result {
        Ok(()) => ControlFlow::Continue(()),
        Err(error) => break_with_error(error),
    }
}

impl VisitorMut for QueryRewriter<'_> {
    type Break = Box<PlannerError>;

    fn pre_visit_query(&mut self, query: &mut Query) -> Flow {
        if let Some(OrderBy { kind: OrderByKind::Expressions(order), .. }) = &mut query.order_by {
            order.iter_mut().for_each(call::sort_nulls_lowest_by_default);
        }
        check::replace_fetch_with_limit(query);
        let is_top_level = !self.is_inside_query;
        self.is_inside_query = true;
        if is_top_level && let Some(order) = &query.order_by {
            self.name_spans.order = to_sql_span(order.span());
        }
        self.scope.push_with_queries(query);

        break_on_error(
            check::check_query_supported(query, is_top_level)
                .and_then(|()| grouping::resolve_aggregate_sort_keys(query))
                .and_then(|()| grouping::expand_grouping_sets(&mut query.body, &mut self.scope))
                .and_then(|()| sets::rewrite_except_and_intersect_all(&mut query.body, self)),
        )
    }

    fn post_visit_query(&mut self, query: &mut Query) -> Flow {
        self.scope.pop_with_queries(query);
        using::mark_qualified_order_by_columns(query);
        if let Some(OrderBy { kind: OrderByKind::Expressions(order), .. }) = &mut query.order_by {
            order.iter_mut().for_each(call::strip_cast_from_ordinal);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> Flow {
        self.name_spans.record_clauses(select);
        break_on_error(check_and_desugar_select(select))?;
        // The names depend on the expressions as written. `post_visit_select` applies them to the rewritten ones.
        self.output_names.push(output_column_names(&select.projection));
        break_on_error(self.apply_state_ttl_hints(select))
    }

    fn post_visit_select(&mut self, select: &mut Select) -> Flow {
        version::add_as_of_markers(select);
        using::mark_qualified_columns(select);
        using::qualify_shared_using_columns(select);
        let names = self.output_names.pop().unwrap_or_default();
        apply_column_names(&mut select.projection, names);
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> Flow {
        break_on_error(self.rewrite_table_factor(factor))
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> Flow {
        self.name_spans.record_expression(expr);
        self.aggregate_depth += usize::from(is_aggregate_call(expr));
        if self.aggregate_depth > AGGREGATE_DEPTH_MAX {
            let message = format!("aggregate functions are nested more than {AGGREGATE_DEPTH_MAX} levels deep");
            return break_with_error(
                PlannerError::new(message, to_sql_span(expr.span()))
                    .hint("accepted: a view for each level of nested aggregates"),
            );
        }
        break_on_error(self.validate_and_normalize_expr(expr))
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> Flow {
        self.aggregate_depth -= usize::from(is_aggregate_call(expr));
        // Only calls and NOT IN can be rewritten to expressions that repeat their arguments.
        let may_grow = matches!(expr, Expr::Function(_)) || call::is_or_of_two_not_ins(expr);
        let nodes_before = may_grow.then(|| limits::count_nodes(expr));

        break_on_error(call::translate_flink_expr(expr, &self.user_functions))?;
        break_on_error(make_cast_or_like_opaque(expr))?;
        if let Some(nodes_before) = nodes_before {
            break_on_error(self.check_expression_growth(nodes_before, expr))?;
        }
        ControlFlow::Continue(())
    }
}

/// Maximum number of aggregate calls inside one another. DataFusion takes exponential time to reject such a call.
const AGGREGATE_DEPTH_MAX: usize = 6;

fn is_aggregate_call(expr: &Expr) -> bool {
    matches!(expr, Expr::Function(call) if call.over.is_some() || is_aggregate(&call.name.to_string().to_lowercase()))
}

fn check_and_desugar_select(select: &mut Select) -> Result<(), PlannerError> {
    named_windows::inline_named_windows(select)?;
    check::check_select_supported(select)?;
    version::check_system_time_clauses(select)?;
    row_subqueries::rewrite_row_in_subqueries(select)?;
    group_window::move_group_window_to_from(select)?;
    check::reject_string_aliases(select)
}
