//! The descriptions of the formats, for `efctl get connectors` and the manual.

use crate::connector::TableUse::{LookedUp, Read, Written};
use crate::connector::{ConnectorInfo, TableUse};
use crate::filesystem::{images, parquet};
use ef_formats::options::lists as option_lists;
use ef_proto::connector::OptionSpec;

const fn describe_format(
    name: &'static str,
    uses: &'static [TableUse],
    help: &'static str,
    options: &'static [&'static OptionSpec],
) -> ConnectorInfo {
    ConnectorInfo { options, ..ConnectorInfo::new(name, uses, help) }
}

/// The formats, which are the values of `'format'`. Their option names are listed without the format's prefix.
pub const FORMATS: &[ConnectorInfo] = &[
    describe_format("json", &[Read, Written, LookedUp], "One JSON object per row.", option_lists::JSON),
    describe_format("csv", &[Read, Written], "Fields with a delimiter between them.", option_lists::CSV),
    describe_format("raw", &[Read, Written], "The only column is the whole line or message.", option_lists::RAW),
    describe_format(
        "changelog-json",
        &[Written],
        "JSON with each change of a row and its row kind.",
        option_lists::CHANGELOG_JSON,
    ),
    describe_format(
        "debezium-json",
        &[Read, Written],
        "Changes of a table in a database, as Debezium writes them.",
        option_lists::DEBEZIUM_JSON,
    ),
    describe_format(
        "canal-json",
        &[Read, Written],
        "Changes of a table in MySQL, as Canal writes them.",
        option_lists::CANAL_JSON,
    ),
    describe_format("protobuf", &[Read, Written], "Messages of Protocol Buffers.", option_lists::PROTOBUF),
    describe_format(
        "avro",
        &[Read, Written],
        "Apache Avro binary records, whose schema is derived from the columns.",
        option_lists::AVRO,
    ),
    describe_format(
        "avro-confluent",
        &[Read, Written],
        "Apache Avro binary records, whose schemas are in a Confluent schema registry.",
        option_lists::AVRO_CONFLUENT,
    ),
    describe_format(
        "debezium-avro-confluent",
        &[Read, Written],
        "Debezium's change events in Avro, with a Confluent schema registry.",
        option_lists::AVRO_CONFLUENT,
    ),
    parquet::INFO,
    describe_format("influx", &[Read], "InfluxDB's line protocol, as Telegraf writes it.", option_lists::INFLUX),
    describe_format("cbor", &[Read], "CBOR messages, whose maps are rows.", option_lists::CBOR),
    describe_format("edgex", &[Read], "Events of EdgeX Foundry, one row per reading.", option_lists::EDGEX),
    describe_format(
        "sparkplug",
        &[Read],
        "Sparkplug B messages over MQTT, one row per metric.",
        option_lists::SPARKPLUG,
    ),
    describe_format("access-log", &[Read], "The access log of nginx or Apache.", option_lists::ACCESS_LOG),
    images::INFO,
];
