//! The innermost loops of the CSV and JSON decoders. They are a crate of their own so that `make demo` can optimize them
//! fully in a second: at the level of the other connector code, they take half of a job's time.

pub mod numbers;
pub mod separators;
pub mod short_number;

/// The start and the end of a value in the input.
pub type ValueSpan = (u32, u32);
