//! Records the commit and the optimization level for `efctl version`, and sets linker options.

use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-env=EDGEFLOW_COMMIT={}", commit().as_deref().unwrap_or("unknown"));
    println!("cargo::rustc-env=EDGEFLOW_OPT_LEVEL={}", std::env::var("OPT_LEVEL").unwrap_or_default());
    fold_identical_code();
}

/// The git commit that is checked out. A source tree without a repository can set its commit in `EDGEFLOW_COMMIT`.
fn commit() -> Option<String> {
    println!("cargo::rerun-if-env-changed=EDGEFLOW_COMMIT");
    if let Ok(commit) = std::env::var("EDGEFLOW_COMMIT") {
        return Some(commit);
    }

    // Check that git tracks this source tree: if it was unpacked inside an unrelated repository, that repository's
    // commit must not be reported.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;

    // Watch the reflog, to which every commit and checkout appends. Watch only files that exist: for a missing one,
    // cargo would rerun this script on every build.
    for file in ["HEAD", "logs/HEAD"] {
        if let Some(path) = git(&["rev-parse", "--git-path", file]).filter(|path| std::path::Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=8", "HEAD"])
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_string())
}

/// Makes the linker merge functions with identical machine code in the small build of efctl, which saves 8 % of its size.
///
/// Only lld can do that, and rustc ships lld for only one target. Binaries with Kafka or RocksDB are not folded: unlike
/// Rust, C and C++ libraries may distinguish functions by their address.
fn fold_identical_code() {
    let is = |name: &str, value: &str| std::env::var(name).is_ok_and(|found| found == value);
    let target = is("CARGO_CFG_TARGET_ARCH", "x86_64")
        && is("CARGO_CFG_TARGET_OS", "linux")
        && is("CARGO_CFG_TARGET_ENV", "gnu");
    let other_linker = std::env::var("CARGO_ENCODED_RUSTFLAGS").is_ok_and(|flags| flags.contains("link"));
    let has_c = ["KAFKA", "ROCKSDB"].iter().any(|name| std::env::var_os(format!("CARGO_FEATURE_{name}")).is_some());
    if target && !other_linker && !has_c {
        println!("cargo::rustc-link-arg-bins=-Wl,--icf=all");
    }
}
