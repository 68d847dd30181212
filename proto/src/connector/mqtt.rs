//! The options of `mqtt` sources and sinks, as a plan stores them.

use crate::secret::SecretTemplate;
use serde::{Deserialize, Serialize};

/// Options for connecting to an MQTT broker.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MqttConnectionOptions {
    /// `'url'`: the brokers, which are tried in turn.
    pub brokers: Vec<MqttBroker>,
    /// `'protocol.version'`, default 5.
    pub version: MqttVersion,
    /// `'client.id'`. `None`: derived from job, operator and subtask. It must be stable, so that the broker resumes the session.
    pub client_id: Option<String>,
    pub username: Option<SecretTemplate>,
    pub password: Option<SecretTemplate>,
    /// The CA certificate (`'tls.ca.pem'`) in PEM; `None`: the system's roots. The client's certificate and key follow,
    /// both set or neither.
    pub ca: Option<SecretTemplate>,
    pub certificate: Option<SecretTemplate>,
    pub key: Option<SecretTemplate>,
    /// `'session.expiry'`: how long the broker keeps the session after a disconnect; default 7 d.
    pub session_expiry_ms: u64,
    /// `'keep-alive'`, default 30 s.
    pub keep_alive_ms: u64,
    /// `'max.inflight'`: maximum unacknowledged messages in flight; default 4096.
    pub inflight: u16,
}

/// The address of an MQTT broker, and whether it uses TLS.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MqttBroker {
    pub host: String,
    pub port: u16,
    pub tls: bool,
}

/// The version of the MQTT protocol: 5 or 3.1.1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MqttVersion {
    V5,
    V311,
}

/// Options of the `mqtt` source, which subscribes to topics.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MqttSourceOptions {
    pub connection: MqttConnectionOptions,
    /// `'topic'`: the MQTT topic filters to subscribe to, omitting any whose topics another filter already matches.
    pub filters: Vec<String>,
    /// `'qos'`: the QoS that the broker must grant.
    pub qos: u8,
    /// `'qos'` is not set, so the source subscribes with the highest QoS that the broker grants.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub prefers_qos_2: bool,
    /// `'shared.group'`: the MQTT shared subscription through which the subtasks share the messages. `None`: only the
    /// first subtask subscribes.
    pub group: Option<String>,
    pub dedup: Option<MqttDedup>,
    pub ack: MqttAckMode,
    /// `'ingest.log.max-size'`: the size limit of each subtask's on-disk log of received messages. While the log is
    /// full, the source acknowledges no messages.
    pub log_bytes: u64,
    pub on_gap: MqttGapPolicy,
    /// `'ingest.linger'`. `None`: [`MqttSourceOptions::LINGER_MS`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub linger_ms: Option<u64>,
    /// `'ingest.log.sync-interval'`. `None`: each message is durable before the job reads it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sync_interval_ms: Option<u64>,
    /// `'session.pooled'`: the jobs of a worker that have this subscription share a session and an ingest log.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_pooled: bool,
    /// `'on-empty-message' = 'delete'`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deletes_on_empty: bool,
    /// The physical and METADATA columns that determine the primary key. The planner sets them if empty messages delete rows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub key_columns: Vec<String>,
}

/// When an MQTT source acknowledges a message to the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MqttAckMode {
    /// Acknowledge a message once it is in the log of received messages on this worker's disk.
    Log,
    /// Acknowledge a message once a completed checkpoint covers it.
    Checkpoint,
}

/// An MQTT source's policy for a restore that needs messages which are missing from its on-disk log of received messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MqttGapPolicy {
    Fail,
    Continue,
}

/// The settings for dropping duplicate MQTT messages: the key that identifies a message (`'mqtt.dedup.key'`), and
/// limits on the time and memory for remembering keys. The keys of messages that the broker may still redeliver are
/// kept regardless.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MqttDedup {
    pub key: MqttDedupKey,
    pub window_ms: u64,
    pub bytes: u64,
}

/// The payload column or MQTT user property by which duplicate messages are recognised.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum MqttDedupKey {
    Column(String),
    UserProperty(String),
}

/// Options of the `mqtt` sink, which publishes rows to a topic.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MqttSinkOptions {
    pub connection: MqttConnectionOptions,
    /// The topic to publish to, in which `{column}` is replaced by the row's value.
    pub topic: String,
    pub qos: u8,
    pub retain: bool,
    pub message_expiry_ms: Option<u64>,
    pub content_type: Option<String>,
    pub user_properties: Vec<(String, String)>,
    /// `'sink.flush-timeout'`: how long the broker may accept no messages before the job fails.
    pub flush_timeout_ms: u64,
}

/// A piece of an MQTT sink's topic: literal text, or a `{column}` placeholder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TopicPiece<'a> {
    Text(&'a str),
    Column(&'a str),
}

impl MqttSinkOptions {
    /// Splits a topic into literal text and `{column}` placeholders.
    pub fn pieces(topic: &str) -> Option<Vec<TopicPiece<'_>>> {
        let mut pieces = Vec::new();
        let mut rest = topic;
        while let Some((text, behind)) = rest.split_once('{') {
            let (column, after) = behind.split_once('}')?;
            if !text.is_empty() {
                pieces.push(TopicPiece::Text(text));
            }
            pieces.push(TopicPiece::Column(column));
            rest = after;
        }

        if !rest.is_empty() {
            pieces.push(TopicPiece::Text(rest));
        }
        Some(pieces)
    }
}

impl MqttSourceOptions {
    /// The default of `'ingest.linger'`.
    pub const LINGER_MS: u64 = 5;
}

impl MqttConnectionOptions {
    /// Maximum number of unacknowledged messages, which the broker may redeliver.
    pub fn redelivered(&self) -> u64 {
        match self.version {
            MqttVersion::V5 => self.inflight.into(),
            // MQTT 3.1.1 has no receive maximum, so all packet ids may be in flight.
            MqttVersion::V311 => u16::MAX.into(),
        }
    }
}
