//! Decides how long a source's connection lets messages accumulate in its socket before it reads again. No I/O.
//!
//! A round (wake-up, read, sync, acknowledgements) costs as much CPU time as a few hundred messages. So the pause after
//! a round grows while rounds follow each other closely. A message that arrives after a silence is not delayed.
//!
//! A pause must not throttle the broker, which sends only a limited amount without acknowledgements and does not
//! announce that limit (Mosquitto 20 messages with MQTT 3.1.1, EMQX 32). The limit shows as a round that ends at the
//! highest number of unacknowledged messages, or bytes, that the connection has seen. Such a round halves the pause.

use std::time::Duration;

const STEP: Duration = Duration::from_millis(1);

/// With this many unacknowledged messages, an MQTT broker's in-flight window counts as wide. Until then the pauses
/// between socket reads stay short, so that a burst does not overflow the broker's queue.
const WIDE: usize = 128;
const NARROW_PAUSE_MAX: Duration = Duration::from_millis(10);

/// If no message arrives for this long, the connection counts as silent, and the next message is read without a pause.
const SILENCE: Duration = Duration::from_millis(5);

/// How long the connection reads without pauses after even the shortest pause has filled the MQTT broker's in-flight window.
const RESPITE: Duration = Duration::from_millis(250);

/// Reading this many bytes per sync is efficient enough, and fits into the smallest usual TCP window.
const ENOUGH_BYTES: usize = 48 << 10;

/// Round-trip time up to which an MQTT broker counts as near. A farther one may hit its in-flight limit unnoticed, so
/// reads from it are paused only once that limit is known to be high.
const NEAR: Duration = Duration::from_millis(2);

/// Statistics of one round of reads from an MQTT connection: the messages that are then synced to disk together.
#[derive(Clone, Copy, Debug)]
pub struct ReadRound {
    /// Time since the connection was made.
    pub at: Duration,
    /// How long the connection waited for the first of the messages that it then read together.
    pub waited: Duration,
    /// Number of unacknowledged messages.
    pub owed: usize,
    pub bytes: usize,
}

/// Adapts the pause between the reads of one MQTT connection, so that more messages are handled at once without
/// throttling the broker.
#[derive(Debug, Default)]
pub struct AdaptiveReadPause {
    is_far: bool,
    pause: Duration,
    pause_max: Duration,
    most_owed: usize,
    most_bytes: usize,
    /// The time until which the connection reads without pauses, because pausing has throttled the broker.
    resumes_at: Duration,
}

impl AdaptiveReadPause {
    pub fn new(round_trip: Duration, pause_max: Duration) -> AdaptiveReadPause {
        AdaptiveReadPause { is_far: round_trip > NEAR, pause_max, ..AdaptiveReadPause::default() }
    }

    /// How long to let messages accumulate in the socket before reading again.
    pub fn pause(&self) -> Duration {
        self.pause
    }

    pub fn step(&mut self, round: ReadRound) {
        let ReadRound { at, waited, owed, bytes } = round;
        let is_as_long = owed > 0 && bytes <= self.most_bytes && bytes + bytes / owed > self.most_bytes;
        let at_limit = owed > 0 && (owed == self.most_owed || is_as_long);
        (self.most_owed, self.most_bytes) = (self.most_owed.max(owed), self.most_bytes.max(bytes));

        let may_be_narrow = owed > 0 && self.most_owed < WIDE;
        let is_blind = self.is_far && may_be_narrow;
        self.pause = if waited >= SILENCE || at < self.resumes_at || is_blind || bytes >= 2 * ENOUGH_BYTES {
            Duration::ZERO
        } else if at_limit && self.pause >= 2 * STEP {
            self.pause / 2
        } else if at_limit {
            if !self.pause.is_zero() {
                self.resumes_at = at + RESPITE;
            }
            Duration::ZERO
        } else if bytes >= ENOUGH_BYTES {
            self.pause.saturating_sub(STEP)
        } else {
            (self.pause + STEP).min(self.pause_max).min(if may_be_narrow { NARROW_PAUSE_MAX } else { Duration::MAX })
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAUSE_MAX: Duration = Duration::from_millis(20);
    const SYNC_US: u64 = 400;
    const RUN_US: u64 = 10_000_000;

    /// The result of simulating ten seconds with a broker.
    #[derive(Debug, Default)]
    struct Outcome {
        rounds: u64,
        received: u64,
        /// Peak number of messages that waited at the broker.
        queued: u64,
        longest_pause: Duration,
    }

    /// Simulates a broker that gets `rate` messages a second, and has at most `window` in flight. Wake-ups are slightly late.
    fn run(pause_max: Duration, rate: u64, window: u64) -> Outcome {
        let mut gather = AdaptiveReadPause::new(Duration::ZERO, pause_max);
        let (mut outcome, mut ready_us) = (Outcome::default(), 0);
        while ready_us < RUN_US {
            let now_us = ready_us.max(((outcome.received + 1) * 1_000_000).div_ceil(rate));
            let waiting = now_us * rate / 1_000_000 - outcome.received;
            let owed = waiting.min(window);
            let (at, waited) = (Duration::from_micros(now_us), Duration::from_micros(now_us - ready_us));
            gather.step(ReadRound { at, waited, owed: owed as usize, bytes: owed as usize * 150 });
            outcome.rounds += 1;
            outcome.received += owed;
            outcome.queued = outcome.queued.max(waiting - owed);
            outcome.longest_pause = outcome.longest_pause.max(gather.pause());
            let late_us = if outcome.rounds % 100 == 50 { 2_000 } else { outcome.rounds * 37 % 100 };
            ready_us = now_us + SYNC_US.max(gather.pause().as_micros() as u64) + late_us;
        }
        outcome
    }

    #[test]
    fn fast_messages_share_a_round() {
        for (rate, rounds_max, pause) in [(2_000, 1_500, PAUSE_MAX / 2), (15_000, 700, PAUSE_MAX)] {
            let outcome = run(PAUSE_MAX, rate, 4_096);
            assert!(outcome.rounds < rounds_max && outcome.longest_pause == pause, "{rate}: {outcome:?}");
        }
    }

    #[test]
    fn no_pause_exceeds_the_limit() {
        for pause_max in [0, 1, 5].map(Duration::from_millis) {
            assert_eq!(run(pause_max, 15_000, 4_096).longest_pause, pause_max);
        }
    }

    #[test]
    fn messages_after_a_silence_wait_for_nothing() {
        assert_eq!(run(PAUSE_MAX, 100, 4_096).longest_pause, Duration::ZERO);
    }

    #[test]
    fn pauses_leave_no_queue_at_a_broker_with_a_small_window() {
        for (rate, window) in [(500, 1), (2_000, 20), (10_000, 20), (30_000, 20), (20_000, 32), (50_000, 100)] {
            let outcome = run(PAUSE_MAX, rate, window);
            assert!(outcome.queued < 200, "{rate} a second, {window} under way: {outcome:?}");
        }
    }

    #[test]
    fn backlog_is_read_without_pauses() {
        for window in [20, 4_096] {
            let outcome = run(PAUSE_MAX, 100_000_000, window);
            let unpaused = RUN_US / (SYNC_US + 70) * window;
            assert!(outcome.received > unpaused * 98 / 100, "{window}: {outcome:?}");
        }
    }

    #[test]
    fn far_broker_gets_no_pauses_until_it_has_shown_a_wide_window() {
        let mut gather = AdaptiveReadPause::new(Duration::from_millis(20), PAUSE_MAX);
        let mut pause_after = |owed| {
            gather.step(ReadRound { at: Duration::ZERO, waited: Duration::ZERO, owed, bytes: owed * 100 });
            gather.pause()
        };
        assert_eq!([20, 7, 300, 7].map(&mut pause_after), [Duration::ZERO, Duration::ZERO, STEP, 2 * STEP]);
    }
}
