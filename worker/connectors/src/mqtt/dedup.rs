//! Deduplication of messages by `'mqtt.dedup.key'`. No I/O, and a function of the log's records alone, so that a replay
//! makes the same decisions as the first read.
//!
//! Duplicates have three causes. (1) The broker resends unacknowledged messages, after a crash between fsync and
//! acknowledgement or after a lost connection. It has at most the receive maximum of those (MQTT 5; 65535 packet ids
//! for 3.1.1), and sends them before new ones, so the last `2 × receive maximum` distinct keys are enough, however long
//! the outage was; they are retained regardless of the window and the memory budget. (2) A broker that was killed also
//! resends what was acknowledged since it last wrote its store, which can be any number. (3) A device resends
//! unacknowledged messages at any time. The window covers these two cases. Keys expire from it by age, or are evicted
//! when the budget is used up, which is counted. A repeated key resets its age. The log is the final limit: keys of
//! records that it can no longer hold are forgotten, and counted too ([`MqttDeduplicator::forget_before`]).

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};

/// Memory used by one remembered key, in the hash map and the queue together.
const ENTRY_BYTES: u64 = 96;

/// Remembers the keys of recent MQTT messages, to drop duplicates.
pub struct MqttDeduplicator {
    /// Two hashers give a 128-bit hash of each key: with 64 bits a collision would be likely within a year of heavy use.
    hashers: [RandomState; 2],
    /// The number of the last record with each key.
    seen: HashMap<u128, u64>,
    /// The remembered keys in order of arrival: (record number, receive time, key hash). An entry is ignored if its key
    /// was seen again later.
    order: VecDeque<(u64, i64, u128)>,
    /// Minimum number of deduplication keys that are retained, whatever their age and memory use.
    least: usize,
    most: usize,
    window_ms: i64,
    /// Number of keys that were evicted before they expired, for lack of memory.
    evicted: u64,
}

impl MqttDeduplicator {
    pub fn new(inflight: u16, window_ms: u64, bytes: u64) -> MqttDeduplicator {
        let least = 2 * usize::from(inflight);
        let most = usize::try_from(bytes / ENTRY_BYTES).unwrap_or(usize::MAX).max(least);
        let window_ms = i64::try_from(window_ms).unwrap_or(i64::MAX);
        let hashers = [RandomState::new(), RandomState::new()];
        MqttDeduplicator { hashers, seen: HashMap::new(), order: VecDeque::new(), least, most, window_ms, evicted: 0 }
    }

    /// Whether the record's key is new. Must be called in the order of record numbers.
    pub fn is_new(&mut self, key: &[u8], number: u64, received_ms: i64) -> bool {
        let [high, low] = [0, 1].map(|which| u128::from(self.hashers[which].hash_one(key)));
        let key = high << 64 | low;
        let before = self.seen.insert(key, number);
        self.order.push_back((number, received_ms, key));
        self.forget(received_ms);
        before.is_none()
    }

    fn forget(&mut self, now_ms: i64) {
        while let Some((number, received_ms, key)) = self.order.front().copied() {
            if self.seen.get(&key) == Some(&number) {
                let old = now_ms.saturating_sub(received_ms) > self.window_ms;
                let over = self.seen.len() > self.most;
                if self.seen.len() <= self.least || !(old || over) {
                    break;
                }
                self.evicted += u64::from(!old);
                self.seen.remove(&key);
            }
            self.order.pop_front();
        }

        if self.order.len() > 2 * self.seen.len() + 64 {
            self.order.retain(|(number, _, key)| self.seen.get(key) == Some(number));
        }
    }

    /// Forgets the deduplication keys of the records before `first`: the log has deleted them, so a replay will not have them.
    pub fn forget_before(&mut self, first: u64) {
        while let Some((number, _, key)) = self.order.front().copied().filter(|(number, ..)| *number < first) {
            if self.seen.get(&key) == Some(&number) {
                self.evicted += 1;
                self.seen.remove(&key);
            }
            self.order.pop_front();
        }
    }

    /// The oldest record whose key is still remembered; None: there is none.
    pub fn oldest(&self) -> Option<u64> {
        self.order.front().map(|(number, ..)| *number)
    }

    pub fn take_evicted(&mut self) -> u64 {
        std::mem::take(&mut self.evicted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redelivered_key_is_known_however_late() {
        let mut dedup = MqttDeduplicator::new(10, 1_000, 0);
        for number in 0..20u64 {
            assert!(dedup.is_new(&number.to_le_bytes(), number, 0));
        }
        let three_days = 3 * 86_400_000;
        for number in 0..20u64 {
            assert!(!dedup.is_new(&number.to_le_bytes(), 20 + number, three_days), "{number}");
        }
    }

    #[test]
    fn partial_redeliveries_push_no_outstanding_key_out() {
        let mut dedup = MqttDeduplicator::new(10, 0, 0);
        (0..10u64).for_each(|key| assert!(dedup.is_new(&key.to_le_bytes(), key, 0)));
        // Nine of ten messages are redelivered a hundred times, and the connection is lost each time.
        for number in 10..910u64 {
            assert!(!dedup.is_new(&(number % 9).to_le_bytes(), number, number as i64));
        }
        assert!(!dedup.is_new(&9u64.to_le_bytes(), 910, 910));
    }

    #[test]
    fn keys_beyond_the_window_and_the_budget_are_forgotten_and_counted_apart() {
        let mut dedup = MqttDeduplicator::new(1, 1_000, 0);
        for number in 0..100u64 {
            dedup.is_new(&number.to_le_bytes(), number, number as i64 * 2_000);
        }
        assert_eq!(dedup.take_evicted(), 0, "all left by age");
        assert!(dedup.is_new(&5u64.to_le_bytes(), 100, 200_000));
        let mut small = MqttDeduplicator::new(1, 1_000_000, 0);
        (0..100u64).for_each(|number| assert!(small.is_new(&number.to_le_bytes(), number, 0)));
        assert_eq!((small.take_evicted(), small.oldest()), (98, Some(98)));
    }

    #[test]
    fn what_the_log_cannot_hold_is_forgotten_and_counted() {
        let mut dedup = MqttDeduplicator::new(100, 1_000_000, 1 << 20);
        (0..10u64).for_each(|number| assert!(dedup.is_new(&number.to_le_bytes(), number, 0)));
        assert!(!dedup.is_new(&3u64.to_le_bytes(), 10, 0));
        dedup.forget_before(5);
        assert_eq!((dedup.take_evicted(), dedup.oldest()), (4, Some(5)), "3 was seen later");
        assert!(dedup.is_new(&0u64.to_le_bytes(), 11, 0) && !dedup.is_new(&3u64.to_le_bytes(), 12, 0));
    }

    #[test]
    fn oldest_follows_the_keys_last_records() {
        let mut dedup = MqttDeduplicator::new(1, 1_000, 1 << 20);
        dedup.is_new(b"a", 3, 0);
        dedup.is_new(b"b", 4, 0);
        dedup.is_new(b"a", 5, 900);
        assert_eq!(dedup.oldest(), Some(4), "`a` was seen later");
        dedup.is_new(b"c", 6, 1_100);
        assert_eq!(dedup.oldest(), Some(5), "the last two keys stay");
    }
}
