//! WebAssembly modules with user-defined functions, built from the projects in `deploy/functions`.

use crate::missing::missing;
use crate::servers::executables;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Copies the template project for user-defined functions in `language` into a directory that the tests may write to.
pub fn project(language: &str, into: &Path) -> PathBuf {
    let from = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/functions").join(language);
    let to = into.join(language);
    let copied = Command::new("cp").arg("-r").arg(&from).arg(&to).status().expect("cp starts");
    assert!(copied.success(), "{} cannot be copied", from.display());
    to
}

/// Builds the WebAssembly module of the C template project; None if this machine cannot build it.
pub fn of_c(into: &Path) -> Option<PathBuf> {
    if let Err(lack) = executables::find("clang", "clang").and_then(|_| executables::find("wasm-ld", "lld")) {
        missing("functions of one's own", &lack);
        return None;
    }
    let project = project("c", into);
    let made =
        Command::new("make").arg("-B").arg("functions.wasm").current_dir(&project).output().expect("make starts");
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    Some(project.join("functions.wasm"))
}
