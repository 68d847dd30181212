//! Recomputes time-series functions from one key's rows, which are sorted by time. The rules are those of time-series.md.

use super::windows::{format_time, list_windows, name_result};
use super::{STEP_MS, time};
use crate::query::{Row, Window};
use std::collections::BTreeMap;
use std::ops::Range;

const MAX_AGE_MS: i64 = 3_000;

/// The results of tumbling windows, by their start.
struct TumblingResults {
    key: Option<i64>,
    by_start: BTreeMap<i64, Row>,
}

impl TumblingResults {
    fn find_or_add(&mut self, time_ms: i64) -> &mut Row {
        let empty = Row { k: self.key, v: Some(0), ..Row::default() };
        self.by_start.entry(time_ms / STEP_MS * STEP_MS).or_insert(empty)
    }

    fn into_rows(self) -> Vec<Row> {
        self.by_start.into_iter().map(|(start, row)| name_result(&(start..start + STEP_MS), row)).collect()
    }
}

fn list_readings(rows: &[Row]) -> Vec<(i64, i64)> {
    rows.iter().filter_map(|row| Some((time(row), row.v?))).collect()
}

/// The number of rows and the counter's increase in each window.
pub fn sum_increases(rows: &[Row], max_step: i64) -> Vec<Row> {
    let mut results = TumblingResults { key: rows[0].k, by_start: BTreeMap::new() };
    for row in rows {
        let result = results.find_or_add(time(row));
        result.v = result.v.map(|count| count + 1);
        result.extra = result.extra.max(Some(row.id.len() as i64));
    }

    let readings = list_readings(rows);
    let mut previous = readings.first().map_or(0, |(_, value)| *value);
    let mut low_reading = None;
    for (time_ms, value) in readings.into_iter().skip(1) {
        if let Some(low) = low_reading.take()
            && value < previous
        {
            previous = low;
        }

        let mut increase = 0;
        if value < previous && (value == 0 || 10 * value > 9 * previous) {
            low_reading = Some(value);
        } else {
            increase = if value < previous { value } else { value - previous };
            previous = value;
        }

        // A reading on a boundary counts toward the earlier window.
        *results.find_or_add(time_ms - 1).x.get_or_insert(0.0) +=
            if increase > max_step { 0.0 } else { increase as f64 };
    }
    results.into_rows()
}

/// The number of changes and the integral in each window. `end_ms` is the table's latest time.
pub fn integrate(window: Window, rows: &[Row], end_ms: i64) -> Vec<Row> {
    if window == Window::Session {
        return list_windows(window, rows).into_iter().map(|(span, rows)| integrate_session(&span, rows)).collect();
    }

    let mut results = TumblingResults { key: rows[0].k, by_start: BTreeMap::new() };
    for row in rows {
        results.find_or_add(time(row)).x = Some(0.0);
    }

    let readings = list_readings(rows);
    for (index, (start_ms, value)) in readings.iter().enumerate() {
        let result = results.find_or_add(*start_ms);
        result.v = result.v.map(|changes| changes + i64::from(index > 0 && readings[index - 1].1 != *value));

        let until_ms = readings.get(index + 1).map_or(end_ms, |(next_ms, _)| *next_ms).min(start_ms + MAX_AGE_MS);
        let mut from_ms = *start_ms;
        while from_ms < until_ms {
            let to_ms = until_ms.min((from_ms / STEP_MS + 1) * STEP_MS);
            *results.find_or_add(from_ms).x.get_or_insert(0.0) += (value * (to_ms - from_ms)) as f64 / 1e3;
            from_ms = to_ms;
        }
    }
    results.into_rows()
}

fn integrate_session(span: &Range<i64>, mut rows: Vec<Row>) -> Row {
    rows.sort_by_key(|row| row.ts);
    let readings = list_readings(&rows);

    let changes = readings.windows(2).filter(|pair| pair[0].1 != pair[1].1).count();
    let integral: i64 = readings.windows(2).map(|pair| pair[0].1 * (pair[1].0 - pair[0].0).min(MAX_AGE_MS)).sum();
    name_result(span, Row { k: rows[0].k, v: Some(changes as i64), x: Some(integral as f64 / 1e3), ..Row::default() })
}

/// The latest row at each step until the table's latest time, unless it is too old.
pub fn resample(rows: &[Row], end_ms: i64) -> Vec<Row> {
    let take_sample = |time_ms: i64| {
        let latest = rows.iter().rfind(|row| time(row) <= time_ms)?;
        let id = format!("{}{}", latest.id, &format_time(time_ms)[..4]);
        (time_ms - time(latest) <= MAX_AGE_MS).then(|| Row { id, ts: Some(time_ms), ..latest.clone() })
    };
    (time(&rows[0]) / STEP_MS * STEP_MS..=end_ms).step_by(STEP_MS as usize).filter_map(take_sample).collect()
}
