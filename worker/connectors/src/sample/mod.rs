//! Infers the declaration of a table from its input, for `efctl`. Jobs never infer schemas.

mod table;

pub use table::{SampledColumn, SampledTable, SuggestedWatermark};

use crate::error::{Error, Result};

/// Infers the table `name` for a query of a file, directory or glob; [`SampledTable::format_line`] declares it. All rows are
/// examined, so no later row can contradict a type. Numbers are DOUBLE, except for ids and very large integers. The
/// caller shows the table's `notes`.
pub fn infer_file_table(name: &str, path: &str) -> Result<SampledTable> {
    Err(Error::not_built(&format!("inferring table `{name}` from \"{path}\"")))
}
