//! What a test has sent to a table. Sources decode it themselves, because a revision may read it with other columns.

use serde_json::{Map, Value};
use std::path::PathBuf;

pub const TOPIC: &str = "topic";
pub const PARTITION: &str = "partition";

#[derive(Default)]
pub struct TableInput {
    pub entries: Vec<InputEntry>,
    /// The highest partition that any step of the test sends to. All exist from the start, as in a Kafka topic.
    pub last_partition: usize,
    pub has_ended: bool,
}

#[derive(Clone)]
pub struct InputEntry {
    /// Names the entry in errors: `row 2`.
    pub origin: String,
    pub partition: usize,
    /// Relative to the start of its step, until the entry is sent.
    pub arrival_ms: i64,
    /// The values of METADATA columns, by their keys.
    pub metadata: Map<String, Value>,
    pub content: InputContent,
}

#[derive(Clone)]
pub enum InputContent {
    Row(Map<String, Value>, ef_proto::schema::RowKind),
    /// A message without a payload is a tombstone.
    Message {
        key: Option<Vec<u8>>,
        payload: Option<Vec<u8>>,
    },
    /// A file of a `filesystem` table.
    File(PathBuf),
}

impl InputEntry {
    pub fn find_topic(&self) -> Option<&str> {
        self.metadata.get(TOPIC)?.as_str()
    }
}
