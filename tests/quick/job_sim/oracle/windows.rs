//! Assigns one key's rows to windows. A row with a known watermark is left out of the windows that had closed before it.

use super::{LONG_WINDOW_MS, STEP_MS, format_number, map_groups, time};
use crate::query::{Row, Step, Window};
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

    let (step_ms, size_ms, offset_ms) = match window {
        Window::Hop | Window::Cumulate => (STEP_MS, LONG_WINDOW_MS, 0),
        Window::OffsetHop | Window::OffsetCumulate => (STEP_MS, LONG_WINDOW_MS, OFFSET_MS),
        Window::FineHop => (250, 9_000, 0),
        Window::Offset => (STEP_MS, STEP_MS, OFFSET_MS),
        Window::Tumble | Window::Session => (STEP_MS, STEP_MS, 0),
    };
    let round_down = |time_ms: i64, unit_ms: i64| time_ms - (time_ms - offset_ms) % unit_ms;
    let cumulates = matches!(window, Window::Cumulate | Window::OffsetCumulate);
    let find_start = |end: i64| if cumulates { round_down(end - 1, size_ms) } else { end - size_ms };

    let mut by_end: BTreeMap<i64, Vec<Row>> = BTreeMap::new();
    for row in rows {
        let ends = (round_down(time(row), step_ms) + step_ms..).step_by(step_ms as usize);
        for end in ends.take_while(|end| find_start(*end) <= time(row)).filter(|end| is_open(*end, row)) {
            by_end.entry(end).or_default().push(row.clone());
        }
    }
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

/// Removes the rows that are late for a step that does not aggregate windows.
pub fn drop_late_rows(step: Step, rows: &mut Vec<Row>) {
    let has_windows = step.ranks_windows() || matches!(step, Step::WindowJoin(_));
    if has_windows {
        rows.retain(|row| is_open((time(row) / STEP_MS + 1) * STEP_MS, row));
    } else if step.drops_rows_behind_watermark() {
        rows.retain(|row| row.ts > row.watermark);
    }
}

/// The number of a table's rows that a step counts as late.
pub fn count_late_rows(step: Step, mut rows: Vec<Row>) -> u64 {
    rows.retain(|row| row.ts.is_some());
    rows.sort_by_key(|row| row.arrival);
    let all = rows.len();

    let (Step::Window(window, _) | Step::WindowTotal(window, _)) = step else {
        drop_late_rows(step, &mut rows);
        return (all - rows.len()) as u64;
    };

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
