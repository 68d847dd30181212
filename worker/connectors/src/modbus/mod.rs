//! `'connector' = 'modbus'`: polls the registers of meters and PLCs, and emits one row per poll and unit. It never
//! writes to a device. The files here plan a table, also in builds without the client library; `run/` reads it.

#![cfg_attr(not(feature = "modbus"), allow(dead_code, reason = "without the feature, options are only checked"))]

mod address;
mod column;
mod connector;
mod endpoint;
mod options;
#[cfg(feature = "modbus")]
mod run;

pub use connector::ModbusConnector;
