//! The options and security of the OPC UA source. Its servers start slowly, so the long tier has the other tests.

pub mod job;
mod planning;
mod security;
