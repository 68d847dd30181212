//! Queries return the rows of Flink, or of an independent computation.

pub mod array_subqueries;
mod broadcast_joins;
mod changelog;
pub mod expressions;
pub mod flink;
pub mod grouping_sets;
pub mod nexmark;
pub mod sensor;
pub mod time_patterns;
pub mod windows;
