//! Turns changes, gaps and rereads into records, so that each node's rows in time order show what is known about it: a
//! NULL ends a value where the knowledge ends, and a value follows once it is known again.
//!
//! All times are the server's. A node's times never decrease, unless the server's clock is set back.

use super::binary::encode_status;
use super::record::{GapCause, NodeReading, ReadingRecord, ResumePoint};
use super::response::ChangeMessage;
use super::stored::{MonitoredNode, StoredSubscription};
use bytes::Bytes;
use opcua_types::StatusCode;

/// A time that is further ahead of a response is wrong, or from before the clock was set back.
const CLOCK_TOLERANCE_MS: i64 = 1_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum LastRow {
    Current,
    /// A NULL for a gap or an outage.
    Ended,
    /// One of these two, from before a crash.
    Unknown,
    /// The node is not monitored.
    Refused,
}

struct NodeHistory {
    last_row: LastRow,
    /// The earliest time of the next row.
    floor_ms: i64,
}

/// The state of the rows of one subscription.
pub struct NodeTimeline {
    pub resume: ResumePoint,
    nodes: Vec<NodeHistory>,
    /// For each part of the subscription, the time up to which all of its changes have arrived.
    parts_complete_ms: Vec<i64>,
    /// No row from before the crash is newer.
    restored_ms: i64,
    readings: Vec<NodeReading>,
    gaps: Option<(GapCause, u32)>,
}

impl NodeTimeline {
    pub fn new(subscription: &StoredSubscription, resume: ResumePoint) -> NodeTimeline {
        let monitored = if resume.needs_reread { LastRow::Unknown } else { LastRow::Current };
        // A time beyond the log is from before the clock was set back.
        let logged_ms = resume.newest_ms.max(resume.complete_ms);
        let nodes = subscription.nodes.iter().map(|node| NodeHistory {
            last_row: if node.refusal.is_some() { LastRow::Refused } else { monitored },
            floor_ms: node.added_ms.map_or(resume.floor_ms, |added_ms| added_ms.min(logged_ms).max(resume.floor_ms)),
        });

        let mut timeline = NodeTimeline {
            nodes: nodes.collect(),
            parts_complete_ms: Vec::new(),
            restored_ms: resume.newest_ms,
            resume,
            readings: Vec::new(),
            gaps: None,
        };
        timeline.add_parts(subscription);
        timeline
    }

    /// Starts a new subscription. Its initial values may have timestamps that are days old, and get this time instead.
    pub fn begin_subscription(&mut self, nodes: &[MonitoredNode], server_ms: i64) {
        self.follow_clock(server_ms);
        let start_ms = server_ms.max(self.resume.newest_ms + 1);
        self.resume.floor_ms = start_ms;
        self.resume.complete_ms = start_ms;

        for (node, monitored) in nodes.iter().enumerate() {
            self.nodes[node].floor_ms = start_ms;
            if let Some(status) = monitored.refusal {
                self.add_reading(node, start_ms, encode_status(status.into()).into(), LastRow::Refused);
            }
        }
    }

    /// Takes in the nodes and parts that were added to the subscription. The other nodes' rows continue.
    pub fn extend_subscription(&mut self, subscription: &StoredSubscription, server_ms: i64) {
        self.follow_clock(server_ms);
        self.add_parts(subscription);

        for (node, monitored) in subscription.nodes.iter().enumerate() {
            let is_new = node == self.nodes.len();
            if is_new {
                self.nodes.push(NodeHistory { last_row: LastRow::Refused, floor_ms: server_ms });
            }

            let history = &mut self.nodes[node];
            match monitored.refusal {
                Some(status) if is_new => {
                    self.add_reading(node, server_ms, encode_status(status.into()).into(), LastRow::Refused)
                }
                None if history.last_row == LastRow::Refused => {
                    *history =
                        NodeHistory { last_row: LastRow::Current, floor_ms: server_ms.max(history.floor_ms + 1) };
                }
                Some(_) | None => {}
            }
        }
    }

    /// A part that the log does not know yet has not delivered its first message.
    fn add_parts(&mut self, subscription: &StoredSubscription) {
        self.resume.next_sequences.resize(subscription.count_parts(), 1);
        self.parts_complete_ms.resize(subscription.count_parts(), self.resume.complete_ms);
    }

    pub fn knows_handles(&self, message: &ChangeMessage) -> bool {
        message.changes.iter().all(|change| self.locate_handle(change.handle) < self.nodes.len())
    }

    /// Adds a message whose handles are known. `is_complete`: no changes of this part wait at the server.
    pub fn add_message(&mut self, part: usize, message: ChangeMessage, is_complete: bool) {
        self.follow_clock(message.response_ms);
        self.readings.reserve(message.changes.len());

        let mut newest_change_ms = i64::MIN;
        for change in message.changes {
            let node = self.locate_handle(change.handle);
            let is_ahead = change.server_ms > message.response_ms + CLOCK_TOLERANCE_MS;
            let time_ms = if is_ahead { message.response_ms } else { change.server_ms };
            if change.follows_overflow {
                self.count_gap(GapCause::Overflow);
                self.end_value(node, encode_status(StatusCode::BadDataLost).into());
            }
            self.add_reading(node, time_ms, change.value, LastRow::Current);
            newest_change_ms = newest_change_ms.max(time_ms);
        }

        if is_complete {
            let known_ms = match self.parts_complete_ms.len() {
                _ if message.is_keep_alive => message.response_ms,
                1 => self.resume.newest_ms,
                // The newest row may be of another part.
                _ => newest_change_ms,
            };
            self.parts_complete_ms[part] = self.parts_complete_ms[part].max(known_ms);
            let slowest_ms = self.parts_complete_ms.iter().copied().min().unwrap_or(known_ms);
            self.resume.complete_ms = self.resume.complete_ms.max(slowest_ms);
        }
    }

    /// Records that changes of any node may be missing.
    pub fn add_gap(&mut self, cause: GapCause) {
        self.count_gap(cause);
        self.end_values(StatusCode::BadDataLost);
    }

    /// Ends all values at the last time at which they were known. The present time would make a recovered backlog late.
    pub fn end_values(&mut self, status: StatusCode) {
        let value = Bytes::from(encode_status(status));
        for node in 0..self.nodes.len() {
            self.end_value(node, value.clone());
        }
        self.resume.floor_ms = self.resume.floor_ms.max(self.resume.complete_ms + 2);
        self.resume.needs_reread = true;
    }

    /// The nodes whose last row may be the NULL of a gap or an outage.
    pub fn list_stale_nodes(&self) -> Vec<usize> {
        let candidates = if self.resume.needs_reread { self.nodes.len() } else { 0 };
        (0..candidates).filter(|node| self.is_stale(*node)).collect()
    }

    /// Adds the values of those nodes for which the subscription has not reported one meanwhile.
    pub fn add_reread_values(&mut self, values: Vec<(usize, Bytes)>, server_ms: i64) {
        for (node, value) in values {
            if self.is_stale(node) {
                self.add_reading(node, server_ms, value, LastRow::Current);
            }
        }
    }

    pub fn has_readings(&self) -> bool {
        !self.readings.is_empty()
    }

    pub fn take_record(&mut self) -> ReadingRecord {
        // A server sends one node's queue after another's, which would make the later nodes' rows late.
        self.readings.sort_by_key(|reading| reading.time_ms);
        self.resume.needs_reread = !self.list_stale_nodes().is_empty();
        ReadingRecord {
            resume: self.resume.clone(),
            gaps: self.gaps.take(),
            readings: std::mem::take(&mut self.readings),
        }
    }

    fn locate_handle(&self, handle: u32) -> usize {
        handle.wrapping_sub(self.resume.subscription_key) as usize
    }

    fn is_stale(&self, node: usize) -> bool {
        matches!(self.nodes[node].last_row, LastRow::Ended | LastRow::Unknown)
    }

    fn count_gap(&mut self, cause: GapCause) {
        let (_, count) = self.gaps.get_or_insert((cause, 0));
        *count += 1;
    }

    fn end_value(&mut self, node: usize, status: Bytes) {
        if matches!(self.nodes[node].last_row, LastRow::Current | LastRow::Unknown) {
            let known_ms = self.nodes[node].floor_ms.max(self.resume.complete_ms).max(self.restored_ms);
            self.add_reading(node, known_ms + 1, status, LastRow::Ended);
            self.nodes[node].floor_ms += 1;
        }
    }

    fn add_reading(&mut self, node: usize, time_ms: i64, value: Bytes, last_row: LastRow) {
        let time_ms = time_ms.max(self.nodes[node].floor_ms);
        self.nodes[node] = NodeHistory { last_row, floor_ms: time_ms };
        self.resume.newest_ms = self.resume.newest_ms.max(time_ms);
        self.readings.push(NodeReading { node, time_ms, value });
    }

    /// Forgets the times from before the server's clock was set back.
    fn follow_clock(&mut self, server_ms: i64) {
        let ResumePoint { floor_ms, complete_ms, newest_ms, .. } = &mut self.resume;
        if (*newest_ms).max(*complete_ms) > server_ms + CLOCK_TOLERANCE_MS {
            let floors = self.nodes.iter_mut().map(|node| &mut node.floor_ms);
            for time_ms in floors.chain(&mut self.parts_complete_ms).chain([
                floor_ms,
                complete_ms,
                newest_ms,
                &mut self.restored_ms,
            ]) {
                *time_ms = server_ms.min(*time_ms);
            }
        }
    }
}
