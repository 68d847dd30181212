//! Tests of references in options: where they are accepted, how they are resolved, and the error messages.

use ef_proto::connector::lookup::LookupOptions;
use ef_proto::connector::{CommonTableOptions, DeferredOptions, OptionError};
use ef_proto::schema::{DataType, Field, Schema};
use ef_proto::secret::TemplateReference;
use std::collections::BTreeMap;

/// Whether a test's table is used as a source, a sink or a lookup table.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Used {
    Read,
    Written,
    LookedUp,
}

/// A group of test cases for one table: how the table is used, its base options, and the options to test. In the
/// latter, `<` and `>` enclose the text that is replaced by a `${…}` reference.
type Family = (Used, &'static [(&'static str, &'static str)], &'static [(&'static str, &'static str)]);

const FAMILIES: &[Family] = &[
    (
        Used::Read,
        &[("connector", "filesystem"), ("path", "in"), ("format", "json")],
        &[
            ("path", "<in>"),
            ("path", "/data/<hall-2>/*.ndjson"),
            ("source.monitor-interval", "<5 s>"),
            ("source.monitor-interval", "<5> s"),
            ("compression", "<zstd>"),
            ("source.split-size", "<1 mb>"),
            ("source.on-truncated-archive", "<keep-rows>"),
            ("json.charset", "<utf-16>"),
            ("json.date-order", "<day-first>"),
            ("json.epoch-unit", "<us>"),
            ("json.ignore-parse-errors", "<true>"),
            ("json.timestamp-format.standard", "<ISO-8601>"),
        ],
    ),
    (
        Used::Read,
        &[("connector", "filesystem"), ("path", "in"), ("format", "csv")],
        &[
            ("csv.header", "<true>"),
            ("csv.field-delimiter", "<;>"),
            ("csv.skip-lines", "<2>"),
            ("csv.null-literal", "<n/a>"),
        ],
    ),
    (
        Used::Read,
        &[
            ("connector", "kafka"),
            ("topic", "t"),
            ("properties.bootstrap.servers", "b:9092"),
            ("value.format", "json"),
            ("scan.startup.mode", "earliest-offset"),
        ],
        &[
            ("topic", "<t>"),
            ("topic", "<hall-2>.readings;<hall-2>.alarms"),
            ("properties.bootstrap.servers", "<b:9092,c:9092>"),
            ("properties.bootstrap.servers", "<b>:9092"),
            ("properties.group.id", "<g>"),
            ("properties.client.id", "<c>"),
            ("properties.request.timeout.ms", "<20 s>"),
            ("properties.isolation.level", "<read_uncommitted>"),
            ("properties.socket.keepalive.enable", "<true>"),
            ("scan.startup.mode", "<latest-offset>"),
            ("scan.topic-partition-discovery.interval", "<1 min>"),
            ("value.json.ignore-parse-errors", "<true>"),
        ],
    ),
    (
        Used::Read,
        &[("connector", "mqtt"), ("url", "mqtts://b:8883"), ("topic", "t"), ("format", "json")],
        &[
            ("url", "<mqtts://c:8884;mqtt://d>"),
            ("url", "mqtt://<10.1.0.5:1883>"),
            ("topic", "<hall-2>/+/reading"),
            ("qos", "<2>"),
            ("protocol.version", "<3.1.1>"),
            ("client.id", "<c>"),
            ("username", "<u>"),
            ("tls.ca.pem", "<PEM>"),
            ("session.expiry", "<1 d>"),
            ("keep-alive", "<10 s>"),
            ("max.inflight", "<100>"),
            ("shared.group", "<g>"),
            ("ack", "<checkpoint>"),
            ("ingest.log.max-size", "<100 mb>"),
            ("ingest.log.on-gap", "<continue>"),
        ],
    ),
    (
        Used::Read,
        &[("connector", "bridge"), ("stream", "s"), ("listen", "127.0.0.1:7080")],
        &[("listen", "127.0.0.1:<7081>")],
    ),
    (Used::Read, &[("connector", "datagen")], &[("rows-per-second", "<5>"), ("number-of-rows", "<7>")]),
    (
        Used::Written,
        &[("connector", "filesystem"), ("path", "out"), ("format", "csv")],
        &[("path", "<out>"), ("compression", "<gzip>"), ("sink.rolling-policy.file-size", "<1 mb>")],
    ),
    (Used::Written, &[("connector", "print")], &[("print-identifier", "<hall-2>: ")]),
    (
        Used::Written,
        &[("connector", "kafka"), ("topic", "t"), ("properties.bootstrap.servers", "b:9092"), ("value.format", "json")],
        &[
            ("topic", "<t>"),
            ("sink.delivery-guarantee", "<at-least-once>"),
            ("sink.partitioner", "<fixed>"),
            ("sink.transactional-id-prefix", "<hall-2>"),
            ("sink.spool.max-size", "<8 mb>"),
            ("properties.compression.type", "<zstd>"),
            ("properties.linger.ms", "<50>"),
        ],
    ),
    (
        Used::Written,
        &[("connector", "mqtt"), ("url", "mqtt://b"), ("topic", "t"), ("format", "json")],
        &[
            ("url", "mqtt://<c>"),
            ("topic", "<hall-2>/{a}"),
            ("sink.retain", "<true>"),
            ("sink.message-expiry", "<1 min>"),
            ("sink.user-properties", "<plant:a,line:7>"),
        ],
    ),
    (
        Used::Written,
        &[("connector", "redis"), ("url", "redis://r:6379/0"), ("mode", "hash")],
        &[
            ("url", "<redis://s:6379/1>"),
            ("url", "redis://<s>:6379"),
            ("key.prefix", "<p>:"),
            ("ttl", "<7 d>"),
            ("connect.timeout", "<3 s>"),
        ],
    ),
    (
        Used::Written,
        &[("connector", "http"), ("url", "https://h/x"), ("format", "json")],
        &[
            ("url", "<https://g/y>"),
            ("url", "https://<g>/y"),
            ("method", "<PUT>"),
            ("headers.X-Plant", "<a>"),
            ("sink.batch.max-rows", "<1>"),
            ("request.timeout", "<3 s>"),
        ],
    ),
    (
        Used::LookedUp,
        &[("connector", "http"), ("url", "https://h/{a}"), ("format", "json")],
        &[
            ("url", "https://<g>/{a}"),
            ("lookup.cache", "<PARTIAL>"),
            ("lookup.max-retries", "<0>"),
            ("lookup.async.timeout", "<3 s>"),
            ("request.timeout", "<3 s>"),
        ],
    ),
    (
        Used::LookedUp,
        &[("connector", "redis"), ("url", "redis://r:6379")],
        &[("url", "redis://<s>"), ("key.prefix", "<p>:"), ("command.timeout", "<3 s>")],
    ),
];

fn given(options: &BTreeMap<&str, String>) -> DeferredOptions {
    let physical = Schema::new(vec![Field::new("a", DataType::String, false), Field::new("n", DataType::Int64, true)]);
    let keys = if options["connector"] == "redis" { vec!["a".to_owned()] } else { vec![] };
    let options = options.iter().map(|(key, text)| (key.to_string(), text.clone())).collect();
    DeferredOptions { keep: vec![0, 1], ..DeferredOptions::new("t", &options, &physical, &keys) }
}

/// Parses a table's options twice: as the planner does, and then as a worker does that substitutes `value` for the
/// `${…}` reference.
fn filled(used: Used, given: &mut DeferredOptions, value: &str) -> Result<String, OptionError> {
    let values = |_: TemplateReference<'_>| Ok(value.to_owned());
    let (text, mut left) = match used {
        Used::Read => {
            let ((connector, _), left) = given.sample(crate::parse_source)?;
            (format!("{:?}", given.source(&connector, &values, crate::parse_source)?), left)
        }
        Used::Written => {
            let ((connector, _), left) = given.sample(crate::parse_sink)?;
            (format!("{:?}", given.sink(&connector, &values, crate::parse_sink)?), left)
        }
        Used::LookedUp => {
            let ((connector, options), left) = given.sample(|given, options| {
                Ok((crate::parse_lookup(given, options)?.0, LookupOptions::parse(options, 100, 1_000)?))
            })?;
            (format!("{:?}", given.lookup((&connector, &options), &values, crate::parse_lookup)?), left)
        }
    };
    CommonTableOptions::parse(&mut left)?;
    left.finish()?;
    Ok(text)
}

#[test]
fn option_with_a_reference_parses_like_its_plain_value() {
    let mut wrong = Vec::new();
    for (used, base, options) in FAMILIES {
        for (key, text) in *options {
            let value = text.split_once('<').and_then(|(_, rest)| rest.split_once('>')).expect("it has a value").0;
            let with = |text: String| {
                let mut options: BTreeMap<&str, String> =
                    base.iter().map(|(key, text)| (*key, text.to_string())).collect();
                options.insert(key, text);
                given(&options)
            };
            let mut plain = with(text.replace(['<', '>'], ""));
            let expected = filled(*used, &mut plain, "").unwrap_or_else(|error| panic!("{key} = {text}: {error}"));
            assert!(!plain.is_needed(), "{key}");
            for kind in ["site", "secret"] {
                let mut given = with(text.replace(&format!("<{value}>"), &format!("${{{kind}:x}}")));
                match filled(*used, &mut given, value) {
                    Err(error) => wrong.push(format!("{key} = {text}, {kind}: {error}")),
                    // The secret is not substituted before parsing, because the connector resolves it itself.
                    Ok(found) if kind == "secret" && !given.is_needed() => {
                        assert!(found.contains("${secret:x}"), "{found}")
                    }
                    Ok(found) if found != expected => {
                        wrong.push(format!("{key} = {text}, {kind}: {found}, not {expected}"))
                    }
                    Ok(_) => {}
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn values_that_change_the_plan_are_refused() {
    let base = [("connector", "mqtt"), ("url", "mqtt://b"), ("topic", "t"), ("format", "json")];
    for key in ["connector", "format", "tier", "site.selector", "late.table", "scan.parallelism", "offline.max-size"] {
        let mut options: BTreeMap<&str, String> = base.iter().map(|(key, text)| (*key, text.to_string())).collect();
        options.insert(key, "${site:x}".into());
        let error = filled(Used::Read, &mut given(&options), "1").expect_err(key);
        let expected = format!("table `t`: option '{key}': found '${{site:x}}', but a placeholder is not allowed here");
        assert!(error.key == key && error.message.starts_with(&expected), "{error}");
    }
    // An option that names a column determines the plan, so its value must not come from a site label, which may differ
    // between sites.
    let mut options: BTreeMap<&str, String> = base.iter().map(|(key, text)| (*key, text.to_string())).collect();
    options.insert("mqtt.dedup.key", "${site:x}".into());
    let error = filled(Used::Read, &mut given(&options), "a").expect_err("a column that the job reads");
    assert!(
        error.message.contains("mqtt.dedup.key='${site:x}'") && error.message.contains("the same everywhere"),
        "{error}"
    );
}

#[test]
fn option_invalid_with_any_value_is_reported_as_written() {
    let with = |key: &'static str, text: &str| {
        let base = [("connector", "mqtt"), ("url", "mqtt://b"), ("topic", "t"), ("format", "json")];
        let mut options: BTreeMap<&str, String> = base.iter().map(|(key, text)| (*key, text.to_string())).collect();
        options.insert(key, text.into());
        let mut given = given(&options);
        given.sample(crate::parse_source).expect_err(text).message
    };
    let error = with("qos", "${site:x} or 2");
    assert!(error.contains("found '${site:x} or 2', expected '0', '1' or '2'"), "{error}");
    let error = with("password", "${site:x}");
    assert!(error.contains("found a secret in plain text, expected '${secret:name}'"), "{error}");
    let error = with("topic", "${site:x y}/#");
    assert!(error.contains("option 'topic': 'x y' cannot be named here"), "{error}");
}
