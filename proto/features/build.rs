//! An empty build script. It exists because Cargo builds the `build-dependencies` of a crate only if it has one.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
}
