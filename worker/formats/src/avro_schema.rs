//! Avro schemas, which the planner checks and workers use to read and write rows.

pub mod layout;
pub mod schema;
