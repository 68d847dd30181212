//! Standalone binaries built with `efctl build`. They use the `ef-runtime` beside the tests, or the file that
//! `EDGEFLOW_RUNTIME` names.

use crate::process::{TestHost, binary};
use crate::{EfctlRun, FinishedRun};
use std::path::{Path, PathBuf};

pub fn runtime() -> PathBuf {
    std::env::var_os("EDGEFLOW_RUNTIME").map_or_else(|| binary("ef-runtime"), PathBuf::from)
}

/// Runs `efctl build` on this SQL as the job `pump`, writing the file `pump` in `directory`.
pub fn try_build(directory: &Path, sql: &str, args: &[&str]) -> FinishedRun {
    std::fs::write(directory.join("pump.sql"), sql).expect("the test's own directory is writable");
    let build = EfctlRun::new(directory, &["build", "pump.sql"]).args(args);
    if args.contains(&"--runtime") { build } else { build.arg("--runtime").arg(runtime()) }.done()
}

/// Builds the standalone binary and returns its path.
#[track_caller]
pub fn build(directory: &Path, sql: &str, args: &[&str]) -> PathBuf {
    try_build(directory, sql, args).success();
    directory.join("pump")
}

/// A run of the standalone binary in `directory`, which is also its working directory.
pub fn run(directory: &Path, args: &[&str]) -> EfctlRun {
    EfctlRun::file(&directory.join("pump"), &TestHost::loopback(), directory, args)
}
