//! Rewrites the names of common columns in joins with `USING` and `NATURAL`. In a RIGHT or FULL JOIN, qualified names
//! are wrapped in a marker call. In a join of three or more tables, unqualified names are qualified with the first
//! table.

use crate::logical::using;
use datafusion_sql::sqlparser::ast::{
    Expr, Ident, Join, JoinConstraint, JoinOperator, ObjectName, Query, Select, SetExpr, TableFactor, TableWithJoins,
    VisitMut, VisitorMut,
};
use std::collections::HashSet;
use std::ops::ControlFlow;

/// Qualifies the common columns of `a JOIN b USING (k) JOIN c USING (k)` with the first table, because DataFusion
/// supports common columns of only two tables. Call it after [`mark`], which must see only the qualifiers that the user
/// wrote.
pub fn name(select: &mut Select) {
    let [tree] = select.from.as_slice() else { return };
    let Some(table) = named(&tree.relation) else { return };
    let Some((first, others)) = tree.joins.split_first() else { return };
    let is_shared = |name: &&ObjectName| others.iter().any(|join| common(join).contains(name));
    let columns = common(first).iter().filter(is_shared).filter_map(|name| name.0.first()?.as_ident().cloned());
    let columns: Vec<Ident> = columns.collect();

    let add_table = |expr: &mut Expr, is_in_subquery: bool| {
        if let Expr::Identifier(name) = expr
            && !is_in_subquery
            && columns.contains(name)
        {
            *expr = Expr::CompoundIdentifier(vec![table.clone(), name.clone()]);
        }
    };
    NameVisitor { change: add_table, depth: 0 }.select(select);
}

fn common(join: &Join) -> &[ObjectName] {
    match &join.join_operator {
        JoinOperator::Join(JoinConstraint::Using(names))
        | JoinOperator::Inner(JoinConstraint::Using(names))
        | JoinOperator::Left(JoinConstraint::Using(names))
        | JoinOperator::LeftOuter(JoinConstraint::Using(names))
        | JoinOperator::Right(JoinConstraint::Using(names))
        | JoinOperator::RightOuter(JoinConstraint::Using(names))
        | JoinOperator::FullOuter(JoinConstraint::Using(names)) => names,
        _ => &[],
    }
}

/// The name that can qualify a table's columns.
fn named(factor: &TableFactor) -> Option<Ident> {
    match factor {
        TableFactor::Table { alias: Some(alias), .. } | TableFactor::Derived { alias: Some(alias), .. } => {
            Some(alias.name.clone())
        }
        TableFactor::Table { name, .. } => name.0.last()?.as_ident().cloned(),
        _ => None,
    }
}

/// A visitor that applies `change` to the column names in a query. `change` also gets whether the name is in a subquery.
struct NameVisitor<F> {
    change: F,
    /// The current subquery nesting depth.
    depth: usize,
}

impl<F: FnMut(&mut Expr, bool)> VisitorMut for NameVisitor<F> {
    type Break = ();

    fn pre_visit_query(&mut self, _query: &mut Query) -> ControlFlow<()> {
        self.depth += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _query: &mut Query) -> ControlFlow<()> {
        self.depth -= 1;
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        (self.change)(expr, self.depth > 0);
        ControlFlow::Continue(())
    }
}

impl<F: FnMut(&mut Expr, bool)> NameVisitor<F> {
    /// Applies `change` to all column names of the SELECT except those in its joins.
    fn select(&mut self, select: &mut Select) {
        let _ = VisitMut::visit(&mut select.projection, self);
        let _ = VisitMut::visit(&mut select.selection, self);
        let _ = VisitMut::visit(&mut select.group_by, self);
        let _ = VisitMut::visit(&mut select.having, self);
    }

    /// Applies `change` to the column names in the join conditions.
    fn conditions(&mut self, tree: &mut TableWithJoins) {
        if let TableFactor::NestedJoin { table_with_joins, .. } = &mut tree.relation {
            self.conditions(table_with_joins);
        }
        for join in &mut tree.joins {
            if let TableFactor::NestedJoin { table_with_joins, .. } = &mut join.relation {
                self.conditions(table_with_joins);
            }
            let _ = VisitMut::visit(&mut join.join_operator, self);
        }
    }
}

/// Wraps the qualified column names of a SELECT in marker calls, to distinguish them from merged USING columns. Must be
/// called last, because other rewrites do not recognize the marker.
pub fn mark(select: &mut Select) {
    if let Some(mut marks) = marks(select) {
        marks.select(select);
        select.from.iter_mut().for_each(|tree| marks.conditions(tree));
    }
}

/// Wraps the qualified column names in a query's ORDER BY in marker calls, to distinguish them from merged USING columns.
pub fn mark_order(query: &mut Query) {
    if let SetExpr::Select(select) = query.body.as_ref()
        && let Some(mut marks) = marks(select)
    {
        let _ = VisitMut::visit(&mut query.order_by, &mut marks);
    }
}

/// A visitor that wraps table-qualified column names in marker calls, to distinguish them from merged USING columns.
/// Inside subqueries it marks only columns of this SELECT's tables. None: no join of the SELECT merges columns.
fn marks(select: &Select) -> Option<NameVisitor<impl FnMut(&mut Expr, bool) + use<>>> {
    if !select.from.iter().any(has_common_columns) {
        return None;
    }

    let mut tables = HashSet::new();
    select.from.iter().for_each(|tree| add_tables(tree, &mut tables));
    let change = move |expr: &mut Expr, is_in_subquery: bool| {
        if let Expr::CompoundIdentifier(parts) = expr
            && let [table, _] = parts.as_slice()
            && (!is_in_subquery || tables.contains(&table.value))
        {
            *expr = using::mark(expr.clone());
        }
    };
    Some(NameVisitor { change, depth: 0 })
}

fn add_tables(tree: &TableWithJoins, tables: &mut HashSet<String>) {
    for factor in std::iter::once(&tree.relation).chain(tree.joins.iter().map(|join| &join.relation)) {
        match nested(factor) {
            Some(inner) => add_tables(inner, tables),
            None => tables.extend(named(factor).map(|name| name.value)),
        }
    }
}

fn has_common_columns(tree: &TableWithJoins) -> bool {
    let has = |factor: &TableFactor| nested(factor).is_some_and(has_common_columns);
    has(&tree.relation)
        || tree.joins.iter().any(|join| {
            let is_common = match &join.join_operator {
                JoinOperator::Right(constraint)
                | JoinOperator::RightOuter(constraint)
                | JoinOperator::FullOuter(constraint) => {
                    matches!(constraint, JoinConstraint::Using(_) | JoinConstraint::Natural)
                }
                _ => false,
            };
            is_common || has(&join.relation)
        })
}

pub fn nested(factor: &TableFactor) -> Option<&TableWithJoins> {
    match factor {
        TableFactor::NestedJoin { table_with_joins, .. } => Some(table_with_joins),
        _ => None,
    }
}
