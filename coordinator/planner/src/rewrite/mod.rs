//! Rewrites Flink's syntax tree to the one that DataFusion's planner accepts.
//!
//! Names of functions and columns become canonical, intervals and literals get Flink's types, and table functions are
//! replaced by references to [`TableCall`]s. Syntax that parses but is not supported is rejected here, with its name
//! and position.

pub mod call;
pub mod check;
mod from_clause;
pub mod group_window;
pub mod grouping;
pub mod name_spans;
pub mod named_windows;
pub mod normalizer;
pub mod pattern;
mod pattern_items;
pub mod recognize;
pub mod rewriter;
pub mod row_subqueries;
pub mod scope;
pub mod sets;
pub mod similar;
pub mod table;
pub mod table_call;
pub mod ttl;
pub mod using;
pub mod version;

use crate::functions::names::is_aggregate;
use crate::logical::catalog::SqlCatalog;
use crate::logical::opaque::{self, OpaqueOperation};
use crate::text::build::{build_call, negate_if};
use crate::text::error::PlannerError;
use crate::text::token::{to_sql_span, unsupported};
use crate::text::{interval, limits, types};
use datafusion_sql::sqlparser::ast::{
    AccessExpr, CastKind, Expr, Ident, OrderBy, OrderByKind, Query, Select, SelectItem, Spanned, Subscript,
    TableFactor, Value, VisitorMut, visit_expressions_mut,
};
use datafusion_sql::sqlparser::tokenizer::Span as TokenSpan;
use ef_proto::secret::names_site;
use name_spans::NameSpans;
use rewriter::{QueryRewriter, try_visit};
use scope::RelationScope;
use std::collections::{HashMap, HashSet};
use std::ops::ControlFlow;
pub use table_call::TableCall;

/// Rewrites a query. Returns its table function calls and the positions of its names.
pub fn rewrite_query(query: &mut Query, catalog: &SqlCatalog) -> Result<(Vec<TableCall>, NameSpans), PlannerError> {
    let mut rewriter = QueryRewriter {
        user_functions: catalog.functions.clone(),
        ttls: catalog.ttls.clone(),
        scope: RelationScope::new(catalog),
        ..QueryRewriter::default()
    };
    try_visit(query, &mut rewriter)?;
    Ok((rewriter.calls, rewriter.name_spans))
}

/// If `error` reports `PI` as an unknown column, replaces `PI` in the query by the call `PI()`.
pub fn replace_unresolved_pi_with_call(query: &mut Query, error: &PlannerError) -> bool {
    let mut is_replaced = false;
    let _: ControlFlow<()> = visit_expressions_mut(query, |expr| {
        // Only the identifier at the error's position is replaced: elsewhere, `PI` may be a real column.
        if let Expr::Identifier(name) = expr
            && name.quote_style.is_none()
            && name.value.eq_ignore_ascii_case("PI")
            && (name.span.start.line, name.span.start.column) == (error.line, error.column)
        {
            *expr = build_call(name.clone(), vec![]);
            is_replaced = true;
        }
        ControlFlow::Continue(())
    });
    is_replaced
}

/// Rewrites an expression of a DDL statement: no subqueries, no aggregates.
pub fn rewrite_ddl_expression(expr: &mut Expr, catalog: &SqlCatalog) -> Result<(), PlannerError> {
    let mut rewriter =
        QueryRewriter { user_functions: catalog.functions.clone(), scalar_only: true, ..QueryRewriter::default() };
    try_visit(expr, &mut rewriter)
}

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

        for (item, name) in select.projection.iter_mut().zip(names) {
            let Some(name) = name else { continue };
            let expr = match item {
                SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => expr.clone(),
                _ => continue,
            };
            *item = SelectItem::ExprWithAlias { expr, alias: Ident::with_quote('`', name) };
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> Flow {
        break_on_error(self.rewrite_table_factor(factor))
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> Flow {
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
    reject_string_aliases(select)
}

/// Rejects a string literal after a selected expression, as in `SELECT a 'b'`. sqlparser reads it as an alias and
/// loses its position.
fn reject_string_aliases(select: &Select) -> Result<(), PlannerError> {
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

/// Replaces an explicit cast or a LIKE by an opaque call, a dummy function that DataFusion cannot evaluate by its own
/// rules. Casts that only give a literal its type stay visible.
fn make_cast_or_like_opaque(expr: &mut Expr) -> Result<(), PlannerError> {
    let span = to_sql_span(expr.span());
    let (operation, args, span) = match expr {
        Expr::Cast { kind, expr: input, data_type, .. } => {
            let cast_span = types::explicit_cast_span(data_type);
            let is_typed_literal = matches!(input.as_ref(), Expr::Value(_)) && cast_span.is_none();
            if is_typed_literal {
                return Ok(());
            }

            let Some(to) = types::from_sql_type(data_type) else { return Ok(()) };
            let safe = *kind == CastKind::TryCast;
            (OpaqueOperation::Cast { to, safe }, vec![input.as_ref().clone()], cast_span.unwrap_or(span))
        }
        Expr::Like { any: false, expr: input, pattern, escape_char, .. }
        | Expr::ILike { any: false, expr: input, pattern, escape_char, .. } => {
            let escape = match escape_char.as_ref().map(|escape| &escape.value) {
                None => None,
                Some(Value::SingleQuotedString(text)) if text.chars().count() == 1 => text.chars().next(),
                Some(other) => {
                    return Err(PlannerError::new(format!("ESCAPE {other} is not a valid escape character"), span)
                        .hint("accepted: ESCAPE '!', one character"));
                }
            };
            let args = vec![input.as_ref().clone(), pattern.as_ref().clone()];
            let case_insensitive = matches!(expr, Expr::ILike { .. });
            (OpaqueOperation::Like { escape, case_insensitive }, args, span)
        }
        Expr::Like { .. } | Expr::ILike { .. } => {
            return Err(PlannerError::new("LIKE ANY is not supported", span).hint("accepted: LIKE, OR"));
        }
        _ => return Ok(()),
    };

    let negated = matches!(expr, Expr::Like { negated: true, .. } | Expr::ILike { negated: true, .. });
    *expr = negate_if(negated, opaque::build_opaque_call(&operation, args, span));
    Ok(())
}

/// Flink's names for the columns of a SELECT: the last part of a compound name, EXPR$n for an expression, and a number
/// after a duplicate name. None means that the item needs no new alias.
fn output_column_names(items: &[SelectItem]) -> Vec<Option<String>> {
    let has_wildcard =
        items.iter().any(|item| matches!(item, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..)));
    let mut taken: HashSet<String> = HashSet::new();
    // For each name, the next number to try after it.
    let mut suffixes: HashMap<String, usize> = HashMap::new();

    let names = items.iter().enumerate().map(|(index, item)| {
        let (name, is_already_named) = match item {
            SelectItem::UnnamedExpr(Expr::Identifier(ident)) => (ident.value.clone(), true),
            SelectItem::UnnamedExpr(Expr::CompoundIdentifier(parts)) => (parts.last()?.value.clone(), false),
            SelectItem::UnnamedExpr(Expr::CompoundFieldAccess { access_chain, .. }) => match access_chain.last() {
                Some(AccessExpr::Dot(Expr::Identifier(ident))) => (ident.value.clone(), false),
                _ => (format!("EXPR${index}"), false),
            },
            SelectItem::UnnamedExpr(_) => (format!("EXPR${index}"), false),
            SelectItem::ExprWithAlias { alias, .. } => (alias.value.clone(), true),
            _ => return None,
        };

        let mut unique = name.clone();
        let suffix = suffixes.entry(name.clone()).or_default();
        while !has_wildcard && !taken.insert(unique.clone()) {
            unique = format!("{name}{suffix}");
            *suffix += 1;
        }
        if is_already_named && unique == name { None } else { Some(unique) }
    });
    names.collect()
}

impl QueryRewriter<'_> {
    /// Rejects unsupported expressions, records the positions of names, and makes intervals canonical.
    fn validate_and_normalize_expr(&mut self, expr: &mut Expr) -> Result<(), PlannerError> {
        let span = expr.span();
        if let Some(in_subquery) = row_subqueries::any_or_all_to_in_subquery(expr) {
            *expr = in_subquery;
        }

        match expr {
            Expr::Interval(_) => {
                *expr = interval::canonicalize_interval(expr)
                    .map_err(|message| PlannerError::new(message, to_sql_span(span)))?;
                Ok(())
            }
            Expr::Subquery(_) | Expr::Exists { .. } | Expr::InSubquery { .. } if self.scalar_only => {
                Err(unsupported("a subquery in this place", span, ""))
            }
            Expr::InSubquery { expr: row, .. } if matches!(row.as_ref(), Expr::Tuple(_)) => Err(unsupported(
                "several values IN (SELECT …) in this place",
                span,
                "accepted: IN (SELECT …) in a WHERE clause, also combined with AND and OR",
            )),
            Expr::Value(literal) if matches!(&literal.value, Value::SingleQuotedString(text) if names_site(text)) => {
                let error = PlannerError::new(
                    "`${site:…}` has no value in an expression, which may run outside the site",
                    to_sql_span(span),
                );
                Err(error.hint(
                    "accepted: the site placeholder in table options; a column `site STRING METADATA` has \
                     the name of the site",
                ))
            }
            Expr::RLike { .. } => Err(unsupported("RLIKE", span, "accepted: LIKE, REGEXP(string, pattern)")),
            Expr::AtTimeZone { .. } => Err(unsupported("AT TIME ZONE", span, "")),
            Expr::Collate { .. } => Err(unsupported("COLLATE", span, "")),
            Expr::Lambda(_) => Err(unsupported("a lambda", span, "")),
            Expr::JsonAccess { .. } => Err(unsupported("`:`", span, "accepted: JSON_VALUE(string, path)")),
            Expr::AnyOp { right, .. } | Expr::AllOp { right, .. }
                if self.scalar_only || !matches!(right.as_ref(), Expr::Subquery(_)) =>
            {
                let accepted = "accepted: v = ANY (SELECT …), ARRAY_CONTAINS(items, v)";
                Err(unsupported("this comparison with ANY, SOME or ALL", span, accepted))
            }
            Expr::Convert { .. } => Err(unsupported("CONVERT", span, "accepted: CAST(x AS type), TRY_CAST(x AS type)")),
            Expr::Function(function) => {
                self.name_spans
                    .functions
                    .entry(function.name.to_string().to_uppercase())
                    .and_modify(|call_span| *call_span = None)
                    .or_insert(Some(to_sql_span(span)));
                let is_user_defined = self.user_functions.contains_key(&function.name.to_string().to_lowercase());
                check::check_call_supported(function, self.scalar_only, is_user_defined)
            }
            Expr::CompoundIdentifier(parts) => {
                for part in parts.iter().skip(1) {
                    self.name_spans.fields.entry(part.value.clone()).or_insert(to_sql_span(part.span));
                }
                Ok(())
            }
            // In `a[1].field`, DataFusion expects the field's name as a string literal.
            Expr::CompoundFieldAccess { root, access_chain } => {
                self.quote_accessed_field_names(root, access_chain, span)
            }
            _ => Ok(()),
        }
    }

    fn quote_accessed_field_names(
        &mut self,
        root: &Expr,
        access_chain: &mut [AccessExpr],
        span: TokenSpan,
    ) -> Result<(), PlannerError> {
        // Before the first subscript, as in `t.a[1]`, a dot may separate a table from its column, so such names stay.
        let mut is_dotted_name = matches!(root, Expr::Identifier(_));
        for access in access_chain {
            match access {
                AccessExpr::Subscript(Subscript::Slice { .. }) => {
                    return Err(unsupported("a slice of an array", span, "accepted: array[position]"));
                }
                AccessExpr::Subscript(_) => is_dotted_name = false,
                AccessExpr::Dot(Expr::Identifier(ident)) if !is_dotted_name => {
                    self.name_spans.fields.entry(ident.value.clone()).or_insert(to_sql_span(ident.span));
                    let name = Value::SingleQuotedString(ident.value.clone());
                    *access = AccessExpr::Dot(Expr::Value(name.with_empty_span()));
                }
                AccessExpr::Dot(_) => {}
            }
        }
        Ok(())
    }
}
