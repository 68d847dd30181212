//! The options of a Kafka sink, as a plan stores them.

use super::{KafkaClientOptions, TableFormat};
use serde::{Deserialize, Serialize};

/// Options of the `kafka` and `upsert-kafka` sinks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct KafkaSinkOptions {
    pub topic: String,
    pub client: KafkaClientOptions,
    /// Write rows as upserts: the last row of a key wins, and deletions become tombstones.
    pub upsert: bool,
    pub key_format: Option<TableFormat>,
    /// The table columns that form the Kafka record key.
    pub key_fields: Vec<String>,
    /// A prefix that the key columns have in the table's schema, but not in the Kafka record key.
    pub key_prefix: String,
    pub value_format: TableFormat,
    /// The key columns are also written to the Kafka record's value.
    pub value_has_key: bool,
    pub guarantee: DeliveryGuarantee,
    pub id_prefix: String,
    pub partitioner: SinkPartitioner,
    pub spool_bytes: u64,
    pub marker_lost: MarkerLostPolicy,
    /// Rows that are in Kafka already may be written again, if the job is started from a checkpoint before them.
    pub allow_rewind: bool,
}

/// The Kafka sink's `'sink.delivery-guarantee'`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeliveryGuarantee {
    /// Rows may be lost or duplicated.
    None,
    AtLeastOnce,
    /// Exactly once for consumers with `isolation.level=read_committed`. Rows become visible when their checkpoint has completed.
    ExactlyOnce,
}

/// How the Kafka sink chooses a record's partition. By default it hashes the key, as the Java client does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SinkPartitioner {
    Default,
    /// Each subtask writes to a single partition.
    Fixed,
    RoundRobin,
}

/// The Kafka sink's policy (`'sink.marker-lost'`) for a restore at which it cannot tell which rows it has committed,
/// because Kafka has lost the sink's progress marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MarkerLostPolicy {
    Fail,
    /// Assume that the rows whose commit cannot be verified are already in Kafka.
    AssumeCommitted,
    /// Send the rows whose commit cannot be verified again, which may duplicate them.
    AssumeLost,
}
