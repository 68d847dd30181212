//! The transition from one revision of a job to the next: which state and which bridges the new revision inherits.

pub mod bridges;
pub mod meaning;
