//! Decides when the messages that are collected for one write to the ingest log must be written
//! (`'ingest.log.sync-interval'`). No I/O and no clock.
//!
//! A broker stops sending when too many messages are unacknowledged, and does not announce its limit. That would delay rows, so
//! a group ends at half of the known limit, and a lower limit is learned from the first time that the broker has paused.

use std::collections::VecDeque;

/// No broker's limit is assumed to be lower.
const WINDOW_MIN: usize = 8;

/// A message that arrives this soon after acknowledgements was probably waiting for them.
const RELEASE_MS: i64 = 50;

/// A learned limit is forgotten after this time, in case a pause of the publishers was mistaken for it.
const RELEARN_MS: i64 = 6 * 3_600_000;

/// The messages of one broker session that wait for a write.
pub struct SyncGroup {
    interval_ms: i64,
    declared_window: usize,
    /// The limit at which the broker has paused, and when.
    learned_window: Option<(usize, i64)>,
    /// When the first and the last message of the group arrived.
    arrivals: Option<(i64, i64)>,
    /// The size of the previous group, if it ended with a pause.
    paused_at: Option<usize>,
    acknowledged_ms: i64,
    /// The packet id and the fingerprint of each QoS 1 message that was not acknowledged. After a reconnect, the broker sends
    /// them again.
    unacknowledged: VecDeque<(u16, u32)>,
}

impl SyncGroup {
    /// `window`: how many unacknowledged messages the broker may send.
    pub fn new(interval_ms: u64, window: usize) -> SyncGroup {
        SyncGroup {
            interval_ms: interval_ms as i64,
            declared_window: window,
            learned_window: None,
            arrivals: None,
            paused_at: None,
            acknowledged_ms: i64::MIN,
            unacknowledged: VecDeque::new(),
        }
    }

    pub fn record_arrival(&mut self, now_ms: i64) {
        if let Some(window) = self.paused_at.take().filter(|_| now_ms <= self.acknowledged_ms + RELEASE_MS) {
            self.learned_window = Some((window, now_ms));
        }
        self.arrivals.get_or_insert((now_ms, now_ms)).1 = now_ms;
    }

    /// How much longer the group may wait. None: it is due, or empty. `owed`: the number of pending acknowledgements.
    pub fn find_wait_ms(&self, owed: usize, now_ms: i64) -> Option<u64> {
        let learned = self.learned_window.filter(|(_, since_ms)| now_ms - since_ms < RELEARN_MS);
        let window = learned.map_or(self.declared_window, |(window, _)| window);
        let (first_ms, _) = self.arrivals.filter(|_| 2 * owed < window)?;
        u64::try_from(first_ms + self.interval_ms - now_ms).ok().filter(|ms| *ms > 0)
    }

    /// Records that the group is being written.
    pub fn close(&mut self, owed: usize, now_ms: i64) {
        let Some((first_ms, last_ms)) = self.arrivals.take() else { return };
        let has_paused = owed >= WINDOW_MIN && now_ms - last_ms > RELEASE_MS + 4 * (last_ms - first_ms) / owed as i64;
        self.paused_at = has_paused.then_some(owed);
    }

    /// Records a QoS 1 message. Returns false if it is a redelivery of one that the log has.
    pub fn record_delivery(&mut self, packet_id: u16, fingerprint: u32, is_duplicate: bool) -> bool {
        if is_duplicate && self.unacknowledged.contains(&(packet_id, fingerprint)) {
            return false;
        }
        if self.unacknowledged.len() > usize::from(u16::MAX) {
            self.unacknowledged.pop_front();
        }
        self.unacknowledged.push_back((packet_id, fingerprint));
        true
    }

    pub fn record_acknowledgement(&mut self, packet_id: u16, now_ms: i64) {
        self.acknowledged_ms = now_ms;
        // Messages are acknowledged in order, so the broker has dropped any earlier ones.
        if let Some(index) = self.unacknowledged.iter().position(|(other, _)| *other == packet_id) {
            self.unacknowledged.drain(..=index);
        }
    }

    /// Called when the broker has lost the session, or the log has lost the messages.
    pub fn forget_deliveries(&mut self) {
        self.unacknowledged.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs ten messages a second for 100 seconds. Returns the number of writes, and when the broker last held one back.
    fn run_broker(broker_window: usize) -> (u32, i64) {
        let mut group = SyncGroup::new(10_000, 4_096);
        let mut writes = 0;
        let mut held_ms = 0;
        let mut owed = 0;
        let mut queued = 0;
        for now_ms in (0..100_000).step_by(10) {
            queued += usize::from(now_ms % 100 == 0);
            while queued > 0 && owed < broker_window {
                group.record_arrival(now_ms);
                queued -= 1;
                owed += 1;
            }
            if queued > 0 {
                held_ms = now_ms;
            }
            if owed > 0 && group.find_wait_ms(owed, now_ms).is_none() {
                group.close(std::mem::take(&mut owed), now_ms);
                group.record_acknowledgement(0, now_ms);
                writes += 1;
            }
        }
        (writes, held_ms)
    }

    #[test]
    fn broker_with_a_small_window_pauses_only_once() {
        assert_eq!(run_broker(4_096), (9, 0));
        let (writes, held_ms) = run_broker(32);
        assert!(writes < 70 && held_ms < 10_100, "{writes}, {held_ms}");
    }

    #[test]
    fn only_unacknowledged_messages_count_as_redelivered() {
        let mut group = SyncGroup::new(1, 1);
        assert!(group.record_delivery(1, 7, false) && group.record_delivery(2, 7, false));
        group.record_acknowledgement(1, 0);
        assert!(!group.record_delivery(2, 7, true));
        assert!(group.record_delivery(1, 7, true) && group.record_delivery(2, 8, true));
    }
}
