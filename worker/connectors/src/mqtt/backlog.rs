//! Finds the end of the backlog that a resumed session delivers, by pings: the broker answers one after everything that it could
//! send. No I/O.
//!
//! A broker drops messages beyond its queue limit without notice. The only sign is a backlog of exactly that size.

/// The default queue limit of Mosquitto, HiveMQ, EMQX and VerneMQ.
pub const DEFAULT_QUEUE_LIMIT: u32 = 1_000;

/// Enough for that many QoS 2 messages, 20 at a time. A session that is still busy then counts as never caught up.
const PINGS_MAX: u8 = 200;

/// The backlog of one connection. The default is that of a new session, which has none.
#[derive(Debug, Default)]
pub struct SessionBacklog {
    messages: u32,
    pings_left: u8,
    has_response: bool,
    /// Since the ping, the broker has sent nothing, although it waited for no acknowledgement.
    is_quiet: bool,
}

/// What the response to a ping has shown.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct BacklogProgress {
    pub is_caught_up: bool,
    pub has_filled_queue: bool,
}

impl SessionBacklog {
    pub fn new(is_resumed: bool) -> SessionBacklog {
        SessionBacklog { pings_left: if is_resumed { PINGS_MAX } else { 0 }, ..SessionBacklog::default() }
    }

    /// Notes any packet but a ping's response. `is_queued_message`: it counts against the broker's limit.
    #[inline]
    pub fn record_packet(&mut self, is_queued_message: bool) {
        self.messages = self.messages.saturating_add(is_queued_message.into());
        self.is_quiet = false;
    }

    /// `owed`: the number of acknowledgements that are not sent yet.
    pub fn wants_ping(&self, owed: usize) -> bool {
        self.pings_left > 0 && (owed == 0 || !self.has_response)
    }

    pub fn record_ping(&mut self, owed: usize) {
        self.is_quiet = owed == 0 && self.pings_left > 0;
        self.pings_left = self.pings_left.saturating_sub(1);
    }

    /// A backlog that fits into the in-flight window precedes the first response, so live messages do not hide its size.
    pub fn record_ping_response(&mut self) -> BacklogProgress {
        let is_first = !std::mem::replace(&mut self.has_response, true) && self.pings_left > 0;
        let is_caught_up = std::mem::take(&mut self.is_quiet);
        let has_filled_queue = (is_first || is_caught_up) && self.messages == DEFAULT_QUEUE_LIMIT;
        if has_filled_queue {
            self.messages = u32::MAX;
        }
        if is_caught_up {
            self.pings_left = 0;
        }
        BacklogProgress { is_caught_up, has_filled_queue }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Delivers a backlog, and returns how often it is taken for a full queue.
    fn count_full_queues(is_resumed: bool, mut messages: u32, window: u32) -> usize {
        let mut backlog = SessionBacklog::new(is_resumed);
        let mut full_queues = 0;
        let mut is_caught_up = false;
        while backlog.wants_ping(0) {
            backlog.record_ping(0);
            (0..messages.min(window)).for_each(|_| backlog.record_packet(true));
            messages = messages.saturating_sub(window);

            let progress = backlog.record_ping_response();
            full_queues += usize::from(progress.has_filled_queue);
            is_caught_up = progress.is_caught_up;
        }
        assert_eq!(is_caught_up, is_resumed && messages == 0);
        full_queues
    }

    #[test]
    fn only_a_backlog_of_exactly_the_limit_is_reported_and_only_once() {
        for window in [20, 32, 4_096] {
            let found = [0, 999, 1_000, 1_001, 3_000].map(|messages| count_full_queues(true, messages, window));
            assert_eq!(found, [0, 0, 1, 0, 0], "{window} in flight");
        }
        assert_eq!(count_full_queues(false, 1_000, 4_096), 0);
        assert_eq!(count_full_queues(true, 1_000_000, 20), 0);
    }

    #[test]
    fn broker_that_waits_for_acknowledgements_has_not_caught_up() {
        let mut backlog = SessionBacklog::new(true);
        backlog.record_ping(20);
        assert_eq!(backlog.record_ping_response(), BacklogProgress::default());
        assert!(!backlog.wants_ping(20) && backlog.wants_ping(0));
    }
}
