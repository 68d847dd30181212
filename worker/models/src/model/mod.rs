//! Inference: ONNX models, checked at plan time and run in batches.
//!
//! [`inspect`] is the planner's check of a `CREATE MODEL` against its file. A [`ModelRunner`] is a loaded model, shared by
//! all subtasks of a process (`shared`). Versions from the registry are test-loaded in a child process (`trial`) and
//! switched at barriers (`assigned`). `import` reads the files of other tools; `write` exports them and learned models.
//! Trees, linear models and small dense networks run on the built-in `interpreter` with its `operators`, other models on
//! tract (feature `onnx`), ONNX Runtime or LiteRT (`runtime`). An `image` model has steps around its graph (`stored_steps`).
//! On a device such as a GPU, images share calls through a `batcher`.
//! Operators that tract miscomputes are refused at plan time (`support`).
//! A graph's memory is bounded (`budget`, `tract::memory`), and a large file is checked before it is decoded (`outline`).
//! A row's result does not depend on the other rows of its batch (`batching`). A row with a NULL in any input has NULL in
//! every output, unless the model takes NULL as a missing value (`inputs`).

use ef_proto::plan::ModelSpec;
use ef_proto::schema::Schema;
use std::collections::BTreeMap;
use std::path::Path;

mod arrays;
mod assigned;
#[cfg(feature = "vision")]
mod backbone;
#[cfg(feature = "vision")]
mod batcher;
mod batching;
mod binding;
mod budget;
mod dense;
mod device_error;
pub mod embedded_models;
mod engine;
mod graph;
mod graph_input;
#[cfg(feature = "vision")]
mod image;
#[cfg(feature = "vision")]
mod image_device;
#[cfg(feature = "vision")]
mod image_labels;
#[cfg(feature = "vision")]
mod image_mask;
#[cfg(feature = "vision")]
mod image_rows;
mod import;
mod inputs;
mod interpreter;
mod onnx;
mod operators;
mod outline;
mod predictions;
mod runner;
mod runtime;
mod scores;
pub mod shared;
mod steps;
pub mod stored_steps;
mod support;
mod tensor;
#[cfg(feature = "vision")]
mod tensor_names;
#[cfg(test)]
mod tests;
mod time_major;
#[cfg(feature = "onnx")]
mod tract;
mod trees;
pub mod trial;
mod wire;
mod write;

pub use assigned::{ActiveModelVersions, LoadedVersions, ModelGeneration, OfferedGeneration};
#[cfg(feature = "vision")]
pub use backbone::PatchBackbone;
pub use binding::build_output_columns;
pub use ef_registry::FILE_BYTES_MAX;
pub use engine::needs_tract;
#[cfg(feature = "vision")]
pub use image::ImageModel;
pub use import::ImportedModel;
pub use inputs::{complete, numbers};
pub use predictions::ModelPredictions;
pub use runner::{ModelRunner, PendingPredictions, inspect};
pub use tensor::{Tensor, TensorValues};
pub use write::{OnnxGraphWriter, TreeNode, with_encoded_inputs};

/// The default of `'onnx.batch-rows'`: rows per inference call.
pub const BATCH_ROWS_DEFAULT: u32 = 1024;

/// Checks an ONNX file against the columns that a `CREATE MODEL` declares. The planner calls it in binaries that link
/// both planner and worker.
pub struct OnnxModelInspector;

impl OnnxModelInspector {
    /// Checks the file at `path` against the declared columns and returns the model for the plan.
    pub fn inspect(
        &self,
        path: &str,
        inputs: &Schema,
        outputs: &Schema,
        options: &BTreeMap<String, String>,
    ) -> std::result::Result<ModelSpec, String> {
        inspect(Path::new(path), inputs, outputs, options).map_err(|error| error.message)
    }
}
