//! Real third-party servers for the connector tests: Apache Kafka, Mosquitto, Redis and databases. Each runs on free
//! local ports, can be killed, stopped, frozen and restarted with the same ports and data, and exits with the tests.
//! There is also an in-process HTTP server.

pub mod certificates;
pub mod duckdb;
pub mod executables;
pub mod flink;
pub mod hdfs;
pub mod http;
pub mod influxdb;
#[cfg(feature = "full")]
pub mod kafka;
mod maven;
pub mod mediamtx;
pub mod modbus;
#[cfg(feature = "full")]
pub mod mosquitto;
pub mod opcua;
pub mod opensearch;
pub mod pgbouncer;
pub mod ports;
pub mod postgres;
pub mod prometheus;
pub mod questdb;
pub mod rabbitmq;
pub mod redis;
mod server;
mod spawner;
pub mod victoriametrics;

pub use certificates::TestCertificates;
