//! The files that generated SQL names: a model, and the versions of a module with one function.

use arrow_array::ArrayRef;
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use ef_coordinator::planner::ModelInspector;
use ef_proto::function::module;
use ef_proto::plan::ModelSpec;
use ef_proto::schema::Schema;
use ef_worker::model::OnnxModelInspector;
use ef_worker::module::native;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, Once};

const DECLARATION: &str = "scalar shift(BIGINT) RETURNS BIGINT";

thread_local! {
    /// The module is a stub for a native function, so that no WebAssembly is needed. This stands for its code.
    static MODULE_VERSION: Cell<i64> = const { Cell::new(0) };
}

/// Makes the function add this number, in the jobs of this thread.
pub fn install_module(version: i64) {
    static REGISTRATION: Once = Once::new();

    let shift = |columns: &[ArrayRef], _| {
        let shifted = columns[0].as_primitive::<Int64Type>().unary::<_, Int64Type>(|v| v + MODULE_VERSION.get());
        Ok(Arc::new(shifted) as ArrayRef)
    };
    REGISTRATION.call_once(|| native::add(DECLARATION, shift).expect("a valid declaration"));
    MODULE_VERSION.set(version);
}

/// Writes a model that adds 1, and returns its path.
pub fn write_model() -> &'static Path {
    static PATH: LazyLock<PathBuf> = LazyLock::new(|| {
        let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("successor.onnx");
        // Another process may be reading the file.
        let unfinished = path.with_extension(std::process::id().to_string());
        std::fs::write(&unfinished, ef_tests::onnx::linear(&[1.0], 1.0)).expect("a writable directory");
        std::fs::rename(unfinished, &path).expect("a writable directory");
        path
    });
    &PATH
}

/// Gives the planner these files.
pub struct SimulatedFiles;

impl ModelInspector for SimulatedFiles {
    fn inspect_model(
        &self,
        path: &str,
        inputs: &Schema,
        outputs: &Schema,
        options: &BTreeMap<String, String>,
    ) -> Result<ModelSpec, String> {
        OnnxModelInspector.inspect(path, inputs, outputs, options)
    }

    /// The second declaration gives each version its own digest.
    fn read_module(&self, path: &str) -> Result<Vec<u8>, String> {
        if path == "native" {
            return Ok(crate::process::declare_module());
        }
        Ok(module::native(&[DECLARATION, &DECLARATION.replace("shift", path)]))
    }
}
