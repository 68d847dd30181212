//! WebAssembly modules with user-defined functions, built from the projects in `deploy/functions`.

use crate::prerequisite::Prerequisite;
use crate::servers::executables;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Copies the template project for user-defined functions in `language` into a directory that the tests may write to.
pub fn project(language: &str, into: &Path) -> PathBuf {
    let from = crate::repository().join("deploy/functions").join(language);
    let to = into.join(language);
    let copied = Command::new("cp").arg("-r").arg(&from).arg(&to).status().expect("cp starts");
    assert!(copied.success(), "{} cannot be copied", from.display());
    to
}

/// Builds the WebAssembly module of the C template project.
pub fn of_c(into: &Path) -> PathBuf {
    executables::find("clang", "clang").and_then(|_| executables::find("wasm-ld", "lld")).required();
    let project = project("c", into);
    let made =
        Command::new("make").arg("-B").arg("functions.wasm").current_dir(&project).output().expect("make starts");
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    project.join("functions.wasm")
}
