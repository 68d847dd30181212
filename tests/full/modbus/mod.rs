//! The Modbus source: each value is the device's own, or NULL with a status, and each gap is reported.

mod failures;
pub mod job;
mod planning;
mod recovery;
mod values;
