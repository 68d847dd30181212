//! The options of a Kafka client, as a plan stores them.

use crate::secret::SecretTemplate;
use serde::{Deserialize, Serialize};

/// Brokers and client properties for connecting to a Kafka cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct KafkaClientOptions {
    /// `host:port`, separated by commas.
    pub bootstrap: String,
    /// Properties under librdkafka's names, sorted by name, without duplicates.
    pub properties: Vec<(String, SecretTemplate)>,
}

/// Properties of Java's consumer that Flink jobs often set. They have no effect, because offsets are committed at checkpoints
/// and partitions are assigned without Kafka's group protocol.
pub const IGNORED_PROPERTIES: [&str; 6] = [
    "auto.commit.interval.ms",
    "enable.auto.commit",
    "heartbeat.interval.ms",
    "max.poll.interval.ms",
    "max.poll.records",
    "session.timeout.ms",
];

impl KafkaClientOptions {
    pub fn get(&self, name: &str) -> Option<&SecretTemplate> {
        self.properties.iter().find(|(known, _)| known == name).map(|(_, value)| value)
    }
}
