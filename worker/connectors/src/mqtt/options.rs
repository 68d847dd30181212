//! `'connector' = 'mqtt'`: typed options. Flink has no MQTT connector of its own; the names follow its style.
//!
//! A table may be read and written, so source and sink options are both checked, and the requested side is returned.

use ef_proto::connector::{
    MqttAckMode, MqttBroker, MqttConnectionOptions, MqttDedup, MqttDedupKey, MqttGapPolicy, MqttSinkOptions,
    MqttSourceOptions, MqttVersion, OptionError, OptionSpec, TableOptions, TopicPiece, units,
};
use ef_proto::schema::{DataType, Field, Schema, TimestampUnit};
use format::{FORMAT, ON_EMPTY_MESSAGE, ON_ERROR, on_error, parse_on_empty_message};
pub(super) use format::{sink_format, source_format};

mod format;

mod pooling;
pub(super) mod topic;

/// The least `'ingest.log.max-size'`.
const LOG_BYTES_MIN: u64 = 4 << 20;

/// The assumed size of an MQTT message. With deduplication, it determines the minimum size of the source's on-disk
/// message log, which must retain twice as many old messages as the broker may redeliver.
const REDELIVERED_BYTES: u64 = 512;

/// Old messages that are retained for deduplication use at most 1/`KEYS_PART` of the MQTT source's on-disk message log.
/// If they could fill it, no new messages would be accepted, and only new messages expire old ones.
pub const KEYS_PART: u64 = 2;
const DEDUP_BYTES_MIN: u64 = 1 << 20;

/// The longest string that MQTT can carry.
const TEXT_BYTES: usize = 65_535;
const URL: OptionSpec = OptionSpec::new(
    "url",
    "'mqtt://host:1883' or 'mqtts://host:8883', several with ';' between them",
    "Address of the broker; several addresses are tried in turn.",
)
.required();
const TOPIC: OptionSpec = OptionSpec::new(
    "topic",
    "a topic, or filters like 'plants/+/temperature;alerts/#'",
    "The topic filters of a source, or the topic of a sink, in which {column} stands for a column's value.",
)
.required();
const QOS: OptionSpec = OptionSpec::new(
    "qos",
    "'0', '1' or '2'",
    "Quality of service, which the broker must grant. If unset, a source takes 2 where it is granted and else 1, and a sink uses 1.",
);
const VERSION: OptionSpec = OptionSpec::new("protocol.version", "'5' or '3.1.1'", "Version of MQTT.").or("5");
const CLIENT_ID: OptionSpec = OptionSpec::new(
    "client.id",
    "1 to 65000 bytes of text",
    "MQTT client identifier; if unset, it is derived from the job and the operator.",
);
const USERNAME: OptionSpec = OptionSpec::new("username", OptionSpec::TEXT, "User name for logging in to the broker.");
const PASSWORD: OptionSpec = OptionSpec::new("password", OptionSpec::SECRET, "The user's password, as a secret.");
const CA: OptionSpec = OptionSpec::new(
    "tls.ca.pem",
    "PEM text",
    "CA certificate for verifying the broker; defaults to the system's root certificates.",
);
const CERTIFICATE: OptionSpec = OptionSpec::new("tls.cert.pem", "PEM text", "Certificate of the client.");
const KEY: OptionSpec =
    OptionSpec::new("tls.key.pem", OptionSpec::SECRET, "Private key of the client's certificate, as a secret.");
const SESSION_EXPIRY: OptionSpec = OptionSpec::new(
    "session.expiry",
    "a duration of 1 s to 49710 d, like '7 d'",
    "How long the broker keeps the session of a disconnected job (MQTT 5).",
)
.or("7 d");
const KEEP_ALIVE: OptionSpec =
    OptionSpec::new("keep-alive", "a duration of 1 s to 18 h, like '30 s'", "How often an idle connection is checked.")
        .or("30 s");
const INFLIGHT: OptionSpec = OptionSpec::new(
    "max.inflight",
    "an integer from 1 to 65535",
    "Maximum number of unacknowledged messages in flight.",
)
.or("4096");
const GROUP: OptionSpec = OptionSpec::new(
    "shared.group",
    "a name without '/', '+' and '#'",
    "Group of an MQTT shared subscription: the broker divides the messages among the subtasks and other \
     clients of the group.",
);
const ACK: OptionSpec = OptionSpec::new(
    "ack",
    "'log' or 'checkpoint'",
    "When a message is acknowledged: when it is on the worker's disk, or when a checkpoint covers it.",
)
.or("log");
const LOG_SIZE: OptionSpec = OptionSpec::new(
    "ingest.log.max-size",
    "a size of at least 4 mb like '64 mb', '1 gb'",
    "Maximum size of the on-disk log in which a subtask keeps received messages.",
)
.or("1 gb");
const LOG_ON_GAP: OptionSpec = OptionSpec::new(
    "ingest.log.on-gap",
    "'fail' or 'continue'",
    "What the job does when it restores a checkpoint that needs messages missing from the ingest log.",
)
.or("fail");
const SYNC_INTERVAL: OptionSpec = OptionSpec::new(
    "ingest.log.sync-interval",
    "a duration from '0 s' to '1 min'",
    "Longest time for which messages are collected for one write to the ingest log. This delays their \
     acknowledgement, but not their rows.",
)
.or("0 s");
const LINGER: OptionSpec = OptionSpec::new(
    "ingest.linger",
    "a duration from '0 ms' to '100 ms'",
    "At high message rates, the longest time for which messages are collected into one batch. Higher values save \
     CPU time and add latency.",
)
.or("5 ms");
const DEDUP_KEY: OptionSpec = OptionSpec::new(
    "mqtt.dedup.key",
    "a column of the payload of type STRING, BYTES or an integer type, or 'property:NAME'",
    "The column or user property by which repeated messages are recognised.",
);
const DEDUP_WINDOW: OptionSpec = OptionSpec::new(
    "mqtt.dedup.window",
    OptionSpec::DURATION,
    "Minimum time for which deduplication keys (mqtt.dedup.key) are remembered.",
)
.or("10 min");
const DEDUP_SIZE: OptionSpec = OptionSpec::new(
    "mqtt.dedup.max-size",
    "a size of at least 1 mb like '32 mb'",
    "Maximum memory for deduplication keys (mqtt.dedup.key).",
)
.or("32 mb");
const RETAIN: OptionSpec = OptionSpec::new(
    "sink.retain",
    OptionSpec::FLAG,
    "The broker keeps the last message of each topic for later subscribers.",
)
.or("false");
const MESSAGE_EXPIRY: OptionSpec = OptionSpec::new(
    "sink.message-expiry",
    "a duration of whole seconds like '60 s'",
    "The broker discards a message that is still undelivered this long after it was published (MQTT 5).",
);
const CONTENT_TYPE: OptionSpec = OptionSpec::new(
    "sink.content-type",
    "at most 65535 bytes of text",
    "Content type that is sent with each message (MQTT 5).",
);
const USER_PROPERTIES: OptionSpec = OptionSpec::new(
    "sink.user-properties",
    "a list like 'plant:a,line:7'",
    "Properties that are sent with each message (MQTT 5).",
);
const FLUSH_TIMEOUT: OptionSpec = OptionSpec::new(
    "sink.flush-timeout",
    "a duration of at least 1 s like '60 s'",
    "The job fails if the broker accepts no message for this long.",
)
.or("60 s");

/// All options of the connector.
pub const OPTIONS: &[&OptionSpec] = &[
    &URL,
    &TOPIC,
    &FORMAT,
    &QOS,
    &VERSION,
    &CLIENT_ID,
    &USERNAME,
    &PASSWORD,
    &CA,
    &CERTIFICATE,
    &KEY,
    &SESSION_EXPIRY,
    &pooling::POOLED,
    &KEEP_ALIVE,
    &INFLIGHT,
    &ON_ERROR,
    &ON_EMPTY_MESSAGE,
    &GROUP,
    &ACK,
    &LOG_SIZE,
    &LOG_ON_GAP,
    &SYNC_INTERVAL,
    &LINGER,
    &DEDUP_KEY,
    &DEDUP_WINDOW,
    &DEDUP_SIZE,
    &RETAIN,
    &MESSAGE_EXPIRY,
    &CONTENT_TYPE,
    &USER_PROPERTIES,
    &FLUSH_TIMEOUT,
];

/// METADATA columns of a source.
pub const METADATA: &[&str] = &[
    "topic",
    "qos",
    "retain",
    "dup",
    "received-time",
    "content-type",
    "response-topic",
    "correlation-data",
    "user-properties",
    "message-expiry",
];

/// Checks the type of a METADATA column. Returns the accepted types on a mismatch, otherwise `None`.
pub(super) fn metadata_refused(key: &str, field: &Field) -> Option<&'static str> {
    const PROPERTIES: &str = "MAP<STRING, STRING> that may be NULL";
    let ty = &field.ty;
    let nullable = field.nullable;
    let (fits, accepted) = match key {
        "topic" => (*ty == DataType::String, "STRING"),
        "qos" => (matches!(ty, DataType::Int32 | DataType::Int64), "INT or BIGINT"),
        "retain" | "dup" => (*ty == DataType::Boolean, "BOOLEAN"),
        "received-time" => {
            let fits =
                matches!(ty, DataType::Timestamp(TimestampUnit::Milli) | DataType::TimestampLtz(TimestampUnit::Milli));
            (fits, "TIMESTAMP_LTZ(3) or TIMESTAMP(3)")
        }
        "content-type" | "response-topic" => (nullable && *ty == DataType::String, "STRING that may be NULL"),
        "correlation-data" => (nullable && *ty == DataType::Bytes, "BYTES that may be NULL"),
        "message-expiry" => (nullable && *ty == DataType::Int64, "BIGINT (seconds) that may be NULL"),
        "user-properties" => match ty {
            DataType::Map(name, value) => {
                (nullable && **name == DataType::String && **value == DataType::String, PROPERTIES)
            }
            _ => (false, PROPERTIES),
        },
        _ => return None,
    };
    (!fits).then_some(accepted)
}

/// Options shared by the MQTT source and sink.
pub(super) struct MqttCommonOptions {
    connection: MqttConnectionOptions,
    topic: String,
    qos: Option<u8>,
}

impl MqttCommonOptions {
    fn parse(options: &mut TableOptions) -> Result<MqttCommonOptions, OptionError> {
        let brokers = brokers(options)?;
        let version = VERSION.get(options, |text| match text.trim() {
            "5" | "5.0" => Some(MqttVersion::V5),
            "3.1.1" => Some(MqttVersion::V311),
            _ => None,
        })?;
        let client_id = CLIENT_ID.read(options, |text| {
            (!text.is_empty() && text.len() <= 65_000 && !text.contains('\0')).then(|| text.to_owned())
        })?;

        // By spelling alone, the closest option would be 'tier'.
        if options.peek("user").is_some() {
            return Err(options.error("user", "unknown option 'user', did you mean 'username'".into()));
        }
        let username = USERNAME.template(options)?;
        let password = PASSWORD.secret(options)?;
        if username.is_none() && password.is_some() && version == MqttVersion::V311 {
            let what = "option 'password': MQTT 3.1.1 allows no password without a user name; set 'username' too";
            return Err(PASSWORD.error(options, what));
        }

        let ca = CA.template(options)?;
        let certificate = CERTIFICATE.template(options)?;
        let key = KEY.secret(options)?;
        if certificate.is_some() != key.is_some() {
            let missing = if key.is_some() { CERTIFICATE } else { KEY };
            let name = missing.name;
            let what = format!("option '{name}' is missing; 'tls.cert.pem' and 'tls.key.pem' must be given together");
            return Err(missing.error(options, what));
        }

        if (ca.is_some() || key.is_some()) && !brokers.iter().any(|broker| broker.tls) {
            let what = "option 'url': no broker address uses TLS, but a 'tls.…' option is given; use 'mqtts://…'";
            return Err(URL.error(options, what));
        }

        let seconds = |text: &str, most: u64| units::parse_duration_ms(text).filter(|ms| (1_000..=most).contains(ms));
        let session_expiry_ms = SESSION_EXPIRY.get(options, |text| seconds(text, u64::from(u32::MAX) * 1_000))?;
        let keep_alive_ms = KEEP_ALIVE.get(options, |text| seconds(text, 64_800_000))?;
        let inflight = INFLIGHT.get(options, |text| units::parse_number(text).filter(|n: &u16| *n > 0))?;
        let topic = TOPIC.text(options)?;
        let qos = QOS.given(options, |text| units::parse_number(text).filter(|qos| *qos <= 2))?;

        let connection = MqttConnectionOptions {
            brokers,
            version,
            client_id,
            username,
            password,
            ca,
            certificate,
            key,
            session_expiry_ms,
            keep_alive_ms,
            inflight,
        };
        Ok(MqttCommonOptions { connection, topic, qos })
    }

    pub fn source(options: &mut TableOptions, physical: &Schema) -> Result<MqttSourceOptions, OptionError> {
        let MqttCommonOptions { connection, topic, qos } = MqttCommonOptions::parse(options)?;
        let mut filters: Vec<String> = Vec::new();
        for filter in topic.split(';').map(str::trim).filter(|filter| !filter.is_empty()) {
            if let Some(what) = topic::wrong_filter(filter) {
                return Err(TOPIC.error(options, format!("option 'topic': filter '{filter}' {what}")));
            }
            filters.push(filter.to_owned());
        }

        let filters = topic::without_covered(filters);
        if filters.is_empty() {
            return Err(TOPIC.accepting("filters like 'plants/+/temperature;alerts/#'").unaccepted(options, &topic));
        }

        let (group, dedup, ack, log_bytes, on_gap) = ingest(options, Some(physical))?;
        let least = 2 * KEYS_PART * connection.redelivered() * REDELIVERED_BYTES;
        if dedup.is_some() && log_bytes < least {
            let what = format!(
                "option 'ingest.log.max-size': with 'mqtt.dedup.key' the log needs at least {} mb, because \
                 half of the log must hold twice the {} messages that the broker may redeliver \
                 ('max.inflight' sets that number, except with MQTT 3.1.1)",
                least >> 20,
                connection.redelivered(),
            );
            return Err(LOG_SIZE.error(options, what));
        }

        writing(options)?;
        let is_pooled = pooling::POOLED.flag(options)?;
        let source = MqttSourceOptions {
            connection,
            filters,
            qos: qos.unwrap_or(1),
            prefers_qos_2: qos.is_none() && !is_pooled,
            group,
            dedup,
            ack,
            log_bytes,
            on_gap,
            linger_ms: linger(options)?,
            sync_interval_ms: parse_sync_interval(options)?,
            is_pooled,
            deletes_on_empty: parse_on_empty_message(options)?,
            key_columns: Vec::new(),
        };
        pooling::check_conflicts(options, &source)?;
        Ok(source)
    }

    pub fn sink(options: &mut TableOptions, schema: &Schema) -> Result<MqttSinkOptions, OptionError> {
        let MqttCommonOptions { connection, topic, qos } = MqttCommonOptions::parse(options)?;
        let option = TOPIC.accepting("the name of a topic without + and #; '{column}' stands for a column's value");
        let pieces = MqttSinkOptions::pieces(&topic).filter(|pieces| !pieces.is_empty());
        let Some(pieces) = pieces else { return Err(option.unaccepted(options, &topic)) };

        for piece in pieces {
            match piece {
                TopicPiece::Text(text) if text.contains(['+', '#', '\0', ';']) => {
                    return Err(option.unaccepted(options, &topic));
                }
                TopicPiece::Text(_) => {}
                TopicPiece::Column(name) => {
                    let field = schema.fields.iter().find(|field| field.name == name);
                    if !field.is_some_and(|field| in_topic(&field.ty)) {
                        let found =
                            field.map_or("not a column of the table".into(), |field| format!("of type {}", field.ty));
                        let what = format!(
                            "option 'topic': '{{{name}}}' is {found}, expected a column of type STRING, \
                             BOOLEAN or an integer type"
                        );
                        return Err(option.error(options, what));
                    }
                }
            }
        }

        if topic.len() > TEXT_BYTES {
            return Err(option.unaccepted(options, "a text of more than 65535 bytes"));
        }

        let (retain, message_expiry_ms, content_type, user_properties, flush_timeout_ms) = writing(options)?;
        if connection.version == MqttVersion::V311 {
            let used = [
                (MESSAGE_EXPIRY, message_expiry_ms.is_some()),
                (CONTENT_TYPE, content_type.is_some()),
                (USER_PROPERTIES, !user_properties.is_empty()),
            ];
            if let Some((option, _)) = used.iter().find(|(_, used)| *used) {
                let key = option.name;
                let what =
                    format!("option '{key}': MQTT 3.1.1 does not support this option; set 'protocol.version' = '5'");
                return Err(option.error(options, what));
            }
        }

        ingest(options, None)?;
        parse_sync_interval(options)?;
        linger(options)?;
        pooling::POOLED.flag(options)?;
        parse_on_empty_message(options)?;
        on_error(options)?;

        Ok(MqttSinkOptions {
            connection,
            topic,
            qos: qos.unwrap_or(1),
            retain,
            message_expiry_ms,
            content_type,
            user_properties,
            flush_timeout_ms,
        })
    }
}

/// Whether a broker may send one message several times, because several filters match it.
pub fn has_overlap(source: &MqttSourceOptions) -> bool {
    let pairs = source.filters.iter().enumerate();
    pairs.into_iter().any(|(at, one)| source.filters[..at].iter().any(|other| topic::overlap(one, other)))
}

/// Whether the filters match all numbered messages of each Sparkplug edge node of which they match any.
pub fn covers_sparkplug_nodes(filters: &[String]) -> bool {
    const NUMBERED: [(&str, &str); 5] =
        [("NBIRTH", ""), ("NDATA", ""), ("DBIRTH", "/+"), ("DDATA", "/+"), ("DDEATH", "/+")];

    filters.iter().filter(|filter| !filter.split('/').take(2).any(|level| level == "STATE")).all(|filter| {
        let [group, node] = [1, 3].map(|at| filter.split('/').nth(at).filter(|level| *level != "#").unwrap_or("+"));
        let mut needed = NUMBERED.iter().map(|(kind, device)| format!("spBv1.0/{group}/{kind}/{node}{device}"));
        needed.all(|topics| filters.iter().any(|filter| topic::covers(filter, &topics)))
    })
}

/// Returns the first filter that matches the topic. A message is attributed to that filter only.
pub fn find_first_match(source: &MqttSourceOptions, topic: &str) -> Option<usize> {
    source.filters.iter().position(|filter| topic::covers(filter, topic))
}

/// Whether the session expiry equals the default of `'session.expiry'`.
pub fn has_default_expiry(connection: &MqttConnectionOptions) -> bool {
    SESSION_EXPIRY.default.and_then(units::parse_duration_ms) == Some(connection.session_expiry_ms)
}

/// The options that only an MQTT source has: (shared subscription group, deduplication, when to acknowledge, size limit
/// of the on-disk message log, what to do if that log is lost).
type IngestSettings = (Option<String>, Option<MqttDedup>, MqttAckMode, u64, MqttGapPolicy);

/// Parses the options that only an MQTT source has. `physical` holds the table's columns, or `None` if the table is not read.
fn ingest(options: &mut TableOptions, physical: Option<&Schema>) -> Result<IngestSettings, OptionError> {
    let group = GROUP
        .read(options, |text| (!text.is_empty() && !text.contains(['/', '+', '#', '\0'])).then(|| text.to_owned()))?;
    let ack = ACK.choice(options, [("log", MqttAckMode::Log), ("checkpoint", MqttAckMode::Checkpoint)])?;
    let size = |least: u64| move |text: &str| units::parse_memory_bytes(text).filter(|bytes| *bytes >= least);
    let log_bytes = LOG_SIZE.get(options, size(LOG_BYTES_MIN))?;
    let on_gap = LOG_ON_GAP.choice(options, [("fail", MqttGapPolicy::Fail), ("continue", MqttGapPolicy::Continue)])?;
    let window_ms = DEDUP_WINDOW.duration_ms(options)?;
    let bytes = DEDUP_SIZE.get(options, size(DEDUP_BYTES_MIN))?;
    let key = DEDUP_KEY.take(options);

    let dedup = match (key, physical) {
        (Some(key), Some(physical)) => {
            let key = dedup_key(options, &key, physical)?;
            if ack == MqttAckMode::Checkpoint {
                let what = "option 'mqtt.dedup.key': deduplication keys are kept in the ingest log on disk, which \
                 requires 'ack' = 'log'";
                return Err(DEDUP_KEY.error(options, what));
            }
            Some(MqttDedup { key, window_ms, bytes })
        }
        _ => None,
    };
    Ok((group, dedup, ack, log_bytes, on_gap))
}

fn linger(options: &mut TableOptions) -> Result<Option<u64>, OptionError> {
    LINGER.given(options, |text| units::parse_duration_ms(text).filter(|ms| *ms <= 100))
}

fn parse_sync_interval(options: &mut TableOptions) -> Result<Option<u64>, OptionError> {
    let interval_ms = SYNC_INTERVAL.given(options, |text| units::parse_duration_ms(text).filter(|ms| *ms <= 60_000))?;
    Ok(interval_ms.filter(|ms| *ms > 0))
}

fn dedup_key(options: &TableOptions, key: &str, physical: &Schema) -> Result<MqttDedupKey, OptionError> {
    if let Some(name) = key.strip_prefix("property:").filter(|name| !name.is_empty()) {
        return Ok(MqttDedupKey::UserProperty(name.to_owned()));
    }
    let field = physical.fields.iter().find(|field| field.name == key);
    match field.map(|field| &field.ty) {
        Some(
            DataType::String | DataType::Bytes | DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::Int64,
        ) => Ok(MqttDedupKey::Column(key.to_owned())),
        Some(ty) => Err(DEDUP_KEY.unaccepted(options, &format!("{key}' of type '{ty}"))),
        None => Err(DEDUP_KEY.unaccepted(options, key)),
    }
}

/// The options that only an MQTT sink has: (retain flag, message expiry in ms, content type, user properties, flush
/// timeout in ms).
type PublishSettings = (bool, Option<u64>, Option<String>, Vec<(String, String)>, u64);

/// Parses the sink options.
fn writing(options: &mut TableOptions) -> Result<PublishSettings, OptionError> {
    let retain = RETAIN.flag(options)?;
    let expiry = MESSAGE_EXPIRY.read(options, |text| {
        units::parse_duration_ms(text).filter(|ms| *ms > 0 && ms.is_multiple_of(1_000) && *ms / 1_000 < 1 << 32)
    })?;
    let content_type = CONTENT_TYPE.read(options, |text| (text.len() <= TEXT_BYTES).then(|| text.to_owned()))?;
    let properties = USER_PROPERTIES.read(options, |text| {
        let pairs = text.split(',').filter(|pair| !pair.trim().is_empty());
        let split = |pair: &str| pair.split_once(':').map(|(k, v)| (k.trim().to_owned(), v.trim().to_owned()));
        pairs.map(split).collect::<Option<Vec<_>>>().filter(|_| text.len() <= TEXT_BYTES)
    })?;
    let flush_ms = FLUSH_TIMEOUT.get(options, |text| units::parse_duration_ms(text).filter(|ms| *ms >= 1_000))?;
    Ok((retain, expiry, content_type, properties.unwrap_or_default(), flush_ms))
}

fn in_topic(ty: &DataType) -> bool {
    use DataType::*;
    matches!(ty, String | Boolean | Int8 | Int16 | Int32 | Int64)
}

fn brokers(options: &mut TableOptions) -> Result<Vec<MqttBroker>, OptionError> {
    let text = URL.text(options)?;
    let found = text.split(';').map(str::trim).filter(|url| !url.is_empty());
    let brokers: Option<Vec<MqttBroker>> = found.map(broker).collect();
    match brokers.filter(|brokers| !brokers.is_empty()) {
        Some(brokers) => Ok(brokers),
        None if text.contains('@') => {
            let expected = URL.accepts;
            let what = format!(
                "option 'url': found a user name in the URL, expected {expected}; give the credentials in \
                 'username' and 'password'"
            );
            Err(URL.error(options, what))
        }
        None => Err(URL.unaccepted(options, &text)),
    }
}

fn broker(url: &str) -> Option<MqttBroker> {
    let (scheme, rest) = url.split_once("://")?;
    let tls = match scheme.to_ascii_lowercase().as_str() {
        "mqtt" | "tcp" => false,
        "mqtts" | "ssl" => true,
        _ => return None,
    };
    let authority = rest.strip_suffix('/').unwrap_or(rest);
    let (host, port) = units::host_and_port(authority, if tls { 8883 } else { 1883 })?;
    let accepted = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | ':' | '%');
    (!host.is_empty() && host.chars().all(accepted)).then(|| MqttBroker { host: host.to_owned(), port, tls })
}

#[cfg(test)]
mod tests;
