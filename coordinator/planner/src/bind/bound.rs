//! The result of binding a SQL file.

use crate::logical::catalog::SqlCatalog;
use crate::text::error::SqlSpan;
use datafusion_expr::LogicalPlan;
use std::collections::BTreeMap;

/// A SQL file after binding (name and type resolution): its declarations, settings and INSERT statements.
#[derive(Debug, Default)]
pub struct BoundScript {
    pub catalog: SqlCatalog,
    /// The INSERT statements, in file order.
    pub inserts: Vec<BoundInsert>,
    /// The `SET` options in effect at the end of the file.
    pub config: BTreeMap<String, SessionSetting>,
    /// A warning for each SQL hint that has no effect.
    pub notices: Vec<String>,
}

/// The value of a `SET 'key' = 'value'`, and the position of the statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionSetting {
    pub value: String,
    pub span: SqlSpan,
}

/// An `INSERT INTO`, or the file's final bare SELECT, with its logical plan.
#[derive(Debug)]
pub struct BoundInsert {
    pub target: InsertTarget,
    /// The query's optimised logical plan. If it writes to a table, its columns have the order and types of
    /// `CatalogTable::sink_schema`.
    pub plan: LogicalPlan,
    /// The position of the statement in the SQL file.
    pub span: SqlSpan,
    /// The position of the outermost ORDER BY, if there is one.
    pub order_span: SqlSpan,
}

/// Where a query's rows are written: the table of an INSERT, or standard output for a bare SELECT.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InsertTarget {
    /// A table of the catalog.
    Table(String),
    Stdout,
}
