//! `efctl version`: prints the version and the features of this build.

use super::exit::{self, Exit};

pub fn run() -> Result<(), Exit> {
    let build = if cfg!(feature = "embedded") {
        if cfg!(feature = "remote-stores") {
            "full build: embedded worker with rocksdb, onnx, functions, object stores"
        } else {
            "embedded worker (rocksdb, onnx, functions)"
        }
    } else if cfg!(feature = "small") {
        "small build: embedded worker with files, mqtt, http, tree models, state in memory; `make build` \
         makes the full build"
    } else {
        "client only"
    };
    let failpoints = if cfg!(feature = "failpoints") { "; with failpoints, for tests only" } else { "" };
    exit::print(&format!(
        "efctl {} ({build}{failpoints}), commit {}\n",
        env!("CARGO_PKG_VERSION"),
        env!("EDGEFLOW_COMMIT")
    ))
}
