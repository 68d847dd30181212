//! Names in a statement, and names of tables whose options a hint changes.

use super::error::{PlannerError, SqlSpan, suggest_similar_name};

/// A name and its position in the SQL.
#[derive(Clone, Debug)]
pub struct SpannedName {
    pub text: String,
    pub span: SqlSpan,
}

impl SpannedName {
    /// A "does not exist" error at this name, with a hint from the `known` names.
    pub fn not_found_error<'a>(&self, object_kind: &str, known: impl IntoIterator<Item = &'a str>) -> PlannerError {
        PlannerError::new(format!("{object_kind} `{}` does not exist", self.text), self.span)
            .hint(suggest_similar_name(&self.text, known))
    }
}

/// An OPTIONS hint creates a copy of its table, whose name is the original name, this separator, and the option keys.
pub const OPTIONS_HINT_SEPARATOR: &str = " /*+ OPTIONS(";

/// If `table` names a table copy created for an OPTIONS hint, returns the original table name.
pub fn strip_options_hint(table: &str) -> Option<&str> {
    table.split_once(OPTIONS_HINT_SEPARATOR).map(|(name, _)| name)
}
