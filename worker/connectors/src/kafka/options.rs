//! Options shared by the Kafka source and sink: the brokers and the `properties.*` of a table.
//!
//! Properties are checked against an allowlist, which accepts the names of both the Java client and librdkafka, and are
//! stored under librdkafka's name. No allowed property names a file, loads code or overrides what the engine controls
//! (offsets, transactions, partition assignment). Passwords and keys are references to secrets.

use super::sink_options as sink;
use super::source_options as source;
use ef_formats::options as format_options;
use ef_proto::connector::kafka::IGNORED_PROPERTIES;
use ef_proto::connector::{
    KafkaClientOptions, OptionError, OptionSpec, TableOptions, edit_distance, parse_duration_ms,
};
use ef_proto::secret::SecretTemplate;

const PREFIX: &str = "properties.";
pub(super) const TOPIC: OptionSpec = OptionSpec::new(
    "topic",
    "one topic, or several like 'orders;returns'",
    "The topic; a table that is read may have several.",
)
.required();
const BOOTSTRAP: OptionSpec = OptionSpec::new(
    "properties.bootstrap.servers",
    "brokers like 'host:9092,other:9092'",
    "Addresses of brokers, with commas between them.",
)
.required();
const CLIENT: OptionSpec = OptionSpec::new(
    "properties.NAME",
    OptionSpec::TEXT,
    "A Kafka client property, such as linger.ms, named as in Kafka's Java client.",
);
pub(super) const FORMAT: OptionSpec =
    OptionSpec { help: "Format of the record's value; value.format is an alias.", ..format_options::FORMAT };
pub(super) const VALUE_FORMAT: OptionSpec = OptionSpec {
    name: "value.format",
    required: false,
    help: "Alias of format; the format's options then take the prefix `value.`.",
    ..FORMAT
};
pub(super) const KEY_FORMAT: OptionSpec = OptionSpec {
    name: "key.format",
    help: "Format of the record's key; the format's options take the prefix `key.`.",
    ..VALUE_FORMAT
};
const UPSERT_KEY_FORMAT: OptionSpec = KEY_FORMAT.required();
pub(super) const KEY_FIELDS: OptionSpec = OptionSpec::new(
    "key.fields",
    "names of columns like 'device;line'",
    "Columns of the key, in the order of the key's format.",
);
pub(super) const KEY_PREFIX: OptionSpec = OptionSpec::new(
    "key.fields-prefix",
    OptionSpec::TEXT,
    "Prefix that the key columns have in the table, but not in the record's key; requires 'EXCEPT_KEY'.",
);
pub(super) const VALUE_FIELDS: OptionSpec = OptionSpec::new(
    "value.fields-include",
    "'ALL' or 'EXCEPT_KEY'",
    "Whether the record's value also contains the key columns.",
)
.or("ALL");

/// All options of `kafka`.
pub const OPTIONS: &[&OptionSpec] = &[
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
pub const UPSERT_OPTIONS: &[&OptionSpec] = &[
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

/// The kind of Kafka client that a property applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KafkaClientKind {
    Both,
    Consumer,
    Producer,
}

/// The kind of value that a Kafka client property accepts.
#[derive(Clone, Copy)]
enum PropertyType {
    Text,
    Number,
    Boolean,
    /// The property's value must be one of these words, in any letter case. It is normalized to the listed spelling.
    OneOf(&'static [&'static str]),
    /// The property's value must be a `${secret:…}` reference, never the secret itself.
    Secret,
}

/// A Kafka client property that a table may set, with its name in librdkafka and its accepted values.
struct Property {
    /// The property's name in the table's options.
    name: &'static str,
    /// The property's name in librdkafka.
    to: &'static str,
    of: KafkaClientKind,
    value: PropertyType,
}

const fn property(name: &'static str, to: &'static str, of: KafkaClientKind, value: PropertyType) -> Property {
    Property { name, to, of, value }
}

const fn same(name: &'static str, of: KafkaClientKind, value: PropertyType) -> Property {
    Property { name, to: name, of, value }
}

/// The Kafka client properties that a table may set, grouped by purpose.
const PROPERTIES: &[Property] = &[
    same("client.id", KafkaClientKind::Both, PropertyType::Text),
    same("client.rack", KafkaClientKind::Consumer, PropertyType::Text),
    same(
        "client.dns.lookup",
        KafkaClientKind::Both,
        PropertyType::OneOf(&["use_all_dns_ips", "resolve_canonical_bootstrap_servers_only"]),
    ),
    same("broker.address.family", KafkaClientKind::Both, PropertyType::OneOf(&["any", "v4", "v6"])),
    same(
        "security.protocol",
        KafkaClientKind::Both,
        PropertyType::OneOf(&["plaintext", "ssl", "sasl_plaintext", "sasl_ssl"]),
    ),
    same("sasl.mechanism", KafkaClientKind::Both, PropertyType::OneOf(&["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])),
    property(
        "sasl.mechanisms",
        "sasl.mechanism",
        KafkaClientKind::Both,
        PropertyType::OneOf(&["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]),
    ),
    same("sasl.username", KafkaClientKind::Both, PropertyType::Text),
    same("sasl.password", KafkaClientKind::Both, PropertyType::Secret),
    same("sasl.jaas.config", KafkaClientKind::Both, PropertyType::Secret),
    same("ssl.ca.pem", KafkaClientKind::Both, PropertyType::Text),
    property("ssl.truststore.certificates", "ssl.ca.pem", KafkaClientKind::Both, PropertyType::Text),
    same("ssl.certificate.pem", KafkaClientKind::Both, PropertyType::Text),
    property("ssl.keystore.certificate.chain", "ssl.certificate.pem", KafkaClientKind::Both, PropertyType::Text),
    same("ssl.key.pem", KafkaClientKind::Both, PropertyType::Secret),
    property("ssl.keystore.key", "ssl.key.pem", KafkaClientKind::Both, PropertyType::Secret),
    same("ssl.key.password", KafkaClientKind::Both, PropertyType::Secret),
    same("ssl.endpoint.identification.algorithm", KafkaClientKind::Both, PropertyType::OneOf(&["https", "none"])),
    same("ssl.cipher.suites", KafkaClientKind::Both, PropertyType::Text),
    same("enable.ssl.certificate.verification", KafkaClientKind::Both, PropertyType::Boolean),
    // Connection timeouts and buffer sizes.
    same("socket.timeout.ms", KafkaClientKind::Both, PropertyType::Number),
    property("request.timeout.ms", "socket.timeout.ms", KafkaClientKind::Both, PropertyType::Number),
    same(API_TIMEOUT, KafkaClientKind::Both, PropertyType::Number),
    same("socket.connection.setup.timeout.ms", KafkaClientKind::Both, PropertyType::Number),
    same("socket.keepalive.enable", KafkaClientKind::Both, PropertyType::Boolean),
    same("socket.send.buffer.bytes", KafkaClientKind::Both, PropertyType::Number),
    property("send.buffer.bytes", "socket.send.buffer.bytes", KafkaClientKind::Both, PropertyType::Number),
    same("socket.receive.buffer.bytes", KafkaClientKind::Both, PropertyType::Number),
    property("receive.buffer.bytes", "socket.receive.buffer.bytes", KafkaClientKind::Both, PropertyType::Number),
    same("connections.max.idle.ms", KafkaClientKind::Both, PropertyType::Number),
    same("reconnect.backoff.ms", KafkaClientKind::Both, PropertyType::Number),
    same("reconnect.backoff.max.ms", KafkaClientKind::Both, PropertyType::Number),
    same("retry.backoff.ms", KafkaClientKind::Both, PropertyType::Number),
    same("retry.backoff.max.ms", KafkaClientKind::Both, PropertyType::Number),
    same(METADATA_AGE, KafkaClientKind::Both, PropertyType::Number),
    same(METADATA_REFRESH, KafkaClientKind::Both, PropertyType::Number),
    // Consumer properties.
    same("isolation.level", KafkaClientKind::Consumer, PropertyType::OneOf(&["read_committed", "read_uncommitted"])),
    same("check.crcs", KafkaClientKind::Consumer, PropertyType::Boolean),
    same("fetch.min.bytes", KafkaClientKind::Consumer, PropertyType::Number),
    same("fetch.max.bytes", KafkaClientKind::Consumer, PropertyType::Number),
    same("fetch.wait.max.ms", KafkaClientKind::Consumer, PropertyType::Number),
    property("fetch.max.wait.ms", "fetch.wait.max.ms", KafkaClientKind::Consumer, PropertyType::Number),
    same("fetch.error.backoff.ms", KafkaClientKind::Consumer, PropertyType::Number),
    same("fetch.queue.backoff.ms", KafkaClientKind::Consumer, PropertyType::Number),
    same("max.partition.fetch.bytes", KafkaClientKind::Consumer, PropertyType::Number),
    property("fetch.message.max.bytes", "max.partition.fetch.bytes", KafkaClientKind::Consumer, PropertyType::Number),
    same("queued.min.messages", KafkaClientKind::Consumer, PropertyType::Number),
    same("queued.max.messages.kbytes", KafkaClientKind::Consumer, PropertyType::Number),
    // Producer properties.
    same("acks", KafkaClientKind::Producer, PropertyType::OneOf(&["all", "-1", "0", "1"])),
    same(
        "compression.type",
        KafkaClientKind::Producer,
        PropertyType::OneOf(&["none", "gzip", "snappy", "lz4", "zstd"]),
    ),
    same("compression.level", KafkaClientKind::Producer, PropertyType::Number),
    same("linger.ms", KafkaClientKind::Producer, PropertyType::Number),
    same("batch.size", KafkaClientKind::Producer, PropertyType::Number),
    same("batch.num.messages", KafkaClientKind::Producer, PropertyType::Number),
    same("message.max.bytes", KafkaClientKind::Producer, PropertyType::Number),
    property("max.request.size", "message.max.bytes", KafkaClientKind::Producer, PropertyType::Number),
    same("delivery.timeout.ms", KafkaClientKind::Producer, PropertyType::Number),
    same("transaction.timeout.ms", KafkaClientKind::Producer, PropertyType::Number),
    same("retries", KafkaClientKind::Producer, PropertyType::Number),
    same("max.in.flight.requests.per.connection", KafkaClientKind::Producer, PropertyType::Number),
    same("queue.buffering.max.kbytes", KafkaClientKind::Producer, PropertyType::Number),
    same("queue.buffering.max.messages", KafkaClientKind::Producer, PropertyType::Number),
];

/// The Kafka property that sets how often the Java client refreshes its metadata. In librdkafka it only sets when
/// metadata expires; the refresh interval there is a separate property, limited to an hour.
const METADATA_AGE: &str = "metadata.max.age.ms";
const METADATA_REFRESH: &str = "topic.metadata.refresh.interval.ms";
const METADATA_REFRESH_MAX_MS: u64 = 3_600_000;

/// The Java client's timeout for calls that wait for a broker. librdkafka takes it as an argument of each call.
pub const API_TIMEOUT: &str = "default.api.timeout.ms";

/// The Kafka client properties that only sources use. They are ignored if a sink table sets them.
const OF_SOURCES: [OptionSpec; 2] = [source::GROUP, source::RESET];

/// Kafka client properties that users commonly try but a table may not set, each with a hint for the error message.
const REFUSED: &[(&str, &str)] = &[
    (
        "enable.auto.offset.store",
        "offsets are kept in checkpoints and committed to the consumer group when a checkpoint completes",
    ),
    ("partition.assignment.strategy", "the engine assigns partitions to its subtasks without Kafka's group protocol"),
    ("group.instance.id", "the engine assigns partitions to its subtasks without Kafka's group protocol"),
    ("group.protocol", "the engine assigns partitions to its subtasks without Kafka's group protocol"),
    ("partition.discovery.interval.ms", "use 'scan.topic-partition-discovery.interval'"),
    ("enable.partition.eof", "the engine sets this property itself, so remove it"),
    ("enable.idempotence", "the property's value is determined by 'sink.delivery-guarantee'"),
    ("transactional.id", "use 'sink.transactional-id-prefix'"),
    ("key.serializer", "use 'key.format'"),
    ("value.serializer", "use 'value.format'"),
    ("key.deserializer", "use 'key.format'"),
    ("value.deserializer", "use 'value.format'"),
    ("interceptor.classes", "the Kafka client runs no user code, so Kafka plugins and interceptors are not supported"),
    ("plugin.library.paths", "the Kafka client runs no user code, so Kafka plugins and interceptors are not supported"),
    ("ssl.ca.location", "table options cannot name files; give the certificates as 'properties.ssl.ca.pem'"),
    ("ssl.truststore.location", "table options cannot name files; give the certificates as 'properties.ssl.ca.pem'"),
    ("ssl.truststore.password", "give the certificates as 'properties.ssl.ca.pem'"),
    ("ssl.truststore.type", "give the certificates as 'properties.ssl.ca.pem'"),
    (
        "ssl.certificate.location",
        "table options cannot name files; give the certificate as 'properties.ssl.certificate.pem'",
    ),
    (
        "ssl.key.location",
        "table options cannot name files; give the key as 'properties.ssl.key.pem' with a secret reference",
    ),
    (
        "ssl.keystore.location",
        "table options cannot name files; use 'properties.ssl.certificate.pem' and 'properties.ssl.key.pem'",
    ),
    ("ssl.keystore.password", "use 'properties.ssl.key.pem' and 'properties.ssl.key.password'"),
    ("ssl.keystore.type", "use 'properties.ssl.certificate.pem' and 'properties.ssl.key.pem'"),
];

/// Consumes `properties.bootstrap.servers` and every other `properties.*`. A source consumes its own properties
/// (`properties.group.id`, `properties.auto.offset.reset`) beforehand; other callers ignore them.
pub fn parse_client_options(options: &mut TableOptions) -> Result<KafkaClientOptions, OptionError> {
    let bootstrap = BOOTSTRAP.get(options, brokers)?;
    let mut properties: Vec<(String, SecretTemplate)> = Vec::new();
    for (name, text) in options.with_prefix(PREFIX) {
        if OF_SOURCES.iter().any(|option| option.name.strip_prefix(PREFIX) == Some(&name)) {
            continue;
        }

        for (to, value) in translate(options, &name, &text)? {
            if properties.iter().any(|(known, _)| *known == to) {
                let what = format!(
                    "option '{PREFIX}{name}' sets '{to}', which is already set under another name; set \
                     this Kafka property only once"
                );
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
        *age = SecretTemplate::parse(&refresh.to_string()).expect("it names no secret");
    }

    properties.sort_by(|(a, _), (b, _)| a.cmp(b));
    let client = KafkaClientOptions { bootstrap, properties };
    check_security(&client, options)?;
    Ok(client)
}

/// The librdkafka properties for a consumer or a producer.
pub fn select_properties(
    client: &KafkaClientOptions,
    kind: KafkaClientKind,
) -> impl Iterator<Item = (&str, &SecretTemplate)> {
    client.properties.iter().filter_map(move |(name, value)| {
        let of = PROPERTIES
            .iter()
            .find(|property| property.to == name)
            .map_or(KafkaClientKind::Both, |property| property.of);
        (name != API_TIMEOUT && (of == KafkaClientKind::Both || of == kind)).then_some((name.as_str(), value))
    })
}

/// How long a call may wait for a broker before that is an error.
pub fn find_api_timeout_ms(client: &KafkaClientOptions) -> Option<u64> {
    let named = |name| client.get(name).and_then(|value: &SecretTemplate| value.as_str().parse().ok());
    named(API_TIMEOUT).or_else(|| named("socket.timeout.ms"))
}

/// Checks that the security protocol and the SASL and SSL properties are consistent.
fn check_security(client: &KafkaClientOptions, options: &TableOptions) -> Result<(), OptionError> {
    let protocol = client.get("security.protocol").map_or("plaintext", SecretTemplate::as_str);
    let sasl = protocol.starts_with("sasl_");
    let missing = |name: &str, why: &str| {
        let key = format!("{PREFIX}{name}");
        Err(options.error(&key, format!("option '{key}' is missing; it is required because {why}")))
    };
    if sasl && client.get("sasl.mechanism").is_none() {
        return missing("sasl.mechanism", &format!("'{PREFIX}security.protocol' is '{protocol}'"));
    }

    let jaas = client.get("sasl.jaas.config").is_some();
    if sasl && !jaas {
        for name in ["sasl.username", "sasl.password"] {
            if client.get(name).is_none() {
                return missing(name, &format!("'{PREFIX}security.protocol' is '{protocol}'"));
            }
        }
    }

    let stray = client.properties.iter().find(|(name, _)| {
        let of_sasl = name.starts_with("sasl.") && !sasl;
        let of_ssl =
            (name.starts_with("ssl.") || name == "enable.ssl.certificate.verification") && !protocol.ends_with("ssl");
        of_sasl || of_ssl
    });

    if let Some((name, _)) = stray {
        // Reject Kafka credentials or certificates that the chosen `security.protocol` does not use, because that
        // option is then probably wrong.
        let wanted = if name.starts_with("sasl.") { "'SASL_SSL' or 'SASL_PLAINTEXT'" } else { "'SSL' or 'SASL_SSL'" };
        let key = format!("{PREFIX}security.protocol");
        let what = format!("option '{PREFIX}{name}' is given, but has no effect unless '{key}' is {wanted}");
        return Err(options.error(&format!("{PREFIX}{name}"), what));
    }
    Ok(())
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

/// Translates a Kafka client property from its Java name to librdkafka's. A JAAS login becomes two properties, user
/// name and password.
fn translate(options: &TableOptions, name: &str, text: &str) -> Result<Vec<(String, SecretTemplate)>, OptionError> {
    let key = format!("{PREFIX}{name}");
    let Some(property) = PROPERTIES.iter().find(|property| property.name == name) else {
        return if IGNORED_PROPERTIES.contains(&name) { Ok(Vec::new()) } else { Err(unknown(options, name, &key)) };
    };

    let template =
        SecretTemplate::parse(text).map_err(|error| options.error(&key, format!("option '{key}': {error}")))?;
    let one = |text: &str| Ok(vec![(property.to.to_owned(), SecretTemplate::parse(text).expect("it names no secret"))]);
    match property.value {
        PropertyType::Secret if name == "sasl.jaas.config" => jaas_templates(options, &key, template),
        PropertyType::Secret if !template.is_reference() => {
            let what = format!("option '{key}': found a secret in plain text, expected '${{secret:name}}'");
            Err(options.error(&key, what))
        }
        PropertyType::Secret | PropertyType::Text => Ok(vec![(property.to.to_owned(), template)]),
        PropertyType::Number => {
            // Kafka's Java client takes times only as plain numbers. Also accept a duration such as `5 s`, as other
            // table options do.
            let number = text.trim().parse::<u64>().ok();
            let number = number.or_else(|| name.ends_with(".ms").then(|| parse_duration_ms(text)).flatten());
            match number {
                Some(number) => one(&number.to_string()),
                None => Err(options.unaccepted(&key, text, "an integer")),
            }
        }
        PropertyType::Boolean => match ef_proto::connector::parse_boolean(text) {
            Some(value) => one(if value { "true" } else { "false" }),
            None => Err(options.unaccepted(&key, text, "'true' or 'false'")),
        },
        // In the Java client, an empty string disables hostname verification.
        PropertyType::OneOf(_) if name == "ssl.endpoint.identification.algorithm" && text.is_empty() => one("none"),
        PropertyType::OneOf(values) => match values.iter().find(|value| value.eq_ignore_ascii_case(text.trim())) {
            Some(value) => one(value),
            None => {
                let values: Vec<String> = values.iter().map(|value| format!("'{value}'")).collect();
                Err(options.unaccepted(&key, text, &values.join(", ")))
            }
        },
    }
}

fn jaas_templates(
    options: &TableOptions,
    key: &str,
    template: SecretTemplate,
) -> Result<Vec<(String, SecretTemplate)>, OptionError> {
    if template.is_only_reference() {
        // The whole JAAS configuration is one secret reference, so only the worker can parse it.
        return Ok(vec![("sasl.jaas.config".into(), template)]);
    }

    let login = parse_jaas(template.as_str());
    // Do not echo the value in the error: it may contain a password.
    let (username, password) = login.map_err(|what| options.error(key, format!("option '{key}': {what}")))?;
    let part = |text: &str| {
        SecretTemplate::parse(text).map_err(|error| options.error(key, format!("option '{key}': {error}")))
    };
    let username = part(&username)?;
    let password = part(&password)?;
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
    let mut username = None;
    let mut password = None;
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

fn unknown(options: &TableOptions, name: &str, key: &str) -> OptionError {
    if let Some((_, instead)) = REFUSED.iter().find(|(refused, _)| *refused == name) {
        return options.error(key, format!("option '{key}' is not accepted: {instead}"));
    }

    let mut near: Vec<(usize, &str)> = PROPERTIES
        .iter()
        .map(|property| (edit_distance(name, property.name), property.name))
        .filter(|(far, _)| *far <= 2.max(name.len() / 3))
        .collect();
    near.sort();

    let names: Vec<String> = near.iter().take(3).map(|(_, name)| format!("'{PREFIX}{name}'")).collect();
    let hint = if names.is_empty() {
        "this property is not among the client properties that a table may set".into()
    } else {
        format!("did you mean {}", names.join(" or "))
    };
    options.error(key, format!("unknown option '{key}', {hint}"))
}

#[cfg(test)]
mod tests;
