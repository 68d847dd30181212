//! Recognizes a reading that only repeats its node's last row. Servers such as node-opcua send the last values again,
//! in a new message, when a session is reactivated.
//!
//! The state is part of the source's position, because the log may no longer have a quiet node's last row. It is stored
//! as `"subscription_key"` and `"hashes"`: in base64, one little-endian u64 for each node.

use super::record::LoggedReading;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

type ValueHash = [u8; 8];

/// A hash of each node's last value, status and source timestamp.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct RepeatFilter {
    subscription_key: u32,
    #[serde(serialize_with = "encode_hashes", deserialize_with = "decode_hashes")]
    hashes: Vec<ValueHash>,
}

impl RepeatFilter {
    /// Each subscription numbers its nodes from scratch.
    pub fn select_subscription(&mut self, key: u32) {
        if self.subscription_key != key {
            *self = RepeatFilter { subscription_key: key, hashes: Vec::new() };
        }
    }

    /// Remembers the reading, and returns whether it is a change.
    pub fn admit_reading(&mut self, reading: &LoggedReading) -> bool {
        if self.hashes.len() <= reading.node {
            self.hashes.resize(reading.node + 1, ValueHash::default());
        }

        let hash = ef_proto::keys::hash_bytes(reading.value.sample).to_le_bytes();
        std::mem::replace(&mut self.hashes[reading.node], hash) != hash
    }
}

fn encode_hashes<S: Serializer>(hashes: &[ValueHash], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&STANDARD.encode(hashes.as_flattened()))
}

fn decode_hashes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<ValueHash>, D::Error> {
    let bytes = STANDARD.decode(String::deserialize(deserializer)?).map_err(serde::de::Error::custom)?;
    Ok(bytes.as_chunks().0.to_vec())
}
