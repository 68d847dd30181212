//! Enables identical code folding when the small efctl is linked, which makes the binary 8 % smaller.
//!
//! Only lld supports this, and rustc ships lld for one target. Builds with Kafka or RocksDB are not folded: C and C++
//! libraries may compare function addresses, which Rust code does not rely on.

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
