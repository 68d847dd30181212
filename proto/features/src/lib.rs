//! This crate has no code; its Cargo.toml explains why it exists.
