//! What devices, gateways and web services really send: each record arrives, or its loss is reported.

mod edgex;
mod job;
mod line_protocol;
mod memory;
mod polling;
mod webhook;
mod webhook_logs;

pub use job::{assert_rows, await_rows, stop_job};
