//! The result of binding a SQL file.

use crate::logical::catalog::Catalog;
use crate::text::error::Span;
use datafusion_expr::LogicalPlan;
use std::collections::BTreeMap;

/// A SQL file after binding: its declarations, settings and INSERT statements.
#[derive(Debug, Default)]
pub struct Bound {
    pub catalog: Catalog,
    /// The INSERT statements, in file order.
    pub inserts: Vec<Insert>,
    /// The `SET` options in effect at the end of the file.
    pub config: BTreeMap<String, Setting>,
    /// A line for each hint that has no effect.
    pub notices: Vec<String>,
}

/// The value of a `SET 'key' = 'value'`, and the position of the statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    pub value: String,
    pub span: Span,
}

/// One `INSERT INTO`, or the bare final SELECT.
#[derive(Debug)]
pub struct Insert {
    pub target: Target,
    /// The analysed and optimised plan. For a table, its columns have the order and types of `Table::sink_schema`.
    pub plan: LogicalPlan,
    /// The position of the statement.
    pub span: Span,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// A table of the catalog.
    Table(String),
    Stdout,
}
