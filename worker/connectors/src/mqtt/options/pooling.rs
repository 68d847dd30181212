//! `'session.pooled'`, and the options that cannot be combined with it.

use ef_proto::connector::{MqttAckMode, MqttSourceOptions, MqttVersion, OptionError, OptionSpec, TableOptions};

pub const POOLED: OptionSpec = OptionSpec::new(
    "session.pooled",
    OptionSpec::FLAG,
    "A worker's jobs with the same subscription share one session and one ingest log.",
)
.or("false");

pub fn check_conflicts(options: &TableOptions, source: &MqttSourceOptions) -> Result<(), OptionError> {
    let conflict = match source {
        MqttSourceOptions { is_pooled: false, .. } => return Ok(()),
        MqttSourceOptions { group: Some(_), .. } => "'shared.group'",
        MqttSourceOptions { dedup: Some(_), .. } => "'mqtt.dedup.key'",
        MqttSourceOptions { sync_interval_ms: Some(_), .. } => "'ingest.log.sync-interval'",
        MqttSourceOptions { ack: MqttAckMode::Checkpoint, .. } => "'ack' = 'checkpoint'",
        MqttSourceOptions { qos: 0 | 2, .. } => "a 'qos' other than '1'",
        _ if source.connection.client_id.is_some() => "'client.id'",
        _ if source.connection.version == MqttVersion::V311 => "'protocol.version' = '3.1.1'",
        _ if super::has_overlap(source) => "overlapping filters in 'topic'",
        // The name of the secret identifies the client across renewals of its certificate.
        _ if source.connection.certificate.as_ref().is_some_and(|pem| !pem.is_reference()) => {
            "a 'tls.cert.pem' that is not a secret"
        }
        _ => return Ok(()),
    };
    Err(POOLED.error(options, format!("option 'session.pooled' cannot be combined with {conflict}")))
}
