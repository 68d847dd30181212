//! User-facing descriptions of the formats, and of the connectors whose options are typed in the plan (`ef_proto::connector`).

use crate::connector::{ConnectorInfo, TableUse};
use TableUse::{LookedUp, Read, Written};
use ef_proto::connector::{OptionSpec, option_lists};

const fn about(
    name: &'static str,
    uses: &'static [TableUse],
    help: &'static str,
    options: &'static [&'static OptionSpec],
    metadata: &'static [&'static str],
) -> ConnectorInfo {
    ConnectorInfo { name, help, uses, options, metadata }
}

pub(crate) const FILESYSTEM: ConnectorInfo = about(
    "filesystem",
    &[Read, Written],
    "Files in a directory of the worker's machine; Parquet files also in an object store.",
    option_lists::FILESYSTEM,
    option_lists::FILESYSTEM_METADATA,
);
pub(crate) const HTTP: ConnectorInfo = about(
    "http",
    &[Read, Written, LookedUp],
    "A web service, or a webhook.",
    option_lists::HTTP,
    option_lists::HTTP_METADATA,
);

pub const TYPED: &[ConnectorInfo] = &[
    FILESYSTEM,
    about("kafka", &[Read, Written], "Topics of Apache Kafka.", option_lists::KAFKA, option_lists::KAFKA_METADATA),
    about(
        "upsert-kafka",
        &[Read, Written],
        "Topics of Apache Kafka whose records replace the row of their key.",
        option_lists::UPSERT_KAFKA,
        option_lists::KAFKA_METADATA,
    ),
    about("mqtt", &[Read, Written], "Topics of an MQTT broker.", option_lists::MQTT, option_lists::MQTT_METADATA),
    about(
        "bridge",
        &[Read, Written],
        "Rows that a site sends to its parent site.",
        option_lists::BRIDGE,
        option_lists::BRIDGE_METADATA,
    ),
    about("redis", &[Written, LookedUp], "Strings, hashes, streams and channels of Redis.", option_lists::REDIS, &[]),
    HTTP,
    about("datagen", &[Read], "Random or sequential rows, for testing.", option_lists::DATAGEN, &[]),
    about("nexmark", &[Read], "The events of an auction, for benchmarks.", option_lists::NEXMARK, &[]),
    about("print", &[Written], "Rows on standard output, with the table's name.", option_lists::PRINT, &[]),
    about(
        "model-guard",
        &[Written],
        "Receives the counts that a model rollout uses to evaluate each model version.",
        option_lists::GUARD,
        &[],
    ),
    about("blackhole", &[Written], "Discards all rows, after counting them.", &[], &[]),
];

/// The formats, which are the values of `'format'`. Their option names are listed without the format's prefix.
pub const FORMATS: &[ConnectorInfo] = &[
    about("json", &[Read, Written, LookedUp], "One JSON object per row.", option_lists::JSON, &[]),
    about("csv", &[Read, Written], "Fields with a delimiter between them.", option_lists::CSV, &[]),
    about("raw", &[Read, Written], "The only column is the whole line or message.", option_lists::RAW, &[]),
    about(
        "changelog-json",
        &[Written],
        "JSON with each change of a row and its row kind.",
        option_lists::CHANGELOG_JSON,
        &[],
    ),
    about(
        "debezium-json",
        &[Read, Written],
        "Changes of a table in a database, as Debezium writes them.",
        option_lists::DEBEZIUM_JSON,
        &[],
    ),
    about(
        "canal-json",
        &[Read, Written],
        "Changes of a table in MySQL, as Canal writes them.",
        option_lists::CANAL_JSON,
        &[],
    ),
    about("protobuf", &[Read, Written], "Messages of Protocol Buffers.", option_lists::PROTOBUF, &[]),
    about(
        "avro",
        &[Read, Written],
        "Apache Avro binary records, whose schema is derived from the columns.",
        option_lists::AVRO,
        &[],
    ),
    about(
        "avro-confluent",
        &[Read, Written],
        "Apache Avro binary records, whose schemas are in a Confluent schema registry.",
        option_lists::AVRO_CONFLUENT,
        &[],
    ),
    about(
        "debezium-avro-confluent",
        &[Read, Written],
        "Debezium's change events in Avro, with a Confluent schema registry.",
        option_lists::AVRO_CONFLUENT,
        &[],
    ),
    about("parquet", &[Read, Written], "Apache Parquet files.", option_lists::PARQUET, &[]),
    about("influx", &[Read], "InfluxDB's line protocol, as Telegraf writes it.", option_lists::INFLUX, &[]),
    about("cbor", &[Read], "CBOR messages, whose maps are rows.", option_lists::CBOR, &[]),
    about("edgex", &[Read], "Events of EdgeX Foundry, one row per reading.", option_lists::EDGEX, &[]),
    about("sparkplug", &[Read], "Sparkplug B messages over MQTT, one row per metric.", option_lists::SPARKPLUG, &[]),
    about("access-log", &[Read], "The access log of nginx or Apache.", option_lists::ACCESS_LOG, &[]),
    about("image", &[Read, Written], "A file or message is one JPEG, PNG or PPM image.", option_lists::IMAGE, &[]),
];

#[cfg(test)]
mod tests;
