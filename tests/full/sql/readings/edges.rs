//! Edge cases of time-series aggregates: daylight saving changes, idle tables, rows unnested from arrays, and invalid calls.

use ef_tests::EfctlRun;
use ef_tests::table::objects;
use ef_tests::wait::{self, PATIENCE};
use serde_json::{Value, json};

/// Runs `sql` and returns the sorted values of the printed rows. `input`: the contents of the file `in`.
#[track_caller]
fn rows(input: &str, sql: &str, columns: &[&str]) -> Value {
    let work = tempfile::tempdir().expect("a temporary directory");
    std::fs::write(work.path().join("in"), input).expect("it is ours");
    let printed = objects(&EfctlRun::sql(work.path(), sql).args(&["-p", "2"]).done().success().stdout);
    let mut rows: Vec<Value> =
        printed.iter().map(|row| columns.iter().map(|name| row[*name].clone()).collect()).collect();
    rows.sort_by_key(Value::to_string);
    rows.into()
}

fn table(columns: &str, options: &str) -> String {
    format!("CREATE TABLE t ({columns}) WITH ('connector' = 'filesystem', 'path' = 'in', {options});")
}

#[test]
fn days_on_which_the_clocks_change_have_23_and_25_hours() {
    let t = table("ts TIMESTAMP_LTZ(3), kw DOUBLE, WATERMARK FOR ts AS ts", "'format' = 'csv'");
    // The newest row comes first, as in many exports.
    let input = "2026-11-01T00:00:00Z,0\n2026-03-01T23:00:00Z,1\n";
    let days = "SELECT window_start AS d, TIME_INTEGRAL(kw, ts, INTERVAL '1' HOUR) AS h
        FROM TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' DAY) GROUP BY window_start, window_end
        HAVING TIME_INTEGRAL(kw, ts, INTERVAL '1' HOUR) <> 24";
    let zone = "SET 'table.local-time-zone' = 'Europe/Berlin';";
    let expected =
        json!([["2026-03-29 00:00:00.000", 23.0], ["2026-10-25 00:00:00.000", 25.0], ["2026-11-01 00:00:00.000", 1.0]]);
    assert_eq!(rows(input, &format!("{zone}{t}{days};"), &["d", "h"]), expected);
    let points = "SELECT HOUR(ts) AS h FROM RESAMPLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' DAY);";
    assert_eq!(rows(input, &format!("{zone}{t}{points}"), &["h"]), json!(vec![[0]; 245]));
}

#[test]
fn values_hold_until_the_newest_row_of_the_table_whichever_subtask_has_it() {
    let input: String = (0..9).map(|k| format!("{k},2026-03-14 07:0{k}:00,{k}\n")).collect();
    let sql = table("k INT, ts TIMESTAMP(3), v INT, WATERMARK FOR ts AS ts - INTERVAL '1' HOUR", "'format' = 'csv'")
        + "SELECT TIME_INTEGRAL(v, ts, INTERVAL '1' MINUTE) AS sum FROM TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' DAY)
           WHERE k < 4 GROUP BY k, window_start, window_end;";
    for mode in ["automatic", "streaming", "batch"] {
        let sql = format!("SET 'execution.runtime-mode' = '{mode}'; {sql}");
        assert_eq!(rows(&input, &sql, &["sum"]), json!([[0.0], [12.0], [15.0], [7.0]]), "{mode}");
    }
}

#[test]
fn silent_table_gets_its_windows_and_points_by_the_clock() {
    let work = tempfile::tempdir().expect("a temporary directory");
    std::fs::write(work.path().join("in"), "2026-03-14 07:00:00.5,4\n").expect("it is ours");
    let options = "'format' = 'csv', 'source.monitor-interval' = '100 ms', 'scan.watermark.idle-timeout' = '200 ms'";
    let sql = table("ts TIMESTAMP(3), v DOUBLE, WATERMARK FOR ts AS ts", options)
        + "SELECT 'mean' AS what, window_start AS ts, TIME_WEIGHTED_AVG(v, ts) AS v
           FROM TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' SECOND) GROUP BY window_start, window_end
           UNION ALL SELECT 'point', ts, v FROM RESAMPLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' SECOND, INTERVAL '1' SECOND);";
    let running = EfctlRun::sql(work.path(), &sql).start().expect("efctl starts");
    let expected = [("mean", 2, "4.0"), ("point", 1, "4.0"), ("point", 2, "null")]
        .map(|(what, second, v)| format!(r#"{{"what":"{what}","ts":"2026-03-14 07:00:0{second}.000","v":{v}}}"#));
    let has_all = || expected.iter().all(|row| running.printed().contains(row));
    assert!(wait::until(PATIENCE, has_all), "{}", running.printed());
}

#[test]
fn items_of_arrays_fall_into_the_windows_of_their_own_time() {
    let expected = json!([["a", "2026-03-14 07:00:00.000", 3], ["a", "2026-03-14 07:01:00.000", 12]]);
    let sums = |from: &str| {
        format!(
            "SELECT id, window_start AS w, SUM(v) AS v FROM TUMBLE(TABLE {from}, DESCRIPTOR(ts), INTERVAL '1' MINUTE)
             GROUP BY id, window_start, window_end;"
        )
    };
    let messages = r#"{"id":"a","sent":"2026-03-14 07:01:30","log":[{"ts":"2026-03-14 07:00:10","v":1},{"ts":"2026-03-14 07:01:10","v":4}]}
        {"id":"a","sent":"2026-03-14 07:02:30","log":[{"ts":"2026-03-14 07:00:50","v":2},{"ts":"2026-03-14 07:01:50","v":8}]}"#;
    let columns = "id STRING, sent TIMESTAMP(3), log ARRAY<ROW<ts TIMESTAMP(3), v INT>>, WATERMARK FOR sent AS sent";
    let sql = table(columns, "'format' = 'json'")
        + "SET 'execution.runtime-mode' = 'streaming';
           CREATE VIEW items AS SELECT id, ts, v FROM t CROSS JOIN UNNEST(t.log) AS item (ts, v);
           CREATE VIEW timed AS SELECT * FROM SET_EVENT_TIME(TABLE items, DESCRIPTOR(ts), INTERVAL '2' MINUTE);";
    assert_eq!(rows(messages, &(sql + &sums("timed")), &["id", "w", "v"]), expected);

    let pairs = r#"[["2026-03-14 07:00:10","ok",1],[1773471650000,"ok",2,"more"],["2026-03-14 07:01:10",null,12],["2026-03-14 07:01:11"]]"#;
    let columns = "id STRING, v INT, ts TIMESTAMP(3), unread INT, WATERMARK FOR ts AS ts";
    let items = "'format' = 'json', 'json.items' = 'ts, , v'";
    let nested = table(columns, &format!("{items}, 'json.records' = '$.series[*].values[*]'")) + &sums("t");
    let message = format!(r#"{{"series":[{{"values":{pairs},"id":"a"}},{{"id":"b","values":[]}}]}}"#);
    for text in [message.clone(), message.replace(',', ",\r\n  ")] {
        assert_eq!(rows(&text, &nested, &["id", "w", "v"]), expected, "{text}");
    }
    let lines = pairs[1..pairs.len() - 1].replace("],[", "]\n[");
    for text in [pairs.into(), pairs.replace('[', "[\n "), pairs.replace("],", "],\n"), lines] {
        assert_eq!(rows(&text, &(table(columns, items) + &sums("t")), &["v"]), json!([[12], [3]]), "{text}");
    }
}

#[test]
fn wrong_calls_are_refused_with_what_is_accepted() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let tables = "CREATE TABLE t (k STRING, n INT, v DOUBLE, other TIMESTAMP(3), ts TIMESTAMP(3), p AS PROCTIME(), WATERMARK FOR ts AS ts)
        WITH ('connector' = 'datagen'); CREATE TABLE bare (ts TIMESTAMP(3)) WITH ('connector' = 'datagen');";
    let resample = |rest: &str| format!("* FROM RESAMPLE(TABLE t PARTITION BY k, {rest})");
    let minutes = "FROM TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' MINUTE)";
    for (query, message) in [
        ("COUNTER_INCREASE(v) FROM t".into(), "value or ts is missing"),
        ("COUNTER_INCREASE(k, ts) FROM t".into(), "takes a number, found (STRING)"),
        ("COUNTER_INCREASE(v, other) FROM t".into(), "is not the event time"),
        ("COUNTER_RATE(v, ts, rollover => n) FROM t".into(), "rollover is not a literal number"),
        ("COUNTER_RATE(v, ts, max_age => 1) FROM t".into(), "there is no parameter max_age"),
        ("TIME_INTEGRAL(v, ts) FROM t".into(), "the unit of time is missing"),
        ("TIME_IN_STATE(v, ts) FROM t".into(), "takes a condition"),
        ("TIME_WEIGHTED_AVG(v, ts) OVER (ORDER BY ts) FROM t".into(), "OVER window of TIME_WEIGHTED_AVG"),
        ("COUNT_CHANGES(n, ts) FROM (SELECT ts, MAX(n) AS n FROM t GROUP BY ts)".into(), "rows that are updated later"),
        (format!("COUNT_CHANGES(n, ts) {minutes} GROUP BY window_start"), "GROUP BY window_start, window_end"),
        (resample("DESCRIPTOR(p), INTERVAL '1' SECOND"), "is processing time"),
        (resample("DESCRIPTOR(ts), INTERVAL '0' SECOND"), "step is too short"),
        (resample("DESCRIPTOR(ts), INTERVAL '1' SECOND, linear => DESCRIPTOR(v)"), "linear without max_age"),
        (resample("DESCRIPTOR(ts), INTERVAL '1' SECOND, linear => DESCRIPTOR(n)"), "`n` is INT"),
        (
            "* FROM SET_EVENT_TIME(TABLE bare, DESCRIPTOR(ts), INTERVAL '1' SECOND)".into(),
            "is unbounded and has no watermark",
        ),
        ("READ_INT(x'01', 0, 65) FROM t".into(), "65 bits, expected 1 to 64"),
        ("READ_FLOAT(x'01', 0, 32, 'middle') FROM t".into(), "expected 'big', 'little'"),
    ] {
        let done = EfctlRun::sql(work.path(), &format!("{tables} SELECT {query};")).done();
        assert!(done.code != Some(0) && done.stderr.contains(message), "{query}: {}", done.stderr);
    }
}

#[test]
fn no_value_is_carried_across_a_jump_from_1970() {
    // Sensor 2 reports no more after the clock is set.
    let input = "1,1970-01-01 00:00:01,4\n2,1970-01-01 00:00:02,5\n1,2026-03-14 07:00:01,6\n1,2026-03-14 07:00:21,8\n";
    let t = table("k INT, ts TIMESTAMP(3), v DOUBLE, WATERMARK FOR ts AS ts", "'format' = 'csv'");
    let means = "SELECT k, YEAR(window_start) AS y, TIME_WEIGHTED_AVG(v, ts) AS v
        FROM TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '10' SECOND) GROUP BY k, window_start, window_end;";
    let points = "SELECT k, YEAR(ts) AS y FROM RESAMPLE(TABLE t PARTITION BY k, DESCRIPTOR(ts), INTERVAL '10' SECOND);";
    for mode in ["automatic", "streaming", "batch"] {
        let found = |query| rows(input, &format!("SET 'execution.runtime-mode' = '{mode}'; {t}{query}"), &["k", "y"]);
        assert_eq!(found(means), json!([[1, 1970], [1, 2026], [1, 2026], [1, 2026], [2, 1970]]), "{mode}");
        assert_eq!(found(points), json!([[1, 1970], [1, 2026], [1, 2026], [2, 1970]]), "{mode}");
    }
    assert!(summary(input, &format!("{t}{means}")).contains("time jumps: 2."));
}

#[test]
fn gap_of_two_years_in_a_history_is_filled() {
    let t = table("ts TIMESTAMP(3), v DOUBLE, WATERMARK FOR ts AS ts", "'format' = 'csv'");
    let sql = t + "SELECT TIME_WEIGHTED_AVG(v, ts) AS v FROM TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '2' HOUR)
        GROUP BY window_start, window_end;";
    let found = rows("2021-01-01 00:00:00,4\n2023-01-01 00:00:00,4\n", &sql, &["v"]);
    assert_eq!(found.as_array().map(Vec::len), Some(730 * 12 + 1));
}

#[test]
fn row_that_is_late_for_both_kinds_of_aggregate_is_counted_once() {
    let input = "2026-03-14 07:00:01,6\n2026-03-14 07:00:21,8\n1970-01-01 00:00:01,4\n";
    let sql = table("ts TIMESTAMP(3), v DOUBLE, WATERMARK FOR ts AS ts", "'format' = 'csv'")
        + "SET 'execution.runtime-mode' = 'streaming';
           SELECT COUNT(*) AS n, TIME_WEIGHTED_AVG(v, ts) AS v FROM TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '10' SECOND)
           GROUP BY window_start, window_end;";
    let summary = summary(input, &sql);
    assert!(summary.contains("late rows: 1 ("), "{summary}");
}

/// Runs `sql` and returns what it prints on standard error. `input`: the contents of the file `in`.
fn summary(input: &str, sql: &str) -> String {
    let work = tempfile::tempdir().expect("a temporary directory");
    std::fs::write(work.path().join("in"), input).expect("it is ours");
    std::fs::write(work.path().join("job.sql"), sql).expect("it is ours");
    EfctlRun::new(work.path(), &["run", "job.sql", "-p", "1"]).done().success().stderr
}
