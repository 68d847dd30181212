//! Recomputes a query from all rows of its tables, without any code of the engine.

mod aggregates;
mod calendar;
mod joins;
mod learners;
mod models;
mod outliers;
mod patterns;
mod rankings;
mod time_series;
mod windows;

use crate::inputs::{Versions, list_file_rows};
use crate::process::QUIET_MS;
use crate::query::{Frame, JoinType, Learner, Query, Row, Step, Table, Training, Window};
use crate::scenario::Rollout;
use aggregates::{aggregate, aggregate_frames};
use joins::join;
use patterns::{find_echoes, find_matches, find_rises, find_streaks, match_climb};
use rankings::select_top;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use windows::{format_time, list_windows};

pub use learners::{has_label, is_least_squares_fit, list_version_times};
pub use windows::count_late_rows;

/// The size of tumbling windows, the slide of others, and the range of frames.
const STEP_MS: i64 = 2_000;
const LONG_WINDOW_MS: i64 = 6_000;

/// What a query reads.
#[derive(Clone, Copy)]
pub struct Sources<'a> {
    pub read_table: &'a dyn Fn(Table) -> Vec<Row>,
    /// Returns the rows that the table of upserts had at a write.
    pub read_rules: &'a dyn Fn(usize) -> Vec<Row>,
    pub read_versions: &'a dyn Fn() -> Versions,
    /// Returns the versions of the model at a write.
    pub read_rollout: &'a dyn Fn(usize) -> Rollout,
    /// What the user-defined function adds.
    pub module: i64,
    /// What is added to the limit in the FILTER of an extra aggregate.
    pub filter_offset: i64,
}

/// None if a time-series function carries values to the end of a derived table, whose time the rows do not tell, and for the
/// learners that are not recomputed.
pub fn evaluate(Query(step, inputs): &Query, sources: &Sources) -> Option<Vec<Row>> {
    let carries_values =
        matches!(step, Step::Resample | Step::Interpolate | Step::Gauge(_) | Step::Integral(Window::Tumble));
    if carries_values && !inputs[0].1.is_empty() || matches!(step, Step::Outputs(Learner::Recommender) | Step::Track) {
        return None;
    }

    let mut inputs = inputs.iter().map(|input| evaluate(input, sources)).collect::<Option<Vec<_>>>()?.into_iter();
    Some(apply_step(*step, inputs.next().unwrap_or_default(), inputs.next().unwrap_or_default(), sources))
}

pub fn apply_step(step: Step, mut rows: Vec<Row>, mut right: Vec<Row>, sources: &Sources) -> Vec<Row> {
    let is_by_arrival = step.reads_arrival_order() || matches!(step, Step::Window(..) | Step::WindowTotal(..));
    for input in [&mut rows, &mut right] {
        input.retain(|row| row.ts.is_some() || !step.needs_event_time());
        windows::drop_late_rows(step, input);
    }
    rows.sort_by_key(|row| (if is_by_arrival { None } else { row.ts }, row.arrival));

    let read = sources.read_table;
    let aggregate = |function, rows: &[Row]| aggregate(function, rows, 3 + sources.filter_offset);
    let end_ms = rows.iter().filter_map(|row| row.ts).max().unwrap_or(0);
    let has_same_key = |l: &Row, r: &Row| l.k.is_some() && l.k == r.k;
    match step {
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
        Step::Distinct => {
            map_groups(rows, |row| (row.k, row.v), |rows| vec![Row { v: rows[0].v, ..count_value(&rows[0], 1) }])
        }
        Step::TopN { limit, numbered } => map_groups(rows, |row| row.k, |rows| select_top(rows, limit, numbered)),
        Step::WindowTopN => map_groups(rows, |row| (row.k, time(row) / STEP_MS), |rows| select_top(rows, 1, false)),
        Step::FirstRow | Step::FirstArrival => map_groups(rows, |row| (row.k, row.v), |rows| rows[..1].to_vec()),
        Step::LastRow | Step::LastArrival => map_groups(rows, |row| row.k, |rows| rows[rows.len() - 1..].to_vec()),
        Step::Window(window, function) => map_groups(
            rows,
            |row| row.k,
            |rows| {
                let windows = list_windows(window, rows).into_iter();
                windows.map(|(span, rows)| windows::name_result(&span, aggregate(function, &rows))).collect()
            },
        ),
        Step::Over(frame, function) => map_groups(rows, |row| row.k, |rows| aggregate_frames(frame, function, rows)),
        Step::SumItems => {
            let sum_items = |row: &Row| {
                [row.v, Some(1), Some(3)]
                    .into_iter()
                    .zip(1..)
                    .filter_map(|(n, place)| (n? > row.k?).then_some(n? * place))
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
        Step::Enrich(kind) => join(kind, &rows, &right, false, has_key_as_id),
        Step::IntervalJoin(kind) => join(kind, &rows, &right, true, |l, r| {
            has_same_key(l, r) && (-1_000..=2_000).contains(&(time(r) - time(l)))
        }),
        Step::BackwardJoin => {
            let is_in_interval = |l: &Row, r: &Row| has_same_key(l, r) && (0..=4_000).contains(&(time(l) - time(r)));
            let join_row = |r: &[Row]| {
                let ts = r[0].ts;
                join(JoinType::Inner, &rows, r, true, is_in_interval).into_iter().map(move |row| Row { ts, ..row })
            };
            right.chunks(1).flat_map(join_row).collect()
        }
        Step::WindowJoin(kind) => {
            join(kind, &rows, &right, true, |l, r| has_same_key(l, r) && time(l) / STEP_MS == time(r) / STEP_MS)
        }
        Step::TemporalJoin(kind) => join(kind, &rows, &right, false, |l, r| {
            let is_newer =
                |other: &Row| other.k == r.k && (other.ts, other.arrival) > (r.ts, r.arrival) && other.ts <= l.ts;
            has_same_key(l, r) && r.ts <= l.ts && !right.iter().any(is_newer)
        }),
        Step::BroadcastJoin(kind) | Step::DerivedBroadcast(kind) => {
            join(kind, &rows, &read(Table::File), false, has_same_key)
        }
        Step::SetEventTime | Step::Learn | Step::DetectChange | Step::Recommend | Step::Score => rows,
        Step::CounterIncrease { max_step } => {
            map_groups(rows, |row| row.k, |rows| time_series::sum_increases(rows, max_step))
        }
        Step::Integral(window) => map_groups(rows, |row| row.k, |rows| time_series::integrate(window, rows, end_ms)),
        Step::Resample => map_groups(rows, |row| row.k, |rows| time_series::resample(rows, end_ms)),
        Step::Function => rows.into_iter().map(|row| Row { v: row.v.map(|v| v + sources.module), ..row }).collect(),
        Step::Predict => rows.into_iter().map(|row| Row { v: row.v.map(|v| v + 1), ..row }).collect(),
        Step::Total(function) => map_groups(
            rows,
            |_| (),
            |rows| vec![Row { id: "all".into(), k: Some(0), ts: None, ..aggregate(function, rows) }],
        ),
        Step::Limit => {
            rows.sort_by_key(|row| (row.v, row.id.clone()));
            rows.into_iter().skip(1).take(2).collect()
        }
        Step::TopCounts => map_groups(
            rows,
            |row| row.k,
            |rows| {
                let mut counts = map_groups(rows.to_vec(), |row| row.v, |rows| vec![count_value(&rows[0], rows.len())]);
                counts.sort_by_key(|row| Reverse(row.v));
                counts.into_iter().take(2).collect()
            },
        ),
        Step::WindowRank => map_groups(rows, |row| (row.k, time(row) / STEP_MS), |rows| select_top(rows, 2, true)),
        Step::WindowLastRow => {
            map_groups(rows, |row| (row.k, time(row) / STEP_MS), |rows| rows[rows.len() - 1..].to_vec())
        }
        Step::WindowRows(window) => map_groups(
            rows,
            |row| row.k,
            |rows| {
                let mut assigned = Vec::new();
                for (span, rows) in list_windows(window, rows) {
                    let assign = |row: Row| Row {
                        id: format!("{}@{}", row.id, format_time(span.end)),
                        ts: Some(span.start),
                        ..row
                    };
                    assigned.extend(rows.into_iter().map(assign));
                }
                assigned
            },
        ),
        Step::ClockWindow => map_groups(
            rows,
            |row| row.k,
            |rows| vec![Row { id: format_number(rows[0].k), ..count_value(&rows[0], rows.len()) }],
        ),
        Step::RunningSum => {
            let sum_up_to = |row: &Row| {
                let lower = rows.iter().filter(|other| other.k == row.k && other.v <= row.v);
                lower.filter_map(|other| other.v).reduce(|sum, v| sum + v)
            };
            rows.iter().map(|row| Row { v: sum_up_to(row), ..row.clone() }).collect()
        }
        Step::Numbering => map_groups(
            rows,
            |row| row.k,
            |rows| rows.iter().zip(1..).map(|(row, number)| Row { v: Some(number), ..row.clone() }).collect(),
        ),
        Step::Streak => map_groups(rows, |row| row.k, find_streaks),
        Step::Echo => map_groups(rows, |row| row.k, find_echoes),
        Step::SetOperation { intersects, all } => map_groups(
            rows,
            |row| (row.k, row.v),
            |rows| {
                let others = right.iter().filter(|other| (other.k, other.v) == (rows[0].k, rows[0].v)).count();
                let own = if all { rows.len() } else { 1 };
                let count = if intersects { own.min(others) } else { own.saturating_sub(others) };
                Vec::from_iter((count > 0).then(|| count_value(&rows[0], count)))
            },
        ),
        Step::NotIn => join(JoinType::Anti, &rows, &right, false, |l, r| {
            r.k == Some(1) && (l.v.is_none() || r.v.is_none() || l.v == r.v)
        }),
        Step::AboveMean => {
            let values: Vec<i64> = right.iter().filter_map(|row| row.v).collect();
            let mean = values.iter().sum::<i64>().checked_div(values.len() as i64);
            rows.into_iter().filter(|row| mean.is_some() && row.v >= mean).collect()
        }
        Step::NullSafeJoin(kind) => join(kind, &rows, &right, true, |l, r| l.k == r.k),
        Step::RuleJoin(kind) => {
            let matches = |l: &Row, r: &Row| has_key_as_id(l, r) && (kind != JoinType::Left || r.v > Some(1));
            rows.chunks(1)
                .flat_map(|row| join(kind, row, &(sources.read_rules)(row[0].arrival), false, matches))
                .collect()
        }
        Step::Items => rows.iter().flat_map(list_items).collect(),
        Step::UnequalBroadcast(kind) => join(kind, &rows, &read(Table::File), true, |l, r| l.v > r.v),
        Step::WindowTotal(window, function) => {
            let rows = rows.into_iter().map(|row| Row { k: Some(0), ..row }).collect();
            apply_step(Step::Window(window, function), rows, right, sources)
        }
        Step::WindowLeaders => map_groups(rows, |row| time(row) / STEP_MS, rankings::select_leaders),
        Step::HopJoin(kind) => joins::join_hopping_windows(kind, &rows, &right),
        Step::RangeJoin { join: kind, least_ms, most_ms } => join(kind, &rows, &right, true, |l, r| {
            has_same_key(l, r) && has_other_value(l, r) && (least_ms..=most_ms).contains(&(time(r) - time(l)))
        }),
        Step::VersionJoin(kind) => joins::join_versions(kind, &rows, &(sources.read_versions)()),
        Step::MixedFrames => map_groups(rows, |row| row.k, aggregates::mix_frames),
        Step::Ranking => map_groups(rows, |row| row.k, rankings::rank_by_time),
        Step::ArrivalOver(function) => {
            map_groups(rows, |row| row.k, |rows| aggregate_frames(Frame::Rows, function, rows))
        }
        Step::RunningRank => map_groups(rows, |row| row.k, rankings::number_by_id),
        Step::TopTies { limit } => map_groups(rows, |row| row.k, |rows| rankings::select_first_lowest(rows, limit)),
        Step::WindowTies => map_groups(rows, |row| (row.k, time(row) / STEP_MS), rankings::select_first_highest),
        Step::Match(pattern) | Step::ArrivalMatch(pattern) => {
            map_groups(rows, |row| row.k, |rows| find_matches(&pattern, rows))
        }
        Step::Gauge(window) => map_groups(rows, |row| row.k, |rows| time_series::weigh_by_time(window, rows, end_ms)),
        Step::Rate(window) => map_groups(rows, |row| row.k, |rows| time_series::compute_rates(window, rows)),
        Step::SeriesTotal => map_groups(rows, |row| row.k, |rows| vec![time_series::summarize(rows)]),
        Step::Interpolate => map_groups(rows, |row| row.k, |rows| time_series::interpolate(rows, end_ms)),
        Step::Regress => map_groups(rows, |row| row.k, learners::predict_by_gradient_descent),
        Step::Outputs(learner @ (Learner::Baseline | Learner::FixedBaseline)) => {
            map_groups(rows, |row| row.k, |rows| learners::score_against_baseline(rows, learner == Learner::Baseline))
        }
        Step::Outputs(learner @ (Learner::ControlChart | Learner::Novelty)) => {
            map_groups(rows, |row| row.k, |rows| learners::score_with_monitor(rows, learner == Learner::Novelty))
        }
        Step::Outputs(Learner::Classifier) => map_groups(rows, |row| row.k, learners::classify),
        Step::Outputs(Learner::Policy) => map_groups(rows, |row| row.k, learners::learn_action_values),
        Step::Outputs(Learner::ProposalCount) => learners::count_proposals(&rows),
        Step::Outputs(Learner::PageHinkley) => map_groups(rows, |row| row.k, learners::detect_changes),
        Step::Outputs(_) | Step::Track => unreachable!("{step:?} is not recomputed"),
        Step::Train(Training::Windowed) => learners::mark_predictions(&rows),
        // The simulated registry promotes no version.
        Step::Train(Training::Federated) => rows.into_iter().map(|row| Row { x: None, ..row }).collect(),
        Step::Train(_) => learners::predict_by_gradient_descent(&rows),
        Step::VersionedScore => {
            rows.iter().map(|row| models::score(row.clone(), (sources.read_rollout)(row.arrival))).collect()
        }
        Step::VersionedLookup => {
            let look_up = |row: Row| {
                let version = i64::from((sources.read_rollout)(row.arrival).champion);
                (row.k? != version).then(|| Row { v: Some(row.v.unwrap_or(0) + version), ..row })
            };
            rows.into_iter().filter_map(look_up).collect()
        }
        Step::Drift => {
            let find_version = |row: &Row| (sources.read_rollout)(row.arrival).champion;
            let measure = |rows: &[Row]| vec![models::measure_drift(rows, find_version(&rows[0]))];
            map_groups(rows, |row| (time(row) / STEP_MS, find_version(row)), measure)
        }
        Step::Crossings => map_groups(rows, |row| row.k, models::find_crossings),
        Step::CalendarWindow(kind) => map_groups(rows, |row| row.k, |rows| calendar::aggregate(kind, rows, end_ms)),
        Step::FreshRows => rows.into_iter().filter(|row| Some(time(row) - STEP_MS - 1) > row.watermark).collect(),
        Step::TopSum { limit } => map_groups(rows, |row| row.k, |rows| vec![rankings::sum_top(rows, limit)]),
        Step::Process => map_groups(rows, |row| row.k, sum_until_silences),
        Step::ArrivalProcess => {
            map_groups(rows, |row| row.k, list_running_sums).into_iter().map(|row| Row { ts: None, ..row }).collect()
        }
        Step::Rollup => aggregates::roll_up(rows),
        Step::EndTimes => map_groups(rows, |row| row.k, |rows| vec![aggregates::find_end_times(rows)]),
        Step::MultiLookup(kind) => rows.iter().flat_map(|row| joins::look_up_numbers(kind, row)).collect(),
    }
}

fn list_running_sums(rows: &[Row]) -> Vec<Row> {
    let sum_up_to = |last: usize| rows[..=last].iter().map(|row| row.v.unwrap_or(1)).sum();
    rows.iter().enumerate().map(|(index, row)| Row { v: Some(sum_up_to(index)), ..row.clone() }).collect()
}

fn sum_until_silences(rows: &[Row]) -> Vec<Row> {
    let mut results = Vec::new();
    for episode in rows.chunk_by(|row, next| time(next) - time(row) <= QUIET_MS) {
        results.extend(list_running_sums(episode));

        let last: Row = results[results.len() - 1].clone();
        let end_ms = time(&last) + QUIET_MS;
        results.push(Row { id: format!("{}!{end_ms}", last.id), x: None, ts: Some(end_ms), ..last });
    }
    results
}

fn list_items(row: &Row) -> Vec<Row> {
    let items = row.v.into_iter().flat_map(|v| [v, v % 3]).filter(|item| *item != 0);
    let rows: Vec<Row> = items
        .zip(1..)
        .map(|(item, number)| Row { id: format!("{}:{number}", row.id), v: Some(item), ..row.clone() })
        .collect();
    if rows.is_empty() { vec![Row { id: format!("{}:", row.id), v: None, ..row.clone() }] } else { rows }
}

fn has_other_value(l: &Row, r: &Row) -> bool {
    l.v.zip(r.v).is_some_and(|(l, r)| l != r)
}

fn has_key_as_id(l: &Row, r: &Row) -> bool {
    l.k.is_some_and(|k| k.to_string() == r.id)
}

/// The result row for a key and value that occur `count` times.
fn count_value(Row { k, v, .. }: &Row, count: usize) -> Row {
    let id = format!("{}:{}", format_number(*k), format_number(*v));
    Row { id, k: *k, v: Some(count as i64), x: Some(1.0), ..Row::default() }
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
