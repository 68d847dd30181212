//! Options of the `mqtt` connector.

use super::enumeration::{enumeration, known};
use super::fault::{Fault, chosen, list, narrow, nested, required, template};
use super::generated::plan as wire;
use super::generated::plan::mqtt_dedup::Key;
use super::message::{frozen, message};
use crate::connector::{
    MqttAck, MqttBroker, MqttConnection, MqttDedup, MqttGap, MqttKey, MqttSink, MqttSource, MqttVersion,
};

enumeration!(MqttVersion: V5, V311);
enumeration!(MqttAck: Log, Checkpoint);
enumeration!(MqttGap: Fail, Continue);

frozen!(MqttConnection {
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
frozen!(MqttSource {
    connection: required,
    filters,
    qos: qos,
    group,
    dedup: optional(nested),
    ack: known,
    log_bytes,
    on_gap: known,
});
frozen!(MqttSink {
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

fn qos(value: u32, field: &str) -> Result<u8, Fault> {
    if value > 2 {
        return Err(Fault::new(field, format!("{value} is not a QoS level; this version knows 0, 1, 2")));
    }
    narrow(value, field)
}

impl From<&MqttDedup> for wire::MqttDedup {
    fn from(MqttDedup { key, window_ms, bytes }: &MqttDedup) -> wire::MqttDedup {
        let key = match key {
            MqttKey::Column(name) => Key::Column(name.clone()),
            MqttKey::UserProperty(name) => Key::UserProperty(name.clone()),
        };
        wire::MqttDedup { key: Some(key), window_ms: *window_ms, bytes: *bytes }
    }
}

impl TryFrom<wire::MqttDedup> for MqttDedup {
    type Error = Fault;

    fn try_from(dedup: wire::MqttDedup) -> Result<MqttDedup, Fault> {
        let key = match chosen(dedup.key, "key", "column, user_property")? {
            Key::Column(name) => MqttKey::Column(name),
            Key::UserProperty(name) => MqttKey::UserProperty(name),
        };
        Ok(MqttDedup { key, window_ms: dedup.window_ms, bytes: dedup.bytes })
    }
}
