//! GROUPING SETS, ROLLUP and CUBE: a SELECT for each set of columns, joined by UNION ALL. Columns that a set lacks are NULL
//! there.

use super::normalizer::ExprNormalizer;
use super::scope::{FromTables, RelationScope};
use crate::contract::edition::{PlannerEdition, since};
use crate::functions::names::is_aggregate;
use crate::text::build::{self, cast, unnamed};
use crate::text::error::PlannerError;
use crate::text::limits::GROUPING_SETS_MAX as SETS_MAX;
use crate::text::token::unsupported;
use datafusion_sql::sqlparser::ast::{
    Distinct, Expr, Function, FunctionArg, FunctionArguments, GroupByExpr, Ident, Query, Select, SelectItem, SetExpr,
    SetOperator, SetQuantifier, Spanned, Value, VisitMut, VisitorMut, visit_expressions,
};
use std::collections::HashSet;
use std::ops::ControlFlow;

type GroupingSetExprs = Vec<Expr>;

pub fn expand(body: &mut SetExpr, scope: &mut RelationScope<'_>) -> Result<(), PlannerError> {
    let select = match body {
        SetExpr::SetOperation { left, right, .. } => {
            expand(left, scope)?;
            return expand(right, scope);
        }
        SetExpr::Select(select) => select,
        _ => return Ok(()),
    };

    let GroupByExpr::Expressions(exprs, _) = &select.group_by else { return Ok(()) };
    // `GROUP BY ()` is the set without columns.
    let is_empty = |expr: &Expr| matches!(expr, Expr::Tuple(parts) if parts.is_empty());
    let has_sets = |expr: &Expr| matches!(expr, Expr::GroupingSets(_) | Expr::Rollup(_) | Expr::Cube(_));
    if !exprs.iter().any(|expr| has_sets(expr) || is_empty(expr)) {
        return Ok(());
    }

    let mut sets: Vec<GroupingSetExprs> = vec![vec![]];
    for expr in exprs {
        let more = match expr {
            Expr::GroupingSets(sets) => sets.clone(),
            Expr::Rollup(parts) if parts.len() < SETS_MAX => {
                (0..=parts.len()).rev().map(|end| parts[..end].concat()).collect()
            }
            Expr::Cube(parts) if parts.len() <= SETS_MAX.ilog2() as usize => {
                let chosen = |which: usize| parts.iter().enumerate().filter(move |(at, _)| which >> at & 1 == 1);
                (0..1usize << parts.len())
                    .rev()
                    .map(|which| chosen(which).flat_map(|(_, part)| part.clone()).collect())
                    .collect()
            }
            Expr::Cube(_) | Expr::Rollup(_) => vec![vec![]; SETS_MAX + 1],
            empty if is_empty(empty) => vec![vec![]],
            plain => vec![vec![plain.clone()]],
        };

        if sets.len() * more.len() > SETS_MAX {
            let message = format!("a GROUP BY with more than {SETS_MAX} sets of columns");
            return Err(unsupported(
                message,
                select.group_by.span(),
                "accepted: at most 64 grouping sets, as many as a CUBE of six columns has",
            ));
        }

        sets = match more.as_slice() {
            [more] => sets.into_iter().map(|set| extended(set, more)).collect(),
            _ => {
                sets.iter().flat_map(|set| more.iter().map(move |more| [set.clone(), more.clone()].concat())).collect()
            }
        };
    }

    let spelling = ExprNormalizer::new(select);
    let all: HashSet<Expr> = sets.iter().flatten().map(|expr| spelling.of(expr)).collect();
    let mut selects = sets.iter().map(|set| of_set(select, set, &sets, &all, &spelling, scope));
    let Some(first) = selects.next() else { return Ok(()) };
    let union = |left: SetExpr, right: SetExpr| SetExpr::SetOperation {
        op: SetOperator::Union,
        set_quantifier: SetQuantifier::All,
        left: Box::new(left),
        right: Box::new(right),
    };

    *body = selects.fold(first, union);
    Ok(())
}

fn extended(mut set: GroupingSetExprs, more: &[Expr]) -> GroupingSetExprs {
    set.extend_from_slice(more);
    set
}

fn of_set(
    select: &Select,
    set: &GroupingSetExprs,
    sets: &[GroupingSetExprs],
    all: &HashSet<Expr>,
    spelling: &ExprNormalizer,
    scope: &mut RelationScope<'_>,
) -> SetExpr {
    let mut select = select.clone();
    select.group_by = GroupByExpr::Expressions(set.clone(), vec![]);
    // Alias each selected column, so that it keeps its name in grouping sets that replace it by NULL.
    for item in &mut select.projection {
        let name = match item {
            SelectItem::UnnamedExpr(Expr::Identifier(name)) => name.value.clone(),
            SelectItem::UnnamedExpr(Expr::CompoundIdentifier(parts)) => match parts.last() {
                Some(name) => name.value.clone(),
                None => continue,
            },
            _ => continue,
        };
        if let SelectItem::UnnamedExpr(expr) = item {
            *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias: Ident::with_quote('`', name) };
        }
    }

    let grouped = set.iter().map(|expr| spelling.of(expr)).collect();
    let own: HashSet<&Expr> = set.iter().collect();
    let written = sets.iter().flatten().filter(|expr| !own.contains(expr)).collect();
    let mut nulls = UngroupedToNull {
        spelling,
        all,
        grouped,
        written,
        scope,
        tables: vec![],
        subqueries: 0,
        within: 0,
        aggregates: false,
        inner_aggregates: false,
    };

    let _ = select.projection.visit(&mut nulls);
    let _ = select.having.visit(&mut nulls);
    // Earlier planner editions mistook an aggregate in a subquery for one of this SELECT.
    if set.is_empty() && !nulls.aggregates && (!nulls.inner_aggregates || since(PlannerEdition::Third)) {
        // The empty grouping set must give one row. Without an aggregate the SELECT would emit one per input row, so
        // make it DISTINCT.
        select.distinct = Some(Distinct::Distinct);
    }
    SetExpr::Select(Box::new(select))
}

/// A syntax tree visitor that builds the SELECT for one grouping set: it replaces the expressions that only other sets
/// group by with NULL, except inside aggregates and this set's own expressions.
struct UngroupedToNull<'a, 'c> {
    spelling: &'a ExprNormalizer,
    /// The normalized expressions of all grouping sets. The next field has those of this grouping set.
    all: &'a HashSet<Expr>,
    grouped: HashSet<Expr>,
    /// The other grouping sets' expressions as written, which earlier planner editions replace in any subquery.
    written: HashSet<&'a Expr>,
    scope: &'a mut RelationScope<'c>,
    /// The tables of the subqueries' SELECTs around the visited expression.
    tables: Vec<FromTables>,
    subqueries: usize,
    /// The visitor's depth inside an aggregate call or another expression whose columns must not be replaced by NULL.
    within: usize,
    /// Whether the SELECT has an aggregate of its own, and whether one of its subqueries has one.
    aggregates: bool,
    inner_aggregates: bool,
}

impl VisitorMut for UngroupedToNull<'_, '_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        self.scope.enter(query);
        self.subqueries += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        self.scope.leave(query);
        self.subqueries -= 1;
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        self.tables.push(self.scope.tables(select));
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, _: &mut Select) -> ControlFlow<()> {
        self.tables.pop();
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        match keeps_arguments(expr) {
            // A subquery's aggregate may read the outer query's grouping columns, and its GROUPING refers to its own sets.
            Some(is_aggregate) if self.subqueries > 0 && self.within == 0 => {
                self.inner_aggregates |= is_aggregate;
                if (is_aggregate || !self.reads_only_outside(expr)) && since(PlannerEdition::Third) {
                    return ControlFlow::Continue(());
                }
                if !is_aggregate {
                    *expr = number(self.grouping(expr));
                }
            }
            Some(true) => self.aggregates = true,
            Some(false) => *expr = number(self.grouping(expr)),
            None if self.within > 0 => {}
            None if self.is_missing(expr) => *expr = Expr::Value(Value::Null.with_empty_span()),
            None if self.grouped.contains(&self.spelling.of(expr)) => {}
            None => return ControlFlow::Continue(()),
        }

        self.within += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, _: &mut Expr) -> ControlFlow<()> {
        self.within = self.within.saturating_sub(1);
        ControlFlow::Continue(())
    }
}

impl UngroupedToNull<'_, '_> {
    fn is_missing(&self, expr: &Expr) -> bool {
        let normalized = self.spelling.of(expr);
        let is_missing = self.all.contains(&normalized) && !self.grouped.contains(&normalized);
        if self.subqueries == 0 {
            return is_missing;
        }
        let was = self.written.contains(expr);
        let is = is_missing && self.reads_only_outside(expr);
        if was == is || since(PlannerEdition::Third) { is } else { was }
    }

    /// Whether an expression inside a subquery has columns, and none of them belongs to a table of a subquery.
    fn reads_only_outside(&self, expr: &Expr) -> bool {
        let mut has_columns = false;
        let inner = visit_expressions(expr, |part| {
            let parts = match part {
                Expr::Identifier(name) => std::slice::from_ref(name),
                Expr::CompoundIdentifier(parts) => parts,
                _ => return ControlFlow::Continue(()),
            };
            has_columns = true;
            if self.tables.iter().any(|tables| tables.may_have(parts)) {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        });
        has_columns && inner.is_continue()
    }

    /// The value of GROUPING or GROUPING_ID: one bit per argument, 1 if this set does not group by it.
    fn grouping(&self, call: &Expr) -> u64 {
        let Expr::Function(Function { args: FunctionArguments::List(list), .. }) = call else { return 0 };
        let is_missing = |arg: &FunctionArg| unnamed(arg).is_some_and(|expr| self.is_missing(expr));
        list.args.iter().fold(0, |bits, arg| bits << 1 | u64::from(is_missing(arg)))
    }
}

fn number(value: u64) -> Expr {
    cast(build::number(value as i64), &ef_proto::schema::DataType::Int64)
}

/// Classifies calls whose arguments must stay unchanged: `Some(true)` for aggregates, `Some(false)` for GROUPING and GROUPING_ID.
fn keeps_arguments(expr: &Expr) -> Option<bool> {
    let Expr::Function(function) = expr else { return None };
    let name = function.name.to_string().to_lowercase();
    match name.as_str() {
        "grouping" | "grouping_id" => Some(false),
        "listagg" if !since(PlannerEdition::Second) => None,
        _ => is_aggregate(&name).then_some(true),
    }
}
