//! Folds functions with the same machine code when the small efctl is linked, which saves 8 % of its file.
//!
//! Only lld does that, and rustc brings it for one target. The programs with Kafka and RocksDB are left as they are:
//! C and C++ libraries may tell functions apart by their address, Rust does not.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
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
