//! SQL positions of the names in a query. DataFusion's errors contain the names, but not their positions.

use crate::text::diagnose::convert_datafusion_error;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_common::DataFusionError;
use std::collections::HashMap;

/// The SQL positions of the tables, functions and fields that a query names.
#[derive(Debug, Default)]
pub struct NameSpans {
    pub tables: HashMap<String, SqlSpan>,
    /// The SQL position of each field name that follows a dot.
    pub fields: HashMap<String, SqlSpan>,
    /// The SQL position of each function's call, by upper-case name; None if the function is called more than once.
    pub functions: HashMap<String, Option<SqlSpan>>,
    /// The SQL position of the top-level query's ORDER BY.
    pub order: SqlSpan,
}

impl NameSpans {
    pub fn table_span(&self, name: &str) -> SqlSpan {
        self.tables.get(name).copied().unwrap_or(SqlSpan::UNKNOWN)
    }

    /// Converts a DataFusion error and gives it a SQL position: that of the field or function that its message names,
    /// if unambiguous, or else that of the statement.
    pub fn convert_and_locate_error(&self, error: DataFusionError, statement_span: SqlSpan) -> PlannerError {
        let error = convert_datafusion_error(error, SqlSpan::UNKNOWN);
        let message = error.message.to_uppercase();
        let mut words = message.split(|c: char| !c.is_alphanumeric() && c != '_');
        let call_span = words.find_map(|word| self.functions.get(word)).copied().flatten();
        let field_span = error
            .message
            .split_once("no field `")
            .and_then(|(_, rest)| rest.split_once('`'))
            .and_then(|(name, _)| self.fields.get(name))
            .copied();
        error.with_fallback_span(field_span.or(call_span).unwrap_or(statement_span))
    }
}
