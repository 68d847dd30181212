//! Writes the SELECT of each step.

use crate::query::{Aggregate, Frame, JoinType, Query, Step, Table, Window};
use std::collections::BTreeSet;

const KEY_TEXT: &str = "COALESCE(CAST(k AS STRING), '-')";
/// The same text, from both keys of an aggregation.
const BOTH_KEYS_TEXT: &str = "COALESCE(SUBSTRING(label || CAST(k AS STRING), CHAR_LENGTH(label) + 1), '-')";
const KEY_AND_VALUE_TEXT: &str = "COALESCE(CAST(k AS STRING), '-') || ':' || COALESCE(CAST(v AS STRING), '-')";
const NO_TIME: &str = "CAST(NULL AS TIMESTAMP(3))";

/// Collects the views and tables of a job's queries.
pub struct SqlWriter {
    pub has_ttl: bool,
    pub has_second_key_first: Option<bool>,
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
        let inputs: Vec<String> = inputs.iter().map(|input| self.add_view(input)).collect();
        match inputs.as_slice() {
            [] => self.write_scan(*step),
            [input] => self.write_unary(*step, input),
            inputs => self.write_binary(*step, &inputs[0], &inputs[1]),
        }
    }

    fn write_scan(&mut self, step: Step) -> String {
        match step {
            Step::Scan(table) => {
                self.tables.insert(table);
                format!("SELECT id, k, v, x, ts FROM `{table:?}`")
            }
            Step::HintedScan(table) => {
                self.tables.insert(Table::A);
                format!("SELECT id, k, v, x, ts FROM `A` /*+ OPTIONS('topic' = '{table:?}') */")
            }
            Step::Values(count) => {
                let rows: Vec<String> = (0..count).map(|row| format!("('{row}', {row}, {})", row + count)).collect();
                format!("SELECT id, k, v, 1e0 AS x, {NO_TIME} AS ts FROM (VALUES {}) AS t (id, k, v)", rows.join(", "))
            }
            other => unreachable!("{other:?} has inputs"),
        }
    }

    fn write_unary(&mut self, step: Step, input: &str) -> String {
        match step {
            Step::Filter(least) => format!("SELECT * FROM {input} WHERE v > {least}"),
            Step::Rekey(keys) => format!("SELECT id, CAST(MOD(v, {keys}) AS INT) AS k, v, x, ts FROM {input}"),
            Step::Unnest => format!(
                "SELECT id || item AS id, k, v, x, ts FROM {input} CROSS JOIN UNNEST(ARRAY['p', 'q']) AS items (item)"
            ),
            Step::Group(aggregate) => {
                let (input, keys) = self.add_second_key(input);
                let aggregates = write_aggregates(aggregate, "");
                let id = write_key_text(keys);
                let keys = keys.replace('k', "t.k");
                format!(
                    "SELECT {id} AS id, MOD(t.k, 2) AS k, {aggregates}, {NO_TIME} AS ts FROM {input} AS t GROUP BY {keys}"
                )
            }
            Step::Distinct => format!(
                "SELECT {KEY_AND_VALUE_TEXT} AS id, k, v, 1e0 AS x, {NO_TIME} AS ts FROM (SELECT DISTINCT {} FROM {input})",
                if self.has_second_key_first == Some(true) { "v, k" } else { "k, v" }
            ),
            Step::TopN { limit, numbered } => {
                write_rank(if numbered { "v + n AS v" } else { "v" }, input, "k ORDER BY v DESC, id", limit)
            }
            Step::FirstRow => write_rank("v", input, "k, v ORDER BY ts", 1),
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
                };
                let over = format!(" OVER (PARTITION BY k ORDER BY ts {start} PRECEDING AND CURRENT ROW)");
                format!("SELECT id, k, {}, ts FROM {input}", write_aggregates(aggregate, &over))
            }
            Step::SumItems => format!(
                "SELECT id, k, (SELECT SUM(n) FROM UNNEST(ARRAY[t.v, 1, 3]) AS items (n) WHERE n > t.k) AS v, x, ts FROM {input} AS t"
            ),
            Step::Lag => format!("SELECT id, k, LAG(v, 2) OVER (PARTITION BY k ORDER BY ts) AS v, x, ts FROM {input}"),
            Step::LookupJoin(join) => format!(
                "SELECT l.id, l.k, {JOINED} FROM (SELECT *, PROCTIME() AS arrived FROM {input}) AS l \
                 {join:?} JOIN looked_up FOR SYSTEM_TIME AS OF l.arrived AS r ON CAST(l.k AS INT) = r.k"
            ),
            Step::Climb => format!(
                "SELECT id, k, v, x, ts FROM {input} MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts \
                 MEASURES high.id AS id, COUNT(mid.v) AS v, low.x AS x, MATCH_ROWTIME() AS ts AFTER MATCH SKIP TO NEXT ROW \
                 PATTERN (low mid* high) WITHIN INTERVAL '6' SECOND \
                 DEFINE low AS low.v < 3, mid AS mid.v IN (3, 4), high AS high.v > 4)"
            ),
            Step::Pattern => format!(
                "SELECT id, k, v, x, ts FROM {input} MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts \
                 MEASURES high.id AS id, low.v AS v, high.x AS x, MATCH_ROWTIME() AS ts AFTER MATCH SKIP PAST LAST ROW \
                 PATTERN (low high) DEFINE high AS high.v > low.v)"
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
            Step::CounterIncrease { max_step } => group_by_window(
                Window::Tumble,
                input,
                "k",
                &format!("COUNT(*) AS v, COUNTER_INCREASE(v, ts, max_step => {max_step}) AS x"),
            ),
            Step::Resample => format!(
                "SELECT id || DATE_FORMAT(ts, 'mmss') AS id, k, v, x, ts FROM RESAMPLE(TABLE {input} PARTITION BY k, \
                 DESCRIPTOR(ts), INTERVAL '2' SECOND, max_age => INTERVAL '3' SECOND) WHERE id IS NOT NULL"
            ),
            Step::Learn => format!(
                "SELECT id, k, v, x, ts FROM ML_LEARN(TABLE {input} PARTITION BY k, MODEL usual, DESCRIPTOR(v)) \
                 WHERE score IS NULL OR score >= 0"
            ),
            Step::DetectChange => format!(
                "SELECT id, k, v, x, ts FROM ML_CHANGE(TABLE {input} PARTITION BY k, DESCRIPTOR(v), 'adwin') \
                 WHERE changed OR id <> ''"
            ),
            Step::Recommend => format!(
                "SELECT id, k, v, x, ts FROM ML_RECOMMEND(TABLE {input} PARTITION BY k, DESCRIPTOR(v)) \
                 WHERE items IS NULL OR CARDINALITY(items) <= 10"
            ),
            Step::Function => format!("SELECT id, k, shift(CAST(v AS BIGINT)) AS v, x, ts FROM {input}"),
            Step::Predict => format!(
                "SELECT id, k, CAST(y AS BIGINT) AS v, x, ts FROM ML_PREDICT(TABLE {input}, MODEL successor, DESCRIPTOR(v))"
            ),
            Step::Total(aggregate) => format!(
                "SELECT 'all' AS id, 0 AS k, {}, {NO_TIME} AS ts FROM {input} HAVING COUNT(*) > 0",
                write_aggregates(aggregate, "")
            ),
            Step::Limit => format!("SELECT * FROM {input} ORDER BY v, id LIMIT 2 OFFSET 1"),
            Step::TopCounts => format!(
                "SELECT {KEY_AND_VALUE_TEXT} AS id, k, c AS v, 1e0 AS x, {NO_TIME} AS ts FROM (\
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
                "SELECT id || '@' || DATE_FORMAT(window_end, 'mmssSSS') AS id, k, v, x, window_start AS ts FROM {}",
                write_window(window, input)
            ),
            Step::ClockWindow => format!(
                "SELECT {KEY_TEXT} AS id, k, SUM(n) AS v, 1e0 AS x, {NO_TIME} AS ts FROM (SELECT k, COUNT(*) AS n \
                 FROM TUMBLE(TABLE {}, DESCRIPTOR(arrived), INTERVAL '2' SECOND) GROUP BY k, window_start, window_end) GROUP BY k",
                self.add_arrival_time(input)
            ),
            Step::RunningSum => {
                format!("SELECT id, k, SUM(v) OVER (PARTITION BY k ORDER BY v) AS v, x, ts FROM {input}")
            }
            Step::Numbering => {
                format!("SELECT id, k, ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts) AS v, x, ts FROM {input}")
            }
            Step::FirstArrival => write_rank("v", &self.add_arrival_time(input), "k, v ORDER BY arrived", 1),
            Step::LastArrival => write_rank("v", &self.add_arrival_time(input), "k ORDER BY arrived DESC", 1),
            Step::Streak => format!(
                "SELECT id, k, v, x, ts FROM {input} MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts \
                 MEASURES low.id AS id, SUM(high.v) AS v, FIRST(high.x) AS x, MATCH_ROWTIME() AS ts \
                 AFTER MATCH SKIP PAST LAST ROW PATTERN (high{{2,}} low) DEFINE high AS high.v >= 3, low AS low.v < 3)"
            ),
            Step::Echo => format!(
                "SELECT id, k, v, x, ts FROM {input} MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts \
                 MEASURES echo.id AS id, COUNT(gap.id) AS v, head.x AS x, MATCH_ROWTIME() AS ts \
                 AFTER MATCH SKIP PAST LAST ROW PATTERN (head gap{{,3}}? echo) WITHIN INTERVAL '6' SECOND \
                 DEFINE echo AS MOD(echo.v, 4) = MOD(head.v, 4))"
            ),
            Step::Integral(window) => group_by_window(
                window,
                input,
                "k",
                "COALESCE(COUNT_CHANGES(v, ts), 0) AS v, \
                 COALESCE(TIME_INTEGRAL(v, ts, INTERVAL '1' SECOND, max_age => INTERVAL '3' SECOND), 0e0) AS x",
            ),
            Step::RuleJoin(join) => {
                self.tables.insert(Table::Upserts);
                format!(
                    "SELECT l.id, l.k, {JOINED} FROM {} AS l \
                     {join:?} JOIN `Upserts` FOR SYSTEM_TIME AS OF l.arrived AS r ON CAST(l.k AS STRING) = r.id",
                    self.add_arrival_time(input)
                )
            }
            other => unreachable!("{other:?} does not have one input"),
        }
    }

    fn add_arrival_time(&mut self, input: &str) -> String {
        self.name_view(format!("SELECT *, PROCTIME() AS arrived FROM {input}"))
    }

    /// Returns the input and the keys of an aggregation. A second key follows from the first, so the groups are the same.
    fn add_second_key(&mut self, input: &str) -> (String, &'static str) {
        let Some(is_first) = self.has_second_key_first else { return (input.into(), "k") };
        let view = self.name_view(format!("SELECT *, CAST(k AS STRING) AS label FROM {input}"));
        (view, if is_first { "label, k" } else { "k, label" })
    }

    fn write_binary(&mut self, step: Step, left: &str, right: &str) -> String {
        let hint = if self.has_ttl { "/*+ STATE_TTL('l' = '0 s', 'r' = '0 s') */ " } else { "" };
        let on = match step {
            Step::FilteredJoin(_) => "l.k = r.k AND l.v <= r.v",
            Step::NullSafeJoin(_) => "l.k IS NOT DISTINCT FROM r.k",
            Step::IntervalJoin(_) => {
                "l.k = r.k AND r.ts BETWEEN l.ts - INTERVAL '1' SECOND AND l.ts + INTERVAL '2' SECOND"
            }
            Step::WindowJoin(_) => "l.k = r.k AND l.window_start = r.window_start AND l.window_end = r.window_end",
            _ => "l.k = r.k",
        };
        let [left, right] = &[left, right].map(|input| match step {
            Step::WindowJoin(_) => format!("(SELECT * FROM {})", write_window(Window::Tumble, input)),
            _ => input.into(),
        });
        let pair = format!(
            "'(' || COALESCE(l.id, '') || ',' || COALESCE(r.id, '') || ')' AS id, COALESCE(l.k, r.k) AS k, {JOINED}"
        );

        match step {
            Step::Union => format!(
                "SELECT 'l' || id AS id, k, v, x, ts FROM {left} UNION ALL SELECT 'r' || id, k, v, x, ts FROM {right}"
            ),
            Step::Join(join)
            | Step::FilteredJoin(join)
            | Step::NullSafeJoin(join)
            | Step::IntervalJoin(join)
            | Step::WindowJoin(join)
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
            Step::IntervalJoin(join) | Step::WindowJoin(join) => {
                format!("SELECT {pair} FROM {left} AS l {join:?} JOIN {right} AS r ON {on}")
            }
            Step::BackwardJoin => format!(
                "SELECT {} FROM {left} AS l JOIN {right} AS r ON l.k = r.k AND r.ts BETWEEN l.ts - INTERVAL '4' SECOND AND l.ts",
                pair.replace("l.ts", "r.ts")
            ),
            Step::SetOperation { intersects, all } => format!(
                "SELECT {KEY_AND_VALUE_TEXT} AS id, k, COUNT(*) AS v, 1e0 AS x, {NO_TIME} AS ts \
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

fn write_key_text(keys: &str) -> &'static str {
    if keys == "k" { KEY_TEXT } else { BOTH_KEYS_TEXT }
}

fn group_by_window(window: Window, input: &str, keys: &str, aggregates: &str) -> String {
    let key_text = write_key_text(keys);
    let windows = write_window(window, input).replace("PARTITION BY k", &format!("PARTITION BY ({keys})"));
    format!(
        "SELECT {key_text} || '@' || DATE_FORMAT(window_start, 'mmssSSS-') || DATE_FORMAT(window_end, 'mmssSSS') AS id, \
         k, {aggregates}, window_time AS ts FROM {windows} GROUP BY {keys}, window_start, window_end, window_time"
    )
}

fn write_rank(value: &str, input: &str, over: &str, limit: usize) -> String {
    format!(
        "SELECT id, k, {value}, x, ts FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY {over}) AS n FROM {input}) WHERE n <= {limit}"
    )
}

fn write_aggregates(aggregate: Aggregate, over: &str) -> String {
    // `@` marks the place of the OVER clause.
    let [of_v, of_x] = match aggregate {
        Aggregate::Sum => ["SUM(v)@", "SUM(x)@"],
        Aggregate::Max => ["MAX(v)@", "MAX(x)@"],
        Aggregate::Count => ["COUNT(*)@", "AVG(x)@"],
        Aggregate::Distinct => ["COUNT(DISTINCT v)@", "SUM(DISTINCT x)@"],
        Aggregate::Average => ["AVG(v)@", "MIN(x)@"],
        Aggregate::Variance => ["MIN(v)@", "VAR_POP(x)@"],
        Aggregate::Median => ["SUM(DISTINCT v)@", "PERCENTILE(v, 0.5)@"],
        Aggregate::Lists => ["CHAR_LENGTH(LISTAGG(id, '')@)", "CAST(CARDINALITY(ARRAY_AGG(id)@) AS DOUBLE)"],
        Aggregate::Decimal => ["CAST(SUM(CAST(v AS DECIMAL(20, 2)))@ AS BIGINT)", "STDDEV_SAMP(CAST(v AS DOUBLE))@"],
        Aggregate::Ends => ["FIRST_VALUE(COALESCE(v, 9))@", "LAST_VALUE(CAST(COALESCE(v, 9) AS DOUBLE))@"],
    };
    format!("{of_v} AS v, {of_x} AS x").replace('@', over)
}

/// The function of `v` with another argument or a filter, so that only these distinguish the two. Empty for other steps.
pub fn write_extra_aggregate(step: Step) -> &'static str {
    let aggregate = match step {
        Step::Group(aggregate) | Step::Window(_, aggregate) => aggregate,
        Step::CounterIncrease { .. } => Aggregate::Max,
        _ => return "",
    };
    match aggregate {
        Aggregate::Sum | Aggregate::Median | Aggregate::Lists | Aggregate::Decimal | Aggregate::Ends => {
            "SUM(CHAR_LENGTH(id))"
        }
        Aggregate::Max => "MAX(CHAR_LENGTH(id))",
        Aggregate::Count => "COUNT(*) FILTER (WHERE v > 3)",
        Aggregate::Distinct => "COUNT(DISTINCT CHAR_LENGTH(id))",
        Aggregate::Variance => "MIN(CHAR_LENGTH(id))",
        Aggregate::Average => "AVG(CHAR_LENGTH(id))",
    }
}

fn write_window(window: Window, input: &str) -> String {
    match window {
        Window::Tumble => format!("TUMBLE(TABLE {input}, DESCRIPTOR(ts), INTERVAL '2' SECOND)"),
        Window::Offset => format!("TUMBLE(TABLE {input}, DESCRIPTOR(ts), INTERVAL '2' SECOND, INTERVAL '0.5' SECOND)"),
        Window::Hop => format!("HOP(TABLE {input}, DESCRIPTOR(ts), INTERVAL '2' SECOND, INTERVAL '6' SECOND)"),
        Window::Cumulate => {
            format!("CUMULATE(TABLE {input}, DESCRIPTOR(ts), INTERVAL '2' SECOND, INTERVAL '6' SECOND)")
        }
        Window::Session => format!("SESSION(TABLE {input} PARTITION BY k, DESCRIPTOR(ts), INTERVAL '2.123' SECOND)"),
    }
}
