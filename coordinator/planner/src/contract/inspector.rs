//! Access to the files that a job's SQL names (models, WebAssembly functions, protobuf descriptors), which only the
//! submitting machine has.

use ef_proto::plan::ModelSpec;
use ef_proto::schema::Schema;
use std::collections::BTreeMap;

/// The planner's access to the files that a job's SQL names: models, WebAssembly modules and protobuf descriptors. It
/// reads and checks them, so that a bad file fails at plan time.
pub trait ModelInspector: Sync {
    /// Opens the model file at `path`, checks it against the declared columns, and returns its description with the
    /// file's digest and the mapping of columns to model inputs and outputs.
    fn inspect_model(
        &self,
        path: &str,
        inputs: &Schema,
        outputs: &Schema,
        options: &BTreeMap<String, String>,
    ) -> Result<ModelSpec, String>;

    /// The WebAssembly module or the file of labels at `path`, at most [`ef_proto::function::module::MODULE_BYTES_MAX`]
    /// long.
    fn read_module(&self, path: &str) -> Result<Vec<u8>, String> {
        Err(format!("the file `{path}` was not sent with the job; submit with `efctl submit`, which reads it"))
    }

    /// The descriptor of a protobuf message from the file at `path`, reduced to the types that the message uses.
    fn read_protobuf_descriptor(&self, path: &str, _message: &str) -> Result<String, String> {
        Err(format!("the file `{path}` was not sent with the job; submit with `efctl submit`, which reads it"))
    }
}

/// The key for a protobuf message's descriptor among the files that are submitted with a job (`SubmitRequest::models`).
pub fn descriptor_file_key(path: &str, message: &str) -> String {
    format!("descriptor of {message} in {path}")
}

/// The key for a WebAssembly module among the files that are submitted with a job (`SubmitRequest::models`).
pub fn module_file_key(path: &str) -> String {
    format!("module {path}")
}
