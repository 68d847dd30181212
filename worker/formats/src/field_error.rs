//! Errors in the fields of a record.

use super::decode::DecodeError;

/// Why a record cannot be decoded: the field as a dotted path, and the reason.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct FieldParseError {
    pub field: String,
    pub reason: String,
    /// Whether the error is not the row's fault, so that the job fails even if it is configured to skip bad rows.
    pub fatal: bool,
}

/// The result of parsing a value of a record; the error names the field and the reason.
pub(crate) type FieldParseResult<T> = std::result::Result<T, Box<FieldParseError>>;

#[cold]
pub(crate) fn problem(reason: impl Into<String>) -> Box<FieldParseError> {
    Box::new(FieldParseError { field: String::new(), reason: reason.into(), fatal: false })
}

impl FieldParseError {
    /// Prepends the enclosing field `name` to the error's path.
    #[cold]
    pub fn within(mut self: Box<Self>, name: &str) -> Box<Self> {
        let dot = if self.field.is_empty() || self.field.starts_with('[') { "" } else { "." };
        self.field = format!("{name}{dot}{}", self.field);
        self
    }

    #[cold]
    pub fn at_index(self: Box<Self>, index: usize) -> Box<Self> {
        self.within(&format!("[{index}]"))
    }

    /// Converts this into the error of the row `payload`, which begins at this offset and line.
    pub fn of_row(self, offset: usize, line: u64, payload: &[u8]) -> DecodeError {
        let column = (!self.field.is_empty()).then_some(self.field);
        DecodeError { fatal: self.fatal, ..DecodeError::new(offset, line, column, self.reason, payload) }
    }
}

/// Counts the fields that were set to NULL because they could not be read, and keeps the first error.
#[derive(Default)]
pub(crate) struct NulledFields {
    pub fields: u64,
    pub first: Option<Box<FieldParseError>>,
}
