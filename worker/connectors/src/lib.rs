//! Sources, sinks and lookups: the traits that a connector implements ([`Source`], [`Sink`]) and the context that it is
//! given ([`SubtaskContext`]).
//!
//! Each connector implements [`Connector`] in its own folder, and has one line in `CONNECTORS`. `registry/` finds a table's
//! connector there, and `format_factory.rs` supplies decoders and encoders.
//! Connectors share `net/` (addresses, connections, retries), `delivery/` (a queue in front of a server that may be
//! unreachable), `journal/` (a durable log on the worker's disk) and `intake/` (a source that reads through such a log).
//!
//! A source decodes into the plan's `physical` schema; its task computes the other columns and the watermarks. All
//! calls to a source or sink are made on the task's thread, and none may block for long unless the trait documents it:
//! a connector with async I/O runs it on its own thread, behind a bounded queue.

mod blackhole;
mod bridge;
pub mod bugs;
pub mod camera;
pub mod codec;
pub mod connector;
pub mod datagen;
mod delivery;
pub mod disk_budget;
mod elasticsearch;
pub mod filesystem;
pub mod format_factory;
mod format_list;
mod generate;
pub mod guarantee;
mod http;
mod influxdb;
#[cfg(any(feature = "http", feature = "modbus", feature = "opcua"))]
#[cfg_attr(
    not(all(feature = "http", feature = "modbus", feature = "opcua")),
    allow(dead_code, unused_imports, reason = "each connector uses a part")
)]
mod intake;
pub mod journal;
mod kafka;
mod log_takeover;
pub mod lookup;
pub mod metrics;
mod modbus;
mod model_guard;
pub mod mqtt;
#[cfg(any(
    feature = "redis",
    feature = "http",
    feature = "modbus",
    feature = "mqtt",
    feature = "opcua",
    feature = "parquet",
    feature = "schema-registry",
    feature = "vision"
))]
mod net;
pub mod nexmark;
mod not_null;
pub mod opcua;
mod postgres;
mod print;
pub mod recording;
mod redis;
mod registry;
mod rejected;
pub mod resources;
pub mod sample;
pub mod secrets;
mod sink_trait;
mod source_trait;
pub mod staged;
mod stdout;
mod subtask_context;
#[cfg(test)]
mod testing;

pub use bridge::{BridgeRegistry, rules as bridge_rules};
pub use connector::{Connector, ConnectorInfo, TableUse};
pub use format_list::FORMATS;
pub use generate::ProcessingClock;
pub use registry::open::{SinkRequirements, lookup, sink, source};
pub use registry::parse::{parse_lookup, parse_sink, parse_source};
pub use registry::{all, describe_table, find_connector, find_rules, names, time_zone_option};
pub use rejected::RejectedRows;
pub use sink_trait::{CommitPermit, PublishProgress, Sink, SinkRestore};
pub use source_trait::{EventTimeExtractor, PartitionTimes, PollResult, Source, SourceBatch, SourceSpan};
pub use stdout::ResultFormat;
pub use subtask_context::SubtaskContext;

pub use ef_columns::expr::pattern as time_pattern;
pub use ef_columns::sync;
use ef_columns::{error, expr, frame, time};
pub use ef_formats as format;
use ef_proto::features::{CLUSTER, Feature};
use source_trait::check_version;

/// All connectors. To add one, create its folder, list it here, and give it a fixture in `tests/full/contract`.
static CONNECTORS: &[Option<&dyn Connector>] = &[
    Some(&filesystem::FilesystemConnector),
    list_if(cfg!(feature = "kafka"), &kafka::KAFKA),
    list_if(cfg!(feature = "kafka"), &kafka::UPSERT_KAFKA),
    list_if(cfg!(feature = "mqtt"), &mqtt::MqttConnector),
    list_if(Feature::Site.is_built(), &bridge::BridgeConnector),
    list_if(Feature::Site.is_built(), &bridge::BroadcastConnector),
    list_if(cfg!(feature = "redis"), &redis::RedisConnector),
    list_if(cfg!(feature = "http"), &http::HttpConnector),
    Some(&datagen::DatagenConnector),
    Some(&nexmark::NexmarkConnector),
    Some(&print::PrintConnector),
    Some(&stdout::StdoutConnector),
    Some(&model_guard::ModelGuardConnector),
    Some(&blackhole::BlackholeConnector),
    list_if(cfg!(feature = "http"), &elasticsearch::ElasticsearchConnector),
    list_if(cfg!(feature = "http"), &influxdb::InfluxDbConnector),
    list_if(cfg!(feature = "postgres"), &postgres::POSTGRES),
    list_if(cfg!(feature = "postgres"), &postgres::JDBC),
    list_if(cfg!(feature = "modbus"), &modbus::ModbusConnector),
    list_if(cfg!(feature = "opcua"), &opcua::OpcUaConnector),
    list_if(cfg!(feature = "vision"), &camera::CameraConnector),
];

/// A standalone runtime omits the connectors that it cannot open. All other builds can plan every connector.
const fn list_if(can_open: bool, connector: &'static dyn Connector) -> Option<&'static dyn Connector> {
    if CLUSTER || can_open { Some(connector) } else { None }
}
