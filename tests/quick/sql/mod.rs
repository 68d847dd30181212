//! Queries return the rows of Flink, or of an independent computation.

mod broadcast_joins;
mod changelog;
pub mod expressions;
pub mod flink;
mod mistakes;
pub mod nexmark;
pub mod sensor;
mod sqllogictest;
pub mod windows;
