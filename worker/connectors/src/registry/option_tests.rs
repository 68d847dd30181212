//! Checks that the listed options are exactly those that the parsers read.

use crate::FORMATS;
use crate::connector::{ConnectorInfo, TableUse};
use crate::{parse_lookup, parse_sink, parse_source};
use ef_formats::options::lists as option_lists;
use ef_formats::protobuf_schema;
use ef_proto::connector::lookup::LookupOptions;
use ef_proto::connector::{CommonTableOptions, DeferredOptions, OptionError, OptionSpec, TableOptions};
use ef_proto::schema::{DataType, Field, Schema, TimestampUnit};
use std::collections::BTreeSet;

type Pairs<'a> = &'a [(&'a str, &'a str)];

/// A sample table to parse: its connector, how a query uses it, and its options.
type Sample = (&'static str, TableUse, Pairs<'static>);

const BROKER: (&str, &str) = ("properties.bootstrap.servers", "broker:9092");
const BRIDGED: (&str, &str) = ("stream", "readings");
const REDIS: (&str, &str) = ("url", "redis://cache");
const HTTP: (&str, &str) = ("url", "https://host/path");
const JSON: (&str, &str) = ("format", "json");

const SAMPLES: &[Sample] = &[
    ("filesystem", TableUse::Read, &[("path", "in"), JSON]),
    ("filesystem", TableUse::Written, &[("path", "out"), JSON]),
    ("filesystem", TableUse::Written, &[("path", "out"), ("format", "parquet")]),
    (
        "kafka",
        TableUse::Read,
        &[
            BROKER,
            ("topic", "t"),
            ("properties.group.id", "g"),
            ("properties.client.id", "c"),
            JSON,
            ("key.format", "json"),
            ("key.fields", "X"),
        ],
    ),
    (
        "kafka",
        TableUse::Written,
        &[BROKER, ("topic", "t"), ("value.format", "json"), ("key.format", "json"), ("key.fields", "X")],
    ),
    (
        "upsert-kafka",
        TableUse::Read,
        &[BROKER, ("topic", "t"), ("properties.client.id", "c"), JSON, ("key.format", "json")],
    ),
    ("upsert-kafka", TableUse::Written, &[BROKER, ("topic", "t"), ("value.format", "json"), ("key.format", "json")]),
    ("mqtt", TableUse::Read, &[("url", "mqtt://broker"), ("topic", "t"), JSON]),
    ("mqtt", TableUse::Written, &[("url", "mqtt://broker"), ("topic", "t"), JSON]),
    ("bridge", TableUse::Read, &[BRIDGED, ("listen", "127.0.0.1:7080")]),
    ("bridge", TableUse::Written, &[BRIDGED, ("site", "plant-a"), ("address", "127.0.0.1:7080")]),
    ("redis", TableUse::Written, &[REDIS, ("mode", "string"), JSON]),
    ("redis", TableUse::LookedUp, &[REDIS, JSON]),
    ("http", TableUse::Read, &[HTTP, JSON]),
    ("http", TableUse::Read, &[("listen", "127.0.0.1:8088"), JSON]),
    ("http", TableUse::Written, &[HTTP, JSON, ("headers.X-Plant", "a")]),
    ("http", TableUse::LookedUp, &[HTTP, JSON, ("headers.X-Plant", "a")]),
    ("modbus", TableUse::Read, &[("url", "tcp://meter"), ("address.base", "0"), ("fields.X.register", "coil:1")]),
    ("datagen", TableUse::Read, &[]),
    ("datagen", TableUse::Read, &[("fields.X.kind", "sequence"), ("fields.X.start", "1"), ("fields.X.end", "9")]),
    ("nexmark", TableUse::Read, &[("nexmark.table", "bid")]),
    ("opcua", TableUse::Read, &[("url", "opc.tcp://plc"), ("browse", "**"), ("security", "none")]),
    ("print", TableUse::Written, &[]),
    ("model-guard", TableUse::Written, &[("model", "failure")]),
    ("blackhole", TableUse::Written, &[]),
];

/// A table of images has options of its own, and none of those for files of rows.
const IMAGES: Sample =
    ("filesystem", TableUse::Written, &[("path", "out"), ("format", "image"), ("file.name", "{X}.jpg")]);

/// Options that a connector accepts but ignores: Redis and HTTP accept each other's lookup options, and a key option is
/// redundant where the PRIMARY KEY is the key.
const FOREIGN: &[(&str, &[&str])] =
    &[("redis", &["method"]), ("http", &["ttl", "stream.maxlen"]), ("upsert-kafka", &["key.fields"])];

/// Parses a table, and returns the result and the options that the parsers read. `columns` are all its columns, and also its key.
fn parsed(
    connector: &str,
    used: TableUse,
    pairs: Pairs,
    columns: Vec<Field>,
) -> (Result<(), OptionError>, TableOptions) {
    let own = ("connector", connector);
    let map = pairs.iter().chain([&own]).map(|(key, value)| (key.to_string(), value.to_string())).collect();
    let key: Vec<String> = match connector {
        "redis" | "upsert-kafka" => vec!["X".into()],
        _ => vec![],
    };
    let given = DeferredOptions::new("t", &map, &Schema::new(columns), &key);
    let mut options = TableOptions::new("t", map);
    let result = match used {
        TableUse::Read => parse_source(&given, &mut options).map(|_| ()),
        TableUse::Written => parse_sink(&given, &mut options).map(|_| ()),
        TableUse::LookedUp => parse_lookup(&given, &mut options).map(|_| ()),
    };
    (result, options)
}

/// The column lists with which the test parses a connector's sample tables.
fn columns(connector: &str) -> Vec<Vec<Field>> {
    let one = |name: &str, ty| vec![Field::new(name, ty, true)];
    match connector {
        // The options of `datagen` depend on the column's type.
        "datagen" => {
            vec![
                one("X", DataType::Int32),
                one("X", DataType::String),
                one("X", DataType::Timestamp(TimestampUnit::Milli)),
            ]
        }
        "modbus" => vec![one("X", DataType::Boolean)],
        "opcua" => vec![one("value", DataType::Float64)],
        "nexmark" => vec![one("price", DataType::Int64)],
        _ => vec![[one("X", DataType::String), one("value", DataType::String)].concat()],
    }
}

fn list_sampled() -> impl Iterator<Item = &'static ConnectorInfo> {
    crate::all().filter(|info| SAMPLES.iter().any(|(name, ..)| *name == info.name))
}

fn names(options: &[&OptionSpec]) -> BTreeSet<String> {
    options.iter().map(|option| option.name.to_owned()).collect()
}

/// The name under which `key` is listed: `headers.X-Plant` is listed as `headers.NAME`.
fn listed_as(about: &ConnectorInfo, key: &str) -> String {
    let own = about.options.iter().find(|option| option.name == key);
    let prefixed =
        || about.options.iter().find(|option| key.starts_with(option.name.strip_suffix("NAME").unwrap_or("\0")));
    own.or_else(prefixed).map_or(key, |option| option.name).to_owned()
}

#[test]
fn each_connector_lists_the_options_that_its_parser_asks_for() {
    let every_table = names(option_lists::EVERY_TABLE);
    let of_format = |key: &str| {
        let key = key.strip_prefix("key.").or(key.strip_prefix("value.")).unwrap_or(key);
        FORMATS.iter().any(|format| key.strip_prefix(format.name).is_some_and(|rest| rest.starts_with('.')))
    };
    for about in list_sampled() {
        let (mut asked, mut used) = (BTreeSet::new(), Vec::new());
        for (connector, way, pairs) in
            SAMPLES.iter().chain([&IMAGES]).filter(|(connector, ..)| *connector == about.name)
        {
            used.push(*way);
            for mut columns in columns(connector) {
                if pairs.contains(&("format", "image")) {
                    columns[1].ty = DataType::Bytes;
                }
                let is_sequence = pairs.iter().any(|(key, _)| *key == "fields.X.kind");
                if is_sequence && columns[0].ty.is_timestamp() {
                    continue;
                }
                let (result, options) = parsed(connector, *way, pairs, columns);
                result.unwrap_or_else(|error| panic!("{connector} {way:?}: {error}"));
                asked.extend(options.asked().map(|key| listed_as(about, key)));
            }
        }
        let foreign = FOREIGN.iter().find(|(connector, _)| *connector == about.name).map_or(&[][..], |(_, keys)| *keys);
        asked.retain(|key| {
            key != "connector" && !of_format(key) && !every_table.contains(key) && !foreign.contains(&key.as_str())
        });
        assert_eq!(names(about.options), asked, "{}", about.name);
        assert!(about.uses.iter().all(|way| used.contains(way)), "{}: a sample for each use", about.name);
    }
}

#[test]
fn table_without_an_option_that_is_required_is_refused() {
    for about in list_sampled() {
        for option in about.options.iter().filter(|option| option.required) {
            let refused = |(connector, way, pairs): &Sample| {
                let without: Vec<_> = pairs.iter().copied().filter(|(key, _)| *key != option.name).collect();
                without.len() < pairs.len()
                    && parsed(connector, *way, &without, columns(connector).remove(0))
                        .0
                        .is_err_and(|error| error.key == option.name && error.message.contains("is missing"))
            };
            let mut samples = SAMPLES.iter().filter(|(connector, ..)| *connector == about.name);
            assert!(samples.any(refused), "{}: '{}'", about.name, option.name);
        }
    }
}

#[test]
fn default_of_an_option_may_be_written_out() {
    for (connector, way, pairs) in SAMPLES {
        let about = list_sampled().find(|about| about.name == *connector).expect("it is listed");
        for option in about.options.iter().filter(|option| pairs.iter().all(|(key, _)| *key != option.name)) {
            let Some(default) = option.default else { continue };
            let pairs = [&pairs[..], &[(option.name, default)]].concat();
            let (result, _) = parsed(connector, *way, &pairs, columns(connector).remove(0));
            result.unwrap_or_else(|error| panic!("{connector} {way:?}, '{}' = '{default}': {error}", option.name));
        }
    }
}

#[test]
fn each_format_lists_the_options_that_its_parser_asks_for() {
    let file = protox::file::File::from_source("one.proto", "syntax = \"proto3\"; message One { string X = 1; }");
    let file = file.expect("the test's own source").file_descriptor_proto().clone();
    let set = prost::Message::encode_to_vec(&prost_reflect::prost_types::FileDescriptorSet { file: vec![file] });
    let descriptor = protobuf_schema::prune(&set, "One").expect("the message is there");
    for about in FORMATS {
        let more: Pairs = match about.name {
            "protobuf" => &[("protobuf.message-class-name", "One"), ("protobuf.descriptor", &descriptor)],
            "debezium-avro-confluent" => &[("debezium-avro-confluent.url", "http://registry:8081")],
            "avro-confluent" => {
                &[("avro-confluent.url", "http://registry:8081"), ("avro-confluent.subject", "t-value")]
            }
            _ => &[],
        };
        let pairs =
            [&[("topic", "t"), BROKER, ("scan.startup.mode", "latest-offset"), ("format", about.name)], more].concat();
        let mut asked = BTreeSet::new();
        for way in about.uses.iter().filter(|way| **way != TableUse::LookedUp) {
            let (connector, pairs, column) = match about.name {
                "parquet" => ("filesystem", &[("path", "p"), pairs[3]][..], "X"),
                "edgex" | "sparkplug" => ("mqtt", &[("url", "mqtt://broker"), pairs[0], pairs[3]][..], "value"),
                "image" if *way == TableUse::Written => {
                    ("filesystem", &[("path", "p"), pairs[3], ("file.name", "a.jpg")][..], "X")
                }
                "access-log" => ("kafka", &pairs[..], "status"),
                _ => ("kafka", &pairs[..], "X"),
            };
            let ty = if about.name == "image" { DataType::Bytes } else { DataType::String };
            let (result, options) = parsed(connector, *way, pairs, vec![Field::new(column, ty, true)]);
            result.unwrap_or_else(|error| panic!("{} {way:?}: {error}", about.name));
            let own = options.asked().filter_map(|key| key.strip_prefix(about.name)?.strip_prefix('.'));
            // `descriptor` is an internal option, which the planner derives from the protobuf descriptor file, so it is
            // not listed for users.
            asked.extend(own.filter(|key| *key != "descriptor").map(str::to_owned));
        }
        assert_eq!(names(about.options), asked, "{}", about.name);
    }
}

#[test]
fn options_of_every_table_are_those_that_the_parser_asks_for() {
    let mut options = TableOptions::new("t", Default::default());
    CommonTableOptions::parse(&mut options).expect("none is required");
    assert_eq!(names(option_lists::EVERY_TABLE), options.asked().map(str::to_owned).collect());
    let mut options = TableOptions::new("t", Default::default());
    LookupOptions::parse(&mut options, 1, 1).expect("none is required");
    assert_eq!(names(option_lists::EVERY_LOOKUP), options.asked().map(str::to_owned).collect());
}
