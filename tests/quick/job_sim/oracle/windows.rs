//! Assigns one key's rows to windows. A row with a known watermark is left out of the windows that had closed before it.

use super::{LONG_WINDOW_MS, STEP_MS, format_number, map_groups, time};
use crate::query::{Row, Window};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// No two rows are exactly this far apart. As in Flink, they would share a session only if the watermark came after both.
const SESSION_GAP_MS: i64 = 2_123;
const OFFSET_MS: i64 = 500;

/// The windows with their rows. Rows with a watermark must be in the order of their arrival.
pub fn list_windows(window: Window, rows: &[Row]) -> Vec<(Range<i64>, Vec<Row>)> {
    if window == Window::Session {
        return list_sessions(rows);
    }

    let mut by_end: BTreeMap<i64, Vec<Row>> = BTreeMap::new();
    for row in rows {
        let offset_ms = if window == Window::Offset { OFFSET_MS } else { 0 };
        let first_end = ((time(row) - offset_ms) / STEP_MS + 1) * STEP_MS + offset_ms;
        let last_end = match window {
            Window::Hop => first_end - STEP_MS + LONG_WINDOW_MS,
            Window::Cumulate => (time(row) / LONG_WINDOW_MS + 1) * LONG_WINDOW_MS,
            _ => first_end,
        };
        for end in (first_end..=last_end).step_by(STEP_MS as usize).filter(|end| is_open(*end, row)) {
            by_end.entry(end).or_default().push(row.clone());
        }
    }

    let find_start = |end: i64| match window {
        Window::Hop => end - LONG_WINDOW_MS,
        Window::Cumulate => (end - 1) / LONG_WINDOW_MS * LONG_WINDOW_MS,
        _ => end - STEP_MS,
    };
    by_end.into_iter().map(|(end, rows)| (find_start(end)..end, rows)).collect()
}

fn list_sessions(rows: &[Row]) -> Vec<(Range<i64>, Vec<Row>)> {
    let mut sessions: Vec<(Range<i64>, Vec<Row>)> = Vec::new();
    for row in rows {
        let own = time(row)..time(row) + SESSION_GAP_MS;
        let touches_row = |span: &Range<i64>| span.start <= own.end && own.start <= span.end && is_open(span.end, row);

        let mut merged = (own.clone(), vec![row.clone()]);
        for (span, rows) in sessions.extract_if(.., |(span, _)| touches_row(span)) {
            merged.0 = merged.0.start.min(span.start)..merged.0.end.max(span.end);
            merged.1.extend(rows);
        }
        merged.1.sort_by_key(|row| row.arrival);

        if is_open(merged.0.end, row) {
            sessions.push(merged);
        }
    }
    sessions
}

fn is_open(window_end: i64, row: &Row) -> bool {
    Some(window_end - 1) > row.watermark
}

/// The number of a table's rows that are in no window.
pub fn count_late_rows(window: Window, mut rows: Vec<Row>) -> u64 {
    rows.sort_by_key(|row| row.arrival);
    let all = rows.len();

    let list_included = |rows: &[Row]| list_windows(window, rows).into_iter().flat_map(|(_, rows)| rows).collect();
    let included: BTreeSet<usize> =
        map_groups(rows, |row| row.k, list_included).iter().map(|row| row.arrival).collect();
    (all - included.len()) as u64
}

/// Gives a window's result its id and time.
pub fn name_result(span: &Range<i64>, result: Row) -> Row {
    let id = format!("{}@{}-{}", format_number(result.k), format_time(span.start), format_time(span.end));
    Row { id, ts: Some(span.end - 1), ..result }
}

/// Minutes, seconds and milliseconds.
pub fn format_time(ms: i64) -> String {
    format!("{:02}{:05}", ms / 60_000 % 60, ms % 60_000)
}
