//! Jobs resume from their checkpoints, and every row counts once.

pub mod changed_sql;
mod checkpoints;
pub mod exactly_once;
pub mod resume;
