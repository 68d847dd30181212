//! The options of each format and of all tables, for listings. Format options are named without their
//! prefix: `charset` stands for `json.charset`.

pub use super::canal::OPTIONS as CANAL_JSON;
pub use super::csv::OPTIONS as CSV;
pub use super::json::{CHANGELOG_OPTIONS as CHANGELOG_JSON, OPTIONS as JSON};
pub use super::records::{
    AVRO_OPTIONS as AVRO, CONFLUENT_OPTIONS as AVRO_CONFLUENT, DEBEZIUM_OPTIONS as DEBEZIUM_JSON,
    PROTOBUF_OPTIONS as PROTOBUF, RAW_OPTIONS as RAW,
};
pub use super::telemetry::{
    ACCESS_LOG_OPTIONS as ACCESS_LOG, CBOR_OPTIONS as CBOR, EDGEX_OPTIONS as EDGEX, IMAGE_OPTIONS as IMAGE,
    INFLUX_OPTIONS as INFLUX, SPARKPLUG_OPTIONS as SPARKPLUG,
};
pub use ef_proto::connector::COMMON_OPTIONS as EVERY_TABLE;
pub use ef_proto::connector::lookup::OPTIONS as EVERY_LOOKUP;
