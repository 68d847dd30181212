//! The manual's tables of options are generated from the declarations of the connectors and formats.

use ef_proto::connector::OptionSpec;
use ef_tests::generated::check_generated_part;
use ef_worker::connector::{self, FORMATS};
use ef_worker::format::options::{FORMAT, lists};

/// The pages below `docs/`, each with the connectors and formats whose options it lists.
const PAGES: &[(&str, &[&str])] = &[
    ("guides/cameras.md", &["camera"]),
    ("reference/bridges.md", &["bridge"]),
    ("reference/connectors.md", &["datagen", "model-guard", "nexmark", "print"]),
    ("reference/csv.md", &["csv"]),
    ("reference/device-formats.md", &["access-log", "cbor", "edgex", "influx", "sparkplug"]),
    ("reference/elasticsearch.md", &["elasticsearch"]),
    ("reference/files.md", &["filesystem", "image"]),
    ("reference/formats.md", &["avro", "avro-confluent", "canal-json", "debezium-json", "protobuf", "raw"]),
    ("reference/http.md", &["http"]),
    ("reference/influxdb.md", &["influxdb"]),
    ("reference/json.md", &["changelog-json", "json"]),
    ("reference/kafka.md", &["kafka"]),
    ("reference/modbus.md", &["modbus"]),
    ("reference/mqtt.md", &["mqtt"]),
    ("reference/opcua.md", &["opcua"]),
    ("reference/parquet.md", &["parquet"]),
    ("reference/postgres.md", &["postgres"]),
    ("reference/redis.md", &["redis"]),
];

/// The first of each pair is documented by the table of the second.
const SHARED_TABLES: &[(&str, &str)] =
    &[("debezium-avro-confluent", "avro-confluent"), ("jdbc", "postgres"), ("upsert-kafka", "kafka")];

/// Shorter words for descriptions of values that would repeat in many rows.
const SHORT_VALUES: &[(&str, &str)] = &[
    (OptionSpec::DURATION, "a duration"),
    (OptionSpec::SIZE, "a size"),
    (OptionSpec::SECRET, "a [secret](../reference/connectors.md#secrets)"),
    (FORMAT.accepts, "a [format](../reference/formats.md)"),
];

fn find_options(name: &str) -> &'static [&'static OptionSpec] {
    connector::all().chain(FORMATS).find(|info| info.name == name).expect("a connector or format").options
}

fn format_table(prefix: &str, options: &[&OptionSpec]) -> String {
    let mut table = String::from("| option | default | values | meaning |\n|---|---|---|---|\n");
    for option in options {
        let default = match option.default {
            Some("") => "`''`".to_string(),
            Some(default) => format!("`{default}`"),
            None if option.required => "required".to_string(),
            None => String::new(),
        };
        let values = match SHORT_VALUES.iter().find(|(long, _)| *long == option.accepts) {
            Some((_, short)) => short.to_string(),
            None => format_cell(option.accepts),
        };
        table += &format!("| `{prefix}{}` | {default} | {values} | {} |\n", option.name, format_cell(option.help));
    }
    table
}

/// Turns SQL literals into code spans, and escapes Markdown's syntax outside code spans.
fn format_cell(text: &str) -> String {
    let mut cell = String::new();
    let mut open_quote = None;
    for character in text.chars() {
        match (open_quote, character) {
            (None, '\'') if cell.is_empty() || cell.ends_with([' ', '(']) => {
                cell += "`'";
                open_quote = Some(character);
            }
            (Some('\''), '\'') => {
                cell += "'`";
                open_quote = None;
            }
            (None | Some('`'), '`') => {
                cell.push(character);
                open_quote = open_quote.xor(Some(character));
            }
            (None, '*' | '<' | '$') | (_, '|') => cell.extend(['\\', character]),
            _ => cell.push(character),
        }
    }
    cell
}

#[test]
fn option_tables_are_current() {
    check_generated_part("reference/connectors.md", "options of every table", &format_table("", lists::EVERY_TABLE));
    check_generated_part("reference/lookup.md", "options of every lookup", &format_table("", lists::EVERY_LOOKUP));

    for &(page, names) in PAGES {
        for &name in names {
            let is_format = FORMATS.iter().any(|info| info.name == name);
            let prefix = if is_format { format!("{name}.") } else { String::new() };
            check_generated_part(page, &format!("options of {name}"), &format_table(&prefix, find_options(name)));
        }
    }
}

#[test]
fn every_option_is_in_a_table() {
    for info in connector::all().chain(FORMATS).filter(|info| !info.options.is_empty()) {
        let owner = SHARED_TABLES.iter().find(|(name, _)| *name == info.name).map_or(info.name, |(_, owner)| *owner);
        assert!(PAGES.iter().any(|(_, names)| names.contains(&owner)), "add `{owner}` to PAGES");

        let rows = find_options(owner);
        for option in info.options {
            let is_listed = rows.iter().any(|row| row.name == option.name && row.default == option.default);
            assert!(is_listed, "the table of `{owner}` does not cover '{}' of `{}`", option.name, info.name);
        }
    }
}

#[test]
fn overviews_link_to_every_connector_and_format() {
    let connectors = connector::all().map(|info| ("connectors.md", info.name));
    let formats = FORMATS.iter().map(|info| ("formats.md", info.name));
    for (page, name) in connectors.chain(formats) {
        let text = std::fs::read_to_string(ef_tests::repository().join("docs/reference").join(page)).expect("readable");
        let overview = text.split("\n\n").find(|block| block.starts_with('|')).expect("the page has a table");
        let is_linked = overview.lines().any(|row| row.contains(&format!("`{name}`")) && row.contains("]("));
        assert!(is_linked, "the first table of {page} has no link for `{name}`");
    }
}
