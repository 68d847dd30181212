//! The full tier, `make test-full`: the full build, RocksDB, clusters, real servers and the stored data of every release.

pub mod access;
pub mod cameras;
pub mod cluster;
pub mod connectors;
pub mod contract;
pub mod damage;
pub mod device_input;
pub mod edge;
pub mod modbus;
pub mod models;
pub mod monitoring;
pub mod opcua;
pub mod parquet;
pub mod process;
pub mod recovery;
pub mod releases;
pub mod shipping;
pub mod sql;
