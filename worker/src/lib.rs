//! EdgeFlow's TaskManager: runs the subtasks of an operator graph over Arrow batches, keeps their keyed state and
//! takes part in checkpoints. It never sees SQL: a job arrives as an `ef_proto::plan::Plan`.

pub mod agent;
pub mod barrier;
pub mod clock;
#[cfg(feature = "program")]
pub mod command_line;
pub mod config;
pub mod exchange;
#[cfg(feature = "program")]
mod faults;
pub mod memory_pool;
pub mod operator;
#[cfg(feature = "program")]
mod probes;
pub mod sample;
pub mod state;
pub mod task;
#[cfg(test)]
mod testing;

pub use ef_columns::{debloat, error, expr, frame, keys, module, time};
pub use ef_connectors as connector;
pub use ef_connectors::{codec, disk_budget, format, journal, lookup, metrics, resources, secrets};
pub use ef_models::{learn, model};
