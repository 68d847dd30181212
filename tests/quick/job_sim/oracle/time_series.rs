//! Recomputes time-series functions from one key's rows, which are sorted by time. The rules are those of time-series.md.

use super::windows::{format_time, list_windows, name_result};
use super::{STEP_MS, format_number, time};
use crate::query::{Row, Window};
use std::collections::BTreeMap;
use std::ops::Range;

const MAX_AGE_MS: i64 = 3_000;
const FORGET_MS: i64 = 5_000;
const ROLLOVER: i64 = 8;
/// All windows begin and end at multiples of this.
const GRID_MS: i64 = 250;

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

    for (span, increase) in list_increases(rows, max_step, None) {
        // A reading on a boundary counts toward the earlier window.
        *results.find_or_add(span.end - 1).x.get_or_insert(0.0) += increase as f64;
    }
    results.into_rows()
}

/// The increase of a counter between each two readings.
fn list_increases(rows: &[Row], max_step: i64, rollover: Option<i64>) -> Vec<(Range<i64>, i64)> {
    let roll_over =
        |from: i64, to: i64| rollover.filter(|limit| 2 * (from - to) > *limit).map(|limit| (limit - from + to).max(0));
    let readings = list_readings(rows);
    let mut previous = readings.first().map_or(0, |(_, value)| *value);
    let mut low_reading = None;

    let mut increases = Vec::new();
    for pair in readings.windows(2) {
        let value = pair[1].1;
        let mut increase = 0;
        if let Some(low) = low_reading.take()
            && value < previous
        {
            increase = roll_over(previous, low).unwrap_or(0);
            previous = low;
        }

        if value < previous && (value == 0 || 10 * value > 9 * previous) {
            low_reading = Some(value);
        } else {
            increase += if value < previous { roll_over(previous, value).unwrap_or(value) } else { value - previous };
            previous = value;
        }
        increases.push((pair[0].0..pair[1].0, if increase > max_step { 0 } else { increase }));
    }
    increases
}

/// Counts the rows of each window that has a row or one of the further `times`, and computes its `x`.
fn map_windows(
    window: Window,
    rows: &[Row],
    times: Vec<i64>,
    compute: impl Fn(&Range<i64>) -> Option<f64>,
) -> Vec<Row> {
    let probes: Vec<Row> =
        rows.iter().map(time).chain(times).map(|ms| Row { ts: Some(ms), ..Row::default() }).collect();
    let summarize = |(span, _): (Range<i64>, Vec<Row>)| {
        let count = rows.iter().filter(|row| span.contains(&time(row))).count();
        name_result(&span, Row { k: rows[0].k, v: Some(count as i64), x: compute(&span), ..Row::default() })
    };
    list_windows(window, &probes).into_iter().map(summarize).collect()
}

pub fn compute_rates(window: Window, rows: &[Row]) -> Vec<Row> {
    let increases = list_increases(rows, i64::MAX, Some(ROLLOVER));
    let compute_rate = |window: &Range<i64>| {
        let inside = increases.iter().filter(|(span, _)| window.contains(&(span.end - 1)));
        let duration_ms: i64 = inside.clone().map(|(span, _)| span.end - span.start).sum();
        (duration_ms > 0).then(|| inside.map(|(_, increase)| *increase).sum::<i64>() as f64 * 1e3 / duration_ms as f64)
    };
    map_windows(window, rows, increases.iter().map(|(span, _)| span.end - 1).collect(), compute_rate)
}

/// The time-weighted mean in each window, plus ten times the seconds above 3. `end_ms` is the table's latest time.
pub fn weigh_by_time(window: Window, rows: &[Row], end_ms: i64) -> Vec<Row> {
    let readings = list_readings(rows);
    let ends = readings.iter().skip(1).map(|(next_ms, _)| *next_ms).chain([end_ms]);
    let values: Vec<(Range<i64>, i64)> =
        readings.iter().zip(ends).map(|((start, value), end)| (*start..end.min(start + MAX_AGE_MS), *value)).collect();

    let weigh = |window: &Range<i64>| {
        let overlap_ms = |span: &Range<i64>| (span.end.min(window.end) - span.start.max(window.start)).max(0);
        let integrate =
            |weight: fn(i64) -> i64| values.iter().map(|(span, v)| overlap_ms(span) * weight(*v)).sum::<i64>() as f64;
        match integrate(|_| 1) {
            0.0 => readings.iter().rfind(|(time_ms, _)| window.contains(time_ms)).map(|(_, value)| *value as f64),
            duration_ms => Some(integrate(|v| v) / duration_ms + integrate(|v| (v > 3).into()) / 1e2),
        }
    };
    let list_times =
        |(span, _): &(Range<i64>, i64)| ((span.start / GRID_MS + 1) * GRID_MS..span.end).step_by(GRID_MS as usize);
    map_windows(window, rows, values.iter().flat_map(list_times).collect(), weigh)
}

/// The number of changes and the counter's increase over all rows.
pub fn summarize(rows: &[Row]) -> Row {
    let changes = list_readings(rows).windows(2).filter(|pair| pair[0].1 != pair[1].1).count();
    let increases = list_increases(rows, i64::MAX, Some(ROLLOVER));
    let increase = increases.iter().map(|(_, increase)| *increase as f64).reduce(|sum, increase| sum + increase);
    Row { id: format_number(rows[0].k), k: rows[0].k, v: Some(changes as i64), x: increase, ..Row::default() }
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

/// The age of the latest row at each step, and `x` on the line to the next row.
pub fn interpolate(rows: &[Row], end_ms: i64) -> Vec<Row> {
    let take_sample = |time_ms: i64| {
        let latest = rows.iter().rfind(|row| time(row) <= time_ms)?;
        let age_ms = time_ms - time(latest);
        let next_ms = rows.iter().map(time).find(|next_ms| *next_ms > time_ms);
        let next = rows.iter().rfind(|row| row.ts == next_ms).filter(|next| time(next) - time(latest) <= MAX_AGE_MS);

        let x = match (latest.x, next.and_then(|next| Some((time(next), next.x?)))) {
            (Some(from), Some((next_ms, to))) if age_ms > 0 => {
                Some(from + (to - from) * (age_ms as f64 / (next_ms - time(latest)) as f64))
            }
            (x, _) => x.filter(|_| age_ms <= MAX_AGE_MS),
        };
        let id = format!("{}@{}", format_number(latest.k), format_time(time_ms));
        (age_ms <= FORGET_MS).then(|| Row { id, v: Some(age_ms), x, ts: Some(time_ms), ..latest.clone() })
    };
    (time(&rows[0]) / STEP_MS * STEP_MS..=end_ms).step_by(STEP_MS as usize).filter_map(take_sample).collect()
}
