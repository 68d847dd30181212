//! Sources, sinks and lookups: the traits that a connector implements ([`Source`], [`Sink`]) and the context that it is
//! given ([`Place`]).
//!
//! Each connector has a file or a folder. Newer ones describe themselves ([`Connector`]), and [`CONNECTORS`] lists
//! those. `parse.rs` turns a table's options into its part of the plan, `open_source.rs` opens a source from its plan,
//! `open_sink.rs` a sink, and `lookup/` the table of a lookup join; `formats.rs` supplies decoders and encoders.
//! Connectors share `net/` (addresses, connections, retries), `delivery/` (a queue in front of a server that may be
//! unreachable) and `journal/` (a durable log on the worker's disk).
//!
//! A source decodes into the plan's `physical` schema; its task computes the other columns and the watermarks. All
//! calls to a source or sink are made on the task's thread, and none may block for long unless the trait documents it:
//! a connector with async I/O runs it on its own thread, behind a bounded queue.

mod blackhole;
mod bridge;
pub mod bugs;
pub mod codec;
pub mod connector;
pub mod datagen;
mod delivery;
mod elasticsearch;
pub mod filesystem;
pub mod format;
pub mod formats;
mod generate;
mod heritage;
#[cfg(feature = "http")]
mod http;
mod influxdb;
pub mod journal;
#[cfg(feature = "kafka")]
mod kafka;
pub mod lookup;
pub mod metrics;
#[cfg(feature = "mqtt")]
pub mod mqtt;
#[cfg(any(feature = "redis", feature = "http", feature = "mqtt", feature = "schema-registry"))]
mod net;
pub mod nexmark;
mod not_null;
mod parse;
mod place;
mod postgres;
mod print;
#[cfg(feature = "redis")]
mod redis;
mod registry;
pub mod resources;
pub mod room;
pub mod secrets;
mod sink;
mod sinks;
mod source;
pub mod staged;
mod stdout;
pub mod sync;
#[cfg(test)]
mod testing;
pub mod typed;

pub use bridge::{Bridges, rules as bridge_rules};
pub use connector::{About, Connector, Use};
pub use generate::Clock;
pub use lookup::lookup;
pub use parse::{all, metadata_keys, names, parse_lookup, parse_sink, parse_source};
pub use place::Place;
pub use registry::source;
pub use sink::{CommitPermit, Published, Sink, SinkRestore};
pub use sinks::{Enforcer, sink};
pub use source::{PartitionTimes, Polled, Source, SourceBatch, Times};

use ef_columns::{error, expr, frame, time};
use source::check_version;

/// All connectors that describe themselves. To add one, create its folder and list it here.
pub static CONNECTORS: &[&dyn Connector] =
    &[&elasticsearch::Elasticsearch, &influxdb::InfluxDb, &postgres::POSTGRES, &postgres::JDBC];
