//! The transition from one revision of a job to the next: which state and which bridges the new revision inherits.
//!
//! A revision is one version of a job's SQL. `meaning` matches the state of operators, and `bridges` the streams that
//! carry rows from edge sites towards the cloud. `origins` connects the two.

pub mod bridges;
pub mod meaning;
pub mod origins;
