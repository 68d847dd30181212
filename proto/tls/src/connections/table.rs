//! The rules by which servers close slow clients' connections. No I/O and no clock.
//!
//! A connection that waits for its client is closed after a timeout. It is closed sooner, after a grace period, if a new
//! client needs its place. A connection that the server is serving has no timeout, and is evicted only if all others are
//! being served too.

use crate::ReceivedBytes;
use std::collections::HashMap;

/// Fewer bytes are no progress, so that a client cannot keep its place by sending a byte now and then.
const PROGRESS_BYTES_MIN: u64 = 512;

/// What a connection is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionStage {
    /// It has no request: the handshake or the headers are incomplete, or it is idle.
    Waiting,
    /// The body of a request is arriving, or the caller is not yet known.
    Receiving,
    /// The server is working for it.
    Serving,
}

impl ConnectionStage {
    /// How long a connection without progress keeps its place against a new client.
    fn grace_ms(self) -> u64 {
        match self {
            ConnectionStage::Waiting => 1_000,
            ConnectionStage::Receiving => 3_000,
            ConnectionStage::Serving => 10_000,
        }
    }

    /// How long a connection without progress stays open. A call that a follower forwards counts as `Receiving` until
    /// the leader answers, which may take a minute.
    fn timeout_ms(self) -> u64 {
        match self {
            ConnectionStage::Waiting => 30_000,
            ConnectionStage::Receiving => 90_000,
            ConnectionStage::Serving => u64::MAX,
        }
    }
}

struct Connection<S> {
    socket: S,
    listener: u64,
    /// The numbers of its requests in these stages.
    receiving: u32,
    serving: u32,
    /// It belongs to an authenticated gRPC client, which may use it at any time.
    is_kept: bool,
    heard: ReceivedBytes,
    /// The time of the last progress, and the bytes received until then.
    progress_ms: u64,
    progress_bytes: u64,
}

impl<S> Connection<S> {
    fn stage(&self) -> ConnectionStage {
        if self.is_kept || self.serving > 0 {
            ConnectionStage::Serving
        } else if self.receiving > 0 {
            ConnectionStage::Receiving
        } else {
            ConnectionStage::Waiting
        }
    }

    fn record_progress(&mut self, now_ms: u64) {
        self.progress_ms = now_ms;
        self.progress_bytes = self.heard.total();
    }

    /// The time since the last progress. Without a request, only a new request is progress.
    fn measure_silence(&mut self, now_ms: u64) -> u64 {
        if self.stage() != ConnectionStage::Waiting && self.heard.total() >= self.progress_bytes + PROGRESS_BYTES_MIN {
            self.record_progress(now_ms);
        }
        now_ms.saturating_sub(self.progress_ms)
    }
}

/// The answer to a new client.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SlotDecision<S> {
    Free,
    /// This socket has left the table and must be closed. Then ask again.
    Evict(S),
    /// No connection has used up its grace period. Ask again later.
    Wait,
}

/// The connections of all listeners of a process, each with its socket `S`.
pub(super) struct ConnectionTable<S> {
    connections: HashMap<u64, Connection<S>>,
    /// For each listener, the number of its connections that are not kept.
    counts: HashMap<u64, usize>,
    last_id: u64,
}

impl<S> ConnectionTable<S> {
    pub fn new() -> ConnectionTable<S> {
        ConnectionTable { connections: HashMap::new(), counts: HashMap::new(), last_id: 0 }
    }

    /// Returns a new id for a listener or a connection. It is never 0.
    pub fn create_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub fn count(&self, listener: u64) -> usize {
        self.counts.get(&listener).copied().unwrap_or(0)
    }

    /// Decides whether `listener` may add a connection. Kept connections count only towards `process_max`.
    pub fn request_slot(
        &mut self,
        listener: u64,
        listener_max: usize,
        process_max: usize,
        now_ms: u64,
    ) -> SlotDecision<S> {
        let is_listener_full = self.count(listener) >= listener_max;
        if !is_listener_full && self.connections.len() < process_max {
            return SlotDecision::Free;
        }

        let rivals =
            self.connections.iter_mut().filter(|(_, it)| !is_listener_full || (it.listener == listener && !it.is_kept));
        let ranks = rivals.map(|(id, connection)| {
            let stage = connection.stage();
            let grace_left_ms = stage.grace_ms() as i64 - connection.measure_silence(now_ms) as i64;
            (stage == ConnectionStage::Serving, grace_left_ms, *id)
        });
        let evicted = ranks.min().filter(|(_, grace_left_ms, _)| *grace_left_ms <= 0);
        evicted.and_then(|(_, _, id)| self.remove(id)).map_or(SlotDecision::Wait, SlotDecision::Evict)
    }

    pub fn insert(&mut self, listener: u64, socket: S, heard: ReceivedBytes, now_ms: u64) -> u64 {
        let id = self.create_id();
        let connection = Connection {
            socket,
            listener,
            receiving: 0,
            serving: 0,
            is_kept: false,
            heard,
            progress_ms: now_ms,
            progress_bytes: 0,
        };
        self.connections.insert(id, connection);
        *self.counts.entry(listener).or_default() += 1;
        id
    }

    pub fn remove(&mut self, id: u64) -> Option<S> {
        // Keeping a connection takes it out of its listener's count.
        self.keep(id);
        self.connections.remove(&id).map(|connection| connection.socket)
    }

    pub fn keep(&mut self, id: u64) {
        let Some(connection) = self.connections.get_mut(&id).filter(|connection| !connection.is_kept) else { return };
        connection.is_kept = true;
        let listener = connection.listener;
        match self.count(listener) {
            0 | 1 => self.counts.remove(&listener),
            count => self.counts.insert(listener, count - 1),
        };
    }

    /// Moves one request of a connection between stages; `Waiting` stands for no request. Returns whether the connection
    /// is still open.
    pub fn move_request(&mut self, id: u64, from: ConnectionStage, to: ConnectionStage, now_ms: u64) -> bool {
        let Some(connection) = self.connections.get_mut(&id) else { return false };
        connection.receiving += u32::from(to == ConnectionStage::Receiving);
        connection.receiving -= u32::from(from == ConnectionStage::Receiving);
        connection.serving += u32::from(to == ConnectionStage::Serving);
        connection.serving -= u32::from(from == ConnectionStage::Serving);
        connection.record_progress(now_ms);
        true
    }

    /// Removes the listener's connections that have timed out, and returns their sockets.
    pub fn remove_expired(&mut self, listener: u64, now_ms: u64) -> Vec<S> {
        self.remove_silent(listener, now_ms, ConnectionStage::timeout_ms)
    }

    /// Removes the listener's connections whose request bodies have stalled, and returns their sockets.
    pub fn remove_stalled(&mut self, listener: u64, now_ms: u64) -> Vec<S> {
        let limit_ms =
            |stage: ConnectionStage| if stage == ConnectionStage::Receiving { stage.grace_ms() } else { u64::MAX };
        self.remove_silent(listener, now_ms, limit_ms)
    }

    fn remove_silent(&mut self, listener: u64, now_ms: u64, limit_ms: fn(ConnectionStage) -> u64) -> Vec<S> {
        let mut silent = Vec::new();
        for (id, connection) in &mut self.connections {
            if connection.listener == listener && connection.measure_silence(now_ms) >= limit_ms(connection.stage()) {
                silent.push(*id);
            }
        }
        silent.into_iter().filter_map(|id| self.remove(id)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::ConnectionStage::{Receiving, Serving, Waiting};
    use super::*;

    const WEB: u64 = 101;
    const RPC: u64 = 102;

    /// Adds a connection with a request in this stage, and returns its id and its counter.
    fn open(
        table: &mut ConnectionTable<&'static str>,
        listener: u64,
        name: &'static str,
        stage: ConnectionStage,
        now_ms: u64,
    ) -> (u64, ReceivedBytes) {
        let heard = ReceivedBytes::default();
        let id = table.insert(listener, name, heard.clone(), now_ms);
        table.move_request(id, Waiting, stage, now_ms);
        (id, heard)
    }

    #[test]
    fn each_stage_times_out_by_its_own_rule() {
        let mut table = ConnectionTable::new();
        let (_, headers) = open(&mut table, WEB, "slow headers", Waiting, 0);
        let (_, drip) = open(&mut table, WEB, "dripping body", Receiving, 0);
        let (_, upload) = open(&mut table, WEB, "upload", Receiving, 0);
        let (stream, _) = open(&mut table, WEB, "stream", Serving, 0);
        let (worker, _) = open(&mut table, WEB, "worker", Waiting, 0);
        open(&mut table, RPC, "of another listener", Waiting, 0);
        table.keep(worker);

        let mut closed = Vec::new();
        for second in 1..=300 {
            headers.add(1_000);
            drip.add(1);
            upload.add(100);
            if second == 200 {
                table.move_request(stream, Serving, Waiting, second * 1_000);
            }
            closed.extend(table.remove_expired(WEB, second * 1_000).into_iter().map(|name| (name, second)));
        }
        assert_eq!(closed, [("slow headers", 30), ("dripping body", 90), ("stream", 230)]);
        assert_eq!(table.count(WEB), 1);
    }

    #[test]
    fn new_client_displaces_the_longest_silent_one_and_those_being_served_last() {
        let mut table = ConnectionTable::new();
        open(&mut table, WEB, "served", Serving, 0);
        open(&mut table, WEB, "body", Receiving, 20_000);
        open(&mut table, WEB, "older", Waiting, 20_100);
        open(&mut table, WEB, "newer", Waiting, 20_200);

        assert_eq!(table.request_slot(WEB, 5, 99, 20_300), SlotDecision::Free);
        assert_eq!(table.request_slot(WEB, 4, 99, 21_099), SlotDecision::Wait);
        assert_eq!(table.request_slot(WEB, 4, 99, 21_100), SlotDecision::Evict("older"));
        assert_eq!(table.request_slot(WEB, 4, 99, 21_100), SlotDecision::Free);
        assert_eq!(table.request_slot(WEB, 1, 99, 22_999), SlotDecision::Evict("newer"));
        assert_eq!(table.request_slot(WEB, 1, 99, 22_999), SlotDecision::Wait);
        assert_eq!(table.request_slot(WEB, 1, 99, 23_000), SlotDecision::Evict("body"));
        assert_eq!(table.request_slot(WEB, 1, 99, 23_000), SlotDecision::Evict("served"));
    }

    #[test]
    fn listener_limit_spares_kept_connections_and_process_limit_spans_listeners() {
        let mut table = ConnectionTable::new();
        let (site, _) = open(&mut table, RPC, "site", Waiting, 0);
        let (worker, reports) = open(&mut table, RPC, "worker", Waiting, 0);
        open(&mut table, WEB, "scanner", Waiting, 50_000);
        table.keep(worker);
        table.keep(site);
        reports.add(PROGRESS_BYTES_MIN);

        assert_eq!(table.request_slot(RPC, 1, 99, 60_000), SlotDecision::Free);
        assert_eq!(table.request_slot(RPC, 1, 3, 60_000), SlotDecision::Evict("scanner"));
        assert_eq!(table.request_slot(RPC, 1, 2, 60_000), SlotDecision::Evict("site"));
        assert!(!table.move_request(site, Waiting, Serving, 60_000), "it is closed");
        assert_eq!(table.request_slot(RPC, 1, 1, 60_000), SlotDecision::Wait);
    }

    #[test]
    fn only_bodies_without_progress_are_stalled() {
        let mut table = ConnectionTable::new();
        open(&mut table, WEB, "idle", Waiting, 0);
        open(&mut table, WEB, "served", Serving, 0);
        open(&mut table, WEB, "stalled", Receiving, 0);
        open(&mut table, WEB, "recent", Receiving, 18_000);
        open(&mut table, WEB, "upload", Receiving, 0).1.add(PROGRESS_BYTES_MIN);
        assert_eq!(table.remove_stalled(WEB, 20_000), ["stalled"]);
    }
}
