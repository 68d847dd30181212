//! The parts of the Rust template that native process table functions share with modules, so that one source serves both.

#[path = "../../../../deploy/functions/rust/src/edgeflow/callbacks.rs"]
pub mod callbacks;
#[path = "../../../../deploy/functions/rust/src/edgeflow/serialize.rs"]
pub mod serialize;
#[path = "../../../../deploy/functions/rust/src/edgeflow/values.rs"]
pub mod values;
