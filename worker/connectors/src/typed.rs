//! User-facing descriptions of the formats, and of the connectors whose options are typed in the plan (`ef_proto::connector`).

use crate::connector::{About, Use};
use Use::{LookedUp, Read, Written};
use ef_proto::connector::{Opt, listed};

const fn about(
    name: &'static str,
    uses: &'static [Use],
    help: &'static str,
    options: &'static [&'static Opt],
    metadata: &'static [&'static str],
) -> About {
    About { name, help, uses, options, metadata }
}

pub const TYPED: &[About] = &[
    about(
        "filesystem",
        &[Read, Written],
        "Files in a directory of the worker's machine.",
        listed::FILESYSTEM,
        listed::FILESYSTEM_METADATA,
    ),
    about("kafka", &[Read, Written], "Topics of Apache Kafka.", listed::KAFKA, listed::KAFKA_METADATA),
    about(
        "upsert-kafka",
        &[Read, Written],
        "Topics of Apache Kafka whose records replace the row of their key.",
        listed::UPSERT_KAFKA,
        listed::KAFKA_METADATA,
    ),
    about("mqtt", &[Read, Written], "Topics of an MQTT broker.", listed::MQTT, listed::MQTT_METADATA),
    about("bridge", &[Read, Written], "Rows between a site and its parent.", listed::BRIDGE, listed::BRIDGE_METADATA),
    about("redis", &[Written, LookedUp], "Strings, hashes, streams and channels of Redis.", listed::REDIS, &[]),
    about("http", &[Written, LookedUp], "A web service.", listed::HTTP, &[]),
    about("datagen", &[Read], "Random or sequential rows, for testing.", listed::DATAGEN, &[]),
    about("nexmark", &[Read], "The events of an auction, for benchmarks.", listed::NEXMARK, &[]),
    about("print", &[Written], "Rows on standard output, with the table's name.", listed::PRINT, &[]),
    about("model-guard", &[Written], "Counts that evaluate the versions of a model.", listed::GUARD, &[]),
    about("blackhole", &[Written], "Nothing: rows are counted and dropped.", &[], &[]),
];

/// The formats, which are the values of `'format'`. Their option names are listed without the format's prefix.
pub const FORMATS: &[About] = &[
    about("json", &[Read, Written, LookedUp], "An object for each row.", listed::JSON, &[]),
    about("csv", &[Read, Written], "Fields with a delimiter between them.", listed::CSV, &[]),
    about("raw", &[Read, Written], "The only column is the whole line or message.", listed::RAW, &[]),
    about("changelog-json", &[Written], "Each change of a row with its kind.", listed::CHANGELOG_JSON, &[]),
    about(
        "debezium-json",
        &[Read, Written],
        "Changes of a table in a database, as Debezium writes them.",
        listed::DEBEZIUM_JSON,
        &[],
    ),
    about("protobuf", &[Read, Written], "Messages of Protocol Buffers.", listed::PROTOBUF, &[]),
    about("avro", &[Read, Written], "Datums of Apache Avro, whose schema follows from the columns.", listed::AVRO, &[]),
    about(
        "avro-confluent",
        &[Read, Written],
        "Datums of Apache Avro, with the schemas of a registry.",
        listed::AVRO_CONFLUENT,
        &[],
    ),
];

#[cfg(test)]
mod tests;
