//! Rewrites Flink's syntax tree to the one that DataFusion's planner accepts.
//!
//! Names of functions and columns become canonical, intervals and literals get Flink's types, and table functions are
//! replaced by references to [`TableCall`]s. Syntax that parses but is not supported is rejected here, with its name
//! and position.

pub mod call;
pub mod check;
pub mod group_window;
pub mod grouping;
pub mod name_spans;
pub mod named_windows;
pub mod normalizer;
pub mod pattern;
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
use crate::logical::udf;
use crate::statement::table_functions::TABLE_FUNCTIONS;
use crate::statement::ttl::STATE_TTL;
use crate::text::build::{call, unnamed};
use crate::text::error::PlannerError;
use crate::text::token::{span, unsupported};
use crate::text::{interval, limits, name, types};
use datafusion_sql::sqlparser::ast::{
    AccessExpr, CastKind, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, ObjectNamePart,
    OrderBy, OrderByKind, Query, Select, SelectItem, Spanned, Subscript, TableAlias, TableFactor, UnaryOperator, Value,
    VisitorMut, visit_expressions_mut,
};
use ef_proto::function::module;
use ef_proto::secret::names_site;
use name_spans::NameSpans;
use rewriter::{QueryRewriter, visit};
use scope::RelationScope;
use std::collections::{HashMap, HashSet};
use std::ops::ControlFlow;
pub use table_call::{ArgumentValue, TableCall, TableCallArgument};

/// Rewrites a query. Returns its table function calls and the positions of its names.
pub fn query(query: &mut Query, catalog: &SqlCatalog) -> Result<(Vec<TableCall>, NameSpans), PlannerError> {
    let mut rewriter = QueryRewriter {
        own: catalog.functions.clone(),
        ttls: catalog.ttls.clone(),
        scope: RelationScope::new(catalog),
        ..QueryRewriter::default()
    };
    visit(query, &mut rewriter)?;
    Ok((rewriter.calls, rewriter.places))
}

/// If `error` reports `PI` as an unknown column, replaces `PI` in the query by the call `PI()`.
pub fn constant(query: &mut Query, error: &PlannerError) -> bool {
    let mut found = false;
    let _: ControlFlow<()> = visit_expressions_mut(query, |expr| {
        if let Expr::Identifier(name) = expr
            && name.quote_style.is_none()
            && name.value.eq_ignore_ascii_case("PI")
            && (name.span.start.line, name.span.start.column) == (error.line, error.column)
        {
            *expr = call(name.clone(), vec![]);
            found = true;
        }
        ControlFlow::Continue(())
    });
    found
}

/// Rewrites an expression of a DDL statement: no subqueries, no aggregates.
pub fn expression(expr: &mut Expr, catalog: &SqlCatalog) -> Result<(), PlannerError> {
    let mut rewriter = QueryRewriter { own: catalog.functions.clone(), scalar_only: true, ..QueryRewriter::default() };
    visit(expr, &mut rewriter)
}

type Flow = ControlFlow<Box<PlannerError>>;

fn fail(error: PlannerError) -> Flow {
    ControlFlow::Break(Box::new(error))
}

fn flow(result: Result<(), PlannerError>) -> Flow {
    match result {
        Ok(()) => ControlFlow::Continue(()),
        Err(error) => fail(error),
    }
}

impl VisitorMut for QueryRewriter<'_> {
    type Break = Box<PlannerError>;

    fn pre_visit_query(&mut self, query: &mut Query) -> Flow {
        if let Some(OrderBy { kind: OrderByKind::Expressions(order), .. }) = &mut query.order_by {
            order.iter_mut().for_each(call::nulls_are_least);
        }
        check::fetch(query);
        let is_whole = !std::mem::replace(&mut self.is_inside, true);
        if let Some(order) = query.order_by.as_ref().filter(|_| is_whole) {
            self.places.order = span(order.span());
        }
        self.scope.enter(query);
        let checked = check::query(query, is_whole).and_then(|()| grouping::expand(&mut query.body, &mut self.scope));
        flow(checked.and_then(|()| sets::replace(&mut query.body, self)))
    }

    fn post_visit_query(&mut self, query: &mut Query) -> Flow {
        self.scope.leave(query);
        using::mark_order(query);
        if let Some(OrderBy { kind: OrderByKind::Expressions(order), .. }) = &mut query.order_by {
            order.iter_mut().for_each(call::position);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> Flow {
        let checked =
            named_windows::replace(select).and_then(|()| check::select(select)).and_then(|()| version::check(select));
        let checked = checked.and_then(|()| row_subqueries::replace(select));
        if let Err(error) = checked.and_then(|()| group_window::replace(select)) {
            return fail(error);
        }

        // Detect a string literal after a selected expression, as in `SELECT a 'b'`. sqlparser reads it as an alias and
        // loses its position.
        let text = select.projection.iter().find_map(|item| match item {
            SelectItem::ExprWithAlias { expr, alias } if alias.quote_style == Some('\'') => Some((expr, alias)),
            _ => None,
        });
        if let Some((expr, alias)) = text {
            let error = PlannerError::new(format!("unexpected `{alias}` after this expression"), span(expr.span()));
            return fail(error.hint(format!("accepted: AS `{0}` for a name, || '{0}' to join strings", alias.value)));
        }

        self.names.push(output_names(&select.projection));
        flow(self.keep_for(select))
    }

    fn post_visit_select(&mut self, select: &mut Select) -> Flow {
        version::mark(select);
        using::mark(select);
        using::name(select);
        let names = self.names.pop().unwrap_or_default();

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
        flow(self.table_factor(factor))
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> Flow {
        self.aggregate_depth += usize::from(is_aggregate_call(expr));
        if self.aggregate_depth > AGGREGATE_DEPTH_MAX {
            let what = format!("aggregate functions are nested more than {AGGREGATE_DEPTH_MAX} levels deep");
            return fail(
                PlannerError::new(what, span(expr.span())).hint("accepted: a view for each level of nested aggregates"),
            );
        }
        flow(self.before(expr))
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> Flow {
        self.aggregate_depth -= usize::from(is_aggregate_call(expr));
        // Only calls and NOT IN can be rewritten to expressions that repeat their arguments.
        let may_grow = matches!(expr, Expr::Function(_)) || call::repeats_value(expr);
        let before = may_grow.then(|| limits::parts(expr));
        let rewritten = call::after(expr, &self.own).and_then(|()| opaque(expr));
        flow(rewritten.and_then(|()| before.map_or(Ok(()), |before| self.count_growth(before, expr))))
    }
}

/// Maximum number of aggregate calls inside one another. DataFusion takes exponential time to reject such a call.
const AGGREGATE_DEPTH_MAX: usize = 6;

fn is_aggregate_call(expr: &Expr) -> bool {
    matches!(expr, Expr::Function(call) if call.over.is_some() || is_aggregate(&call.name.to_string().to_lowercase()))
}

/// Hides explicit casts and LIKE from DataFusion. Casts that only give a literal its type stay visible.
fn opaque(expr: &mut Expr) -> Result<(), PlannerError> {
    let at = span(expr.span());
    let (form, args, at) = match expr {
        Expr::Cast { kind, expr: input, data_type, .. } => {
            let place = types::place(data_type);
            let literal = matches!(input.as_ref(), Expr::Value(_)) && place.is_none();
            let Some(to) = types::from_sql(data_type).filter(|_| !literal) else { return Ok(()) };
            let safe = *kind == CastKind::TryCast;
            (OpaqueOperation::Cast { to, safe }, vec![input.as_ref().clone()], place.unwrap_or(at))
        }
        Expr::Like { any: false, expr: input, pattern, escape_char, .. }
        | Expr::ILike { any: false, expr: input, pattern, escape_char, .. } => {
            let escape = match escape_char.as_ref().map(|escape| &escape.value) {
                None => None,
                Some(Value::SingleQuotedString(text)) if text.chars().count() == 1 => text.chars().next(),
                Some(other) => {
                    return Err(PlannerError::new(format!("ESCAPE {other} is not a valid escape character"), at)
                        .hint("accepted: ESCAPE '!', one character"));
                }
            };
            let args = vec![input.as_ref().clone(), pattern.as_ref().clone()];
            let case_insensitive = matches!(expr, Expr::ILike { .. });
            (OpaqueOperation::Like { escape, case_insensitive }, args, at)
        }
        Expr::Like { .. } | Expr::ILike { .. } => {
            return Err(PlannerError::new("LIKE ANY is not supported", at).hint("accepted: LIKE, OR"));
        }
        _ => return Ok(()),
    };

    let negated = matches!(expr, Expr::Like { negated: true, .. } | Expr::ILike { negated: true, .. });
    let call = opaque::call(&form, args, at);
    *expr = if negated { Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(call) } } else { call };
    Ok(())
}

/// Builds an UNNEST of the given expressions.
fn items(array_exprs: Vec<Expr>, alias: Option<TableAlias>, with_ordinality: bool) -> TableFactor {
    TableFactor::UNNEST { alias, array_exprs, with_offset: false, with_offset_alias: None, with_ordinality }
}

/// Flink's names for the columns of a SELECT: the last part of a compound name, EXPR$n for an expression, and a number
/// after a duplicate name.
fn output_names(items: &[SelectItem]) -> Vec<Option<String>> {
    let wildcard = items.iter().any(|item| matches!(item, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..)));
    let mut taken: HashSet<String> = HashSet::new();
    // For each name, the next number to try after it.
    let mut suffixes: HashMap<String, usize> = HashMap::new();

    let names = items.iter().enumerate().map(|(i, item)| {
        let (name, plain) = match item {
            SelectItem::UnnamedExpr(Expr::Identifier(ident)) => (ident.value.clone(), true),
            SelectItem::UnnamedExpr(Expr::CompoundIdentifier(parts)) => (parts.last()?.value.clone(), false),
            SelectItem::UnnamedExpr(Expr::CompoundFieldAccess { access_chain, .. }) => match access_chain.last() {
                Some(AccessExpr::Dot(Expr::Identifier(ident))) => (ident.value.clone(), false),
                _ => (format!("EXPR${i}"), false),
            },
            SelectItem::UnnamedExpr(_) => (format!("EXPR${i}"), false),
            SelectItem::ExprWithAlias { alias, .. } => (alias.value.clone(), true),
            _ => return None,
        };

        let mut unique = name.clone();
        let n = suffixes.entry(name.clone()).or_default();
        while !wildcard && !taken.insert(unique.clone()) {
            unique = format!("{name}{n}");
            *n += 1;
        }
        if plain && unique == name { None } else { Some(unique) }
    });
    names.collect()
}

impl QueryRewriter<'_> {
    fn table_factor(&mut self, factor: &mut TableFactor) -> Result<(), PlannerError> {
        let at = factor.span();
        let (rows, alias) = match factor {
            TableFactor::TableFunction { expr, alias } => (self.rows_of(expr)?, alias),
            TableFactor::Function { name, args, alias, .. } => match args.as_slice() {
                [FunctionArg::Unnamed(FunctionArgExpr::Expr(expr))]
                    if name.to_string().eq_ignore_ascii_case("TABLE") =>
                {
                    (self.rows_of(expr)?, alias)
                }
                _ => (None, alias),
            },
            _ => (None, &mut None),
        };

        if let Some(rows) = rows {
            *factor = items(vec![rows], alias.take(), false);
            return Ok(());
        }

        match factor {
            TableFactor::Table { name, args: None, sample, with_hints, alias, .. } => {
                if sample.is_some() || !with_hints.is_empty() {
                    return Err(unsupported("TABLESAMPLE or a table hint", at, ""));
                }

                if let Some(ident) = name.0.last().and_then(ObjectNamePart::as_ident) {
                    self.places.tables.entry(ident.value.clone()).or_insert(span(ident.span));
                    // An OPTIONS hint replaces a table by a renamed copy. Alias the copy with the original name, so
                    // that `t.column` still resolves.
                    if let Some(written) = name::written_name(&ident.value)
                        && alias.is_none()
                    {
                        let name = Ident::with_quote('`', written);
                        *alias = Some(TableAlias { explicit: false, name, columns: vec![], at: None });
                    }
                }

                // Reject a user-written table name that looks like the internal placeholder of a table function call.
                if TableCall::by_reference(name).is_some() && alias.is_none() && self.calls.is_empty() {
                    return Err(PlannerError::new(format!("table `{name}` does not exist"), span(at)));
                }
                Ok(())
            }
            TableFactor::Table { name, args: Some(args), alias, with_ordinality, .. }
                if name.to_string().eq_ignore_ascii_case("UNNEST") =>
            {
                let arrays = args.args.iter().filter_map(unnamed).cloned().collect();
                *factor = items(arrays, alias.take(), *with_ordinality);
                Ok(())
            }
            TableFactor::Table { name, args: Some(args), alias, .. } => {
                if !TABLE_FUNCTIONS.iter().any(|known| name.to_string().eq_ignore_ascii_case(known)) {
                    let accepted =
                        format!("accepted: FROM TABLE(f(…)) where f is one of {}", TABLE_FUNCTIONS.join(", "));
                    return Err(PlannerError::new(format!("`{name}(…)` in FROM"), span(at)).hint(accepted));
                }

                // `FROM HOP(…)` means `FROM TABLE(HOP(…))`.
                let function = name.0.last().and_then(ObjectNamePart::as_ident).cloned();
                let mut expr = call(function.unwrap_or_else(|| Ident::new(name.to_string())), vec![]);
                if let Expr::Function(Function { args: FunctionArguments::List(list), .. }) = &mut expr {
                    list.args = std::mem::take(&mut args.args);
                }

                let call = self.table_call(&expr)?;
                let alias = alias.take();
                *factor = self.replace(call, alias);
                Ok(())
            }
            TableFactor::TableFunction { expr, alias } => {
                let call = self.table_call(expr)?;
                let alias = alias.take();
                *factor = self.replace(call, alias);
                Ok(())
            }
            TableFactor::Derived { sample: None, .. } | TableFactor::NestedJoin { .. } => Ok(()),
            TableFactor::Function { name, args, .. } => {
                // `LATERAL TABLE(f(x))` is parsed as a call of TABLE, and `LATERAL f(x)` as a call of f.
                let list: Vec<String> = args.iter().map(ToString::to_string).collect();
                let what = if name.to_string().eq_ignore_ascii_case("TABLE") {
                    format!("LATERAL TABLE({})", list.join(", "))
                } else {
                    format!("LATERAL {name}({})", list.join(", "))
                };
                Err(unsupported(what, at, "table functions in joins are not supported yet"))
            }
            TableFactor::UNNEST { .. } => Ok(()),
            TableFactor::MatchRecognize { alias, .. } => {
                let alias = alias.take();
                let (mut input, recognize) = recognize::recognize(factor.clone(), self)?;
                visit(&mut input, self)?;
                let recognize = Some(Box::new(recognize));
                let call = TableCall { recognize, ..TableCall::new("MATCH_RECOGNIZE", input, span(at)) };
                *factor = self.replace(call, alias);
                Ok(())
            }
            TableFactor::Pivot { .. } | TableFactor::Unpivot { .. } => Err(unsupported("PIVOT", at, "")),
            _ => Err(unsupported("this kind of table", at, "accepted: a table, a view, (SELECT …), TABLE(TUMBLE(…))")),
        }
    }

    /// Applies the STATE_TTL hints of a SELECT to the inputs that they name.
    fn keep_for(&mut self, select: &mut Select) -> Result<(), PlannerError> {
        let place = select.select_token.0.span.start;
        for ttl in self.ttls.remove(&(place.line, place.column)).unwrap_or_default() {
            let (factor, alias) = ttl::input(select, &ttl)?;
            if let TableFactor::Table { version: Some(_), .. } = factor {
                let error = PlannerError::new(
                    format!("the hint STATE_TTL: `{}` is looked up, so it has no state to expire", ttl.input),
                    ttl.span,
                );
                return Err(error.hint("accepted: inputs whose rows are kept in state"));
            }

            let mut input = factor.clone();
            if let TableFactor::Table { alias, .. } | TableFactor::Derived { alias, .. } = &mut input {
                *alias = None;
            }

            visit(&mut input, self)?;
            let args =
                vec![TableCallArgument { parameter: "TTL", value: ArgumentValue::Number(ttl.ms), span: ttl.span }];
            let call = TableCall { args, ..TableCall::new(STATE_TTL, input, ttl.span) };
            *factor = self.replace(call, Some(alias));
        }
        Ok(())
    }

    /// If `expr` calls a user-defined table function, returns the call under its internal name, which is valid only in FROM.
    fn rows_of(&self, expr: &Expr) -> Result<Option<Expr>, PlannerError> {
        let Expr::Function(function) = expr else { return Ok(None) };
        let Some(found) = self.own.get(&function.name.to_string().to_lowercase()) else { return Ok(None) };
        if found.form != module::UdfKind::Table {
            return Err(udf::misplaced(found, span(function.span())));
        }
        let name = Ident::with_quote('`', udf::called(&found.name)).into();
        Ok(Some(Expr::Function(Function { name, ..function.clone() })))
    }

    fn before(&mut self, expr: &mut Expr) -> Result<(), PlannerError> {
        let at = expr.span();
        if let Some(same) = row_subqueries::as_in(expr) {
            *expr = same;
        }

        match expr {
            Expr::Interval(_) => {
                *expr = interval::canonical(expr).map_err(|message| PlannerError::new(message, span(at)))?;
                Ok(())
            }
            Expr::Subquery(_) | Expr::Exists { .. } | Expr::InSubquery { .. } if self.scalar_only => {
                Err(unsupported("a subquery in this place", at, ""))
            }
            Expr::InSubquery { expr: row, .. } if matches!(row.as_ref(), Expr::Tuple(_)) => Err(unsupported(
                "several values IN (SELECT …) in this place",
                at,
                "accepted: IN (SELECT …) in a WHERE clause, also combined with AND and OR",
            )),
            Expr::Value(literal) if matches!(&literal.value, Value::SingleQuotedString(text) if names_site(text)) => {
                let error = PlannerError::new(
                    "`${site:…}` has no value in an expression, which may run outside the site",
                    span(at),
                );
                Err(error.hint(
                    "accepted: the site placeholder in table options; a column `site STRING METADATA` has \
                     the name of the site",
                ))
            }
            Expr::RLike { .. } => Err(unsupported("RLIKE", at, "accepted: LIKE, REGEXP(string, pattern)")),
            Expr::AtTimeZone { .. } => Err(unsupported("AT TIME ZONE", at, "")),
            Expr::Collate { .. } => Err(unsupported("COLLATE", at, "")),
            Expr::Lambda(_) => Err(unsupported("a lambda", at, "")),
            Expr::JsonAccess { .. } => Err(unsupported("`:`", at, "accepted: JSON_VALUE(string, path)")),
            Expr::AnyOp { right, .. } | Expr::AllOp { right, .. }
                if self.scalar_only || !matches!(right.as_ref(), Expr::Subquery(_)) =>
            {
                let accepted = "accepted: v = ANY (SELECT …), ARRAY_CONTAINS(items, v)";
                Err(unsupported("this comparison with ANY, SOME or ALL", at, accepted))
            }
            Expr::Convert { .. } => Err(unsupported("CONVERT", at, "accepted: CAST(x AS type), TRY_CAST(x AS type)")),
            Expr::Function(function) => {
                let place = self.places.functions.entry(function.name.to_string().to_uppercase());
                place.and_modify(|place| *place = None).or_insert(Some(span(at)));
                let is_own = self.own.contains_key(&function.name.to_string().to_lowercase());
                check::function(function, self.scalar_only, is_own)
            }
            Expr::CompoundIdentifier(parts) => {
                for part in parts.iter().skip(1) {
                    self.places.fields.entry(part.value.clone()).or_insert(span(part.span));
                }
                Ok(())
            }
            // In `a[1].field`, DataFusion expects the field's name as a string literal.
            Expr::CompoundFieldAccess { root, access_chain } => {
                let mut plain = matches!(root.as_ref(), Expr::Identifier(_));
                for access in access_chain {
                    match access {
                        AccessExpr::Subscript(Subscript::Slice { .. }) => {
                            return Err(unsupported("a slice of an array", at, "accepted: array[position]"));
                        }
                        AccessExpr::Subscript(_) => plain = false,
                        AccessExpr::Dot(Expr::Identifier(ident)) if !plain => {
                            self.places.fields.entry(ident.value.clone()).or_insert(span(ident.span));
                            let name = Value::SingleQuotedString(ident.value.clone());
                            *access = AccessExpr::Dot(Expr::Value(name.with_empty_span()));
                        }
                        AccessExpr::Dot(_) => {}
                    }
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
