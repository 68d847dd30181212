//! Decides when a source that acknowledges on checkpoints requests an early checkpoint. No I/O.
//!
//! A broker limits the messages in flight to a client. The others wait in a queue, which is limited too, and drops any
//! excess. So a checkpoint is requested when half of `'max.inflight'` is waiting for it. Many brokers have a lower
//! limit of their own and do not announce it (Mosquitto has 20 with MQTT 3.1.1, EMQX 32, RabbitMQ 10). So a
//! checkpoint is also requested when messages are waiting for it and no more arrive: soon if they stop at the same count as
//! before the last checkpoint, which must then be the limit, and after a longer wait at any other count.
//!
//! A quiet topic also stops at small counts. So each of those is tried once, and counts as the limit only while the broker
//! reaches it again right after each checkpoint.

/// From this many unacknowledged messages on, a pause in arrivals is never attributed to a quiet topic.
const MANY: u64 = 16;

/// Messages that arrive this soon after a checkpoint were waiting for its acknowledgements.
const REFILL_MS: i64 = 250;

/// Time without new messages after which the MQTT broker is assumed to be at its in-flight limit. It is this short if
/// the number of unacknowledged messages is the same as at the last checkpoint.
const STALL_AGAIN_MS: i64 = 50;
const STALL_MS: i64 = 500;

/// Decides when an MQTT source that acknowledges on checkpoints requests one early, before the broker's in-flight limit
/// stalls it.
#[derive(Debug)]
pub struct EarlyCheckpointTrigger {
    half: u64,
    /// Number of unacknowledged messages when the last checkpoint completed.
    last: Option<u64>,
    completed_ms: i64,
    /// The highest count at which a checkpoint has completed, but less than [`MANY`].
    tried: u64,
    /// Number of unacknowledged messages, and since when it has not changed.
    owed: u64,
    since_ms: i64,
    asked: bool,
}

impl EarlyCheckpointTrigger {
    pub fn new(inflight: u16) -> EarlyCheckpointTrigger {
        EarlyCheckpointTrigger {
            half: u64::from(inflight).div_ceil(2),
            last: None,
            completed_ms: 0,
            tried: 0,
            owed: 0,
            since_ms: 0,
            asked: false,
        }
    }

    /// Whether to request a checkpoint; true at most once per checkpoint. `owed`: number of unacknowledged messages.
    pub fn wants(&mut self, owed: u64, now_ms: i64) -> bool {
        if owed != self.owed {
            (self.owed, self.since_ms) = (owed, now_ms);
        }
        let stalled_ms = now_ms - self.since_ms;
        let is_limit = self.last == Some(owed) && (owed >= MANY || self.since_ms - self.completed_ms <= REFILL_MS);
        let wanted = owed >= self.half
            || (is_limit && stalled_ms >= STALL_AGAIN_MS)
            || (owed > self.tried && stalled_ms >= STALL_MS);
        wanted && !std::mem::replace(&mut self.asked, true)
    }

    /// Records a completed checkpoint. `owed`: the number of unacknowledged messages before it.
    pub fn completed(&mut self, owed: u64, now_ms: i64) {
        self.last = Some(owed);
        self.completed_ms = now_ms;
        self.tried = self.tried.max(owed.min(MANY - 1));
        self.owed = 0;
        self.asked = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_max_inflight_requests_one_checkpoint() {
        let mut pressure = EarlyCheckpointTrigger::new(100);
        assert!(!pressure.wants(49, 0));
        assert!(pressure.wants(50, 1));
        assert!(!pressure.wants(80, 2), "it is on its way");
        pressure.completed(90, 2);
        assert!(!pressure.wants(0, 3) && pressure.wants(60, 4));
    }

    /// Simulates one ten-second checkpoint interval, in which a requested checkpoint takes 30 ms. Returns the numbers of
    /// received messages and of checkpoints.
    fn received(limit: u64, per_ms: f64) -> (u64, usize) {
        let mut pressure = EarlyCheckpointTrigger::new(4096);
        let (mut covered, mut received, mut checkpoints) = (0, 0, 0);
        let mut completes_at = None;
        for now_ms in 0..10_000i64 {
            received = ((now_ms + 1) as f64 * per_ms).min((covered + limit) as f64) as u64;
            if pressure.wants(received - covered, now_ms) {
                completes_at = Some((now_ms + 30, received));
            }
            if let Some((_, position)) = completes_at.take_if(|(at, _)| *at == now_ms) {
                pressure.completed(received - covered, now_ms);
                covered = position;
                checkpoints += 1;
            }
        }
        (received, checkpoints)
    }

    #[test]
    fn unannounced_broker_limit_is_detected() {
        for (limit, least) in [(1, 100), (3, 300), (10, 1_000), (20, 1_500)] {
            let (received, _) = received(limit, 0.2);
            assert!(received > least, "{received} of 2000 messages with {limit} in flight");
        }
    }

    #[test]
    fn quiet_topic_is_not_taken_for_a_limit() {
        for per_ms in [0.0005, 0.001, 0.0015, 0.005] {
            let (_, checkpoints) = received(u64::MAX >> 1, per_ms);
            assert!(checkpoints <= 5, "{checkpoints} checkpoints at {per_ms} messages per ms");
        }
    }

    #[test]
    fn messages_that_stop_coming_do_not_wait_for_the_interval() {
        let mut pressure = EarlyCheckpointTrigger::new(4096);
        pressure.completed(20, 0);
        assert!(!pressure.wants(400, 0) && !pressure.wants(400, 400), "more may come");
        assert!(pressure.wants(400, 500));
    }

    #[test]
    fn steady_stream_below_all_limits_wants_few() {
        let (all, checkpoints) = received(u64::MAX >> 1, 0.1);
        assert!(all == 1_000 && checkpoints == 0, "{checkpoints} checkpoints for {all} messages");
        let (_, checkpoints) = received(u64::MAX >> 1, 10.0);
        assert!((20..=60).contains(&checkpoints), "{checkpoints} for 100000 messages, 2048 each");
    }
}
