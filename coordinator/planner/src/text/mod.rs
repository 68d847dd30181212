//! Foundations for all phases of the planner: the SQL source, positions in it, errors, and SQL's types.

mod arrow_names;
pub mod build;
pub mod credentials;
pub mod diagnose;
pub mod error;
pub mod interval;
pub mod limits;
pub mod name;
mod rewordings;
pub mod token;
pub mod types;
pub mod vars;
pub mod walk;
