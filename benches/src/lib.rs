//! What the benches share: a sensor file, the SQL of each query, single operators of a planned job,
//! both ends of MQTT, other engines, processes with sites, and what a process uses.

pub mod flink;
pub mod idle;
pub mod kuiper;
pub mod mqtt;
pub mod process;
pub mod sensor;
pub mod serve;
pub mod sql;
pub mod stage;
