//! The leader's in-memory state of one job. Each concern is a component with private state, in a file of its own;
//! [`JobExecution`] holds them, and the job's controller coordinates them.

pub mod autoscaler;
pub mod blocklist;
pub mod change;
pub mod checkpoint_history;
pub mod checkpoints;
mod context;
pub mod diagnostics;
mod execution;
mod executions;
mod idle_checkpoints;
pub mod metrics;
pub mod models;
pub mod notices;
pub mod plans;
pub mod prefetch;
pub mod regions;
pub mod residency;
mod restore_point;
pub mod sharing;
pub mod stall_detection;
pub mod sweep_schedule;

pub use context::JobContext;
pub use execution::{JobEndPhase, JobExecution, ParsedJob};
pub use executions::JobExecutions;
