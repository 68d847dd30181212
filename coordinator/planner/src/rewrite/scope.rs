//! Resolves names in the syntax tree: whether a column inside a subquery belongs to the subquery's own tables or to the
//! query around it.

use super::using::table_factors;
use crate::logical::catalog::SqlCatalog;
use datafusion_sql::sqlparser::ast::{
    Expr, Ident, ObjectName, ObjectNamePart, Query, Select, SelectItem, SelectItemQualifiedWildcardKind, SetExpr,
    TableAlias, TableFactor, TableWithJoins,
};
use std::collections::BTreeSet;

/// The column names of a relation. `None` if they are not known before planning, as for a table function.
type Columns = Option<BTreeSet<String>>;

/// The relations that a query can name.
#[derive(Default)]
pub struct RelationScope<'a> {
    catalog: Option<&'a SqlCatalog>,
    /// The WITH queries in scope, innermost last.
    with_queries: Vec<(String, Columns)>,
}

/// The tables in the FROM clause of one SELECT.
pub struct FromTables {
    tables: Vec<FromTable>,
}

struct FromTable {
    /// The alias or name that qualifies the table's columns.
    qualifier: Option<String>,
    columns: Columns,
}

impl FromTables {
    /// Whether a name such as `k`, `t.k` or `row.field` may refer to these tables.
    pub fn may_have_column(&self, parts: &[Ident]) -> bool {
        let Some(Ident { value: first, .. }) = parts.first() else { return false };
        let is_dotted = parts.len() > 1;
        if is_dotted && self.tables.iter().any(|table| table.qualifier.as_ref() == Some(first)) {
            return true;
        }

        self.tables.iter().any(|table| match &table.columns {
            Some(columns) => columns.contains(first),
            // A table whose columns are unknown may have any unqualified name.
            None => !is_dotted,
        })
    }
}

fn unqualified_name(name: &ObjectName) -> Option<String> {
    name.0.last().and_then(ObjectNamePart::as_ident).map(|name| name.value.clone())
}

/// The columns of a relation under an alias, which may rename them.
fn apply_column_aliases(alias: Option<&TableAlias>, columns: impl FnOnce() -> Columns) -> Columns {
    match alias.filter(|alias| !alias.columns.is_empty()) {
        Some(alias) => Some(alias.columns.iter().map(|column| column.name.value.clone()).collect()),
        None => columns(),
    }
}

impl<'a> RelationScope<'a> {
    pub fn new(catalog: &'a SqlCatalog) -> RelationScope<'a> {
        RelationScope { catalog: Some(catalog), with_queries: Vec::new() }
    }

    /// Brings the WITH queries of `query` into scope, until [`Self::pop_with_queries`] is called for it.
    pub fn push_with_queries(&mut self, query: &Query) {
        for cte in query.with.iter().flat_map(|with| &with.cte_tables) {
            let columns = apply_column_aliases(Some(&cte.alias), || self.query_columns(&cte.query));
            self.with_queries.push((cte.alias.name.value.clone(), columns));
        }
    }

    pub fn pop_with_queries(&mut self, query: &Query) {
        self.with_queries
            .truncate(self.with_queries.len() - query.with.as_ref().map_or(0, |with| with.cte_tables.len()));
    }

    pub fn resolve_from_tables(&mut self, select: &Select) -> FromTables {
        let mut tables = Vec::new();
        select.from.iter().for_each(|from| self.collect_tables(from, &mut tables));
        FromTables { tables }
    }

    fn collect_tables(&mut self, from: &TableWithJoins, tables: &mut Vec<FromTable>) {
        for factor in table_factors(from) {
            let (name, alias, columns) = match factor {
                TableFactor::NestedJoin { table_with_joins, alias: None } => {
                    self.collect_tables(table_with_joins, tables);
                    continue;
                }
                TableFactor::Table { name, args: None, alias, .. } => (
                    unqualified_name(name),
                    alias,
                    unqualified_name(name).and_then(|name| self.relation_columns(&name)),
                ),
                TableFactor::Derived { subquery, alias, .. } => (None, alias, self.query_columns(subquery)),
                TableFactor::Table { alias, .. }
                | TableFactor::NestedJoin { alias, .. }
                | TableFactor::TableFunction { alias, .. }
                | TableFactor::Function { alias, .. }
                | TableFactor::UNNEST { alias, .. }
                | TableFactor::MatchRecognize { alias, .. } => (None, alias, None),
                _ => (None, &None, None),
            };

            let qualifier = alias.as_ref().map(|alias| alias.name.value.clone()).or(name);
            tables.push(FromTable { qualifier, columns: apply_column_aliases(alias.as_ref(), || columns) });
        }
    }

    fn relation_columns(&self, name: &str) -> Columns {
        if let Some((_, columns)) = self.with_queries.iter().rfind(|(known, _)| known == name) {
            return columns.clone();
        }
        let catalog = self.catalog?;
        match catalog.tables.get(name) {
            Some(table) => Some(table.columns.iter().map(|column| column.field.name.clone()).collect()),
            None => {
                Some(catalog.views.get(name)?.plan.schema().fields().iter().map(|field| field.name().clone()).collect())
            }
        }
    }

    fn query_columns(&mut self, query: &Query) -> Columns {
        self.push_with_queries(query);
        let columns = self.query_body_columns(&query.body);
        self.pop_with_queries(query);
        columns
    }

    fn query_body_columns(&mut self, body: &SetExpr) -> Columns {
        let select = match body {
            SetExpr::Select(select) => select,
            SetExpr::Query(query) => return self.query_columns(query),
            SetExpr::SetOperation { left, .. } => return self.query_body_columns(left),
            _ => return None,
        };

        let mut columns = BTreeSet::new();
        let mut resolved_from = None;
        for item in &select.projection {
            let qualifier = match item {
                SelectItem::Wildcard(_) => None,
                SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), _) => {
                    unqualified_name(name)
                }
                SelectItem::ExprWithAlias { alias: name, .. } | SelectItem::UnnamedExpr(Expr::Identifier(name)) => {
                    columns.insert(name.value.clone());
                    continue;
                }
                SelectItem::UnnamedExpr(Expr::CompoundIdentifier(parts)) => {
                    columns.extend(parts.last().map(|name| name.value.clone()));
                    continue;
                }
                SelectItem::UnnamedExpr(Expr::CompoundFieldAccess { .. }) | SelectItem::QualifiedWildcard(..) => {
                    return None;
                }
                _ => continue,
            };

            // Only `*` and `t.*` reach this point. They select all columns of the matching tables.
            let FromTables { tables } = resolved_from.get_or_insert_with(|| self.resolve_from_tables(select));
            for table in tables.iter().filter(|table| qualifier.is_none() || table.qualifier == qualifier) {
                columns.extend(table.columns.clone()?);
            }
        }
        Some(columns)
    }
}
