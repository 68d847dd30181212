//! Queries return the rows of Flink, or of an independent computation.

mod final_answers;
pub mod functions;
mod job_tests;
pub mod ordered_aggregates;
pub mod plant_sql;
pub mod random_queries;
pub mod readings;
mod sqllogictest;
