//! The files beside the ingest log with which a restarted source finds its session and its subscription again.
//!
//! Each is the JSON object `{"version":1,"content":…}`, with the fields of its struct below.

use crate::check_version;
use crate::error::{ErrorContext, Result};
use crate::intake::IntakeLog;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

pub const SUBSCRIPTION_FILE: &str = "subscription.json";
pub const SESSION_FILE: &str = "session.json";
const VERSION: u32 = 1;

/// A table's subscription. It is valid if the last record of the log has its key.
///
/// A server may limit the items of one subscription, so it can consist of several *parts*: subscriptions at the server,
/// each with its own id and sequence numbers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StoredSubscription {
    /// The handle of the first node; the others follow. It is random, so that no other subscription's changes match.
    pub key: u32,
    /// The id of the first part, and those of the others.
    pub id: u32,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_ids: Vec<u32>,
    /// Identifies one run of the server. After a restart, the id may belong to another client.
    pub server: u64,
    /// The fingerprint of the options.
    pub options: u64,
    pub keep_alive_ms: u64,
    /// The longest time from a change to its message.
    pub latency_ms: u64,
    /// The smallest queue that the server has granted.
    pub queue_size: u32,
    /// The shortest lifetime that the server has granted. None: an earlier release has subscribed.
    #[serde(default)]
    pub lifetime_ms: Option<u64>,
    pub nodes: Vec<MonitoredNode>,
    /// The entries of `'browse'` without a match.
    pub unmatched: Vec<String>,
    /// The number of variables that were found, and the most that these options have ever found.
    pub found: usize,
    pub found_max: usize,
    /// Nodes were being added, so the server may have items that `nodes` does not show.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_being_extended: bool,
}

impl StoredSubscription {
    /// The id of each part.
    pub fn list_ids(&self) -> Vec<u32> {
        [&[self.id][..], &self.other_ids].concat()
    }

    pub fn count_parts(&self) -> usize {
        1 + self.other_ids.len()
    }
}

/// A node that the table selects.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MonitoredNode {
    /// The column `node_id`.
    pub name: String,
    /// Empty unless the node was found by browsing.
    pub path: String,
    /// The id with this server run's namespace index.
    pub address: String,
    /// The status with which the server has refused the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<u32>,
    /// The server's time at which the node was added to a running subscription. No row of it is older.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub added_ms: Option<i64>,
}

/// What a client needs, besides its key and login, to activate its session on a new connection.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SessionTicket {
    /// A hash of the server's URL, the security policies and the user. The token is sent to no other server.
    pub scope: u64,
    pub token: String,
    pub nonce: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
struct VersionedFile<T> {
    version: u32,
    content: T,
}

pub fn store_file(log: &IntakeLog, name: &str, content: &impl Serialize) -> Result<()> {
    let file = VersionedFile { version: VERSION, content };
    log.store_file(name, &serde_json::to_vec(&file).internal(|| format!("cannot encode `{name}`"))?)
}

pub fn load_file<T: DeserializeOwned>(log: &IntakeLog, name: &str) -> Result<Option<T>> {
    let path = log.directory().join(name);
    log.load_file(name)?.map(|bytes| decode_file(&bytes, &format!("`{}`", path.display()))).transpose()
}

pub fn decode_file<T: DeserializeOwned>(bytes: &[u8], name: &str) -> Result<T> {
    let failed = || format!("cannot decode {name}");
    let header: VersionedFile<IgnoredAny> = serde_json::from_slice(bytes).corrupt(failed)?;
    check_version(name, header.version, VERSION)?;

    serde_json::from_slice::<VersionedFile<T>>(bytes).map(|file| file.content).corrupt(failed)
}
