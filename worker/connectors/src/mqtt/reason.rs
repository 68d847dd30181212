//! Describes the reason codes of a broker, and whether they are permanent.

use ef_proto::connector::MqttVersion;

/// Describes the reason code of a CONNACK, SUBACK, PUBACK or DISCONNECT.
pub fn meaning(version: MqttVersion, reason: u8) -> String {
    let words = match (version, reason) {
        (MqttVersion::V311, 1) => "unacceptable protocol version",
        (MqttVersion::V311, 2) => "client id rejected",
        (MqttVersion::V311, 3) => "server unavailable",
        (MqttVersion::V311, 4) => "bad user name or password",
        (MqttVersion::V311, 5) => "not authorized",
        // A 3.1.1 broker rejects an MQTT 5 CONNECT with the 3.1.1 return code 1.
        (MqttVersion::V5, 1) => "the broker does not support MQTT 5, expected 'protocol.version' = '3.1.1'",
        (_, 0x80) => "unspecified error",
        (_, 0x81) => "malformed packet",
        (_, 0x82) => "protocol error",
        (_, 0x83) => "implementation specific error",
        (MqttVersion::V5, 0x84) => "unsupported protocol version, expected 'protocol.version' = '3.1.1'",
        (_, 0x84) => "unsupported protocol version",
        (_, 0x85) => "client id not valid",
        (_, 0x86) => "bad user name or password",
        (_, 0x87) => "not authorized",
        (_, 0x88) => "server unavailable",
        (_, 0x89) => "server busy",
        (_, 0x8a) => "banned",
        (_, 0x8b) => "server shutting down",
        (_, 0x8c) => "bad authentication method",
        (_, 0x8d) => "keep alive timeout",
        (_, 0x8e) => "session taken over by another client with this client id",
        (_, 0x8f) => "topic filter invalid",
        (_, 0x90) => "topic name invalid",
        (_, 0x91) => "packet id in use",
        (_, 0x93) => "receive maximum exceeded",
        (_, 0x95) => "packet too large",
        (_, 0x96) => "message rate too high",
        (_, 0x97) => "quota exceeded",
        (_, 0x98) => "administrative action",
        (_, 0x99) => "payload format invalid",
        (_, 0x9a) => "retain not supported",
        (_, 0x9b) => "quality of service not supported",
        (_, 0x9c) => "use another server",
        (_, 0x9d) => "server moved",
        (_, 0x9e) => "shared subscriptions not supported",
        (_, 0x9f) => "connection rate exceeded",
        (_, 0xa0) => "maximum connect time",
        (_, 0xa2) => "wildcard subscriptions not supported",
        _ => return format!("reason {reason:#04x}"),
    };
    format!("{words} ({reason:#04x})")
}

/// Whether the reason of a DISCONNECT is permanent until the user changes the job or the broker: missing permissions,
/// or unsupported features.
pub fn stays_refused(reason: u8) -> bool {
    matches!(reason, 0x87 | 0x8a | 0x8f | 0x9b | 0x9e | 0xa1 | 0xa2)
}

/// Whether a refused message may be accepted later: the broker has reached a limit, or gives no reason.
pub fn may_be_taken_later(reason: u8) -> bool {
    matches!(reason, 0x80 | 0x83 | 0x97)
}

/// Whether the reason of a PUBACK, PUBREC or DISCONNECT blames a row: for its size or payload, or for the topic that it names.
/// A malformed packet can come only from the topic, because the payload is opaque.
pub fn blames_row(reason: u8, row_names_topic: bool) -> bool {
    matches!(reason, 0x95 | 0x99) || row_names_topic && matches!(reason, 0x81 | 0x90)
}

/// Whether a refused connection may be accepted later without a change of the job.
pub fn may_pass(version: MqttVersion, reason: u8) -> bool {
    match version {
        MqttVersion::V311 => reason == 3,
        MqttVersion::V5 => matches!(reason, 0x80 | 0x83 | 0x88 | 0x89 | 0x97 | 0x9c | 0x9f),
    }
}
