//! Foundations for all phases of the planner: the SQL source, positions in it, errors, and SQL's types.

pub mod build;
pub mod diagnose;
pub mod error;
pub mod interval;
pub mod limits;
pub mod name;
pub mod token;
pub mod types;
pub mod vars;
