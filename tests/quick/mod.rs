//! The quick tier, `make test`: it needs only the `efctl` of `make demo`, and neither a server nor root.

pub mod cli;
pub mod connectors;
pub mod edge;
pub mod models;
pub mod recovery;
pub mod sql;
pub mod tidy;
pub mod time;
