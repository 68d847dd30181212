//! The slower tests of the Modbus source.

mod failures;
mod operation;
