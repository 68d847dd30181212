//! Recomputes a query from all rows of its tables, without any code of the engine.

use crate::inputs::list_file_rows;
use crate::query::{Aggregate, Frame, JoinType, Query, Row, Step, Table, Window};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// The size of tumbling windows, the slide of others, and the range of frames.
const STEP_MS: i64 = 2_000;
const LONG_WINDOW_MS: i64 = 6_000;
/// No two rows are exactly this far apart. As in Flink, they would share a session only if the watermark came after both.
const SESSION_GAP_MS: i64 = 2_123;

/// None if the query has a time-series function.
pub fn evaluate(Query(step, inputs): &Query, read: &dyn Fn(Table) -> Vec<Row>) -> Option<Vec<Row>> {
    let mut inputs = inputs.iter().map(|input| evaluate(input, read)).collect::<Option<Vec<_>>>()?.into_iter();
    apply_step(*step, inputs.next().unwrap_or_default(), inputs.next().unwrap_or_default(), read)
}

pub fn apply_step(
    step: Step,
    mut rows: Vec<Row>,
    right: Vec<Row>,
    read: &dyn Fn(Table) -> Vec<Row>,
) -> Option<Vec<Row>> {
    rows.retain(|row| !is_late(step, row));
    rows.sort_by_key(|row| row.ts);

    let has_same_key = |l: &Row, r: &Row| l.k.is_some() && l.k == r.k;
    Some(match step {
        Step::Scan(table) | Step::HintedScan(table) => read(table),
        Step::Values(count) => (0..count)
            .map(|k| Row { id: k.to_string(), k: Some(k), v: Some(k + count), x: Some(1.0), ..Row::default() })
            .collect(),
        Step::Filter(least) => rows.into_iter().filter(|row| row.v > Some(least)).collect(),
        Step::Rekey(keys) => rows.into_iter().map(|row| Row { k: row.v.map(|v| v % keys), ..row }).collect(),
        Step::Unnest => [rename(&rows, "", "p"), rename(&rows, "", "q")].concat(),
        Step::Union => [rename(&rows, "l", ""), rename(&right, "r", "")].concat(),
        Step::Group(function) => map_groups(
            rows,
            |row| row.k,
            |rows| {
                vec![Row {
                    id: format_number(rows[0].k),
                    k: rows[0].k.map(|k| k % 2),
                    ts: None,
                    ..aggregate(function, rows)
                }]
            },
        ),
        Step::Distinct => map_groups(
            rows,
            |row| (row.k, row.v),
            |rows| {
                let Row { k, v, .. } = rows[0];
                vec![Row {
                    id: format!("{}:{}", format_number(k), format_number(v)),
                    k,
                    v,
                    x: Some(1.0),
                    ..Row::default()
                }]
            },
        ),
        Step::TopN { limit, numbered } => map_groups(rows, |row| row.k, |rows| select_top(rows, limit, numbered)),
        Step::WindowTopN => map_groups(rows, |row| (row.k, time(row) / STEP_MS), |rows| select_top(rows, 1, false)),
        Step::FirstRow => map_groups(rows, |row| (row.k, row.v), |rows| rows[..1].to_vec()),
        Step::LastRow => map_groups(rows, |row| row.k, |rows| rows[rows.len() - 1..].to_vec()),
        Step::Window(window, function) => {
            map_groups(rows, |row| row.k, |rows| aggregate_windows(window, function, rows))
        }
        Step::Over(frame, function) => map_groups(rows, |row| row.k, |rows| aggregate_frames(frame, function, rows)),
        Step::SumItems => {
            let sum_items = |row: &Row| {
                [row.v, Some(1), Some(3)]
                    .into_iter()
                    .flatten()
                    .filter(|n| row.k.is_some_and(|k| *n > k))
                    .reduce(|sum, n| sum + n)
            };
            rows.into_iter().map(|row| Row { v: sum_items(&row), ..row }).collect()
        }
        Step::Lag => map_groups(
            rows,
            |row| row.k,
            |rows| {
                let lagged = [None, None].into_iter().chain(rows.iter().map(|row| row.v));
                rows.iter().zip(lagged).map(|(row, v)| Row { v, ..row.clone() }).collect()
            },
        ),
        Step::Climb => map_groups(
            rows,
            |row| row.k,
            |rows| (0..rows.len()).filter_map(|first| match_climb(&rows[first..])).collect(),
        ),
        Step::FilteredJoin(kind) => {
            join(kind, &rows, &right, true, |l, r| has_same_key(l, r) && l.v.is_some() && l.v <= r.v)
        }
        Step::LookupJoin(kind) => join(kind, &rows, &list_file_rows(0), false, has_same_key),
        Step::Pattern => map_groups(rows, |row| row.k, find_rises),
        Step::Join(kind) => join(kind, &rows, &right, true, has_same_key),
        Step::Enrich(kind) => join(kind, &rows, &right, false, |l, r| l.k.is_some_and(|k| k.to_string() == r.id)),
        Step::IntervalJoin(kind) => join(kind, &rows, &right, true, |l, r| {
            has_same_key(l, r) && (-1_000..=2_000).contains(&(time(r) - time(l)))
        }),
        Step::WindowJoin(kind) => {
            join(kind, &rows, &right, true, |l, r| has_same_key(l, r) && time(l) / STEP_MS == time(r) / STEP_MS)
        }
        Step::TemporalJoin(kind) => join(kind, &rows, &right, false, |l, r| {
            let is_newer = |other: &Row| other.k == r.k && other.ts > r.ts && other.ts <= l.ts;
            has_same_key(l, r) && r.ts <= l.ts && !right.iter().any(is_newer)
        }),
        Step::BroadcastJoin(kind) => join(kind, &rows, &read(Table::File), false, has_same_key),
        Step::SetEventTime | Step::Learn | Step::DetectChange => rows,
        Step::CounterIncrease { .. } | Step::Resample => return None,
    })
}

/// Whether the watermark at a row's arrival excludes it from all results of a step.
pub fn is_late(step: Step, row: &Row) -> bool {
    matches!(step, Step::Window(window, _) if Some(list_window_ends(window, row, i64::MAX).end() - 1) <= row.watermark)
}

fn list_window_ends(window: Window, row: &Row, session_end: i64) -> RangeInclusive<i64> {
    let slice_end = (time(row) / STEP_MS + 1) * STEP_MS;
    match window {
        Window::Tumble => slice_end..=slice_end,
        Window::Hop => slice_end..=slice_end - STEP_MS + LONG_WINDOW_MS,
        Window::Cumulate => slice_end..=(time(row) / LONG_WINDOW_MS + 1) * LONG_WINDOW_MS,
        Window::Session => session_end..=session_end,
    }
}

fn time(row: &Row) -> i64 {
    row.ts.expect("an event time")
}

fn format_number(number: Option<i64>) -> String {
    number.map_or("-".into(), |number| number.to_string())
}

fn rename(rows: &[Row], prefix: &str, suffix: &str) -> Vec<Row> {
    rows.iter().map(|row| Row { id: format!("{prefix}{}{suffix}", row.id), ..row.clone() }).collect()
}

fn map_groups<K: Ord>(rows: Vec<Row>, key: impl Fn(&Row) -> K, map: impl Fn(&[Row]) -> Vec<Row>) -> Vec<Row> {
    let mut groups: BTreeMap<K, Vec<Row>> = BTreeMap::new();
    for row in rows {
        groups.entry(key(&row)).or_default().push(row);
    }
    groups.values().flat_map(|rows| map(rows)).collect()
}

/// The last row, with the aggregates of all rows as `v` and `x`.
fn aggregate(function: Aggregate, rows: &[Row]) -> Row {
    let mut floats: Vec<f64> = rows.iter().filter_map(|row| row.x).map(f64::abs).collect();
    floats.sort_by(f64::total_cmp);
    if function == Aggregate::Distinct {
        floats.dedup();
    }

    let of_integers = |integers: Vec<i64>, count: usize| {
        let sum = integers.iter().copied().reduce(|sum, v| sum + v);
        match function {
            Aggregate::Sum => sum,
            Aggregate::Max => integers.into_iter().max(),
            Aggregate::Count => Some(count as i64),
            Aggregate::Distinct => Some(BTreeSet::from_iter(integers).len() as i64),
            Aggregate::Variance => integers.into_iter().min(),
            Aggregate::Average => sum.map(|sum| sum / integers.len() as i64),
        }
    };
    let v = of_integers(rows.iter().filter_map(|row| row.v).collect(), rows.len());
    let extra = of_integers(
        rows.iter().map(|row| row.id.len() as i64).collect(),
        rows.iter().filter(|row| row.v > Some(3)).count(),
    );

    let sum: f64 = floats.iter().sum();
    let count = floats.len() as f64;
    let x = floats.last().map(|greatest| match function {
        Aggregate::Sum | Aggregate::Distinct => sum,
        Aggregate::Max => *greatest,
        Aggregate::Average => floats[0],
        Aggregate::Count => sum / count,
        Aggregate::Variance => floats.iter().map(|x| (x - sum / count).powi(2)).sum::<f64>() / count,
    });
    Row { v, x, extra, watermark: None, ..rows[rows.len() - 1].clone() }
}

fn select_top(rows: &[Row], limit: usize, numbered: bool) -> Vec<Row> {
    let mut rows = rows.to_vec();
    rows.sort_by_key(|row| (Reverse(row.v), row.id.clone()));
    rows.into_iter()
        .take(limit)
        .zip(1..)
        .map(|(row, rank)| Row { v: row.v.map(|v| v + rank * i64::from(numbered)), ..row })
        .collect()
}

fn aggregate_windows(window: Window, function: Aggregate, rows: &[Row]) -> Vec<Row> {
    let mut by_end: BTreeMap<i64, Vec<Row>> = BTreeMap::new();
    for session in rows.chunk_by(|earlier, later| time(later) - time(earlier) <= SESSION_GAP_MS) {
        let session_end = time(&session[session.len() - 1]) + SESSION_GAP_MS;
        for row in session {
            let ends = list_window_ends(window, row, session_end).step_by(STEP_MS as usize);
            ends.filter(|end| Some(end - 1) > row.watermark)
                .for_each(|end| by_end.entry(end).or_default().push(row.clone()));
        }
    }

    by_end
        .into_iter()
        .map(|(end, rows)| {
            let start = match window {
                Window::Tumble => end - STEP_MS,
                Window::Hop => end - LONG_WINDOW_MS,
                Window::Cumulate => (end - 1) / LONG_WINDOW_MS * LONG_WINDOW_MS,
                Window::Session => time(&rows[0]),
            };
            let format_time = |ms: i64| format!("{:02}{:05}", ms / 60_000, ms % 60_000);
            let id = format!("{}@{}-{}", format_number(rows[0].k), format_time(start), format_time(end));
            Row { id, ts: Some(end - 1), ..aggregate(function, &rows) }
        })
        .collect()
}

fn aggregate_frames(frame: Frame, function: Aggregate, rows: &[Row]) -> Vec<Row> {
    let find_first = |last: usize| match frame {
        Frame::Rows => last.saturating_sub(2),
        Frame::Range => rows.partition_point(|row| time(row) < time(&rows[last]) - STEP_MS),
        Frame::Unbounded => 0,
    };
    (0..rows.len()).map(|last| aggregate(function, &rows[find_first(last)..=last])).collect()
}

fn find_rises(mut rows: &[Row]) -> Vec<Row> {
    let mut rises = Vec::new();
    while let [low, high, ..] = rows {
        let is_rise = low.v.is_some() && high.v > low.v;
        rises.extend(is_rise.then(|| Row { v: low.v, ..high.clone() }));
        rows = &rows[1 + usize::from(is_rise)..];
    }
    rises
}

fn match_climb(rows: &[Row]) -> Option<Row> {
    let (low, later) = rows.split_first()?;
    let steps = later.iter().position(|row| !matches!(row.v, Some(3 | 4)))?;
    let high = &later[steps];

    let matches = low.v? < 3 && high.v? > 4 && time(high) - time(low) < LONG_WINDOW_MS;
    matches.then(|| Row { v: Some(steps as i64), x: low.x, ..high.clone() })
}

fn join(
    kind: JoinType,
    left: &[Row],
    right: &[Row],
    pairs_ids: bool,
    matches: impl Fn(&Row, &Row) -> bool,
) -> Vec<Row> {
    let combine = |l: &Row, r: &Row| Row {
        id: if pairs_ids { format!("({},{})", l.id, r.id) } else { l.id.clone() },
        k: l.k.or(r.k),
        v: Some(l.v.unwrap_or(0) + r.v.unwrap_or(0)),
        x: l.x,
        ts: l.ts,
        ..Row::default()
    };

    let mut rows = Vec::new();
    for l in left {
        let partners: Vec<&Row> = right.iter().filter(|r| matches(l, r)).collect();
        match kind {
            JoinType::Semi | JoinType::Anti => {
                rows.extend((partners.is_empty() == (kind == JoinType::Anti)).then(|| l.clone()))
            }
            JoinType::Left | JoinType::Full if partners.is_empty() => rows.push(combine(l, &Row::default())),
            _ => rows.extend(partners.iter().map(|r| combine(l, r))),
        }
    }

    let unmatched = right
        .iter()
        .filter(|r| matches!(kind, JoinType::Right | JoinType::Full) && !left.iter().any(|l| matches(l, r)));
    rows.extend(unmatched.map(|r| combine(&Row::default(), r)));
    rows
}
