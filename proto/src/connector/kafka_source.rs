//! The options of a Kafka source, as a plan stores them.

use super::{KafkaClientOptions, TableFormat};
use serde::{Deserialize, Serialize};

/// Options of the `kafka` and `upsert-kafka` sources.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct KafkaSourceOptions {
    pub client: KafkaClientOptions,
    pub topics: KafkaTopics,
    /// `'properties.group.id'`. Offsets are committed to Kafka only if it is set.
    pub group: Option<String>,
    /// `'properties.auto.offset.reset'`: where to resume when an offset is out of range. `None`: fail.
    pub reset: Option<KafkaOffsetReset>,
    pub startup: KafkaStartupMode,
    pub bounded: KafkaBoundedMode,
    /// `'scan.topic-partition-discovery.interval'`. `None`: partitions are discovered only once.
    pub discovery_ms: Option<u64>,
    /// Columns that come from the record's key instead of its value.
    pub key: Option<KafkaKeyOptions>,
    /// True if the key columns are also in the Kafka record's value, and are read from there. The record's key is then
    /// decoded only for tombstones, and only if the query reads deletions ([`ROW_KIND`]).
    #[serde(default)]
    pub value_has_key: bool,
}

/// The topics that a Kafka source reads: a list of names, or a pattern.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum KafkaTopics {
    /// `'topic' = 'a;b'`
    Names(Vec<String>),
    /// `'topic-pattern'`: a regular expression for whole names.
    Pattern(String),
}

/// Where a Kafka source resumes if its offset is missing or out of range (`auto.offset.reset`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KafkaOffsetReset {
    Earliest,
    Latest,
}

/// Where a Kafka source starts reading when the job first starts (the option `'scan.startup.mode'`). Later starts use
/// the checkpoint's offsets.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum KafkaStartupMode {
    Earliest,
    Latest,
    /// Start at the consumer group's committed offsets. If there are none, `auto.offset.reset` applies; if that is not set, the
    /// source fails.
    Group,
    /// Start at the first record with this timestamp or a later one, in ms since the epoch.
    Timestamp(i64),
    /// Start at these (partition, offset) pairs, sorted by partition. Other partitions start at the group's committed offsets.
    Offsets(Vec<(i32, i64)>),
}

/// Where a Kafka source stops reading, if at all (the option `'scan.bounded.mode'`).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum KafkaBoundedMode {
    Unbounded,
    /// Stop at the partitions' end offsets as of the source's start.
    Latest,
    Group,
    Timestamp(i64),
    /// Stop at these (partition, offset) pairs. Other partitions stop at their end offsets as of the source's start.
    Offsets(Vec<(i32, i64)>),
}

/// How a Kafka source decodes the record key into columns.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct KafkaKeyOptions {
    pub format: TableFormat,
    /// The positions of the record key's columns among the source's physical columns.
    pub columns: Vec<usize>,
    /// `'key.fields-prefix'`: a column's name is this prefix plus the field's name in the key.
    pub prefix: String,
}

/// The key of an internal METADATA column that holds each record's [`RowKind`](crate::schema::RowKind), such as insert
/// or delete. If the column is read, a Kafka tombstone becomes a row in which all but the key and METADATA columns are
/// NULL.
pub const ROW_KIND: &str = "row-kind";

impl KafkaSourceOptions {
    /// Whether the key of a tombstone contains the whole primary key, and so identifies the deleted row.
    pub fn deletes_by(&self, primary_key: &[usize]) -> bool {
        let named = |key: &KafkaKeyOptions| primary_key.iter().all(|column| key.columns.contains(column));
        !primary_key.is_empty() && self.key.as_ref().is_some_and(named)
    }

    /// Stops decoding the keys of tombstones. Used if no query on the table applies deletions.
    pub fn forget_deletes(&mut self) {
        if std::mem::take(&mut self.value_has_key) {
            self.key = None;
        }
    }

    /// Updates the positions of the record key's columns after unused columns were pruned. If no key column is left,
    /// the key is not decoded.
    pub fn prune(&mut self, keep: &[usize]) {
        let Some(key) = &mut self.key else { return };
        let to = |column: &usize| keep.binary_search(column).ok();
        key.columns = key.columns.iter().filter_map(to).collect();
        if key.columns.is_empty() {
            self.key = None;
        }
    }
}

impl KafkaKeyOptions {
    /// Whether the key format finds columns and ROW fields by name rather than by position, so that unused ones can be pruned.
    pub fn is_by_name(&self) -> bool {
        matches!(self.format, TableFormat::Json(_))
    }
}
