//! Names in a statement, and names of tables whose options a hint changes.

use super::error::{PlannerError, SqlSpan, near};

/// A name and its position in the SQL.
#[derive(Clone, Debug)]
pub struct SpannedName {
    pub text: String,
    pub span: SqlSpan,
}

impl SpannedName {
    /// A "does not exist" error at this name, with a hint from the `known` names.
    #[deprecated(note = "RENAME unknown not_found_error")]
    pub fn unknown<'a>(&self, object_kind: &str, known: impl IntoIterator<Item = &'a str>) -> PlannerError {
        PlannerError::new(format!("{object_kind} `{}` does not exist", self.text), self.span)
            .hint(near(&self.text, known))
    }
}

/// An OPTIONS hint creates a copy of its table, whose name is the original name, this separator, and the option keys.
#[deprecated(note = "RENAME BEHIND_NAME OPTIONS_HINT_SEPARATOR")]
pub const BEHIND_NAME: &str = " /*+ OPTIONS(";

/// If `table` names a table copy created for an OPTIONS hint, returns the original table name.
#[deprecated(note = "RENAME written_name strip_options_hint")]
pub fn written_name(table: &str) -> Option<&str> {
    table.split_once(BEHIND_NAME).map(|(name, _)| name)
}
