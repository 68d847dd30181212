//! Normalizes the expressions of a SELECT, so that equivalent ones such as `upper(t.k)` and `UPPER((k))` compare equal.

use super::{ttl, using};
use crate::text::types;
use datafusion_sql::sqlparser::ast::{
    Expr, Ident, JoinConstraint, JoinOperator, Select, TableFactor, TableWithJoins, visit_expressions,
    visit_expressions_mut,
};
use std::collections::{HashMap, HashSet};
use std::ops::ControlFlow;

/// Normalizes the expressions of a SELECT, so that equivalent spellings compare equal.
pub struct ExprNormalizer {
    /// For each column name, the tables that qualify it anywhere in the SELECT.
    qualifiers: HashMap<String, HashSet<String>>,
}

impl ExprNormalizer {
    pub fn new(select: &Select) -> ExprNormalizer {
        let trees = select.from.iter().filter(|tree| !merges_columns(tree));
        let tables: HashSet<String> = trees.flat_map(tables).collect();
        let mut qualifiers: HashMap<String, HashSet<String>> = HashMap::new();
        let mut note = |expr: &Expr| {
            if let Expr::CompoundIdentifier(parts) = expr
                && let [table, column, ..] = parts.as_slice()
                && tables.contains(&table.value)
            {
                qualifiers.entry(column.value.clone()).or_default().insert(table.value.clone());
            }
            ControlFlow::<()>::Continue(())
        };

        let _ = visit_expressions(&select.projection, &mut note);
        let _ = visit_expressions(&select.group_by, &mut note);
        let _ = visit_expressions(&select.having, &mut note);
        ExprNormalizer { qualifiers }
    }

    /// Normalizes an expression. The result is only for comparisons.
    pub fn of(&self, expr: &Expr) -> Expr {
        let mut plain = expr.clone();
        let _ = visit_expressions_mut(&mut plain, |part| {
            match part {
                Expr::Nested(inner) => *part = inner.as_ref().clone(),
                Expr::Identifier(name) => *part = self.column(std::slice::from_ref(name)),
                Expr::CompoundIdentifier(parts) => *part = self.column(parts),
                Expr::Function(call) => call.name = Ident::new(call.name.to_string().to_lowercase()).into(),
                Expr::Cast { data_type, .. } => *data_type = types::without_place(data_type),
                _ => {}
            }
            ControlFlow::<()>::Continue(())
        });
        plain
    }

    /// Normalizes a column. It keeps its qualifier only if the SELECT qualifies that column with two different tables.
    fn column(&self, parts: &[Ident]) -> Expr {
        let is_only = |table: &Ident, column: &Ident| {
            self.qualifiers.get(&column.value).is_some_and(|all| all.len() == 1 && all.contains(&table.value))
        };
        let parts = match parts {
            [table, column, ..] if is_only(table, column) => &parts[1..],
            _ => parts,
        };
        Expr::CompoundIdentifier(parts.iter().map(|part| Ident::new(&part.value)).collect())
    }
}

/// The table names and aliases in a FROM item, which can qualify a column.
fn tables(from: &TableWithJoins) -> Vec<String> {
    let names = |factor: &TableFactor| match factor {
        TableFactor::TableFunction { alias, .. }
        | TableFactor::Function { alias, .. }
        | TableFactor::UNNEST { alias, .. }
        | TableFactor::MatchRecognize { alias, .. } => alias.iter().map(|alias| alias.name.value.clone()).collect(),
        _ => match using::nested(factor) {
            Some(inner) => tables(inner),
            None => ttl::alias(factor).into_iter().map(|alias| alias.name.value).collect(),
        },
    };
    std::iter::once(&from.relation).chain(from.joins.iter().map(|join| &join.relation)).flat_map(names).collect()
}

/// Whether the FROM has an outer join with USING or NATURAL, after which `k` and `b.k` may be different columns.
fn merges_columns(tree: &TableWithJoins) -> bool {
    use JoinOperator::{FullOuter, Left, LeftOuter, Right, RightOuter};
    let merges = |operator: &JoinOperator| match operator {
        Left(on) | LeftOuter(on) | Right(on) | RightOuter(on) | FullOuter(on) => {
            matches!(on, JoinConstraint::Using(_) | JoinConstraint::Natural)
        }
        _ => false,
    };
    let has = |factor: &TableFactor| using::nested(factor).is_some_and(merges_columns);
    has(&tree.relation) || tree.joins.iter().any(|join| merges(&join.join_operator) || has(&join.relation))
}
