//! Process table functions: their results, their failures, and their state across restarts.

mod calls;
mod flink;
pub mod recovery;
pub mod spilling;
mod templates;
