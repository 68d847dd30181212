//! The state of the rewrite of one query.

use super::name_spans::NameSpans;
use super::table_call::{TableCall, named};
use crate::logical::udf::UserFunctionMap;
use crate::statement::ttl::StateTtlHints;
use crate::text::error::PlannerError;
use datafusion_sql::sqlparser::ast::{TableAlias, TableFactor, VisitMut, VisitorMut};

/// The visitor that rewrites one query's syntax tree from Flink's dialect to what DataFusion accepts.
#[derive(Default)]
pub struct QueryRewriter {
    pub calls: Vec<TableCall>,
    pub places: NameSpans,
    pub scalar_only: bool,
    pub own: UserFunctionMap,
    pub ttls: StateTtlHints,
    /// Whether the visitor has entered the top-level query, so that further queries are subqueries.
    pub is_inside: bool,
    /// Output column names of the enclosing SELECTs, one list per SELECT. None: the column keeps its name.
    pub names: Vec<Vec<Option<String>>>,
}

impl QueryRewriter {
    /// Records a table function call and returns the placeholder table that refers to it.
    pub fn replace(&mut self, call: TableCall, alias: Option<TableAlias>) -> TableFactor {
        let name = TableCall::reference(self.calls.len());
        self.calls.push(call);
        named(name, alias)
    }
}

/// Walks `node` with a visitor that stops at its first error.
pub fn visit(
    node: &mut impl VisitMut,
    visitor: &mut impl VisitorMut<Break = Box<PlannerError>>,
) -> Result<(), PlannerError> {
    node.visit(visitor).break_value().map_or(Ok(()), |error| Err(*error))
}
