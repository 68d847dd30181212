//! Reads a Modbus table: `poller` → queue → `store` → ingest log → `decoder`.
//!
//! The pollers of all tables are tasks of one thread (`pool`), so that they can share connections without a thread
//! switch per request. Each table syncs its log on its own thread, so a slow disk delays no request.

mod connection;
mod decoder;
mod link;
mod missed;
mod open;
mod poller;
mod pool;
mod record;
mod report;
mod resync;
mod schedule;
mod store;
mod values;

pub use open::open_source;
