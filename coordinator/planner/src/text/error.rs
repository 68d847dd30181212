//! The error type of the planner: what is wrong, where in the file, and what would be accepted.
//!
//! Code without access to the text reports a [`SqlSpan`]; [`PlannerError::with_source_line`] adds the source line at
//! the end.

use super::credentials::quote_masked_line;
use ef_proto::connector::edit_distance;
use std::fmt::{self, Display};

use datafusion_common::DataFusionError;
use ef_proto::error::{Error, ErrorSubject};

/// A range in the SQL file, with lines and columns counted from 1. `UNKNOWN` is all 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SqlSpan {
    pub line: u64,
    pub column: u64,
    pub end_line: u64,
    pub end_column: u64,
}

impl SqlSpan {
    pub const UNKNOWN: SqlSpan = SqlSpan { line: 0, column: 0, end_line: 0, end_column: 0 };

    pub const fn at(line: u64, column: u64) -> SqlSpan {
        SqlSpan { line, column, end_line: line, end_column: column }
    }

    pub const fn is_known(&self) -> bool {
        self.line > 0
    }

    pub fn is_before(&self, other: SqlSpan) -> bool {
        (self.line, self.column) < (other.line, other.column)
    }
}

/// An error in the user's SQL. Displayed as `line 3, column 14: message`, the source line, a caret, and what would be
/// accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannerError {
    pub message: String,
    /// The line number; 0 if the position is unknown.
    pub line: u64,
    pub column: u64,
    /// The SQL source line that contains the error; empty until `with_source_line` fills it in.
    pub fragment: String,
    /// The number of characters that the error display underlines in the SQL line; at least 1.
    pub width: usize,
    /// A hint on what would be accepted, as one clause.
    pub hint: Option<String>,
    /// The name, if the error is that a query reads an undeclared table.
    pub missing_table: Option<Box<str>>,
}

impl PlannerError {
    pub fn new(message: impl Into<String>, span: SqlSpan) -> PlannerError {
        let width = if span.end_line == span.line { span.end_column.saturating_sub(span.column).max(1) } else { 1 };
        PlannerError {
            message: message.into(),
            line: span.line,
            column: span.column,
            fragment: String::new(),
            width: width as usize,
            hint: None,
            missing_table: None,
        }
    }

    pub fn hint(mut self, hint: impl Into<String>) -> PlannerError {
        self.hint = Some(hint.into());
        self
    }

    pub(crate) fn has_position(&self) -> bool {
        self.line != SqlSpan::UNKNOWN.line
    }

    /// Sets the position if the error has none.
    pub fn with_fallback_span(mut self, span: SqlSpan) -> PlannerError {
        if !self.has_position() {
            self.line = span.line;
            self.column = span.column;
        }
        self
    }

    /// The visible part of the source line, and the position of the caret in it.
    fn excerpt_and_caret_offset(&self) -> (String, usize) {
        const EXCERPT_CHARS_MAX: usize = 160;
        let caret_offset = self.column.saturating_sub(1) as usize;
        let line_length = self.fragment.chars().count();
        if line_length <= EXCERPT_CHARS_MAX {
            return (self.fragment.clone(), caret_offset);
        }
        let start = caret_offset.min(line_length).saturating_sub(EXCERPT_CHARS_MAX / 2);
        let excerpt: String = self.fragment.chars().skip(start).take(EXCERPT_CHARS_MAX).collect();
        let prefix = if start > 0 { "…" } else { "" };
        let suffix = if start + EXCERPT_CHARS_MAX < line_length { "…" } else { "" };
        (format!("{prefix}{excerpt}{suffix}"), caret_offset - start + prefix.chars().count())
    }

    /// Adds the SQL source line at the error's position, without its credentials.
    pub fn with_source_line(mut self, sql: &str) -> PlannerError {
        if self.fragment.is_empty() && self.has_position() {
            self.fragment = quote_masked_line(sql, self.line as usize);
        }
        self
    }
}

impl std::error::Error for PlannerError {}

impl From<PlannerError> for Error {
    fn from(error: PlannerError) -> Error {
        let invalid = Error::invalid(error.to_string());
        if !error.has_position() {
            return invalid;
        }
        let rest_of_line = error.fragment.chars().count().saturating_sub(error.column.saturating_sub(1) as usize);
        let width = error.width.clamp(1, rest_of_line.max(1));
        invalid.about(ErrorSubject::Sql { line: error.line, column: error.column, width })
    }
}

/// Wraps the error so that it can pass through DataFusion; `convert_datafusion_error` unwraps it.
impl From<PlannerError> for DataFusionError {
    fn from(error: PlannerError) -> DataFusionError {
        DataFusionError::External(Box::new(error))
    }
}

impl fmt::Display for PlannerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.has_position() {
            write!(f, "line {}, column {}: ", self.line, self.column)?;
        }

        f.write_str(&self.message)?;
        if !self.fragment.trim().is_empty() {
            let (excerpt, caret_offset) = self.excerpt_and_caret_offset();
            // Keep tabs in the indentation of the caret, so that it lines up with the SQL line above it.
            let indent: String = excerpt.chars().take(caret_offset).map(|c| if c == '\t' { c } else { ' ' }).collect();
            let available = excerpt.chars().count().saturating_sub(caret_offset).max(1);
            write!(f, "\n  {excerpt}\n  {indent}{}", "^".repeat(self.width.clamp(1, available)))?;
        }

        if let Some(hint) = &self.hint {
            write!(f, "\n  {hint}")?;
        }
        Ok(())
    }
}

/// A hint for an unknown name: "did you mean …" if a known name is similar, otherwise the list of known names.
pub fn suggest_similar_name<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    let mut known: Vec<&str> = known.into_iter().collect();
    if known.is_empty() {
        return "none is declared".into();
    }

    let lowercase_name = name.to_lowercase();
    known.sort_by_key(|candidate| (edit_distance(&candidate.to_lowercase(), &lowercase_name), candidate.len()));
    let is_similar = edit_distance(&known[0].to_lowercase(), &lowercase_name) <= (name.chars().count() / 3).max(1);
    if is_similar {
        return format!("did you mean `{}`?", known[0]);
    }

    const LISTED_MAX: usize = 8;
    let listed: Vec<String> = known.iter().take(LISTED_MAX).map(|name| format!("`{name}`")).collect();
    format!("there are: {}{}", listed.join(", "), if known.len() > LISTED_MAX { ", …" } else { "" })
}

/// The error for reading a table that is not declared. Its name may be the path of a file.
pub fn missing_table_error<'a>(name: &str, span: SqlSpan, known: impl IntoIterator<Item = &'a str>) -> PlannerError {
    let hint = if name.contains(['.', '/']) {
        format!(
            "only `efctl run -e` infers the columns of a file; a job declares them: `efctl sample '{name}'` prints \
             the CREATE TABLE"
        )
    } else {
        suggest_similar_name(name, known)
    };
    let error = PlannerError::new(format!("table `{name}` does not exist"), span).hint(hint);
    PlannerError { missing_table: Some(name.into()), ..error }
}

/// An internal error: the planner has produced an invalid plan.
pub fn internal_error(error: impl Display) -> PlannerError {
    PlannerError::new(format!("internal error of the planner: {error}"), SqlSpan::UNKNOWN)
}
