//! Code shared by the benchmarks: the sensor file, the SQL of each query, single operators of a planned job, MQTT
//! broker and publisher, the engines to compare with (Flink, eKuiper), cloud and site processes, and process resource usage.

pub mod flink;
pub mod idle;
pub mod kuiper;
pub mod mqtt;
pub mod process;
pub mod sensor;
pub mod serve;
pub mod sql;
pub mod stage;
