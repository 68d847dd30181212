//! Windows of calendar months, quarters and years, and their arithmetic. Times are local, in milliseconds.

use super::WindowGrid;
use super::explain::duration;
use chrono::{DateTime, Datelike, NaiveDate, NaiveTime};
use serde::{Deserialize, Serialize};
use std::fmt;

const DAY_MS: i64 = 86_400_000;
const MONTH_MS_MAX: i64 = 31 * DAY_MS;
const MONTHS_MAX: i64 = 12_000;

/// TUMBLE, HOP or CUMULATE with a size in months. The windows are aligned to January 1970 plus the offset, so quarters
/// and years are those of the calendar.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CalendarWindows {
    pub size_months: i64,
    /// The distance between window ends. 0 if `step_ms` applies.
    pub step_months: i64,
    /// The step of cumulating windows that grow by a day or by a part of a day.
    pub step_ms: i64,
    pub offset_months: i64,
    pub offset_ms: i64,
    pub cumulates: bool,
}

fn floor(value: i64, unit: i64) -> i64 {
    value.saturating_sub(value.rem_euclid(unit))
}

impl CalendarWindows {
    pub const fn name(&self) -> &'static str {
        match self.cumulates {
            true => "CUMULATE",
            false if self.step_months == self.size_months => "TUMBLE",
            false => "HOP",
        }
    }

    pub fn check(&self) -> Result<(), String> {
        let is_day_step = self.cumulates && self.step_months == 0;
        let what =
            if !(1..=MONTHS_MAX).contains(&self.size_months) || self.offset_months.unsigned_abs() > MONTHS_MAX as u64 {
                "the size must be from 1 month to 1,000 years"
            } else if is_day_step && (self.step_ms <= 0 || DAY_MS % self.step_ms != 0) {
                "a step within months must be a day, or divide a day"
            } else if !is_day_step && (self.step_months <= 0 || self.size_months % self.step_months != 0) {
                "a size in months must be a multiple of a step in months"
            } else if self.offset_ms.unsigned_abs() >= 28 * DAY_MS as u64 {
                "the offset must be whole months, or less than 28 days"
            } else {
                return Ok(());
            };
        Err(format!("{}: {what}", self.name()))
    }

    /// The greatest size and step that these windows have.
    pub const fn bounds(&self) -> WindowGrid {
        let step_ms = if self.step_months == 0 { self.step_ms } else { self.step_months * MONTH_MS_MAX };
        WindowGrid {
            size_ms: self.size_months * MONTH_MS_MAX,
            step_ms,
            offset_ms: self.offset_ms,
            cumulates: self.cumulates,
        }
    }

    /// Windows end only at multiples of this length, plus the offset.
    pub const fn resolution_ms(&self) -> i64 {
        if self.step_months == 0 { self.step_ms } else { DAY_MS }
    }

    /// The number of the month that contains `time`, counted from the windows' origin.
    fn month(&self, time: i64) -> i64 {
        match DateTime::from_timestamp_millis(time.saturating_sub(self.offset_ms)) {
            Some(date) => (i64::from(date.year()) - 1970) * 12 + i64::from(date.month0()) - self.offset_months,
            None => time.signum() * i64::from(i32::MAX),
        }
    }

    /// The time at which a month starts. It saturates beyond the range of the calendar.
    fn start(&self, month: i64) -> i64 {
        let month = month + self.offset_months;
        let day = NaiveDate::from_ymd_opt((1970 + month.div_euclid(12)) as i32, month.rem_euclid(12) as u32 + 1, 1);
        let end_of_time = if month < 0 { i64::MIN } else { i64::MAX };
        day.map_or(end_of_time, |day| day.and_time(NaiveTime::MIN).and_utc().timestamp_millis() + self.offset_ms)
    }

    /// The first window end after `time`.
    pub fn slice_end(&self, time: i64) -> i64 {
        match self.step_months {
            0 => floor(time.saturating_sub(self.offset_ms), self.step_ms).saturating_add(self.step_ms + self.offset_ms),
            step => self.start(floor(self.month(time), step) + step).max(time.saturating_add(1)),
        }
    }

    /// The window end that precedes `end`.
    pub fn slice_start(&self, end: i64) -> i64 {
        match self.step_months {
            0 => end.saturating_sub(self.step_ms),
            step => self.start(floor(self.month(end.saturating_sub(1)), step)),
        }
    }

    /// The end of the last window that contains the slice.
    pub fn last_window_end(&self, slice_end: i64) -> i64 {
        let unit = if self.cumulates { self.size_months } else { self.step_months };
        self.start(floor(self.month(slice_end.saturating_sub(1)), unit) + self.size_months).max(slice_end)
    }

    /// The start of the window that ends at `end`.
    pub fn window_start(&self, end: i64) -> i64 {
        let last = self.month(end.saturating_sub(1));
        self.start(if self.cumulates { floor(last, self.size_months) } else { last + 1 - self.size_months })
    }

    /// The bounds of the `k`-th window that contains `time`, in the order of their ends.
    pub fn nth(&self, time: i64, k: i64) -> Option<(i64, i64)> {
        let first = self.slice_end(time);
        let end = match self.step_months {
            0 => first.checked_add(k * self.step_ms)?,
            step => self.start(self.month(first) + k * step),
        };
        (time < end && end <= self.last_window_end(first)).then(|| (self.window_start(end), end))
    }
}

impl fmt::Display for CalendarWindows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let length = |months: i64, ms: i64| match months {
            0 => duration(ms),
            1 => "1 month".into(),
            _ => format!("{months} months"),
        };
        write!(f, "{}(", self.name())?;
        if self.name() != "TUMBLE" {
            write!(f, "{}, ", length(self.step_months, self.step_ms))?;
        }

        f.write_str(&length(self.size_months, 0))?;
        if (self.offset_months, self.offset_ms) != (0, 0) {
            write!(f, ", offset {}", length(self.offset_months, self.offset_ms))?;
        }
        f.write_str(")")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(year: i32, month: u32, day: u32) -> i64 {
        NaiveDate::from_ymd_opt(year, month, day).unwrap().and_time(NaiveTime::MIN).and_utc().timestamp_millis()
    }

    const MONTHS: CalendarWindows = CalendarWindows {
        size_months: 1,
        step_months: 1,
        step_ms: 0,
        offset_months: 0,
        offset_ms: 0,
        cumulates: false,
    };

    fn all(windows: CalendarWindows, time: i64) -> Vec<(i64, i64)> {
        assert_eq!(windows.check(), Ok(()));
        (0..windows.bounds().size_ms / windows.bounds().step_ms).filter_map(|k| windows.nth(time, k)).collect()
    }

    #[test]
    fn windows_follow_the_calendar() {
        let leap_day = ms(2024, 2, 29);
        assert_eq!(all(MONTHS, leap_day), [(ms(2024, 2, 1), ms(2024, 3, 1))]);
        assert_eq!(all(MONTHS, ms(1969, 12, 1) - 1), [(ms(1969, 11, 1), ms(1969, 12, 1))]);
        let billing = CalendarWindows { offset_ms: 14 * DAY_MS, ..MONTHS };
        assert_eq!(all(billing, ms(2024, 3, 14)), [(ms(2024, 2, 15), ms(2024, 3, 15))]);
        let fiscal = CalendarWindows { size_months: 12, step_months: 12, offset_months: 3, ..MONTHS };
        assert_eq!(all(fiscal, leap_day), [(ms(2023, 4, 1), ms(2024, 4, 1))]);
        let hop = CalendarWindows { size_months: 2, ..MONTHS };
        assert_eq!(all(hop, leap_day), [(ms(2024, 1, 1), ms(2024, 3, 1)), (ms(2024, 2, 1), ms(2024, 4, 1))]);
        let to_date = CalendarWindows { step_months: 0, step_ms: DAY_MS, cumulates: true, ..MONTHS };
        assert_eq!(all(to_date, leap_day - 1), [(ms(2024, 2, 1), leap_day), (ms(2024, 2, 1), ms(2024, 3, 1))]);
    }

    #[test]
    fn the_ends_of_time_saturate() {
        assert_eq!(MONTHS.slice_end(i64::MAX - 1), i64::MAX);
        assert_eq!(MONTHS.slice_start(MONTHS.slice_end(i64::MIN)), i64::MIN);
        assert_eq!(MONTHS.last_window_end(i64::MAX), i64::MAX);
    }
}
