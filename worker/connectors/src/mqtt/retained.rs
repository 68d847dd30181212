//! Gets the retained messages for a job that joins a shared session. No I/O.
//!
//! The session repeats its SUBSCRIBE with a subscription identifier of that job. The identifier is stored with the retained
//! messages, so the other jobs can skip them.

use super::log::record::IngestRecord;
use super::packet::{MqttProperties, MqttPropertyValue, property};

/// The highest subscription identifier that MQTT allows.
const ID_MAX: u64 = (1 << 28) - 1;

/// The progress of one job's SUBSCRIBE on the current connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct RetainedRequest {
    pub id: u32,
    pub is_sent: bool,
    pub is_granted: bool,
    pub received_count: usize,
}

pub fn derive_subscription_id(member: u64) -> u32 {
    (member % ID_MAX + 1) as u32
}

/// Whether the broker has sent this retained message because another job joined the session.
pub fn is_for_other_job(record: &IngestRecord, member: u64) -> bool {
    record.retain && find_subscription_id(record.properties).is_some_and(|id| id != derive_subscription_id(member))
}

pub fn find_subscription_id(properties: &[u8]) -> Option<u32> {
    let mut properties = MqttProperties(properties);
    while let Ok(Some(found)) = properties.read() {
        if let (property::SUBSCRIPTION, MqttPropertyValue::Number(id)) = found {
            return Some(id);
        }
    }
    None
}
