//! Long runs with many faults.

mod chaos;
mod factories;
mod kafka_bugs;
