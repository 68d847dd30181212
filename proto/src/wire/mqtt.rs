//! Protobuf conversions of the options of the `mqtt` connector.

use super::enumeration::{enumeration, known};
use super::fault::{WireError, chosen, list, narrow, nested, required, template};
use super::generated::plan as wire;
use super::generated::plan::mqtt_dedup::Key;
use super::message::{frozen, message};
use crate::connector::{
    MqttAckMode, MqttBroker, MqttConnectionOptions, MqttDedup, MqttDedupKey, MqttGapPolicy, MqttSinkOptions,
    MqttSourceOptions, MqttVersion,
};

enumeration!(MqttVersion: V5, V311);
enumeration!(MqttAckMode as MqttAck: Log, Checkpoint);
enumeration!(MqttGapPolicy as MqttGap: Fail, Continue);

frozen!(MqttConnectionOptions as MqttConnection {
    brokers: list,
    version: known,
    client_id,
    username: optional(template),
    password: optional(template),
    ca: optional(template),
    certificate: optional(template),
    key: optional(template),
    session_expiry_ms,
    keep_alive_ms,
    inflight: narrow,
});
message!(MqttBroker { host, port: narrow, tls });
frozen!(MqttSourceOptions as MqttSource {
    connection: required,
    filters,
    qos: qos,
    group,
    dedup: optional(nested),
    ack: known,
    log_bytes,
    on_gap: known,
});
frozen!(MqttSinkOptions as MqttSink {
    connection: required,
    topic,
    qos: qos,
    retain,
    message_expiry_ms,
    content_type,
    user_properties: list,
    flush_timeout_ms,
});
message!((name, value): (String, String) => MqttProperty { name, value });

fn qos(value: u32, field: &str) -> Result<u8, WireError> {
    if value > 2 {
        return Err(WireError::new(field, format!("{value} is not a QoS level; this version knows 0, 1, 2")));
    }
    narrow(value, field)
}

impl From<&MqttDedup> for wire::MqttDedup {
    fn from(MqttDedup { key, window_ms, bytes }: &MqttDedup) -> wire::MqttDedup {
        let key = match key {
            MqttDedupKey::Column(name) => Key::Column(name.clone()),
            MqttDedupKey::UserProperty(name) => Key::UserProperty(name.clone()),
        };
        wire::MqttDedup { key: Some(key), window_ms: *window_ms, bytes: *bytes }
    }
}

impl TryFrom<wire::MqttDedup> for MqttDedup {
    type Error = WireError;

    fn try_from(dedup: wire::MqttDedup) -> Result<MqttDedup, WireError> {
        let key = match chosen(dedup.key, "key", "column, user_property")? {
            Key::Column(name) => MqttDedupKey::Column(name),
            Key::UserProperty(name) => MqttDedupKey::UserProperty(name),
        };
        Ok(MqttDedup { key, window_ms: dedup.window_ms, bytes: dedup.bytes })
    }
}
