//! Warns about options of a source with which messages can be lost.

use crate::mqtt::ingest::IngestAckMode;
use ef_proto::connector::{MqttSourceOptions, MqttVersion};

pub fn warn_about_options(name: &str, options: &MqttSourceOptions, acks: IngestAckMode) {
    if acks == IngestAckMode::Checkpoint {
        tracing::warn!(
            "{name}: messages are acknowledged by checkpoints; messages that arrive between two checkpoints \
             wait at the broker, which drops those beyond its limits (Mosquitto: max_inflight_messages, \
             max_queued_messages)"
        );
    }

    if options.group.is_some() && options.connection.version == MqttVersion::V311 {
        tracing::warn!(
            "{name}: MQTT 3.1.1 has no shared subscriptions ('shared.group'); a broker without this extension accepts the \
             filter and sends nothing"
        );
    }
}
