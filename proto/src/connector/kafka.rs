//! Options shared by the Kafka source and sink: the brokers and the `properties.*` of a table.
//!
//! Properties are checked against an allowlist, which accepts the names of both the Java client and librdkafka, and are
//! stored under librdkafka's name. No allowed property names a file, loads code or overrides what the engine controls
//! (offsets, transactions, partition assignment). Passwords and keys are references to secrets.

use super::options::{OptionError, Options, distance};
use super::{Opt, format, kafka_sink as sink, kafka_source as source, parse_duration_ms};
use crate::secret::Template;
use serde::{Deserialize, Serialize};

const PREFIX: &str = "properties.";

pub(super) const TOPIC: Opt = Opt::new(
    "topic",
    "one topic, or several like 'orders;returns'",
    "The topic; a table that is read may have several.",
)
.required();
const BOOTSTRAP: Opt = Opt::new(
    "properties.bootstrap.servers",
    "brokers like 'host:9092,other:9092'",
    "Addresses of brokers, with commas between them.",
)
.required();
const CLIENT: Opt = Opt::new(
    "properties.NAME",
    Opt::TEXT,
    "A property of the client, such as linger.ms, under its name in the Java client.",
);
pub(super) const FORMAT: Opt =
    Opt { help: "Format of the record's value; value.format is the same.", ..format::FORMAT };
pub(super) const VALUE_FORMAT: Opt = Opt {
    name: "value.format",
    required: false,
    help: "The same as format; options of the format then begin with value.",
    ..FORMAT
};
pub(super) const KEY_FORMAT: Opt = Opt {
    name: "key.format",
    help: "Format of the record's key; options of the format then begin with key.",
    ..VALUE_FORMAT
};
const UPSERT_KEY_FORMAT: Opt = KEY_FORMAT.required();
pub(super) const KEY_FIELDS: Opt = Opt::new(
    "key.fields",
    "names of columns like 'device;line'",
    "Columns of the key, in the order of the key's format.",
);
pub(super) const KEY_PREFIX: Opt =
    Opt::new("key.fields-prefix", Opt::TEXT, "Prefix that the key's columns have in the table, but not in the key.");
pub(super) const VALUE_FIELDS: Opt =
    Opt::new("value.fields-include", "'ALL' or 'EXCEPT_KEY'", "Whether the value has the key's columns, too.")
        .or("ALL");

/// All options of `kafka`.
pub const OPTIONS: &[&Opt] = &[
    &TOPIC,
    &source::PATTERN,
    &BOOTSTRAP,
    &FORMAT,
    &VALUE_FORMAT,
    &KEY_FORMAT,
    &KEY_FIELDS,
    &KEY_PREFIX,
    &VALUE_FIELDS,
    &source::STARTUP.mode,
    &source::STARTUP.timestamp,
    &source::STARTUP.offsets,
    &source::BOUNDED.mode,
    &source::BOUNDED.timestamp,
    &source::BOUNDED.offsets,
    &source::DISCOVERY,
    &source::GROUP,
    &source::RESET,
    &CLIENT,
    &sink::GUARANTEE,
    &sink::PARTITIONER,
    &sink::ID_PREFIX,
    &sink::SPOOL_SIZE,
    &sink::MARKER_LOST,
    &sink::ALLOW_REWIND,
];
/// All options of `upsert-kafka`, whose key is the PRIMARY KEY, and which is always read from the beginning.
pub const UPSERT_OPTIONS: &[&Opt] = &[
    &TOPIC,
    &source::PATTERN,
    &BOOTSTRAP,
    &FORMAT,
    &VALUE_FORMAT,
    &UPSERT_KEY_FORMAT,
    &KEY_PREFIX,
    &VALUE_FIELDS,
    &source::BOUNDED.mode,
    &source::BOUNDED.timestamp,
    &source::BOUNDED.offsets,
    &source::DISCOVERY,
    &source::GROUP,
    &source::RESET,
    &CLIENT,
    &sink::GUARANTEE,
    &sink::PARTITIONER,
    &sink::ID_PREFIX,
    &sink::SPOOL_SIZE,
    &sink::MARKER_LOST,
    &sink::ALLOW_REWIND,
];

/// Brokers and client properties for connecting to a Kafka cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct KafkaClient {
    /// `host:port`, separated by commas.
    pub bootstrap: String,
    /// Properties under librdkafka's names, sorted by name, without duplicates.
    pub properties: Vec<(String, Template)>,
}

/// The kind of Kafka client that a property applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum For {
    Both,
    Consumer,
    Producer,
}

/// The accepted values of a property.
#[derive(Clone, Copy)]
enum Value {
    Text,
    Number,
    Boolean,
    /// One of these words, in any letter case; stored as it is written here.
    OneOf(&'static [&'static str]),
    /// A reference to a secret, never its value.
    Secret,
}

struct Property {
    /// The name in the table's options.
    name: &'static str,
    /// librdkafka's name.
    to: &'static str,
    of: For,
    value: Value,
}

const fn property(name: &'static str, to: &'static str, of: For, value: Value) -> Property {
    Property { name, to, of, value }
}

const fn same(name: &'static str, of: For, value: Value) -> Property {
    Property { name, to: name, of, value }
}

/// The allowed properties, grouped by topic.
const PROPERTIES: &[Property] = &[
    same("client.id", For::Both, Value::Text),
    same("client.rack", For::Consumer, Value::Text),
    same(
        "client.dns.lookup",
        For::Both,
        Value::OneOf(&["use_all_dns_ips", "resolve_canonical_bootstrap_servers_only"]),
    ),
    same("broker.address.family", For::Both, Value::OneOf(&["any", "v4", "v6"])),
    same("security.protocol", For::Both, Value::OneOf(&["plaintext", "ssl", "sasl_plaintext", "sasl_ssl"])),
    same("sasl.mechanism", For::Both, Value::OneOf(&["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])),
    property(
        "sasl.mechanisms",
        "sasl.mechanism",
        For::Both,
        Value::OneOf(&["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]),
    ),
    same("sasl.username", For::Both, Value::Text),
    same("sasl.password", For::Both, Value::Secret),
    same("sasl.jaas.config", For::Both, Value::Secret),
    same("ssl.ca.pem", For::Both, Value::Text),
    property("ssl.truststore.certificates", "ssl.ca.pem", For::Both, Value::Text),
    same("ssl.certificate.pem", For::Both, Value::Text),
    property("ssl.keystore.certificate.chain", "ssl.certificate.pem", For::Both, Value::Text),
    same("ssl.key.pem", For::Both, Value::Secret),
    property("ssl.keystore.key", "ssl.key.pem", For::Both, Value::Secret),
    same("ssl.key.password", For::Both, Value::Secret),
    same("ssl.endpoint.identification.algorithm", For::Both, Value::OneOf(&["https", "none"])),
    same("ssl.cipher.suites", For::Both, Value::Text),
    same("enable.ssl.certificate.verification", For::Both, Value::Boolean),
    // Connection timeouts and buffer sizes.
    same("socket.timeout.ms", For::Both, Value::Number),
    property("request.timeout.ms", "socket.timeout.ms", For::Both, Value::Number),
    same(API_TIMEOUT, For::Both, Value::Number),
    same("socket.connection.setup.timeout.ms", For::Both, Value::Number),
    same("socket.keepalive.enable", For::Both, Value::Boolean),
    same("socket.send.buffer.bytes", For::Both, Value::Number),
    property("send.buffer.bytes", "socket.send.buffer.bytes", For::Both, Value::Number),
    same("socket.receive.buffer.bytes", For::Both, Value::Number),
    property("receive.buffer.bytes", "socket.receive.buffer.bytes", For::Both, Value::Number),
    same("connections.max.idle.ms", For::Both, Value::Number),
    same("reconnect.backoff.ms", For::Both, Value::Number),
    same("reconnect.backoff.max.ms", For::Both, Value::Number),
    same("retry.backoff.ms", For::Both, Value::Number),
    same("retry.backoff.max.ms", For::Both, Value::Number),
    same(METADATA_AGE, For::Both, Value::Number),
    same(METADATA_REFRESH, For::Both, Value::Number),
    // Consumer properties.
    same("isolation.level", For::Consumer, Value::OneOf(&["read_committed", "read_uncommitted"])),
    same("check.crcs", For::Consumer, Value::Boolean),
    same("fetch.min.bytes", For::Consumer, Value::Number),
    same("fetch.max.bytes", For::Consumer, Value::Number),
    same("fetch.wait.max.ms", For::Consumer, Value::Number),
    property("fetch.max.wait.ms", "fetch.wait.max.ms", For::Consumer, Value::Number),
    same("fetch.error.backoff.ms", For::Consumer, Value::Number),
    same("fetch.queue.backoff.ms", For::Consumer, Value::Number),
    same("max.partition.fetch.bytes", For::Consumer, Value::Number),
    property("fetch.message.max.bytes", "max.partition.fetch.bytes", For::Consumer, Value::Number),
    same("queued.min.messages", For::Consumer, Value::Number),
    same("queued.max.messages.kbytes", For::Consumer, Value::Number),
    // Producer properties.
    same("acks", For::Producer, Value::OneOf(&["all", "-1", "0", "1"])),
    same("compression.type", For::Producer, Value::OneOf(&["none", "gzip", "snappy", "lz4", "zstd"])),
    same("compression.level", For::Producer, Value::Number),
    same("linger.ms", For::Producer, Value::Number),
    same("batch.size", For::Producer, Value::Number),
    same("batch.num.messages", For::Producer, Value::Number),
    same("message.max.bytes", For::Producer, Value::Number),
    property("max.request.size", "message.max.bytes", For::Producer, Value::Number),
    same("delivery.timeout.ms", For::Producer, Value::Number),
    same("transaction.timeout.ms", For::Producer, Value::Number),
    same("retries", For::Producer, Value::Number),
    same("max.in.flight.requests.per.connection", For::Producer, Value::Number),
    same("queue.buffering.max.kbytes", For::Producer, Value::Number),
    same("queue.buffering.max.messages", For::Producer, Value::Number),
];

/// The interval at which the Java client refreshes partition leaders. In librdkafka this property only expires them;
/// refreshing has its own property, which allows at most an hour.
const METADATA_AGE: &str = "metadata.max.age.ms";
const METADATA_REFRESH: &str = "topic.metadata.refresh.interval.ms";
const METADATA_REFRESH_MAX_MS: u64 = 3_600_000;

/// The Java client's timeout for calls that wait for a broker. librdkafka takes it as an argument of each call.
pub const API_TIMEOUT: &str = "default.api.timeout.ms";

/// Source-only properties. A sink table may have them too, but they are ignored.
const OF_SOURCES: [Opt; 2] = [source::GROUP, source::RESET];

/// Rejected properties that users commonly try, each with what to do instead.
const REFUSED: &[(&str, &str)] = &[
    ("enable.auto.commit", "offsets are kept in checkpoints and committed to the group when one completes"),
    ("auto.commit.interval.ms", "offsets are kept in checkpoints and committed to the group when one completes"),
    ("enable.auto.offset.store", "offsets are kept in checkpoints and committed to the group when one completes"),
    ("partition.assignment.strategy", "the engine assigns partitions to its subtasks"),
    ("group.instance.id", "the engine assigns partitions to its subtasks"),
    ("group.protocol", "the engine assigns partitions to its subtasks"),
    ("partition.discovery.interval.ms", "use 'scan.topic-partition-discovery.interval'"),
    ("enable.partition.eof", "the engine sets it"),
    ("enable.idempotence", "it follows from 'sink.delivery-guarantee'"),
    ("transactional.id", "use 'sink.transactional-id-prefix'"),
    ("key.serializer", "use 'key.format'"),
    ("value.serializer", "use 'value.format'"),
    ("key.deserializer", "use 'key.format'"),
    ("value.deserializer", "use 'value.format'"),
    ("interceptor.classes", "no code of yours runs in the client"),
    ("plugin.library.paths", "no code of yours runs in the client"),
    ("ssl.ca.location", "a table names no files; give the certificates as 'properties.ssl.ca.pem'"),
    ("ssl.truststore.location", "a table names no files; give the certificates as 'properties.ssl.ca.pem'"),
    ("ssl.truststore.password", "give the certificates as 'properties.ssl.ca.pem'"),
    ("ssl.truststore.type", "give the certificates as 'properties.ssl.ca.pem'"),
    ("ssl.certificate.location", "a table names no files; give the certificate as 'properties.ssl.certificate.pem'"),
    ("ssl.key.location", "a table names no files; give the key as 'properties.ssl.key.pem' by a secret"),
    (
        "ssl.keystore.location",
        "a table names no files; use 'properties.ssl.certificate.pem' and 'properties.ssl.key.pem'",
    ),
    ("ssl.keystore.password", "use 'properties.ssl.key.pem' and 'properties.ssl.key.password'"),
    ("ssl.keystore.type", "use 'properties.ssl.certificate.pem' and 'properties.ssl.key.pem'"),
];

impl KafkaClient {
    /// Consumes `properties.bootstrap.servers` and every other `properties.*`. A source consumes its own properties
    /// (`properties.group.id`, `properties.auto.offset.reset`) beforehand; other callers ignore them.
    pub fn parse(options: &mut Options) -> Result<KafkaClient, OptionError> {
        let bootstrap = BOOTSTRAP.get(options, brokers)?;
        let mut properties: Vec<(String, Template)> = Vec::new();
        for (name, text) in options.with_prefix(PREFIX) {
            if OF_SOURCES.iter().any(|option| option.name.strip_prefix(PREFIX) == Some(&name)) {
                continue;
            }
            for (to, value) in translate(options, &name, &text)? {
                if properties.iter().any(|(known, _)| *known == to) {
                    let what = format!("option '{PREFIX}{name}' duplicates another name of '{to}', expected one");
                    return Err(options.error(&format!("{PREFIX}{name}"), what));
                }
                properties.push((to, value));
            }
        }
        if !properties.iter().any(|(name, _)| name == METADATA_REFRESH)
            && let Some((name, age)) = properties.iter_mut().find(|(name, _)| name == METADATA_AGE)
        {
            let refresh = age.as_str().parse().unwrap_or(METADATA_REFRESH_MAX_MS).clamp(1, METADATA_REFRESH_MAX_MS);
            *name = METADATA_REFRESH.to_owned();
            *age = Template::parse(&refresh.to_string()).expect("it names no secret");
        }
        properties.sort_by(|(a, _), (b, _)| a.cmp(b));
        let client = KafkaClient { bootstrap, properties };
        client.check(options)?;
        Ok(client)
    }

    pub fn get(&self, name: &str) -> Option<&Template> {
        self.properties.iter().find(|(known, _)| known == name).map(|(_, value)| value)
    }

    /// The librdkafka properties for a consumer or a producer.
    pub fn properties_for(&self, client: For) -> impl Iterator<Item = (&str, &Template)> {
        self.properties.iter().filter_map(move |(name, value)| {
            let of = PROPERTIES.iter().find(|property| property.to == name).map_or(For::Both, |property| property.of);
            (name != API_TIMEOUT && (of == For::Both || of == client)).then_some((name.as_str(), value))
        })
    }

    /// How long a call may wait for a broker before that is an error.
    pub fn api_timeout_ms(&self) -> Option<u64> {
        let named = |name| self.get(name).and_then(|value: &Template| value.as_str().parse().ok());
        named(API_TIMEOUT).or_else(|| named("socket.timeout.ms"))
    }

    /// Checks that the security protocol and the SASL and SSL properties are consistent.
    fn check(&self, options: &Options) -> Result<(), OptionError> {
        let protocol = self.get("security.protocol").map_or("plaintext", Template::as_str);
        let sasl = protocol.starts_with("sasl_");
        let missing = |name: &str, why: &str| {
            let key = format!("{PREFIX}{name}");
            Err(options.error(&key, format!("option '{key}' is missing, expected it because {why}")))
        };
        if sasl && self.get("sasl.mechanism").is_none() {
            return missing("sasl.mechanism", &format!("'{PREFIX}security.protocol' is '{protocol}'"));
        }
        let jaas = self.get("sasl.jaas.config").is_some();
        if sasl && !jaas {
            for name in ["sasl.username", "sasl.password"] {
                if self.get(name).is_none() {
                    return missing(name, &format!("'{PREFIX}security.protocol' is '{protocol}'"));
                }
            }
        }
        let stray = self.properties.iter().find(|(name, _)| {
            let of_sasl = name.starts_with("sasl.") && !sasl;
            let of_ssl = (name.starts_with("ssl.") || name == "enable.ssl.certificate.verification")
                && !protocol.ends_with("ssl");
            of_sasl || of_ssl
        });
        if let Some((name, _)) = stray {
            // Credentials or certificates that the protocol does not use: `security.protocol` is probably wrong.
            let wanted =
                if name.starts_with("sasl.") { "'SASL_SSL' or 'SASL_PLAINTEXT'" } else { "'SSL' or 'SASL_SSL'" };
            let key = format!("{PREFIX}security.protocol");
            let what = format!("option '{PREFIX}{name}' is given, expected '{key}' to be {wanted}");
            return Err(options.error(&format!("{PREFIX}{name}"), what));
        }
        Ok(())
    }
}

/// Parses a list of `host:port` and normalizes its separators.
fn brokers(text: &str) -> Option<String> {
    let tidy: Option<Vec<&str>> = text
        .split(',')
        .map(|broker| {
            let broker = broker.trim();
            let (host, port) = broker.rsplit_once(':')?;
            let bracketed = host.starts_with('[') && host.ends_with(']');
            let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
            let host_ok = !host.is_empty() && (bracketed || host.chars().all(plain));
            (host_ok && port.parse::<u16>().is_ok_and(|port| port > 0)).then_some(broker)
        })
        .collect();
    tidy.map(|brokers| brokers.join(","))
}

/// Translates a property to librdkafka's name. A JAAS login becomes two properties.
fn translate(options: &Options, name: &str, text: &str) -> Result<Vec<(String, Template)>, OptionError> {
    let key = format!("{PREFIX}{name}");
    let Some(property) = PROPERTIES.iter().find(|property| property.name == name) else {
        return Err(unknown(options, name, &key));
    };
    let template = Template::parse(text).map_err(|error| options.error(&key, format!("option '{key}': {error}")))?;
    let one = |text: &str| Ok(vec![(property.to.to_owned(), Template::parse(text).expect("it names no secret"))]);
    match property.value {
        Value::Secret if name == "sasl.jaas.config" => jaas_templates(options, &key, template),
        Value::Secret if !template.is_reference() => {
            let what = format!("option '{key}': found a secret in plain text, expected '${{secret:name}}'");
            Err(options.error(&key, what))
        }
        Value::Secret | Value::Text => Ok(vec![(property.to.to_owned(), template)]),
        Value::Number => {
            // The Java client takes plain numbers; also accept a duration, which SQL users would write.
            let number = text.trim().parse::<u64>().ok();
            let number = number.or_else(|| name.ends_with(".ms").then(|| parse_duration_ms(text)).flatten());
            match number {
                Some(number) => one(&number.to_string()),
                None => Err(options.unaccepted(&key, text, "an integer")),
            }
        }
        Value::Boolean => match super::parse_boolean(text) {
            Some(value) => one(if value { "true" } else { "false" }),
            None => Err(options.unaccepted(&key, text, "'true' or 'false'")),
        },
        // In the Java client, an empty string disables hostname verification.
        Value::OneOf(_) if name == "ssl.endpoint.identification.algorithm" && text.is_empty() => one("none"),
        Value::OneOf(values) => match values.iter().find(|value| value.eq_ignore_ascii_case(text.trim())) {
            Some(value) => one(value),
            None => {
                let values: Vec<String> = values.iter().map(|value| format!("'{value}'")).collect();
                Err(options.unaccepted(&key, text, &values.join(", ")))
            }
        },
    }
}

fn jaas_templates(options: &Options, key: &str, template: Template) -> Result<Vec<(String, Template)>, OptionError> {
    if template.is_only_reference() {
        // The whole value is a secret, which the worker parses.
        return Ok(vec![("sasl.jaas.config".into(), template)]);
    }
    let login = parse_jaas(template.as_str());
    // Do not echo the value in the error: it may contain a password.
    let (username, password) = login.map_err(|what| options.error(key, format!("option '{key}': {what}")))?;
    let part =
        |text: &str| Template::parse(text).map_err(|error| options.error(key, format!("option '{key}': {error}")));
    let (username, password) = (part(&username)?, part(&password)?);
    if !password.is_reference() {
        let what = format!("option '{key}': found a password in plain text, expected password=\"${{secret:name}}\"");
        return Err(options.error(key, what));
    }
    Ok(vec![("sasl.username".into(), username), ("sasl.password".into(), password)])
}

/// Extracts user and password from `…PlainLoginModule required username="…" password="…";`, or from the SCRAM module.
/// The mechanism is a separate option.
pub fn parse_jaas(text: &str) -> Result<(String, String), String> {
    const EXPECTED: &str = "expected PlainLoginModule or ScramLoginModule required username=\"…\" password=\"…\";";
    let text = text.trim().trim_end_matches(';').trim();
    let (module, rest) = text.split_once(char::is_whitespace).ok_or(EXPECTED)?;
    if !["PlainLoginModule", "ScramLoginModule"].contains(&module.rsplit('.').next().unwrap_or(module)) {
        return Err(EXPECTED.into());
    }
    let mut rest = rest.trim_start().strip_prefix("required").ok_or(EXPECTED)?.trim_start();
    let (mut username, mut password) = (None, None);
    while !rest.is_empty() {
        let (name, behind) = rest.split_once('=').ok_or(EXPECTED)?;
        let behind = behind.trim_start();
        let quote = behind.chars().next().filter(|c| matches!(c, '"' | '\'')).ok_or(EXPECTED)?;
        let mut value = String::new();
        let mut end = None;
        let mut chars = behind.char_indices().skip(1);
        while let Some((at, c)) = chars.next() {
            match c {
                '\\' => value.extend(chars.next().map(|(_, c)| c)),
                c if c == quote => {
                    end = Some(at + 1);
                    break;
                }
                c => value.push(c),
            }
        }
        match name.trim() {
            "username" => username = Some(value),
            "password" => password = Some(value),
            _ => return Err(EXPECTED.into()),
        }
        rest = behind[end.ok_or(EXPECTED)?..].trim_start();
    }
    Ok((username.ok_or(EXPECTED)?, password.ok_or(EXPECTED)?))
}

fn unknown(options: &Options, name: &str, key: &str) -> OptionError {
    if let Some((_, instead)) = REFUSED.iter().find(|(refused, _)| *refused == name) {
        return options.error(key, format!("option '{key}' is not accepted: {instead}"));
    }
    let mut near: Vec<(usize, &str)> = PROPERTIES
        .iter()
        .map(|property| (distance(name, property.name), property.name))
        .filter(|(far, _)| *far <= 2.max(name.len() / 3))
        .collect();
    near.sort();
    let names: Vec<String> = near.iter().take(3).map(|(_, name)| format!("'{PREFIX}{name}'")).collect();
    let hint = match names.is_empty() {
        false => format!("did you mean {}", names.join(" or ")),
        true => "it is not among the client properties that a table may set".into(),
    };
    options.error(key, format!("unknown option '{key}', {hint}"))
}

#[cfg(test)]
mod tests;
