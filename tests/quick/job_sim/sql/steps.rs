//! Writes the SELECT of each step.

use super::aggregates::write_aggregates;
use super::{calendar, learners, models, patterns, time_series};
use crate::inputs::ADDED_TABLE;
use crate::query::{Frame, JoinType, Query, Step, Table, Window};
use std::collections::BTreeSet;

pub(super) const KEY_TEXT: &str = "COALESCE(CAST(k AS STRING), '-')";
/// The same text, from all keys of an aggregation.
const ALL_KEYS_TEXT: &str =
    "COALESCE(SUBSTRING(label || CAST(k AS STRING), CHAR_LENGTH(label) + SIGN(ASCII(CAST(is_high AS STRING)))), '-')";
const KEY_AND_VALUE_TEXT: &str = "COALESCE(CAST(k AS STRING), '-') || ':' || COALESCE(CAST(v AS STRING), '-')";
const BY_KEY_AND_TIME: &str = "PARTITION BY k ORDER BY ts";

/// Collects the views and tables of a job's queries.
pub struct SqlWriter {
    pub has_ttl_hints: bool,
    pub excluded_value: Option<i64>,
    pub has_union: bool,
    pub has_placeholders: bool,
    pub has_other_notation: bool,
    pub has_second_key_first: Option<bool>,
    pub time_type: &'static str,
    pub tables: BTreeSet<Table>,
    pub views: Vec<String>,
}

impl SqlWriter {
    pub fn name_view(&mut self, select: String) -> String {
        let number = self.views.iter().position(|known| *known == select).unwrap_or_else(|| {
            self.views.push(select);
            self.views.len() - 1
        });
        format!("q{number}")
    }

    /// Declares the views of a query, and returns the name of the last.
    fn add_view(&mut self, query: &Query) -> String {
        let select = self.write_select(query);
        self.name_view(select)
    }

    pub fn write_select(&mut self, Query(step, inputs): &Query) -> String {
        if step.is_process() {
            return self.write_process_call(*step, &inputs[0]);
        }

        let inputs: Vec<String> = inputs.iter().map(|input| self.add_view(input)).collect();
        match inputs.as_slice() {
            [] => self.write_scan(*step),
            [input] => self.write_unary(*step, input),
            inputs => self.write_binary(*step, &inputs[0], &inputs[1]),
        }
    }

    fn write_process_call(&mut self, step: Step, input: &Query) -> String {
        let uid = crc32fast::hash(format!("{step:?} {input:?}").as_bytes());
        let input = self.add_view(input);
        let input = self.name_view(format!("SELECT id, k, CAST(v AS BIGINT) AS v, x, ts FROM {input}"));

        let (time, arguments) = match step {
            Step::Process => ("rowtime".into(), " ORDER BY ts, TRUE, DESCRIPTOR(ts)"),
            _ => (format!("CAST(NULL AS {})", self.time_type), ", FALSE"),
        };
        format!(
            "SELECT id, k, v, x, {time} AS ts FROM running_sum(TABLE {input} PARTITION BY k{arguments}, uid => 'u{uid}')"
        )
    }

    fn write_scan(&mut self, step: Step) -> String {
        let no_time = format!("CAST(NULL AS {})", self.time_type);
        match step {
            Step::Scan(Table::A) if self.has_union || self.excluded_value.is_some() => {
                self.tables.insert(Table::A);
                let filter =
                    self.excluded_value.map(|value| format!(" WHERE v IS DISTINCT FROM {value}")).unwrap_or_default();
                let select = |table: &str| format!("SELECT id, k, v, x, ts FROM `{table}`{filter}");
                if self.has_union { format!("{} UNION ALL {}", select("A"), select(ADDED_TABLE)) } else { select("A") }
            }
            Step::Scan(table) => {
                self.tables.insert(table);
                let is_text = self.has_placeholders && table == Table::Debezium;
                let x = if is_text { "TRY_CAST(note AS DOUBLE) AS x" } else { "x" };
                format!("SELECT id, k, v, {x}, ts FROM `{table:?}`")
            }
            Step::HintedScan(table) => {
                self.tables.insert(Table::A);
                format!("SELECT id, k, v, x, ts FROM `A` /*+ OPTIONS('topic' = '{table:?}') */")
            }
            Step::Values(count) => {
                let rows: Vec<String> = (0..count).map(|row| format!("('{row}', {row}, {})", row + count)).collect();
                format!("SELECT id, k, v, 1e0 AS x, {no_time} AS ts FROM (VALUES {}) AS t (id, k, v)", rows.join(", "))
            }
            other => unreachable!("{other:?} has inputs"),
        }
    }

    fn write_unary(&mut self, step: Step, input: &str) -> String {
        let no_time = format!("CAST(NULL AS {})", self.time_type);
        match step {
            Step::Match(_) | Step::ArrivalMatch(_) => {
                let mut input = input.to_string();
                if self.has_other_notation {
                    input = self.name_view(format!("SELECT {}, * FROM {input}", patterns::OTHER_TYPES));
                }
                if matches!(step, Step::ArrivalMatch(_)) {
                    input = self.add_arrival_time(&input);
                }
                patterns::write_select(step, &input, self.has_other_notation)
            }
            _ if step.is_pattern() => patterns::write_select(step, input, false),
            _ if step.fills_gaps() => time_series::write_select(step, input, &no_time),
            Step::Learn | Step::DetectChange | Step::Recommend => learners::write_select(step, input),
            _ if step.reads_registry() => models::write_select(step, input, &no_time),
            _ if step.follows_objects() => {
                let positions = self.name_view(format!("SELECT id, k, ts, {} FROM {input}", models::POSITIONS));
                models::write_select(step, &positions, &no_time)
            }
            Step::CalendarWindow(kind) => calendar::write_select(kind, self.has_other_notation, &no_time),
            Step::Regress | Step::Outputs(_) | Step::Train(_) => {
                learners::write_select(step, &self.name_view(format!("SELECT *, {} FROM {input}", learners::FEATURES)))
            }
            Step::Filter(least) => format!("SELECT * FROM {input} WHERE v > {least}"),
            Step::Rekey(keys) => format!("SELECT id, CAST(MOD(v, {keys}) AS INT) AS k, v, x, ts FROM {input}"),
            Step::Unnest if self.has_other_notation => format!(
                "SELECT id || item AS id, k, kept AS v, x, ts FROM {input} AS t \
                 CROSS JOIN UNNEST(ARRAY[ROW('p', t.v), ROW('q', t.v)]) AS items (item, kept)"
            ),
            Step::Unnest => format!(
                "SELECT id || item AS id, k, v, x, ts FROM {input} CROSS JOIN UNNEST(ARRAY['p', 'q']) AS items (item)"
            ),
            Step::Group(aggregate) => {
                let (input, keys) = self.add_second_key(input);
                let aggregates = write_aggregates(aggregate, "");
                let id = write_key_text(keys);
                let keys = keys.replace('k', "t.k");
                format!(
                    "SELECT {id} AS id, MOD(t.k, 2) AS k, {aggregates}, {no_time} AS ts FROM {input} AS t GROUP BY {keys}"
                )
            }
            Step::Distinct => format!(
                "SELECT {KEY_AND_VALUE_TEXT} AS id, k, v, 1e0 AS x, {no_time} AS ts FROM (SELECT DISTINCT {} FROM {input})",
                if self.has_second_key_first == Some(true) { "v, k" } else { "k, v" }
            ),
            Step::TopN { limit, numbered } => {
                write_rank(if numbered { "v + n AS v" } else { "v" }, input, "k ORDER BY v DESC, id", limit)
            }
            Step::FirstRow => {
                write_rank(if self.has_other_notation { "v * n AS v" } else { "v" }, input, "k, v ORDER BY ts", 1)
            }
            Step::LastRow => write_rank("v", input, "k ORDER BY ts DESC", 1),
            Step::Window(window, aggregate) => {
                let (input, keys) = self.add_second_key(input);
                group_by_window(window, &input, keys, &write_aggregates(aggregate, ""))
            }
            Step::WindowTopN => write_rank(
                "v",
                &write_window(Window::Tumble, input),
                "window_start, window_end, k ORDER BY v DESC, id",
                1,
            ),
            Step::Over(frame, aggregate) => {
                let start = match frame {
                    Frame::Rows => "ROWS BETWEEN 2",
                    Frame::Range => "RANGE BETWEEN INTERVAL '2' SECOND",
                    Frame::Unbounded => "RANGE BETWEEN UNBOUNDED",
                    Frame::AllRows => "ROWS BETWEEN UNBOUNDED",
                };
                let over = format!(" OVER (PARTITION BY k ORDER BY ts {start} PRECEDING AND CURRENT ROW)");
                format!("SELECT id, k, {}, ts FROM {input}", write_aggregates(aggregate, &over))
            }
            Step::SumItems => format!(
                "SELECT id, k, (SELECT SUM(n * place) FROM UNNEST(ARRAY[t.v, 1, 3]) WITH ORDINALITY AS items (n, place) \
                 WHERE n > t.k) AS v, x, ts FROM {input} AS t"
            ),
            Step::Lag => format!("SELECT id, k, LAG(v, 2) OVER (PARTITION BY k ORDER BY ts) AS v, x, ts FROM {input}"),
            Step::LookupJoin(join) => format!(
                "SELECT l.id, l.k, {JOINED} FROM (SELECT *, PROCTIME() AS arrived FROM {input}) AS l \
                 {join:?} JOIN looked_up FOR SYSTEM_TIME AS OF l.arrived AS r ON CAST(l.k AS INT) = r.k{}",
                if self.has_other_notation { " AND r.v > l.k" } else { "" }
            ),
            Step::BroadcastJoin(join) => {
                self.tables.insert(Table::File);
                format!(
                    "SELECT l.id, l.k, {JOINED} FROM (SELECT *, PROCTIME() AS arrived FROM {input}) AS l \
                     {join:?} JOIN `File` FOR SYSTEM_TIME AS OF l.arrived AS r ON l.k = r.k"
                )
            }
            Step::SetEventTime => {
                format!("SELECT * FROM SET_EVENT_TIME(TABLE {input}, DESCRIPTOR(ts), INTERVAL '2' SECOND)")
            }
            Step::Function => format!("SELECT id, k, shift(CAST(v AS BIGINT)) AS v, x, ts FROM {input}"),
            Step::Predict => format!(
                "SELECT id, k, CAST(y AS BIGINT) AS v, x, ts FROM ML_PREDICT(TABLE {input}, MODEL successor, DESCRIPTOR(v))"
            ),
            Step::Total(aggregate) => format!(
                "SELECT 'all' AS id, 0 AS k, {}, {no_time} AS ts FROM {input} HAVING COUNT(*) > 0",
                write_aggregates(aggregate, "")
            ),
            Step::Limit => format!("SELECT * FROM {input} ORDER BY v, id LIMIT 2 OFFSET 1"),
            Step::TopCounts => format!(
                "SELECT {KEY_AND_VALUE_TEXT} AS id, k, c AS v, 1e0 AS x, {no_time} AS ts FROM (\
                 SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY c DESC, v) AS n \
                 FROM (SELECT k, v, COUNT(*) AS c FROM {input} GROUP BY k, v)) WHERE n <= 2"
            ),
            Step::WindowRank => write_rank(
                "v + n AS v",
                &write_window(Window::Tumble, input),
                "window_start, window_end, k ORDER BY v DESC, id",
                2,
            ),
            Step::WindowLastRow => {
                write_rank("v", &write_window(Window::Tumble, input), "window_start, window_end, k ORDER BY ts DESC", 1)
            }
            Step::WindowRows(window) => format!(
                "SELECT id || '@' || DATE_FORMAT(window_end, 'mmssSSS') AS id, k, v, x, CAST(window_start AS {}) AS ts FROM {}",
                self.time_type,
                write_window(window, input)
            ),
            Step::ClockWindow => format!(
                "SELECT {KEY_TEXT} AS id, k, SUM(n) AS v, 1e0 AS x, {no_time} AS ts FROM (SELECT k, COUNT(*) AS n \
                 FROM {}, DESCRIPTOR(arrived), INTERVAL '2' SECOND) GROUP BY k, window_start, window_end) GROUP BY k",
                match self.has_other_notation {
                    true => format!("SESSION(TABLE {} PARTITION BY k", self.add_arrival_time(input)),
                    false => format!("TUMBLE(TABLE {}", self.add_arrival_time(input)),
                }
            ),
            Step::RunningSum => {
                format!("SELECT id, k, SUM(v) OVER (PARTITION BY k ORDER BY v) AS v, x, ts FROM {input}")
            }
            Step::Numbering => {
                format!("SELECT id, k, ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts) AS v, x, ts FROM {input}")
            }
            Step::FirstArrival => write_rank("v", &self.add_arrival_time(input), "k, v ORDER BY arrived", 1),
            Step::LastArrival => write_rank("v", &self.add_arrival_time(input), "k ORDER BY arrived DESC", 1),
            Step::RuleJoin(join) => {
                self.tables.insert(Table::Upserts);
                let rules = match join {
                    JoinType::Left => {
                        self.name_view("SELECT id, MAX(v) AS v FROM `Upserts` GROUP BY id HAVING MAX(v) > 1".into())
                    }
                    _ => "`Upserts`".into(),
                };
                format!(
                    "SELECT l.id, l.k, {JOINED} FROM {} AS l \
                     {join:?} JOIN {rules} FOR SYSTEM_TIME AS OF l.arrived AS r ON CAST(l.k AS STRING) = r.id",
                    self.add_arrival_time(input)
                )
            }
            Step::Items => format!(
                "SELECT id || ':' || COALESCE(CAST(n AS STRING), '') AS id, k, item AS v, x, ts \
                 FROM (SELECT *, CASE WHEN v >= 0 THEN ARRAY_REMOVE(ARRAY[v, MOD(v, 3)], 0) END AS items FROM {input}) AS t \
                 LEFT JOIN UNNEST(t.items) WITH ORDINALITY AS u (item, n) ON TRUE"
            ),
            Step::UnequalBroadcast(join) => {
                self.tables.insert(Table::File);
                format!(
                    "SELECT {PAIR}, {JOINED} FROM {} AS l {join:?} JOIN `File` FOR SYSTEM_TIME AS OF l.arrived AS r ON l.v > r.v",
                    self.add_arrival_time(input)
                )
            }
            Step::VersionJoin(join) => {
                self.tables.insert(Table::Upserts);
                format!(
                    "SELECT l.id, l.k, {JOINED} FROM {input} AS l \
                     {join:?} JOIN `Upserts` FOR SYSTEM_TIME AS OF l.ts AS r ON CAST(l.k AS STRING) = r.id AND l.v <> r.v"
                )
            }
            Step::WindowTotal(window, aggregate) => format!(
                "SELECT '0@' || {SPAN_TEXT} AS id, 0 AS k, {}, window_time AS ts FROM {} GROUP BY window_start, window_end, window_time",
                write_aggregates(aggregate, ""),
                write_window(window, input)
            ),
            Step::WindowLeaders => format!(
                "SELECT {KEY_TEXT} || '@' || {SPAN_TEXT} AS id, k, c + n AS v, 1e0 AS x, {no_time} AS ts FROM (\
                 SELECT *, ROW_NUMBER() OVER (PARTITION BY window_start, window_end ORDER BY c DESC, k) AS n \
                 FROM (SELECT k, window_start, window_end, COUNT(*) AS c FROM {} GROUP BY k, window_start, window_end)) WHERE n <= 2",
                write_window(Window::Tumble, input)
            ),
            Step::MixedFrames => format!(
                "SELECT id, k, SUM(v) OVER ({BY_KEY_AND_TIME} ROWS 1 PRECEDING) + LAG(v, 3, 5) OVER ({BY_KEY_AND_TIME}) \
                 + COALESCE(LAG(v) OVER ({BY_KEY_AND_TIME}), 0) AS v, \
                 CAST(COUNT(*) OVER ({BY_KEY_AND_TIME} RANGE INTERVAL '1' SECOND PRECEDING) AS DOUBLE) AS x, ts FROM {input}"
            ),
            Step::Ranking => format!(
                "SELECT id, k, RANK() OVER w + DENSE_RANK() OVER w AS v, x, ts FROM {input} WINDOW w AS ({BY_KEY_AND_TIME})"
            ),
            Step::ArrivalOver(aggregate) => format!(
                "SELECT id, k, {}, ts FROM {}",
                write_aggregates(aggregate, " OVER (PARTITION BY k ORDER BY arrived ROWS 2 PRECEDING)"),
                self.add_arrival_time(input)
            ),
            Step::RunningRank => {
                format!("SELECT id, k, ROW_NUMBER() OVER (PARTITION BY k ORDER BY id) AS v, x, ts FROM {input}")
            }
            Step::TopTies { limit } => write_rank("v", input, "k ORDER BY v", limit),
            Step::WindowTies => write_rank(
                "v + n AS v",
                &write_window(Window::Tumble, input),
                "window_start, window_end, k ORDER BY v DESC",
                2,
            ),
            Step::FreshRows => format!(
                "SELECT * FROM {input} WHERE CURRENT_WATERMARK(ts) IS NULL OR ts > CURRENT_WATERMARK(ts) + INTERVAL '2' SECOND"
            ),
            Step::TopSum { limit } => format!(
                "SELECT {KEY_TEXT} AS id, k, SUM(v) AS v, CAST(COUNT(*) AS DOUBLE) AS x, {no_time} AS ts FROM ({}) GROUP BY k",
                write_rank("v", input, "k ORDER BY v DESC", limit)
            ),
            Step::Rollup => format!(
                "SELECT {KEY_TEXT} || CAST(GROUPING(k) AS STRING) AS id, k, SUM(v) AS v, 1e0 AS x, {no_time} AS ts \
                 FROM {input} GROUP BY ROLLUP (k) HAVING COUNT(*) > 0"
            ),
            Step::EndTimes => format!(
                "SELECT {KEY_TEXT} AS id, k, MOD(FIRST_VALUE(CAST(DATE_FORMAT(ts, 'mmssSSS') AS BIGINT)), 100000) AS v, \
                 CAST(RIGHT(LAST_VALUE(DATE_FORMAT(ts, 'mmssSSS')), 5) AS DOUBLE) AS x, {no_time} AS ts FROM {input} GROUP BY k"
            ),
            Step::MultiLookup(join) => format!(
                "SELECT '(' || l.id || ',' || COALESCE(CAST(r.v AS STRING), '') || ')' AS id, l.k, {JOINED} FROM {} AS l \
                 {join:?} JOIN numbers FOR SYSTEM_TIME AS OF l.arrived AS r ON CAST(l.k AS INT) = r.k",
                self.add_arrival_time(input)
            ),
            Step::VersionedLookup => format!(
                "SELECT l.id, r.k * CHAR_LENGTH(r.kind) AS k, {JOINED} FROM {} AS l \
                 JOIN versions FOR SYSTEM_TIME AS OF l.arrived AS r ON l.k = r.k AND r.kind = 'p'",
                self.add_arrival_time(input)
            ),
            Step::DerivedBroadcast(join) => {
                self.tables.insert(Table::File);
                let sums = self.name_view("SELECT k, SUM(v) AS v FROM `File` GROUP BY k".into());
                format!(
                    "SELECT l.id, l.k, {JOINED} FROM {} AS l {join:?} JOIN {sums} FOR SYSTEM_TIME AS OF l.arrived AS r ON l.k = r.k",
                    self.add_arrival_time(input)
                )
            }
            other => unreachable!("{other:?} does not have one input"),
        }
    }

    fn add_arrival_time(&mut self, input: &str) -> String {
        self.name_view(format!("SELECT *, PROCTIME() AS arrived FROM {input}"))
    }

    /// Returns the input and the keys of an aggregation. Further keys follow from the first, so the groups are the same.
    fn add_second_key(&mut self, input: &str) -> (String, &'static str) {
        let Some(is_first) = self.has_second_key_first else { return (input.into(), "k") };
        let view = self.name_view(format!("SELECT *, CAST(k AS STRING) AS label, k > 1 AS is_high FROM {input}"));
        (view, if is_first { "label, is_high, k" } else { "k, label, is_high" })
    }

    fn write_binary(&mut self, step: Step, left: &str, right: &str) -> String {
        let hint = if self.has_ttl_hints { "/*+ STATE_TTL('l' = '0 s', 'r' = '0 s') */ " } else { "" };
        let no_time = format!("CAST(NULL AS {})", self.time_type);
        let same_key = match step {
            Step::WindowJoin(_) if self.has_other_notation => "CAST(l.k AS BIGINT) = CAST(r.k AS BIGINT)",
            Step::HopJoin(_) if self.has_other_notation => "l.k - r.k = 0",
            _ if self.has_other_notation && self.has_second_key_first.is_some() => {
                "MOD(l.k, 2) = MOD(r.k, 2) AND l.k / 2 = r.k / 2"
            }
            _ => "l.k = r.k",
        };
        let on = write_join_condition(step).replace("l.k = r.k", same_key);
        let [left, right] = &[left, right].map(|input| match step {
            Step::WindowJoin(_) => format!("(SELECT * FROM {})", write_window(Window::Tumble, input)),
            Step::HopJoin(_) => format!(
                "(SELECT id || '@' || DATE_FORMAT(window_end, 'mmssSSS') AS id, k, v, x, ts, window_start, window_end FROM {})",
                write_window(Window::Hop, input)
            ),
            _ => input.into(),
        });
        let pair = format!("{PAIR}, {JOINED}");

        match step {
            Step::Union => format!(
                "SELECT 'l' || id AS id, k, v, x, ts FROM {left} UNION ALL SELECT 'r' || id, k, v, x, ts FROM {right}"
            ),
            Step::Join(join)
            | Step::FilteredJoin(join)
            | Step::NullSafeJoin(join)
            | Step::IntervalJoin(join)
            | Step::WindowJoin(join)
            | Step::HopJoin(join)
            | Step::RangeJoin { join, .. }
                if matches!(join, JoinType::Semi | JoinType::Anti) =>
            {
                let not = if join == JoinType::Anti { "NOT " } else { "" };
                format!(
                    "SELECT id, k, v, x, ts FROM {left} AS l WHERE {not}EXISTS (SELECT 1 FROM {right} AS r WHERE {on})"
                )
            }
            Step::Join(join) | Step::FilteredJoin(join) | Step::NullSafeJoin(join) => {
                format!("SELECT {hint}{pair} FROM {left} AS l {join:?} JOIN {right} AS r ON {on}")
            }
            Step::Enrich(join) => format!(
                "SELECT {hint}l.id, l.k, {JOINED} FROM {left} AS l {join:?} JOIN {right} AS r ON CAST(l.k AS STRING) = r.id"
            ),
            Step::IntervalJoin(join) | Step::WindowJoin(join) | Step::HopJoin(join) | Step::RangeJoin { join, .. } => {
                format!("SELECT {pair} FROM {left} AS l {join:?} JOIN {right} AS r ON {on}")
            }
            Step::BackwardJoin => format!(
                "SELECT {} FROM {left} AS l JOIN {right} AS r ON l.k = r.k AND r.ts BETWEEN l.ts - INTERVAL '4' SECOND AND l.ts",
                pair.replace("l.ts", "r.ts")
            ),
            Step::SetOperation { intersects, all } => format!(
                "SELECT {KEY_AND_VALUE_TEXT} AS id, k, COUNT(*) AS v, 1e0 AS x, {no_time} AS ts \
                 FROM (SELECT k, v FROM {left} {}{} SELECT k, v FROM {right}) AS t GROUP BY t.k, t.v",
                if intersects { "INTERSECT" } else { "EXCEPT" },
                if all { " ALL" } else { "" }
            ),
            Step::NotIn => format!("SELECT * FROM {left} WHERE v NOT IN (SELECT v FROM {right} WHERE k = 1)"),
            Step::AboveMean => format!("SELECT * FROM {left} WHERE v >= (SELECT AVG(v) FROM {right})"),
            Step::TemporalJoin(join) => {
                let versions = self.name_view(write_rank("v", right, "k ORDER BY ts DESC", 1));
                format!(
                    "SELECT l.id, l.k, {JOINED} FROM {left} AS l {join:?} JOIN {versions} FOR SYSTEM_TIME AS OF l.ts AS r ON l.k = r.k"
                )
            }
            other => unreachable!("{other:?} does not have two inputs"),
        }
    }
}

const JOINED: &str = "COALESCE(l.v, 0) + COALESCE(r.v, 0) AS v, l.x, l.ts";
const PAIR: &str = "'(' || COALESCE(l.id, '') || ',' || COALESCE(r.id, '') || ')' AS id, COALESCE(l.k, r.k) AS k";
const SPAN_TEXT: &str = "DATE_FORMAT(window_start, 'mmssSSS-') || DATE_FORMAT(window_end, 'mmssSSS')";

fn write_join_condition(step: Step) -> String {
    let same_window = "l.k = r.k AND l.window_start = r.window_start AND l.window_end = r.window_end";
    let shift =
        |ms: i64| format!("l.ts {} INTERVAL '{}' SECOND", if ms < 0 { '-' } else { '+' }, ms.abs() as f64 / 1e3);
    let between = |least_ms, most_ms| format!("l.k = r.k AND r.ts BETWEEN {} AND {}", shift(least_ms), shift(most_ms));

    match step {
        Step::FilteredJoin(_) => "l.k = r.k AND l.v <= r.v".into(),
        Step::NullSafeJoin(_) => "l.k IS NOT DISTINCT FROM r.k".into(),
        Step::IntervalJoin(_) => between(-1_000, 2_000),
        Step::RangeJoin { least_ms, most_ms, .. } => format!("{} AND l.v <> r.v", between(least_ms, most_ms)),
        Step::WindowJoin(_) => same_window.into(),
        Step::HopJoin(_) => format!("{same_window} AND l.v <= r.v"),
        _ => "l.k = r.k".into(),
    }
}

fn write_key_text(keys: &str) -> &'static str {
    if keys == "k" { KEY_TEXT } else { ALL_KEYS_TEXT }
}

pub(super) fn group_by_window(window: Window, input: &str, keys: &str, aggregates: &str) -> String {
    let key_text = write_key_text(keys);
    let windows = write_window(window, input).replace("PARTITION BY k", &format!("PARTITION BY ({keys})"));
    format!(
        "SELECT {key_text} || '@' || {SPAN_TEXT} AS id, \
         k, {aggregates}, window_time AS ts FROM {windows} GROUP BY {keys}, window_start, window_end, window_time"
    )
}

fn write_rank(value: &str, input: &str, over: &str, limit: usize) -> String {
    format!(
        "SELECT id, k, {value}, x, ts FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY {over}) AS n FROM {input}) WHERE n <= {limit}"
    )
}

fn write_window(window: Window, input: &str) -> String {
    let (function, seconds): (&str, &[f64]) = match window {
        Window::Tumble => ("TUMBLE", &[2.0]),
        Window::Offset => ("TUMBLE", &[2.0, 0.5]),
        Window::Hop => ("HOP", &[2.0, 6.0]),
        Window::OffsetHop => ("HOP", &[2.0, 6.0, 0.5]),
        Window::FineHop => ("HOP", &[0.25, 9.0]),
        Window::Cumulate => ("CUMULATE", &[2.0, 6.0]),
        Window::OffsetCumulate => ("CUMULATE", &[2.0, 6.0, 0.5]),
        Window::Session => ("SESSION", &[2.123]),
    };
    let keys = if window == Window::Session { " PARTITION BY k" } else { "" };
    let intervals: Vec<String> = seconds.iter().map(|seconds| format!("INTERVAL '{seconds}' SECOND")).collect();
    format!("{function}(TABLE {input}{keys}, DESCRIPTOR(ts), {})", intervals.join(", "))
}
