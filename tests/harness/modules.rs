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

/// Compiles `tests/data/process/probes.c` to `probes.wasm` in a directory.
pub fn compile_probes(into: &Path) {
    executables::find("clang", "clang").and_then(|_| executables::find("wasm-ld", "lld")).required();
    let mut clang = Command::new("clang");
    clang.args([
        "--target=wasm32",
        "-std=c2x",
        "-O2",
        "-mbulk-memory",
        "-nostdlib",
        "-Wl,--no-entry",
        "-o",
        "probes.wasm",
    ]);
    run_tool(clang.arg(crate::data("process/probes.c")).current_dir(into));
}

/// Compiles the Rust functions of `tests/data/process` with the template, to `cases.wasm` in a directory.
pub fn compile_cases(into: &Path) {
    let sources = project("rust", into).join("src");
    for name in ["lib.rs", "cases.rs"] {
        std::fs::copy(crate::data("process").join(name), sources.join(name)).expect("a writable directory");
    }

    let mut rustc = Command::new("rustc");
    rustc.args(["--edition=2024", "--crate-type=cdylib", "--target=wasm32-unknown-unknown"]);
    rustc.args(["-Copt-level=s", "-Cstrip=symbols", "-o"]).arg(into.join("cases.wasm"));
    run_tool(rustc.arg(sources.join("lib.rs")));
}

/// Runs a command that must succeed.
#[track_caller]
pub fn run_tool(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}; run sh deploy/setup.sh"));
    let printed = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&printed));
}
