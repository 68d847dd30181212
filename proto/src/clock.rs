//! The rules by which a process follows the system clock. No I/O and no clock.
//!
//! Windows and timers cannot roll back a time that they have seen, so a large step of the system clock is followed only once it
//! has lasted for some seconds. Until then, and while the clock is implausible, time continues at full speed.

use chrono::{DateTime, NaiveDate};

/// A step of at most this size is followed at once if it is forward, and else absorbed by running at half speed.
pub const SMALL_STEP_MS: i64 = 10_000;

/// A larger step is followed when it has lasted this long.
pub const STEP_HOLD_MS: i64 = 5_000;

/// The start of 2026.
const EARLIEST_MS: i64 = 1_767_225_600_000;

/// Whether a clock with this time may have been set. A machine without a clock battery starts long before.
pub fn is_plausible(time_ms: i64) -> bool {
    time_ms >= EARLIEST_MS
}

/// Whether a time that was read from a clock shows that this clock was ahead.
pub fn is_ahead(time_ms: i64, now_ms: i64) -> bool {
    is_plausible(now_ms) && time_ms > now_ms.saturating_add(SMALL_STEP_MS)
}

/// Removes brief and implausible steps from the system clock.
#[derive(Clone, Copy, Debug)]
pub struct ClockStepFilter {
    /// The accepted time minus the elapsed time.
    offset_ms: i64,
    /// The offset of a step that is not followed yet, and the elapsed time when it was first seen.
    pending: Option<(i64, i64)>,
    /// The elapsed time of the last reading.
    read_ms: i64,
}

impl ClockStepFilter {
    /// `system_ms`: the system clock at the elapsed time 0.
    pub fn new(system_ms: i64) -> ClockStepFilter {
        ClockStepFilter { offset_ms: system_ms, pending: None, read_ms: 0 }
    }

    /// Returns the time of day. `elapsed_ms` is monotonic.
    pub fn step(&mut self, elapsed_ms: i64, system_ms: i64) -> i64 {
        let offset_ms = system_ms - elapsed_ms;
        let is_near = |other_ms: i64| (offset_ms - other_ms).abs() <= SMALL_STEP_MS;
        let previous_ms = std::mem::replace(&mut self.read_ms, elapsed_ms);

        // A step may be as old as the previous reading.
        self.pending.take_if(|(pending_ms, _)| !is_near(*pending_ms));
        let (_, since_ms) = *self.pending.get_or_insert((offset_ms, previous_ms));

        let has_lasted = is_plausible(system_ms) && elapsed_ms - since_ms >= STEP_HOLD_MS;
        if is_near(self.offset_ms) || has_lasted || !is_plausible(self.offset_ms + elapsed_ms) {
            self.offset_ms = offset_ms;
            self.pending = None;
        }
        self.offset_ms + elapsed_ms
    }
}

/// Keeps a time from going back: after a step back, it runs at half speed until its input has caught up.
#[derive(Clone, Copy, Debug, Default)]
pub struct MonotonicTime {
    input_ms: i64,
    /// How far the time is ahead of its input, in half milliseconds.
    lead_halves: i64,
}

impl MonotonicTime {
    pub fn step(&mut self, input_ms: i64) -> i64 {
        let passed_ms = input_ms - std::mem::replace(&mut self.input_ms, input_ms);
        // A step forward undoes a step back in full.
        let weight = if (0..=SMALL_STEP_MS).contains(&passed_ms) { 1 } else { 2 };
        self.lead_halves = self.lead_halves.saturating_sub(passed_ms.saturating_mul(weight)).max(0);
        input_ms + self.lead_halves / 2
    }

    /// How far the time is ahead of its input, if that is too much to absorb. Tasks that use it should then restart.
    pub fn find_large_lead_ms(&self) -> Option<u64> {
        let lead_ms = self.lead_halves / 2;
        (lead_ms > SMALL_STEP_MS).then_some(lead_ms.unsigned_abs())
    }
}

/// The seconds since 1970 of a date and a time in UTC. None: they do not exist.
pub fn convert_to_unix_seconds([year, month, day]: [u32; 3], [hour, minute, second]: [u32; 3]) -> Option<i64> {
    let date = NaiveDate::from_ymd_opt(year as i32, month, day)?;
    Some(date.and_hms_opt(hour, minute, second)?.and_utc().timestamp())
}

/// Formats milliseconds since 1970 in UTC: `2026-03-14 06:59:00`.
pub fn format_timestamp(millis: i64) -> String {
    let time = DateTime::from_timestamp_millis(millis);
    time.map_or_else(|| format!("{millis} ms"), |time| time.format("%Y-%m-%d %H:%M:%S%.f").to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: i64 = EARLIEST_MS + 1_000 * DAY_MS;
    const DAY_MS: i64 = 86_400_000;

    /// The filter's error at each second, given that of the system clock.
    fn filter_errors(errors_ms: &[i64]) -> Vec<i64> {
        let mut filter = ClockStepFilter::new(NOW_MS + errors_ms[0]);
        let readings = (0..).step_by(1_000).zip(errors_ms);
        readings
            .map(|(elapsed_ms, error_ms)| filter.step(elapsed_ms, NOW_MS + elapsed_ms + error_ms) - NOW_MS - elapsed_ms)
            .collect()
    }

    #[test]
    fn brief_and_implausible_steps_are_ignored_at_full_speed() {
        assert_eq!(filter_errors(&[0, DAY_MS, DAY_MS, DAY_MS, 0, -DAY_MS, -DAY_MS, 0]), [0; 8]);
        assert_eq!(filter_errors(&[&[0][..], &[-NOW_MS; 99]].concat()), [0; 100]);
    }

    #[test]
    fn corrections_are_followed() {
        for error_ms in [DAY_MS, -DAY_MS] {
            assert_eq!(filter_errors(&[error_ms, 0, 0, 0, 0, 0])[4..], [error_ms, 0]);
        }
        assert_eq!(filter_errors(&[-NOW_MS, 0]), [-NOW_MS, 0]);
        assert_eq!(filter_errors(&[-SMALL_STEP_MS, 0]), [-SMALL_STEP_MS, 0]);
    }

    #[test]
    fn step_back_slows_the_time_until_its_input_has_caught_up() {
        let mut time = MonotonicTime::default();
        time.step(20_000);
        let times: Vec<i64> = (10_000..=30_001).map(|input_ms| time.step(input_ms)).collect();
        assert!(times.is_sorted());
        assert_eq!([times[0], times[10_000], times[20_001]], [20_000, 25_000, 30_001]);
        assert_eq!(time.find_large_lead_ms(), None);

        time.step(1);
        assert_eq!(time.find_large_lead_ms(), Some(30_000));
    }
}
