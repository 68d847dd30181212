//! What the birth certificates of edge nodes and devices have declared: the names of aliases, and the data types.

use super::sequence::MessageSequence;
use crate::field_error::{FieldParseResult, problem};
use foldhash::HashMap;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The budget for all births. Each metric and each birth counts as its name plus [`ENTRY_BYTES`].
const BYTES_MAX: usize = 32 << 20;
const ENTRY_BYTES: usize = 64;

/// The metrics of the last birth of an edge node or a device.
#[derive(Default, Serialize, Deserialize)]
pub struct Birth {
    /// The name and the data type of each alias.
    pub aliases: HashMap<u64, (String, u32)>,
    pub datatypes: HashMap<String, u32>,
    /// The metric `bdSeq` of an edge node, which identifies its session.
    pub session: Option<u64>,
    /// Set for an edge node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequence: Option<MessageSequence>,
}

impl Birth {
    fn bytes(&self, key: &str) -> usize {
        let names = self.datatypes.keys().chain(self.aliases.values().map(|(name, _)| name));
        names.map(String::as_str).chain([key]).map(|name| name.len() + ENTRY_BYTES).sum()
    }
}

/// The births by `group/node/device`; the device is empty for the edge node itself.
#[derive(Default, Serialize, Deserialize)]
pub struct Births {
    all: BTreeMap<String, Birth>,
    bytes: usize,
}

impl Births {
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn get(&self, key: &str) -> Option<&Birth> {
        self.all.get(key)
    }

    /// Returns how many messages of an edge node are missing before this one. Counting begins with the node's first message.
    pub fn advance_sequence(&mut self, node: &str, seq: u8, timestamp: Option<u64>) -> FieldParseResult<u8> {
        let first = MessageSequence::new(seq, timestamp);
        match self.all.get_mut(node) {
            Some(birth) => Ok(birth.sequence.get_or_insert(first).advance(seq, timestamp)),
            None => self.insert(node, Birth { sequence: Some(first), ..Birth::default() }).map(|()| 0),
        }
    }

    /// Forgets the aliases of an edge node and its devices.
    pub fn forget_aliases(&mut self, node: &str) {
        for (key, birth) in self.all.range_mut(node.to_owned()..).take_while(|(key, _)| key.starts_with(node)) {
            self.bytes -= birth.bytes(key);
            birth.aliases.clear();
            self.bytes += birth.bytes(key);
        }
    }

    /// The devices of the edge node with this key.
    pub fn devices<'a>(&'a self, node: &'a str) -> impl Iterator<Item = &'a str> {
        let keys = self.all.range(node.to_owned()..).map_while(move |(key, _)| key.strip_prefix(node));
        keys.filter(|device| !device.is_empty())
    }

    /// Forgets a birth, and for an edge node those of its devices too: a new session may assign other aliases.
    pub fn remove(&mut self, key: &str) {
        let devices = key.ends_with('/').then(|| self.devices(key).map(|device| format!("{key}{device}")));
        for key in devices.into_iter().flatten().chain([key.to_owned()]).collect::<Vec<_>>() {
            self.bytes -= self.all.remove(&key).map_or(0, |old| old.bytes(&key));
        }
    }

    /// Adds a birth whose key has been removed.
    pub fn insert(&mut self, key: &str, birth: Birth) -> FieldParseResult<()> {
        let bytes = self.bytes + birth.bytes(key);
        if bytes > BYTES_MAX {
            return Err(problem(format!(
                "the births of this table exceed {} MiB; divide its topics among several tables",
                BYTES_MAX >> 20
            )));
        }
        self.bytes = bytes;
        self.all.insert(key.to_owned(), birth);
        Ok(())
    }
}
