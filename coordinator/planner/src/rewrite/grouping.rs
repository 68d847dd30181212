//! GROUPING SETS, ROLLUP and CUBE: a SELECT for each set of columns, joined by UNION ALL. Columns that a set lacks are NULL
//! there.

use super::normalizer::ExprNormalizer;
use crate::contract::edition::{PlannerEdition, since};
use crate::functions::names::is_aggregate;
use crate::text::build::{self, cast, unnamed};
use crate::text::error::PlannerError;
use crate::text::token::unsupported;
use datafusion_sql::sqlparser::ast::{
    Distinct, Expr, Function, FunctionArg, FunctionArguments, GroupByExpr, Ident, Query, Select, SelectItem, SetExpr,
    SetOperator, SetQuantifier, Spanned, Value, VisitMut, VisitorMut,
};
use std::collections::HashSet;
use std::ops::ControlFlow;

/// Maximum number of grouping sets, enough for a CUBE of six columns.
const SETS_MAX: usize = 64;

type GroupingSetExprs = Vec<Expr>;

pub fn expand(body: &mut SetExpr) -> Result<(), PlannerError> {
    let select = match body {
        SetExpr::SetOperation { left, right, .. } => {
            expand(left)?;
            return expand(right);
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
            Expr::Rollup(parts) => (0..=parts.len()).rev().map(|end| parts[..end].concat()).collect(),
            Expr::Cube(parts) if parts.len() <= SETS_MAX.ilog2() as usize => {
                let chosen = |which: usize| parts.iter().enumerate().filter(move |(at, _)| which >> at & 1 == 1);
                (0..1usize << parts.len())
                    .rev()
                    .map(|which| chosen(which).flat_map(|(_, part)| part.clone()).collect())
                    .collect()
            }
            Expr::Cube(_) => vec![vec![]; SETS_MAX + 1],
            empty if is_empty(empty) => vec![vec![]],
            plain => vec![vec![plain.clone()]],
        };
        sets = sets.iter().flat_map(|set| more.iter().map(move |more| [set.clone(), more.clone()].concat())).collect();
        if sets.len() > SETS_MAX {
            let message = format!("a GROUP BY with more than {SETS_MAX} sets of columns");
            return Err(unsupported(
                message,
                select.group_by.span(),
                "accepted: at most as many sets as a CUBE of six columns has",
            ));
        }
    }
    let spelling = ExprNormalizer::new(select);
    let all: HashSet<Expr> = sets.iter().flatten().map(|expr| spelling.of(expr)).collect();
    let mut selects = sets.iter().map(|set| of_set(select, set, &sets, &all, &spelling));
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

fn of_set(
    select: &Select,
    set: &GroupingSetExprs,
    sets: &[GroupingSetExprs],
    all: &HashSet<Expr>,
    spelling: &ExprNormalizer,
) -> SetExpr {
    let mut select = select.clone();
    select.group_by = GroupByExpr::Expressions(set.clone(), vec![]);
    // Alias each column, so that it keeps its name where it is replaced by NULL.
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
    let written = sets.iter().flatten().filter(|expr| !set.contains(expr)).collect();
    let mut nulls = UngroupedToNull { spelling, all, grouped, written, subqueries: 0, within: 0, aggregates: false };
    let _ = select.projection.visit(&mut nulls);
    let _ = select.having.visit(&mut nulls);
    if set.is_empty() && !nulls.aggregates {
        // The empty grouping set must give one row. Without an aggregate the SELECT would emit one per input row, so
        // make it DISTINCT.
        select.distinct = Some(Distinct::Distinct);
    }
    SetExpr::Select(Box::new(select))
}

/// A syntax tree visitor that builds the SELECT for one grouping set: it replaces the expressions that only other sets
/// group by with NULL, except inside aggregates and this set's own expressions.
struct UngroupedToNull<'a> {
    spelling: &'a ExprNormalizer,
    /// The normalized expressions of all grouping sets. The next field has those of this grouping set.
    all: &'a HashSet<Expr>,
    grouped: HashSet<Expr>,
    /// The other grouping sets' expressions as written. Used inside subqueries, where normalized names could refer to
    /// the subquery's own tables.
    written: HashSet<&'a Expr>,
    subqueries: usize,
    /// The visitor's depth inside an expression that must stay unchanged.
    within: usize,
    aggregates: bool,
}

impl VisitorMut for UngroupedToNull<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        self.subqueries += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        self.subqueries -= 1;
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        match keeps_arguments(expr) {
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

impl UngroupedToNull<'_> {
    fn is_missing(&self, expr: &Expr) -> bool {
        if self.subqueries > 0 {
            return self.written.contains(expr);
        }
        let expr = self.spelling.of(expr);
        self.all.contains(&expr) && !self.grouped.contains(&expr)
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
