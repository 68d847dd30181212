//! Diagnostics for users: task load and bottlenecks, diagnosed problems with advice, sampled rows, traces, and the
//! metrics of the last hour. No I/O. The leader feeds this module and answers queries from it, but none of the leader's
//! decisions depend on it.

pub mod bottleneck;
pub mod cluster;
pub mod coordinators;
pub mod current_table;
pub mod failures;
pub mod finding;
pub(crate) mod formatting;
pub mod history;
pub mod job;
pub mod losses;
mod outdated_plan;
pub mod rows;
pub mod savepoints;
pub mod sites;
pub mod subtask_rates;
#[cfg(test)]
mod tests;
pub mod traces;
pub mod upgrades;
