//! Recomputes windows in the local time of Oslo.

use super::{format_number, time};
use crate::query::{Calendar, CalendarUnit, Row, Window};
use chrono::{DateTime, Datelike, NaiveDate, NaiveTime};
use std::collections::BTreeMap;

const HOUR_MS: i64 = 3_600_000;
/// When summer time began and ended in 2025.
const NEXT_SUMMER_MS: std::ops::Range<i64> = 1_743_296_400_000..1_761_440_400_000;

/// The number of the local hour, day or month of an instant, counted from 1970.
fn find_period(unit: CalendarUnit, instant_ms: i64) -> i64 {
    let is_summer = Calendar::SUMMER_MS.contains(&instant_ms) || NEXT_SUMMER_MS.contains(&instant_ms);
    let local_ms = instant_ms + HOUR_MS * (1 + i64::from(is_summer));
    let date = DateTime::from_timestamp_millis(local_ms).expect("a valid time");

    match unit {
        CalendarUnit::Hour => local_ms / HOUR_MS,
        CalendarUnit::Day => local_ms / (24 * HOUR_MS),
        CalendarUnit::Month => i64::from(date.year() - 1970) * 12 + i64::from(date.month0()),
    }
}

fn format_start(unit: CalendarUnit, period: i64) -> String {
    let start = match unit {
        CalendarUnit::Hour => DateTime::from_timestamp_millis(period * HOUR_MS),
        CalendarUnit::Day => DateTime::from_timestamp_millis(period * 24 * HOUR_MS),
        CalendarUnit::Month => NaiveDate::from_ymd_opt(1970 + period as i32 / 12, period as u32 % 12 + 1, 1)
            .map(|date| date.and_time(NaiveTime::MIN).and_utc()),
    };
    start.expect("a valid time").format("%y%m%d%H").to_string()
}

/// The time that passes in each period between two instants.
fn measure_periods(unit: CalendarUnit, from_ms: i64, to_ms: i64) -> BTreeMap<i64, i64> {
    let mut durations_ms = BTreeMap::new();
    for hour_ms in (from_ms / HOUR_MS * HOUR_MS..to_ms).step_by(HOUR_MS as usize) {
        *durations_ms.entry(find_period(unit, hour_ms)).or_default() +=
            to_ms.min(hour_ms + HOUR_MS) - from_ms.max(hour_ms);
    }
    durations_ms
}

/// The results for one key's rows, which are sorted by time. `end_ms` is the table's latest time.
pub fn aggregate(calendar: Calendar, rows: &[Row], end_ms: i64) -> Vec<Row> {
    let unit = calendar.unit;
    let mut sums: BTreeMap<(i64, i64), Option<i64>> = BTreeMap::new();
    for row in rows {
        let period = find_period(unit, calendar.stretch_time(time(row)));
        let spans = (period + 1..=period + 3).map(|end| match calendar.window {
            Window::Hop => (end - 3, end),
            Window::Cumulate => ((end - 1) / 3 * 3, end),
            _ => (end - 1, end),
        });
        for span in spans.filter(|(start, _)| *start <= period) {
            let sum = sums.entry(span).or_default();
            *sum = sum.iter().copied().chain(row.v).reduce(|sum, v| sum + v);
        }
    }

    let k = rows[0].k;
    let from_ms = if calendar.measures_time { time(&rows[0]) } else { end_ms };
    let durations_ms = measure_periods(unit, calendar.stretch_time(from_ms), calendar.stretch_time(end_ms));
    let name_result = |((start, end), v)| Row {
        id: format!("{}@{}-{}", format_number(k), format_start(unit, start), format_start(unit, end)),
        k,
        v,
        x: Some(durations_ms.range(start..end).map(|(_, ms)| *ms).sum::<i64>() as f64 / 1e3),
        ..Row::default()
    };
    sums.into_iter().map(name_result).collect()
}
