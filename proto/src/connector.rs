//! The options of connectors and formats, as a plan stores them, and the tools that parse a table's `WITH (…)` map.
//!
//! Parsing checks every key and value: an unknown key, a missing one or a bad value is an [`OptionError`] that names
//! the key, what was found and what would be accepted. Each connector's parser is in its folder of `ef_connectors`,
//! and those of formats are in `ef_formats::options`.

use serde::{Deserialize, Serialize};

mod bridge;
mod broadcast;
mod canal;
mod charset;
mod common;
mod crossing;
mod csv;
mod debezium_metadata;
mod deferred;
mod described;
pub mod filesystem;
mod format;
mod guarantees;
mod held_rows;
mod http_sink;
mod json;
pub mod kafka;
pub mod kafka_sink;
pub mod kafka_source;
pub mod lookup;
mod mqtt;
mod option;
mod options;
mod properties;
mod records;
mod redis;
mod redis_sink;
pub mod telemetry;
mod time_parsing;
pub mod units;
pub use bridge::{
    BRIDGE_MESSAGE_BYTES_MAX, BridgeGapPolicy, BridgeReaders, BridgeRowTime, BridgeSinkOptions, BridgeSourceOptions,
    LOG_SIZE_ACCEPTED, OFFLINE_SIZE, UplinkOptions, parse_log_bytes,
};
pub use broadcast::{BROADCAST, BroadcastOptions, COPY_BYTES_MAX, TableCompletion};
pub use canal::CanalJsonOptions;
pub use charset::TextCharset;
pub use common::{CommonTableOptions, DataResidency, ERROR_TABLE, ImageResidency, OPTIONS as COMMON_OPTIONS};
pub use crossing::{crossing, crossing_name, sent_as};
pub use csv::{CsvOptions, CsvReadOptions, DecimalMark};
pub use debezium_metadata::DebeziumMetadata;
pub use deferred::{DeferredOptions, ReferenceResolver};
pub use described::{ConnectorSpec, LookupSpec, SinkSpec, SourceSpec};
pub use filesystem::{FileCompression, FilesystemSinkOptions, FilesystemSourceOptions};
pub use guarantees::{SinkChangelogMode, SinkGuarantee};
pub use held_rows::{HeldRowsAction, HeldRowsChoice, HeldRowsCode};
pub use http_sink::{HttpBody, HttpMethod, HttpSinkOptions, MAX_RETRIES, ON_CLIENT_ERROR, OnClientError};
pub use json::{ANY_MEMBER, JsonOptions, NonFinitePolicy, TimestampFormat};
pub use kafka::KafkaClientOptions;
pub use kafka_sink::{DeliveryGuarantee, KafkaSinkOptions, MarkerLostPolicy, SinkPartitioner};
pub use kafka_source::{
    KafkaBoundedMode, KafkaKeyOptions, KafkaOffsetReset, KafkaSourceOptions, KafkaStartupMode, KafkaTopics,
};
pub use mqtt::{
    MqttAckMode, MqttBroker, MqttConnectionOptions, MqttDedup, MqttDedupKey, MqttGapPolicy, MqttSinkOptions,
    MqttSourceOptions, MqttVersion, TopicPiece,
};
pub use option::{OptionSpec, word, word_in_any_case};
pub use options::{OptionError, TableOptions, edit_distance};
pub use records::{
    AvroConfluentOptions, AvroOptions, DEBEZIUM_AVRO, DebeziumAvroOptions, DebeziumJsonOptions, ProtobufOptions,
    RawOptions, SchemaRegistryAuth,
};
pub use redis::RedisServerOptions;
pub use redis_sink::{RedisMode, RedisSinkOptions};
pub use telemetry::{IMAGE_FORMAT, SparkplugOptions, TelemetryFormat, TelemetryOptions};
pub use time_parsing::{DateOrder, EpochUnit, TimeParseOptions};
pub use units::{MEMORY_ACCEPTED, MEMORY_BYTES_MIN, parse_state_memory};
pub use units::{parse_boolean, parse_duration_ms, parse_duration_us, parse_instant_ms, parse_memory_bytes};

/// The name of the connector that reads cameras and video files.
pub const CAMERA: &str = "camera";

/// The name of the connector that polls Modbus devices.
pub const MODBUS: &str = "modbus";

/// The key of the METADATA column that every source table offers. The column holds the name of the site that read the row.
pub const SITE: &str = "site";

/// The prefix of the options in which the planner passes the columns of PARTITIONED BY, by position.
pub const PARTITION_KEYS: &str = "partition.keys.";

/// The connector of a source, with its typed options.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SourceConnector {
    Filesystem(FilesystemSourceOptions),
    Datagen(DatagenOptions),
    Nexmark(NexmarkOptions),
    Kafka(KafkaSourceOptions),
    Mqtt(MqttSourceOptions),
    Bridge(BridgeSourceOptions),
    Described(SourceSpec),
}

/// The connector of a sink, with its typed options.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SinkConnector {
    Filesystem(FilesystemSinkOptions),
    /// Flink's `print`: writes rows to standard output, prefixed with the table's name.
    Print {
        prefix: Option<String>,
    },
    /// The output of a final SELECT without INSERT: a formatted table on a terminal, NDJSON otherwise.
    Stdout,
    Blackhole,
    Kafka(Box<KafkaSinkOptions>),
    Redis(RedisSinkOptions),
    Http(HttpSinkOptions),
    Mqtt(MqttSinkOptions),
    Bridge(BridgeSinkOptions),
    Described(SinkSpec),
}

impl SourceConnector {
    /// Whether a table with this connector and format is a changelog, whose last physical column is `_op`.
    pub fn reads_changelog(&self, format: Option<&TableFormat>) -> bool {
        format.is_some_and(TableFormat::reads_changelog)
            || matches!(self, SourceConnector::Described(source) if source.changelog)
    }

    /// The connector's name, as in the table option `'connector'`.
    pub fn name(&self) -> &str {
        match self {
            SourceConnector::Filesystem(_) => "filesystem",
            SourceConnector::Datagen(_) => "datagen",
            SourceConnector::Nexmark(_) => "nexmark",
            SourceConnector::Kafka(_) => "kafka",
            SourceConnector::Mqtt(_) => "mqtt",
            SourceConnector::Bridge(_) => "bridge",
            SourceConnector::Described(source) => &source.connector.name,
        }
    }
}

impl SinkConnector {
    /// The connector's name, as in the table option `'connector'`. The output of a SELECT without INSERT is named `stdout`.
    pub fn name(&self) -> &str {
        match self {
            SinkConnector::Filesystem(_) => "filesystem",
            SinkConnector::Print { .. } => "print",
            SinkConnector::Stdout => "stdout",
            SinkConnector::Blackhole => "blackhole",
            SinkConnector::Kafka(kafka) if kafka.upsert => "upsert-kafka",
            SinkConnector::Kafka(_) => "kafka",
            SinkConnector::Redis(_) => "redis",
            SinkConnector::Http(_) => "http",
            SinkConnector::Mqtt(_) => "mqtt",
            SinkConnector::Bridge(_) => "bridge",
            SinkConnector::Described(sink) => &sink.connector.name,
        }
    }
}

/// Options of `'connector' = 'datagen'`. Row i is the same at any parallelism: its values depend only on the seed, the
/// column's name and i (except for times that are relative to the clock).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DatagenOptions {
    /// The generation rate. `None`: as fast as possible.
    pub rows_per_second: Option<u64>,
    /// Number of rows to generate. `None`: unbounded. The shortest sequence column ends the source, so this is at most
    /// its length.
    pub number_of_rows: Option<u64>,
    pub seed: u64,
    /// One generator per physical column, in column order.
    pub fields: Vec<DatagenField>,
}

/// How the `datagen` connector generates a column's values. `distinct` limits the number of different values;
/// `null_rate` is the share of NULLs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum DatagenField {
    /// Generates integers (TINYINT to BIGINT) that are uniformly distributed from `min` to `max`, inclusive.
    Integer { min: i64, max: i64, distinct: Option<u64>, null_rate: f64 },
    /// Generates FLOAT, DOUBLE or DECIMAL values that are uniformly distributed from `min` to `max`. A DECIMAL is
    /// rounded to its scale.
    Float { min: f64, max: f64, distinct: Option<u64>, null_rate: f64 },
    /// `length` hexadecimal digits (STRING) or random bytes (BYTES).
    Text { length: u32, distinct: Option<u64>, null_rate: f64 },
    /// The current time minus a uniform random duration of up to `max_past_ms`; for DATE, TIME, TIMESTAMP and TIMESTAMP_LTZ.
    Past { max_past_ms: u64, null_rate: f64 },
    /// Random values from the whole range of the type, for BOOLEAN, ROW, ARRAY and MAP. A collection has `length` elements.
    Any { length: u32, null_rate: f64 },
    /// Generates consecutive integers: row i has the value `start` + i.
    Sequence { start: i64, end: i64 },
    /// Timestamps that begin at `start_ms` and rise by `step_us` per row, each moved back by a random time of up to
    /// `disorder_ms`. For TIMESTAMP and TIMESTAMP_LTZ. If `start_ms` is `None`, they begin when the source starts.
    EventTime { start_ms: Option<i64>, step_us: u64, disorder_ms: u64 },
}

/// Options of `'connector' = 'nexmark'`, which generates the auction events of the Nexmark benchmark: 1 person, 3
/// auctions and 46 bids per 50 events, with the columns of the Nexmark DDL (`event_type`, `person`, `auction`, `bid`).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NexmarkOptions {
    /// `'nexmark.table'`: generate only this kind of event, with its fields as top-level columns. `None`: all kinds, as
    /// nested rows.
    pub table: Option<NexmarkTable>,
    /// `'events.num'`: the total number of events, including those of the other Nexmark tables. `None`: unbounded.
    pub events: Option<u64>,
    /// `'first-event.rate'`: events per second of event time.
    pub event_rate: u64,
    /// `'rows-per-second'`: the rate at which rows are generated in real time. `None`: as fast as possible.
    pub rows_per_second: Option<u64>,
    pub seed: u64,
    /// Event time of the first event, ms since the epoch.
    pub base_time_ms: i64,
    /// Maximum out-of-orderness of the events.
    pub disorder_ms: u64,
}

/// The kind of Nexmark event that a table contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NexmarkTable {
    Person,
    Auction,
    Bid,
}

/// The format (`'format'`) in which a table's rows are encoded, with its options.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum TableFormat {
    Json(JsonOptions),
    Csv(CsvOptions),
    /// A changelog with one `{"op":"+U","data":{…}}` per line, simpler than Debezium's. Used by `filesystem` sinks of changelogs.
    ChangelogJson(JsonOptions),
    Raw(RawOptions),
    DebeziumJson(DebeziumJsonOptions),
    CanalJson(CanalJsonOptions),
    Protobuf(ProtobufOptions),
    Avro(AvroOptions),
    AvroConfluent(AvroConfluentOptions),
    Telemetry(TelemetryOptions),
    DebeziumAvro(DebeziumAvroOptions),
}

/// A source's policy for rows that it cannot decode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnError {
    /// Fail the job at an undecodable row, reporting its file, its line and the reason (the default).
    #[default]
    Fail,
    /// Count the undecodable row, write it to the table for bad rows (`'error.table'`) if there is one, and continue.
    Skip,
    /// Set an unreadable field to NULL and count it, as Flink's `'ignore-parse-errors'` does; used if there is no error
    /// table. A row that is not a valid record, or has an unreadable NOT NULL field, is skipped and counted.
    Null,
}
