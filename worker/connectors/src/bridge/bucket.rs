//! Decides which bridge (a sink that sends rows to the parent site) sends next, and when, if the process has a limit in
//! bytes per second. No I/O.
//!
//! A chunk is sent whole, and the next chunk follows after the time that the first takes at this rate. Among waiting
//! bridges, the one that has sent the fewest bytes is next; an idle bridge earns no credit. So a small job waits for
//! one chunk of the other jobs, not for their backlog. An urgent bridge waits only for other urgent bridges. While
//! non-urgent bridges wait, urgent ones get three quarters of the rate.

use std::collections::BTreeMap;

/// If a timer fires late, the rate limiter makes up for at most this much lost sending time.
const CATCH_UP_MAX_US: u64 = 100_000;
/// Maximum time until a waiting sink asks the rate limiter again, because the limit may have changed.
const RETRY_DELAY_MAX_US: u64 = 1_000_000;
/// Time until a waiting sink asks the rate limiter again when it is another sink's turn.
const TURN_RETRY_DELAY_US: u64 = 5_000;

/// A rate limiter that shares one limit in bytes per second fairly among the sinks that send to the parent site. Urgent
/// sinks send first.
#[derive(Debug, Default)]
pub struct FairRateLimiter {
    sinks: BTreeMap<u64, SinkState>,
    last_id: u64,
    normal: PriorityClass,
    urgent: PriorityClass,
}

/// The rate limiter's state for one sink that sends rows to the parent site.
#[derive(Debug, Default)]
struct SinkState {
    limit: Option<u64>,
    is_urgent: bool,
    is_waiting: bool,
    sent_bytes: u64,
}

/// The rate limiter's state for one priority: urgent or normal.
#[derive(Debug, Default)]
struct PriorityClass {
    /// The earliest time at which the rate limit allows the next chunk of rows to be sent.
    next_send_us: u64,
    /// The fair-queuing virtual time: total bytes that the most recent sender had sent before its latest chunk. A
    /// sender that was idle resumes from this count, so that it cannot save up bandwidth.
    virtual_time_bytes: u64,
}

impl FairRateLimiter {
    /// Adds a sink, and returns its id. `limit`: bytes per second. The lowest limit of all sinks applies to the whole
    /// process.
    pub fn add_sink(&mut self, limit: Option<u64>, is_urgent: bool) -> u64 {
        self.last_id += 1;
        self.sinks.insert(self.last_id, SinkState { limit, is_urgent, ..SinkState::default() });
        self.last_id
    }

    pub fn remove_sink(&mut self, sink_id: u64) {
        self.sinks.remove(&sink_id);
    }

    /// Records that this sink has nothing to send.
    pub fn mark_idle(&mut self, sink_id: u64) {
        if let Some(sink) = self.sinks.get_mut(&sink_id) {
            sink.is_waiting = false;
        }
    }

    /// Requests permission to send a chunk of this size. None: send it now. Some: poll again after this many
    /// microseconds.
    pub fn acquire_or_get_delay_us(&mut self, sink_id: u64, bytes: u64, now_us: u64) -> Option<u64> {
        // If no sink has set a limit, the chunk may be sent at once.
        let limit = self.sinks.values().filter_map(|sink| sink.limit).min()?;
        let is_normal_sink_waiting = self.sinks.values().any(|sink| sink.is_waiting && !sink.is_urgent);
        let sink = self.sinks.get_mut(&sink_id)?;
        let is_urgent = sink.is_urgent;
        let class = if is_urgent { &mut self.urgent } else { &mut self.normal };

        if !sink.is_waiting {
            sink.is_waiting = true;
            sink.sent_bytes = sink.sent_bytes.max(class.virtual_time_bytes);
        }
        if class.next_send_us > now_us {
            return Some((class.next_send_us - now_us).min(RETRY_DELAY_MAX_US));
        }

        let sent_bytes = sink.sent_bytes;
        let is_other_sink_first = self.sinks.iter().any(|(other_id, other)| {
            other.is_waiting && other.is_urgent == is_urgent && (other.sent_bytes, *other_id) < (sent_bytes, sink_id)
        });
        if is_other_sink_first {
            return Some(TURN_RETRY_DELAY_US);
        }

        class.virtual_time_bytes = sent_bytes;
        if let Some(sink) = self.sinks.get_mut(&sink_id) {
            sink.is_waiting = false;
            sink.sent_bytes = sent_bytes + bytes;
        }

        let cost_us = bytes.saturating_mul(1_000_000) / limit;
        self.delay_next_chunks(cost_us, is_urgent, is_normal_sink_waiting, now_us);
        None
    }

    fn delay_next_chunks(&mut self, cost_us: u64, is_urgent: bool, is_normal_sink_waiting: bool, now_us: u64) {
        // Every chunk delays the normal sinks, but only an urgent chunk delays the urgent ones.
        let earliest_us = now_us.saturating_sub(CATCH_UP_MAX_US);
        self.normal.next_send_us = self.normal.next_send_us.max(earliest_us) + cost_us;
        if is_urgent {
            // Charging 4/3 of the time limits urgent sinks to three quarters of the rate.
            let urgent_cost_us = if is_normal_sink_waiting { cost_us * 4 / 3 } else { cost_us };
            self.urgent.next_send_us = self.urgent.next_send_us.max(earliest_us) + urgent_cost_us;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};
    use std::collections::VecDeque;

    const LIMIT: u64 = 1 << 20;
    const SECONDS: u64 = 120;

    /// Planted bugs that the simulation must detect.
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Bug {
        None,
        /// Planted bug: urgent rows get no priority.
        ForgetsPriority,
        /// Planted bug: senders take turns round-robin, regardless of how many bytes they send.
        ForgetsBytes,
        /// Planted bug: sent bytes do not count against the rate limit.
        ForgetsLimit,
    }

    struct Sender {
        id: u64,
        urgent: bool,
        /// The chunks of rows that wait to be sent: when each was ready, and its size.
        chunks: VecDeque<(u64, u64)>,
        asks_us: u64,
        sent_bytes: u64,
        longest_us: u64,
    }

    /// Simulates five rate-limited senders: three with an endless backlog, one with little data, and an urgent one.
    /// `flood`: the urgent sender has a backlog as well.
    fn run(seed: u64, flood: bool, bug: Bug) -> Result<(), String> {
        let (mut rng, mut bucket) = (SmallRng::seed_from_u64(seed), FairRateLimiter::default());
        let mut senders = Vec::new();
        for (limit, urgent) in
            [(None, false), (Some(LIMIT), false), (Some(2 * LIMIT), false), (None, false), (None, true)]
        {
            let id = bucket.add_sink(limit, urgent && bug != Bug::ForgetsPriority);
            senders.push(Sender { id, urgent, chunks: VecDeque::new(), asks_us: 0, sent_bytes: 0, longest_us: 0 });
        }
        for now_us in (0..SECONDS * 1_000_000).step_by(1000) {
            for (at, sender) in senders.iter_mut().enumerate() {
                if at < 3 || flood && sender.urgent {
                    if sender.chunks.is_empty() {
                        sender.chunks.push_back((now_us, rng.random_range(LIMIT / 2..LIMIT)));
                    }
                } else if rng.random_ratio(1, 200) {
                    sender.chunks.push_back((now_us, rng.random_range(100..8000)));
                }
                let Some((since_us, bytes)) = sender.chunks.front().copied().filter(|_| sender.asks_us <= now_us)
                else {
                    continue;
                };
                let paid = if bug == Bug::ForgetsLimit { 0 } else { bytes };
                if let Some(wait_us) = bucket.acquire_or_get_delay_us(sender.id, paid, now_us) {
                    sender.asks_us = now_us + wait_us;
                    continue;
                }
                sender.chunks.pop_front();
                sender.sent_bytes += bytes;
                sender.longest_us = sender.longest_us.max(now_us - since_us);
                if bug == Bug::ForgetsBytes {
                    bucket.remove_sink(sender.id);
                    sender.id = bucket.add_sink(Some(LIMIT), sender.urgent);
                }
            }
        }
        let sent: u64 = senders.iter().map(|sender| sender.sent_bytes).sum();
        let (least, most) = (LIMIT * SECONDS * 9 / 10, LIMIT * (SECONDS + 4));
        let [.., small, urgent] = &senders[..] else { return Err("five senders".into()) };
        let usual = sent - urgent.sent_bytes;
        match () {
            () if !(least..most).contains(&sent) => Err(format!("{sent} bytes are sent in {SECONDS} s")),
            () if !flood && small.longest_us > 4_000_000 => Err(format!("a small job waits {} us", small.longest_us)),
            () if !flood && urgent.longest_us > 200_000 => Err(format!("urgent rows wait {} us", urgent.longest_us)),
            () if flood && usual * 5 < sent => Err(format!("{usual} of {sent} bytes are not urgent")),
            () => Ok(()),
        }
    }

    #[test]
    fn limit_holds_urgent_rows_go_first_and_small_jobs_get_their_share() {
        for seed in 0..5 {
            for flood in [false, true] {
                run(seed, flood, Bug::None).unwrap_or_else(|what| panic!("seed {seed}, flood {flood}: {what}"));
            }
        }
    }

    #[test]
    fn planted_bugs_are_found() {
        for bug in [Bug::ForgetsPriority, Bug::ForgetsBytes, Bug::ForgetsLimit] {
            assert!(run(0, false, bug).is_err(), "{bug:?}");
        }
    }

    #[test]
    fn no_bridge_waits_without_a_limit() {
        let mut bucket = FairRateLimiter::default();
        let free = bucket.add_sink(None, false);
        let limited = bucket.add_sink(Some(1000), false);
        assert_eq!(bucket.acquire_or_get_delay_us(free, 5000, 0), None);
        assert_eq!(
            bucket.acquire_or_get_delay_us(free, 5000, 1_000_000),
            Some(RETRY_DELAY_MAX_US),
            "the limit is of the process"
        );
        bucket.remove_sink(limited);
        assert_eq!(bucket.acquire_or_get_delay_us(free, 5000, 1_000_000), None);
    }
}
