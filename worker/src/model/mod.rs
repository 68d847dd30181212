//! Inference: ONNX models, checked at plan time and run in batches.
//!
//! [`inspect`] is the planner's check of a `CREATE MODEL` against its file; a [`Runner`] is a loaded model, which all subtasks
//! of a process share (`shared`). Versions from the registry are tried in a child process (`trial`), and change at barriers
//! (`assigned`). `write` makes the files of learned models.
//! Tree ensembles run here (`rows`, `trees`), all else by tract, with the feature `onnx`. What tract miscomputes is refused
//! by name at plan time (`graph`).
//! A row with a NULL in any input has NULL in every output.

use ef_proto::plan::Model;
use ef_proto::schema::Schema;
use std::collections::BTreeMap;
use std::path::Path;

mod assigned;
mod binding;
pub mod carried;
mod dense;
mod graph;
mod linear;
mod onnx;
mod rows;
mod runner;
pub mod shared;
mod tensor;
#[cfg(test)]
mod tests;
#[cfg(feature = "onnx")]
mod tract;
mod trees;
pub mod trial;
mod write;

pub use assigned::{Generation, Offered, Versions};
pub use binding::{bound_columns, complete, numbers};
pub use ef_registry::FILE_BYTES_MAX;
pub use graph::needs_tract;
pub use runner::{Runner, inspect};
pub use tensor::{Tensor, Values};
pub use write::{TreeNode, Writer};

/// Rows per inference call unless `'onnx.batch-rows'` says otherwise.
pub const BATCH_ROWS_DEFAULT: u32 = 1024;

/// The planner's view of this module, for whoever links planner and worker together.
pub struct Inspector;

impl Inspector {
    /// Checks the file at `path` against the declared columns and returns the model for the plan.
    pub fn inspect(
        &self,
        path: &str,
        inputs: &Schema,
        outputs: &Schema,
        options: &BTreeMap<String, String>,
    ) -> std::result::Result<Model, String> {
        inspect(Path::new(path), inputs, outputs, options).map_err(|error| error.message)
    }
}
