//! The options of a `redis` sink, as a plan stores them.

use super::OnClientError;
use super::redis::RedisServerOptions;
use serde::{Deserialize, Serialize};

/// Options of the `redis` sink.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RedisSinkOptions {
    pub server: RedisServerOptions,
    pub mode: RedisMode,
    /// `'key'`: the one stream or channel that all rows go to. None: the table has a PRIMARY KEY.
    pub key: Option<String>,
    /// The PRIMARY KEY's columns, if a stream or channel needs them. The plan's sink lists them only for upserts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub primary_key: Vec<usize>,
    /// Each value of the PRIMARY KEY has its own stream or channel.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub key_from_primary_key: bool,
    /// `'key.prefix'`: the text that precedes the key columns' values in the Redis key.
    pub key_prefix: String,
    /// `'key.separator'`: the text between the key columns' values in the Redis key.
    pub key_separator: String,
    /// `'ttl'`: a key that is not written again for this long expires.
    pub ttl_ms: Option<u64>,
    /// `'stream.maxlen'`: approximate number of entries that a stream retains.
    pub stream_maxlen: Option<u64>,
    /// `'sink.buffer-flush.max-rows'`: the number of buffered rows at which the sink flushes.
    pub flush_rows: u64,
    /// `'sink.buffer-flush.interval'`. 0: flush only by row count and at checkpoints.
    pub flush_interval_ms: u64,
    /// `'sink.delivery-guarantee' = 'exactly-once'`: rows are written when their checkpoint is recorded.
    pub exactly_once: bool,
    /// `'sink.max-retries'` per batch. `None`: retry forever, with backpressure.
    pub max_retries: Option<u32>,
    #[serde(default)]
    pub on_client_error: OnClientError,
}

/// How a row is stored in Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RedisMode {
    /// `SET`: the row in the table's format, or the only non-key column as text. Deletions use `DEL`.
    String,
    /// `HSET`: one field per non-key column, as text; NULL columns are omitted. Deletions use `DEL`.
    Hash,
    /// `XADD`: an entry with a field for each column, or with one field `value` that holds the row in the format.
    Stream,
    /// `PUBLISH`: the row in the format, or its only column as text. Only clients that are subscribed at that moment get it.
    Pubsub,
}

impl RedisMode {
    pub const fn name(self) -> &'static str {
        match self {
            RedisMode::String => "string",
            RedisMode::Hash => "hash",
            RedisMode::Stream => "stream",
            RedisMode::Pubsub => "pubsub",
        }
    }

    /// Whether rows are identified by key, so that writing a row twice is idempotent.
    pub const fn upserts(self) -> bool {
        matches!(self, RedisMode::String | RedisMode::Hash)
    }
}
