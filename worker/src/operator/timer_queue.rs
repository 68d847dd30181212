//! The event-time timers of the keys in memory: a sorted set of (due time, slot).
//!
//! Most timers are set in time order and removed when they fire. Those are kept in a queue, and only the others in a tree.

use std::collections::{BTreeSet, VecDeque};

/// A due time in milliseconds, and the slot of a key.
pub type Timer = (i64, u32);

/// The memory of one timer in a B-tree whose nodes are half full.
const TREE_TIMER_BYTES: usize = 32;

struct QueuedTimer {
    due_ms: i64,
    slot: u32,
    is_removed: bool,
}

impl QueuedTimer {
    #[inline]
    fn timer(&self) -> Timer {
        (self.due_ms, self.slot)
    }
}

#[derive(Default)]
pub struct TimerQueue {
    /// Strictly ascending. The first is never marked as removed, and at most half of the others are.
    in_order: VecDeque<QueuedTimer>,
    removed_count: usize,
    out_of_order: BTreeSet<Timer>,
}

impl TimerQueue {
    /// Adds a timer that is not in the set.
    pub fn insert(&mut self, (due_ms, slot): Timer) {
        if self.in_order.back().is_none_or(|last| last.timer() < (due_ms, slot)) {
            self.in_order.push_back(QueuedTimer { due_ms, slot, is_removed: false });
        } else {
            self.out_of_order.insert((due_ms, slot));
        }
    }

    /// Removes a timer that is in the set.
    pub fn remove(&mut self, timer: Timer) {
        if self.in_order.front().is_some_and(|first| first.timer() == timer) {
            self.in_order.pop_front();
            while self.in_order.pop_front_if(|first| first.is_removed).is_some() {
                self.removed_count -= 1;
            }
        } else if self.out_of_order.first() == Some(&timer) {
            self.out_of_order.pop_first();
        } else if !self.out_of_order.remove(&timer)
            && let Ok(index) = self.in_order.binary_search_by_key(&timer, QueuedTimer::timer)
        {
            self.in_order[index].is_removed = true;
            self.removed_count += 1;
        }

        if self.removed_count > self.in_order.len() / 2 {
            self.in_order.retain(|queued| !queued.is_removed);
            self.removed_count = 0;
        }
    }

    pub fn earliest_ms(&self) -> Option<i64> {
        let in_order_ms = self.in_order.front().map(|first| first.due_ms);
        in_order_ms.into_iter().chain(self.out_of_order.first().map(|(due_ms, _)| *due_ms)).min()
    }

    /// The timers that are due by `until_ms`, in order.
    pub fn iter_due(&self, until_ms: i64) -> impl Iterator<Item = Timer> {
        let mut in_order = self
            .in_order
            .iter()
            .take_while(move |queued| queued.due_ms <= until_ms)
            .filter(|queued| !queued.is_removed)
            .map(QueuedTimer::timer)
            .peekable();
        let mut out_of_order = self.out_of_order.range(..=(until_ms, u32::MAX)).copied().peekable();

        std::iter::from_fn(move || match (in_order.peek(), out_of_order.peek()) {
            (Some(queued), Some(other)) if other < queued => out_of_order.next(),
            (Some(_), _) => in_order.next(),
            (None, _) => out_of_order.next(),
        })
    }

    pub fn memory_bytes(&self) -> usize {
        self.in_order.capacity() * size_of::<QueuedTimer>() + self.out_of_order.len() * TREE_TIMER_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn queue_matches_a_sorted_set() {
        for disorder_ms in [1, 3, 50] {
            let mut random = SmallRng::seed_from_u64(1);
            let mut queue = TimerQueue::default();
            let mut expected = BTreeSet::new();
            for step in 0..4_000 {
                let timer = (step / 4 - random.random_range(0..disorder_ms), random.random_range(0..3));
                if expected.insert(timer) {
                    queue.insert(timer);
                }
                if let Some(&timer) = expected.iter().nth(random.random_range(0..20)) {
                    expected.remove(&timer);
                    queue.remove(timer);
                }

                assert!(queue.iter_due(timer.0).eq(expected.range(..=(timer.0, u32::MAX)).copied()));
                assert_eq!(queue.earliest_ms(), expected.first().map(|(due_ms, _)| *due_ms));
                assert!(queue.in_order.len() <= 2 * expected.len());
            }
        }
    }
}
