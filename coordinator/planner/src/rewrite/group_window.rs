//! Replaces the older `GROUP BY TUMBLE(ts, INTERVAL …)`, with `TUMBLE_START(…)` in the SELECT, by the window function in
//! FROM.

use crate::statement::tokens::TABLE_ARGUMENT;
use crate::text::build::{arguments, call};
use crate::text::error::PlannerError;
use crate::text::token::unsupported;
use datafusion_sql::sqlparser::ast::{
    Expr, GroupByExpr, Ident, ObjectNamePart, Select, Spanned, TableAlias, TableFactor, visit_expressions_mut,
};
use std::ops::ControlFlow;

const WINDOWS: [&str; 3] = ["TUMBLE", "HOP", "SESSION"];

pub fn replace(select: &mut Select) -> Result<(), PlannerError> {
    let GroupByExpr::Expressions(exprs, _) = &mut select.group_by else { return Ok(()) };
    let Some(at) = exprs.iter().position(|expr| window(expr).is_some()) else { return Ok(()) };
    let grouped = exprs.remove(at);
    let Some((name, args)) = window(&grouped) else { return Ok(()) };
    let Some((time, lengths)) = args.split_first() else {
        let usage = format!("accepted: GROUP BY {name}(ts, INTERVAL '10' SECOND)");
        return Err(unsupported(format!("{name} without arguments"), grouped.span(), &usage));
    };

    let [from] = select.from.as_mut_slice() else {
        return Err(unsupported(format!("GROUP BY {name}(…) over several tables"), grouped.span(), "accepted: a view"));
    };

    let Some((table, alias)) = input(&from.relation).filter(|_| from.joins.is_empty()) else {
        let hint = format!("accepted: a view, or FROM TABLE({name}(TABLE t, DESCRIPTOR(ts), …))");
        return Err(unsupported(format!("GROUP BY {name}(…) over this kind of FROM clause"), grouped.span(), &hint));
    };

    let argument = |args: Vec<Expr>| call(Ident::new(TABLE_ARGUMENT), args);
    let mut input = vec![table];
    if name == "SESSION" {
        // Partition the sessions by the other GROUP BY keys.
        input.extend(exprs.iter().map(last_name));
    }

    let descriptor = call(Ident::new("DESCRIPTOR"), vec![last_name(time)]);
    let args = [vec![argument(input), descriptor], lengths.to_vec()].concat();
    let expr = call(Ident::with_span(grouped.span(), name), args);
    from.relation = TableFactor::TableFunction { expr, alias };
    exprs.extend(["window_start", "window_end", "window_time"].map(|name| Expr::Identifier(Ident::new(name))));

    let _ = visit_expressions_mut(&mut select.projection, |expr| bound(name, expr));
    let _ = visit_expressions_mut(&mut select.having, |expr| bound(name, expr));
    Ok(())
}

/// Converts a table or subquery to the argument of a window function, with the alias that can qualify its columns.
fn input(relation: &TableFactor) -> Option<(Expr, Option<TableAlias>)> {
    match relation {
        TableFactor::Table { name, args: None, alias, .. } => {
            let parts: Vec<Ident> = name.0.iter().filter_map(ObjectNamePart::as_ident).cloned().collect();
            let named = parts.last()?.clone();
            let table =
                if parts.len() == 1 { Expr::Identifier(named.clone()) } else { Expr::CompoundIdentifier(parts) };
            let plain = TableAlias { explicit: true, name: named, columns: vec![], at: None };
            Some((table, Some(alias.clone().unwrap_or(plain))))
        }
        // An alias with column names would have to name the window columns, too.
        TableFactor::Derived { lateral: false, subquery, alias, sample: None }
            if alias.as_ref().is_none_or(|alias| alias.columns.is_empty()) =>
        {
            Some((Expr::Subquery(subquery.clone()), alias.clone()))
        }
        _ => None,
    }
}

/// The name and the arguments of a TUMBLE, HOP or SESSION call.
fn window(expr: &Expr) -> Option<(&'static str, Vec<Expr>)> {
    let Expr::Function(function) = expr else { return None };
    let name = WINDOWS.into_iter().find(|known| function.name.to_string().eq_ignore_ascii_case(known))?;
    Some((name, arguments(function)?))
}

/// A column's name without its table qualifier.
fn last_name(expr: &Expr) -> Expr {
    match expr {
        Expr::CompoundIdentifier(parts) => {
            parts.last().map_or_else(|| expr.clone(), |name| Expr::Identifier(name.clone()))
        }
        other => other.clone(),
    }
}

/// Replaces `TUMBLE_START(…)` and similar calls by the window function's columns.
fn bound(window: &str, expr: &mut Expr) -> ControlFlow<()> {
    let Expr::Function(function) = expr else { return ControlFlow::Continue(()) };
    let name = function.name.to_string().to_uppercase();
    let column = match name.strip_prefix(window) {
        Some("_START") => "window_start",
        Some("_END") => "window_end",
        Some("_ROWTIME" | "_PROCTIME") => "window_time",
        _ => return ControlFlow::Continue(()),
    };
    *expr = Expr::Identifier(Ident::with_span(expr.span(), column));
    ControlFlow::Continue(())
}
