//! Sources, sinks, lookups and their formats.

pub mod bridge;
pub mod elasticsearch;
pub mod guarantees;
pub mod influxdb;
pub mod kafka_gate;
pub mod kafka_sink;
pub mod kafka_source;
pub mod lookup;
pub mod mqtt;
pub mod numbered_files;
mod parquet_files;
pub mod postgres;
pub mod recorded_cases;
pub mod redis;
pub mod rejected_rows;
pub mod sample;
pub mod schema_registry;
pub mod server_gates;
pub mod sparkplug;
pub mod unmatched_columns;
pub mod web_tls;
