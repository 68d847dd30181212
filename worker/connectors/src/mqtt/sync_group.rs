//! Decides when the messages that are collected for one write to the ingest log must be written
//! (`'ingest.log.sync-interval'`). No I/O and no clock.
//!
//! A broker stops sending when too many messages are unacknowledged, and does not announce its limit. That would delay rows, so
//! a group ends at half of the known limit, and a lower limit is learned from the first time that the broker has paused.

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

    pub fn record_acknowledgement(&mut self, now_ms: i64) {
        self.acknowledged_ms = now_ms;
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
                group.record_acknowledgement(now_ms);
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
}
