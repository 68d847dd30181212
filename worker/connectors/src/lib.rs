//! Sources, sinks and lookups: the traits that a connector implements ([`Source`], [`Sink`]) and the context that it is
//! given ([`SubtaskContext`]).
//!
//! Each connector has a file or a folder. Newer ones describe themselves ([`Connector`]), and [`CONNECTORS`] lists
//! those. `parse.rs` turns a table's options into its part of the plan, `open_source.rs` opens a source from its plan,
//! `open_sink.rs` a sink, and `lookup/` the table of a lookup join; `format_factory.rs` supplies decoders and encoders.
//! Connectors share `net/` (addresses, connections, retries), `delivery/` (a queue in front of a server that may be
//! unreachable) and `journal/` (a durable log on the worker's disk).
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
pub mod format;
pub mod format_factory;
mod generate;
#[cfg(feature = "http")]
mod http;
mod http_source;
mod influxdb;
pub mod journal;
#[cfg(feature = "kafka")]
mod kafka;
mod log_takeover;
pub mod lookup;
pub mod metrics;
#[cfg(feature = "mqtt")]
pub mod mqtt;
#[cfg(any(
    feature = "redis",
    feature = "http",
    feature = "mqtt",
    feature = "parquet",
    feature = "schema-registry",
    feature = "vision"
))]
mod net;
pub mod nexmark;
mod not_null;
mod open_sink;
mod open_source;
mod parquet;
mod parse;
mod postgres;
mod print;
#[cfg(feature = "redis")]
mod redis;
mod rejected;
pub mod resources;
pub mod secrets;
mod sink_trait;
mod source_trait;
pub mod staged;
mod stdout;
mod subtask_context;
pub mod sync;
#[cfg(test)]
mod testing;
pub mod typed;

pub use bridge::{BridgeRegistry, rules as bridge_rules};
pub use connector::{Connector, ConnectorInfo, TableUse};
pub use generate::ProcessingClock;
pub use lookup::lookup;
pub use open_sink::{SinkRequirements, sink};
pub use open_source::source;
pub use parse::{all, metadata_keys, names, parse_lookup, parse_sink, parse_source, rejects_rows, time_zone_option};
pub use rejected::RejectedRows;
pub use sink_trait::{CommitPermit, PublishProgress, Sink, SinkRestore};
pub use source_trait::{EventTimeExtractor, PartitionTimes, PollResult, Source, SourceBatch, SourceSpan};
pub use subtask_context::SubtaskContext;

pub use ef_columns::expr::pattern as time_pattern;
use ef_columns::{error, expr, frame, time};
use source_trait::check_version;

/// All connectors that implement the [`Connector`] trait. To add one, create its folder and list it here. A small runtime
/// omits those whose feature it lacks.
pub static CONNECTORS: &[&dyn Connector] = match ef_proto::features::CLUSTER || cfg!(feature = "http") {
    true => &[
        &elasticsearch::ElasticsearchConnector,
        &influxdb::InfluxDbConnector,
        &postgres::POSTGRES,
        &postgres::JDBC,
        &camera::CameraConnector,
    ],
    false if cfg!(feature = "vision") => &[&camera::CameraConnector],
    false => &[],
};

// Released names that applications reach through `ef_client`.
#[deprecated(note = "renamed to `BridgeRegistry`")]
pub type Bridges = BridgeRegistry;
