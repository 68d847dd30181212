//! Writes a job as Flink SQL, with one view for each step.

use crate::query::{Aggregate, Frame, JoinType, Query, Step, Table, Window};
use crate::scenario::{Feature, Job, Scenario, TTL_MS, WATERMARK_DELAY_MS};
use std::collections::BTreeSet;

/// No connector is opened, so nothing connects to this address.
const BROKERS: &str = "'properties.bootstrap.servers' = '127.0.0.1:1'";
const UPSERT_KAFKA: &str = "'connector' = 'upsert-kafka', 'key.format' = 'json', 'value.format' = 'json'";
const KAFKA: &str = "'connector' = 'kafka', 'scan.startup.mode' = 'earliest-offset'";
const REDIS: &str = "'connector' = 'redis', 'url' = 'redis://127.0.0.1:1'";
const KEY: &str = "PRIMARY KEY (id) NOT ENFORCED";
const KEY_TEXT: &str = "COALESCE(CAST(k AS STRING), '-')";
const NO_TIME: &str = "CAST(NULL AS TIMESTAMP(3))";

pub fn write_job(scenario: &Scenario, job: &Job) -> String {
    let mut writer = SqlWriter { has_ttl: scenario.has(Feature::Ttl), tables: BTreeSet::new(), views: Vec::new() };
    let inserts: Vec<String> = job
        .inserts
        .iter()
        .map(|insert| {
            let call = write_extra_aggregate(insert.query.0);
            let has_extra = insert.has_extra_aggregate && !call.is_empty();
            let mut select = writer.write_select(&insert.query);
            if has_extra && job.has_extra_first {
                select = select.replacen("SELECT", &format!("SELECT {call} AS extra,"), 1);
            } else if has_extra {
                select = select.replacen(" AS ts ", &format!(" AS ts, {call} AS extra "), 1);
            }

            let view = writer.name_view(select);
            let x = if job.omits_x { "CAST(NULL AS DOUBLE)" } else { "x" };
            let extra = if has_extra { "extra" } else { "0" };
            format!("INSERT INTO sink{} SELECT id, k, v, {x}, ts, {extra} FROM {view}", insert.sink)
        })
        .collect();

    let mut statements = Vec::new();
    if scenario.has(Feature::Ttl) {
        statements.push(format!("SET 'table.exec.state.ttl' = '{TTL_MS} ms'"));
    }
    if scenario.has(Feature::IdleTimeout) {
        statements.push("SET 'table.exec.source.idle-timeout' = '1 s'".into());
    }
    if job.inserts.iter().any(|insert| insert.query.any(|step| step == Step::Learn)) {
        statements.push("CREATE MODEL usual INPUT (v DOUBLE) OUTPUT (score DOUBLE) WITH ('provider' = 'learn', 'algorithm' = 'mahalanobis')".into());
    }

    if job.inserts.iter().any(|insert| insert.query.any(|step| matches!(step, Step::LookupJoin(_)))) {
        statements
            .push(format!("CREATE TABLE looked_up (k INT, v BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH ({REDIS})"));
    }

    statements.extend(writer.tables.iter().map(|table| declare_source(*table, scenario, job)));
    statements.extend(job.inserts.iter().map(|insert| declare_sink(insert.sink, insert.upserts, scenario)));
    statements
        .extend(writer.views.iter().enumerate().map(|(number, select)| format!("CREATE VIEW q{number} AS {select}")));
    statements.extend(inserts);
    statements.join(";\n") + ";\n"
}

fn declare_source(table: Table, scenario: &Scenario, job: &Job) -> String {
    let value = match table {
        Table::A | Table::B if !job.has_wide_values => "INT",
        Table::Debezium if scenario.has(Feature::Metadata) => "BIGINT METADATA FROM 'offset' VIRTUAL",
        _ => "BIGINT",
    };
    let rest = match table {
        Table::A | Table::B => format!(
            "stored_k INT, k AS stored_k + {}, WATERMARK FOR ts AS ts - INTERVAL '{}' SECOND",
            job.key_offset,
            WATERMARK_DELAY_MS / 1000
        ),
        Table::File => format!("k INT, {KEY}"),
        // No retraction is late.
        _ => format!("k INT, {KEY}, WATERMARK FOR ts AS ts - INTERVAL '1' HOUR"),
    };
    let options = match table {
        Table::A | Table::B => {
            format!("{KAFKA}, {BROKERS}, 'topic' = '{table:?}', 'format' = 'json', 'json.nan' = 'keep'")
        }
        Table::Upserts => format!("{UPSERT_KAFKA}, {BROKERS}, 'topic' = '{table:?}', 'value.json.nan' = 'keep'"),
        Table::Debezium => format!("{KAFKA}, {BROKERS}, 'topic' = '{table:?}', 'format' = 'debezium-json'"),
        Table::File => format!("'connector' = 'filesystem', 'path' = 'File{}', 'format' = 'json'", job.file),
    };
    let tier = write_tier(scenario, if matches!(table, Table::A | Table::B) { "gateway" } else { "cloud" });
    format!("CREATE TABLE `{table:?}` (id STRING, v {value}, x DOUBLE, ts TIMESTAMP(3), {rest}) WITH ({options}{tier})")
}

fn write_tier(scenario: &Scenario, tier: &str) -> String {
    if scenario.has(Feature::Tiers) { format!(", 'tier' = '{tier}'") } else { String::new() }
}

fn declare_sink(sink: usize, upserts: bool, scenario: &Scenario) -> String {
    let tier = write_tier(scenario, "cloud");
    let columns = "id STRING, k BIGINT, v BIGINT, x DOUBLE, ts TIMESTAMP(3), extra BIGINT";
    match upserts {
        true => format!(
            "CREATE TABLE sink{sink} ({columns}, {KEY}) WITH ({UPSERT_KAFKA}, {BROKERS}, 'topic' = 'sink{sink}'{tier})"
        ),
        false => format!("CREATE TABLE sink{sink} ({columns}) WITH ('connector' = 'print'{tier})"),
    }
}

struct SqlWriter {
    has_ttl: bool,
    tables: BTreeSet<Table>,
    views: Vec<String>,
}

impl SqlWriter {
    fn name_view(&mut self, select: String) -> String {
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

    fn write_select(&mut self, Query(step, inputs): &Query) -> String {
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
        let by_window = |window, aggregates: &str| {
            format!(
                "SELECT {KEY_TEXT} || '@' || DATE_FORMAT(window_start, 'mmssSSS-') || DATE_FORMAT(window_end, 'mmssSSS') AS id, \
             k, {aggregates}, window_time AS ts \
             FROM {} GROUP BY k, window_start, window_end, window_time",
                write_window(window, input)
            )
        };

        match step {
            Step::Filter(least) => format!("SELECT * FROM {input} WHERE v > {least}"),
            Step::Rekey(keys) => format!("SELECT id, CAST(MOD(v, {keys}) AS INT) AS k, v, x, ts FROM {input}"),
            Step::Unnest => format!(
                "SELECT id || item AS id, k, v, x, ts FROM {input} CROSS JOIN UNNEST(ARRAY['p', 'q']) AS items (item)"
            ),
            Step::Group(aggregate) => format!(
                "SELECT {KEY_TEXT} AS id, MOD(t.k, 2) AS k, {}, {NO_TIME} AS ts FROM {input} AS t GROUP BY t.k",
                write_aggregates(aggregate, "")
            ),
            Step::Distinct => format!(
                "SELECT {KEY_TEXT} || ':' || COALESCE(CAST(v AS STRING), '-') AS id, k, v, 1e0 AS x, {NO_TIME} AS ts \
                 FROM (SELECT DISTINCT k, v FROM {input})"
            ),
            Step::TopN { limit, numbered } => {
                write_rank(if numbered { "v + n AS v" } else { "v" }, input, "k ORDER BY v DESC, id", limit)
            }
            Step::FirstRow => write_rank("v", input, "k, v ORDER BY ts", 1),
            Step::LastRow => write_rank("v", input, "k ORDER BY ts DESC", 1),
            Step::Window(window, aggregate) => by_window(window, &write_aggregates(aggregate, "")),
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
            Step::CounterIncrease { max_step } => by_window(
                Window::Tumble,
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
            other => unreachable!("{other:?} does not have one input"),
        }
    }

    fn write_binary(&mut self, step: Step, left: &str, right: &str) -> String {
        let hint = if self.has_ttl { "/*+ STATE_TTL('l' = '0 s', 'r' = '0 s') */ " } else { "" };
        let on = if matches!(step, Step::FilteredJoin(_)) { "l.k = r.k AND l.v <= r.v" } else { "l.k = r.k" };
        let pair = format!(
            "'(' || COALESCE(l.id, '') || ',' || COALESCE(r.id, '') || ')' AS id, COALESCE(l.k, r.k) AS k, {JOINED}"
        );

        match step {
            Step::Union => format!(
                "SELECT 'l' || id AS id, k, v, x, ts FROM {left} UNION ALL SELECT 'r' || id, k, v, x, ts FROM {right}"
            ),
            Step::Join(join) | Step::FilteredJoin(join) if matches!(join, JoinType::Semi | JoinType::Anti) => {
                let not = if join == JoinType::Anti { "NOT " } else { "" };
                format!("SELECT * FROM {left} AS l WHERE {not}EXISTS (SELECT 1 FROM {right} AS r WHERE {on})")
            }
            Step::Join(join) | Step::FilteredJoin(join) => {
                format!("SELECT {hint}{pair} FROM {left} AS l {join:?} JOIN {right} AS r ON {on}")
            }
            Step::Enrich(join) => format!(
                "SELECT {hint}l.id, l.k, {JOINED} FROM {left} AS l {join:?} JOIN {right} AS r ON CAST(l.k AS STRING) = r.id"
            ),
            Step::IntervalJoin(join) => format!(
                "SELECT {pair} FROM {left} AS l {join:?} JOIN {right} AS r \
                 ON l.k = r.k AND r.ts BETWEEN l.ts - INTERVAL '1' SECOND AND l.ts + INTERVAL '2' SECOND"
            ),
            Step::WindowJoin(join) => format!(
                "SELECT {pair} FROM (SELECT * FROM {}) AS l {join:?} JOIN (SELECT * FROM {}) AS r \
                 ON l.k = r.k AND l.window_start = r.window_start AND l.window_end = r.window_end",
                write_window(Window::Tumble, left),
                write_window(Window::Tumble, right)
            ),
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

fn write_rank(value: &str, input: &str, over: &str, limit: usize) -> String {
    format!(
        "SELECT id, k, {value}, x, ts FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY {over}) AS n FROM {input}) WHERE n <= {limit}"
    )
}

fn write_aggregates(aggregate: Aggregate, over: &str) -> String {
    let [of_v, of_x] = match aggregate {
        Aggregate::Sum => ["SUM(v)", "SUM(x)"],
        Aggregate::Max => ["MAX(v)", "MAX(x)"],
        Aggregate::Count => ["COUNT(*)", "AVG(x)"],
        Aggregate::Distinct => ["COUNT(DISTINCT v)", "SUM(DISTINCT x)"],
        Aggregate::Average => ["AVG(v)", "MIN(x)"],
        Aggregate::Variance => ["MIN(v)", "VAR_POP(x)"],
    };
    format!("{of_v}{over} AS v, {of_x}{over} AS x")
}

/// The function of `v` with another argument or a filter, so that only these distinguish the two. Empty for other steps.
fn write_extra_aggregate(step: Step) -> &'static str {
    let (Step::Group(aggregate) | Step::Window(_, aggregate)) = step else { return "" };
    match aggregate {
        Aggregate::Sum => "SUM(CHAR_LENGTH(id))",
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
        Window::Hop => format!("HOP(TABLE {input}, DESCRIPTOR(ts), INTERVAL '2' SECOND, INTERVAL '6' SECOND)"),
        Window::Cumulate => {
            format!("CUMULATE(TABLE {input}, DESCRIPTOR(ts), INTERVAL '2' SECOND, INTERVAL '6' SECOND)")
        }
        Window::Session => format!("SESSION(TABLE {input} PARTITION BY k, DESCRIPTOR(ts), INTERVAL '2.123' SECOND)"),
    }
}
