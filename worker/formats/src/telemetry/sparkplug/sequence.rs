//! Detects lost messages by the `seq` that an edge node shares with its devices, and limits the requests for a rebirth.

use serde::{Deserialize, Serialize};
use std::collections::HashSet;

/// The least time between two requests to one edge node.
const REQUEST_INTERVAL_MS: u64 = 5_000;
/// The most requests in that time.
const REQUESTS_MAX: usize = 1_000;

/// The position in the messages of an edge node's session.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct MessageSequence {
    last: u8,
    /// The timestamps of the first and of the last message.
    first_ms: Option<u64>,
    last_ms: Option<u64>,
}

impl MessageSequence {
    pub fn new(seq: u8, timestamp: Option<u64>) -> MessageSequence {
        MessageSequence { last: seq, first_ms: timestamp, last_ms: timestamp }
    }

    /// Returns how many messages are missing before this one, at least.
    pub fn advance(&mut self, seq: u8, timestamp: Option<u64>) -> u8 {
        let missing = seq.wrapping_sub(self.last).wrapping_sub(1);
        let is_older = self.first_ms <= timestamp && timestamp < self.last_ms;
        let is_behind = timestamp.is_some() && timestamp == self.last_ms && missing >= 128;
        // A broker has delivered the message again.
        if seq == self.last || missing > 0 && (is_older || is_behind) {
            return 0;
        }

        self.last = seq;
        self.last_ms = timestamp;
        missing
    }
}

/// The commands that ask edge nodes to send their births again.
#[derive(Default)]
pub struct RebirthRequests {
    /// The topics of the requests since `since_ms`.
    recent: HashSet<String>,
    since_ms: i64,
    unsent: Vec<String>,
}

impl RebirthRequests {
    pub fn add(&mut self, group: &str, node: &str, now_ms: i64) {
        if now_ms.abs_diff(self.since_ms) >= REQUEST_INTERVAL_MS {
            self.recent.clear();
            self.since_ms = now_ms;
        }

        let topic = format!("spBv1.0/{group}/NCMD/{node}");
        if self.recent.len() < REQUESTS_MAX && self.recent.insert(topic.clone()) && !self.unsent.contains(&topic) {
            self.unsent.push(topic);
        }
    }

    /// The topic and the payload of the next command.
    pub fn take(&mut self, now_ms: i64) -> Option<(String, Vec<u8>)> {
        use prost::encoding::{bool, bytes, string, uint32, uint64};
        let topic = self.unsent.pop()?;

        let mut metric = Vec::new();
        string::encode(1, &"Node Control/Rebirth".into(), &mut metric);
        uint32::encode(4, &super::payload::BOOLEAN, &mut metric);
        bool::encode(14, &true, &mut metric);

        let mut payload = Vec::new();
        uint64::encode(1, &now_ms.unsigned_abs(), &mut payload);
        bytes::encode(2, &metric, &mut payload);
        Some((topic, payload))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_are_counted_but_wraps_and_redeliveries_are_not() {
        let mut sequence = MessageSequence::new(254, Some(10));
        let messages = [(255, 11), (0, 12), (1, 13), (255, 11), (0, 12), (1, 13), (40, 14), (3, 2)];

        assert_eq!(messages.map(|(seq, time)| sequence.advance(seq, Some(time))), [0, 0, 0, 0, 0, 0, 38, 218]);
    }

    #[test]
    fn edge_node_gets_one_request_per_interval() {
        let mut requests = RebirthRequests::default();
        let sent = [10_000, 14_999, 15_000].map(|now_ms| {
            requests.add("g", "n", now_ms);
            requests.take(now_ms).is_some()
        });

        assert_eq!(sent, [true, false, true]);
    }
}
