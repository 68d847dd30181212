//! `efctl version`: prints the version and the features of this build.

use super::exit::{self, Exit};
use super::format::{OutputArgs, format_output};

/// Whether this binary was compiled for a short build, as by `make demo`, and not for speed.
pub fn is_slow_build() -> bool {
    env!("EDGEFLOW_OPT_LEVEL") == "0"
}

pub fn run(output: OutputArgs) -> Result<(), Exit> {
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
    let speed = if is_slow_build() { "; not the fast build, so do not benchmark or deploy it" } else { "" };

    let version = env!("CARGO_PKG_VERSION");
    let commit = env!("EDGEFLOW_COMMIT");
    let build = format!("{build}{failpoints}{speed}");
    let fields = serde_json::json!({ "version": version, "commit": commit, "build": build });
    exit::print(&format_output(&fields, output.format, |_| format!("efctl {version} ({build}), commit {commit}\n")))
}
