//! What a model gives for a batch of rows.

use crate::error::Error;
use arrow_array::ArrayRef;

/// The result of scoring a batch in which the model may fail on some rows.
pub struct ModelPredictions {
    /// The declared outputs. They are NULL in the rows that were skipped or failed.
    pub columns: Vec<ArrayRef>,
    /// The number of rows that were skipped because of a NULL input.
    pub skipped: usize,
    /// The number of rows on which the model failed.
    pub failed: usize,
    /// The error of the first failed row.
    pub error: Option<Error>,
}
