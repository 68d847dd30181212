//! The options and METADATA keys of each connector and format, for listings. Format options are named without their
//! prefix: `charset` stands for `json.charset`.

pub use super::bridge::{METADATA as BRIDGE_METADATA, OPTIONS as BRIDGE};
pub use super::canal::OPTIONS as CANAL_JSON;
pub use super::common::OPTIONS as EVERY_TABLE;
pub use super::csv::OPTIONS as CSV;
pub use super::datagen::OPTIONS as DATAGEN;
pub use super::filesystem::{METADATA as FILESYSTEM_METADATA, OPTIONS as FILESYSTEM};
pub use super::http::OPTIONS as HTTP;
pub use super::http_source::METADATA as HTTP_METADATA;
pub use super::json::{CHANGELOG_OPTIONS as CHANGELOG_JSON, OPTIONS as JSON};
pub use super::kafka::{OPTIONS as KAFKA, UPSERT_OPTIONS as UPSERT_KAFKA};
pub use super::kafka_source::METADATA as KAFKA_METADATA;
pub use super::lookup::OPTIONS as EVERY_LOOKUP;
pub use super::mqtt::{METADATA as MQTT_METADATA, OPTIONS as MQTT};
pub use super::nexmark::OPTIONS as NEXMARK;
pub use super::parquet::OPTIONS as PARQUET;
pub use super::parse::{GUARD_OPTIONS as GUARD, PRINT_OPTIONS as PRINT};
pub use super::records::{
    AVRO_OPTIONS as AVRO, CONFLUENT_OPTIONS as AVRO_CONFLUENT, DEBEZIUM_OPTIONS as DEBEZIUM_JSON,
    PROTOBUF_OPTIONS as PROTOBUF, RAW_OPTIONS as RAW,
};
pub use super::redis::OPTIONS as REDIS;
pub use super::telemetry::{
    ACCESS_LOG_OPTIONS as ACCESS_LOG, CBOR_OPTIONS as CBOR, FIXED_OPTIONS as EDGEX, FIXED_OPTIONS as SPARKPLUG,
    IMAGE_OPTIONS as IMAGE, INFLUX_OPTIONS as INFLUX,
};
