//! Decides how long a task may sleep between clock ticks. No clock and no I/O.
//!
//! Most work on a tick is due some time after the last row: flushing a sink, an idle timeout, state TTL. So the longer
//! the input is silent, the rarer the ticks. Such work is then late by at most an eighth of the silence.
//!
//! A tick is the periodic call of each operator's `on_clock`.

use ef_proto::features::CLUSTER;
use std::time::Duration;

/// The interval between ticks while rows arrive, or while an operator needs exact time.
pub const TICK_MS: i64 = 10;
/// The longest interval between ticks.
const IDLE_TICK_MS: i64 = 500;
/// The longest sleep of a task that needs no ticks. It only bounds the age of its metrics.
const SLEEP_MS: u64 = 30_000;

/// The interval between a task's clock ticks, which grows while its input is silent.
#[derive(Default)]
pub struct TickPace {
    last_input_ms: i64,
    last_tick_ms: i64,
    /// Whether there was input or a wake-up since the last tick.
    is_tick_owed: bool,
    /// Whether something waits for the next tick, such as a processing-time timer or a commit.
    pub is_urgent: bool,
}

impl TickPace {
    pub fn new(now_ms: i64) -> TickPace {
        TickPace { last_input_ms: now_ms, last_tick_ms: now_ms, is_tick_owed: true, is_urgent: false }
    }

    /// Records that the task has input.
    pub fn record_input(&mut self, now_ms: i64) {
        self.last_input_ms = now_ms;
        self.is_tick_owed = true;
    }

    /// Records the end of a wait, which a connector may have caused to get a tick.
    pub fn record_wake_up(&mut self) {
        self.is_tick_owed = true;
    }

    pub fn has_input_since(&self, time_ms: i64) -> bool {
        self.last_input_ms >= time_ms
    }

    pub fn set_tick_due(&mut self, is_due: bool, now_ms: i64) {
        if CLUSTER {
            self.last_tick_ms = if is_due { now_ms - TICK_MS } else { now_ms };
        }
    }

    /// Whether to tick now. If so, the caller must set `is_urgent` again if that still holds.
    pub fn start_tick_if_due(&mut self, now_ms: i64) -> bool {
        // The clock may have been set back.
        let is_due = (now_ms - self.last_tick_ms).abs() >= TICK_MS;
        if is_due {
            self.last_tick_ms = now_ms;
            self.is_urgent = false;
            self.is_tick_owed = false;
        }
        is_due
    }

    /// How long to wait for input.
    pub fn input_timeout(&self, now_ms: i64) -> Duration {
        let silent_ms = if self.is_urgent { 0 } else { now_ms - self.last_input_ms };
        Duration::from_millis((silent_ms / 8).clamp(TICK_MS, IDLE_TICK_MS) as u64)
    }

    /// How long to wait for input if no operator or connector needs ticks. An idle timeout is as precise as with them.
    pub fn sleep_timeout(&self, now_ms: i64, idle_timeout_ms: Option<u64>) -> Duration {
        if self.is_urgent || self.is_tick_owed {
            return Duration::from_millis(TICK_MS as u64);
        }

        let sleep_ms = idle_timeout_ms.map_or(SLEEP_MS, |timeout_ms| (timeout_ms / 8).min(IDLE_TICK_MS as u64));
        Duration::from_millis(sleep_ms).max(self.input_timeout(now_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_sleeps_only_after_a_tick_has_followed_its_last_input_or_wake_up() {
        let mut pace = TickPace::new(0);
        pace.record_input(50);
        assert!(pace.start_tick_if_due(50));
        assert_eq!(pace.sleep_timeout(50, None).as_secs(), 30);
        assert_eq!(pace.sleep_timeout(50, Some(800)).as_millis(), 100);

        pace.record_wake_up();
        assert!(!pace.start_tick_if_due(55));
        assert_eq!(pace.sleep_timeout(55, None).as_millis(), 10);
        assert!(pace.start_tick_if_due(65));
        assert_eq!(pace.sleep_timeout(65, None).as_secs(), 30);
    }

    #[test]
    fn silent_task_wakes_twice_a_second_and_is_never_much_late() {
        let (mut pace, mut now_ms, mut wakes) = (TickPace::new(0), 0, 0);
        while now_ms < 60_000 {
            let slept_ms = pace.input_timeout(now_ms).as_millis() as i64;
            assert!(slept_ms <= TICK_MS.max(now_ms / 8));
            (now_ms, wakes) = (now_ms + slept_ms, wakes + 1);
            assert!(pace.start_tick_if_due(now_ms));
        }
        assert!(wakes < 160, "{wakes}");
    }

    #[test]
    fn input_and_urgent_work_restore_the_short_interval() {
        let mut pace = TickPace::new(0);
        pace.is_urgent = true;
        assert!(!pace.start_tick_if_due(TICK_MS - 1));
        assert_eq!(pace.input_timeout(9_000).as_millis(), 10);
        assert!(pace.start_tick_if_due(9_000));
        assert_eq!(pace.input_timeout(9_000).as_millis(), 500);
        pace.record_input(9_000);
        assert_eq!([9_000, 0].map(|now_ms| pace.input_timeout(now_ms).as_millis()), [10, 10]);
    }
}
