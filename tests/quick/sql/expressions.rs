//! An expression's value does not depend on where it appears: a cast behaves the same in WHERE, on a constant and on a
//! column. NOT NULL constraints of tables are enforced.

use ef_tests::EfctlRun;
use ef_tests::rows::directory;
use ef_tests::table::{json, objects};
use serde_json::{Value, json};
use std::path::Path;

const TABLE: &str =
    "CREATE TABLE t (x DECIMAL(5, 2), b BIGINT, i INT, f FLOAT, k STRING, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
     WITH ('connector' = 'filesystem', 'path' = 't.ndjson', 'format' = 'json');\n";

const ROWS: &str = r#"{"x":1.75,"b":5000000000,"i":1,"f":1.5,"k":"one","ts":"2024-01-01 00:00:01.500"}
{"x":0.25,"b":7,"i":2,"f":2.0,"k":"a%b","ts":"2024-01-01 00:00:02.250"}
{"x":-0.5,"b":5,"i":-6,"f":null,"k":null,"ts":"2024-01-01 00:00:03.000"}
"#;

fn work() -> tempfile::TempDir {
    let work = tempfile::tempdir().expect("a temporary directory");
    std::fs::write(work.path().join("t.ndjson"), ROWS).expect("writable");
    work
}

fn rows(work: &Path, query: &str) -> Vec<serde_json::Map<String, Value>> {
    let done = EfctlRun::sql(work, &format!("{TABLE}{query};")).done().success();
    objects(&done.stdout)
}

#[test]
fn a_filter_keeps_the_rows_that_its_condition_shows_as_true() {
    let work = work();
    for condition in [
        "CAST(x AS INT) = 1",
        "CAST(x AS INT) <> 0",
        "CAST(x AS INT) > 0",
        "CAST(x AS INT) BETWEEN 0 AND 0",
        "CAST(x AS INT) IN (1, 3)",
        "CAST(x AS DECIMAL(4, 1)) = 1.8",
        "CAST(CAST(x AS INT) AS STRING) = '1'",
        "TRY_CAST(b AS INT) <> 5",
        "k LIKE 'a\\%b'",
        "k NOT LIKE 'o%'",
        "CAST(ts AS DATE) = DATE '2024-01-01' AND i > 1",
        "1 = 0",
    ] {
        let shown = rows(work.path(), &format!("SELECT i, {condition} AS c FROM t"));
        let expected: Vec<&Value> = shown.iter().filter(|row| row["c"] == json!(true)).map(|row| &row["i"]).collect();
        let kept = rows(work.path(), &format!("SELECT i FROM t WHERE {condition}"));
        assert_eq!(kept.iter().map(|row| &row["i"]).collect::<Vec<_>>(), expected, "{condition}");
    }
    assert_eq!(rows(work.path(), "SELECT i FROM t WHERE CAST(x AS INT) = 1").len(), 1);
}

#[test]
fn added_milliseconds_and_unions_raise_the_precision_of_a_timestamp() {
    let work = work();
    std::fs::write(work.path().join("s.csv"), "2025-12-31 00:00:00,2025-12-31 00:00:00.456,25\n").expect("writable");
    let table = "CREATE TABLE s (t0 TIMESTAMP(0), t3 TIMESTAMP(3), n INT, later AS TIMESTAMPADD(MILLISECOND, 500, t0))
        WITH ('connector' = 'filesystem', 'path' = 's.csv', 'format' = 'csv');";
    for (time, fraction) in [
        ("TIMESTAMPADD(MILLISECOND, 500, TIMESTAMP '2025-12-31 00:00:00')", ".500"),
        ("TIMESTAMPADD(MILLISECOND, n, TIMESTAMP '2025-12-31 00:00:00.1')", ".125"),
        ("TIMESTAMPADD(MILLISECOND, 1, TIMESTAMP '2025-12-31 00:00:00.1234')", ".1244"),
        ("TIMESTAMPADD(MILLISECOND, 0, t0)", ".000"),
        ("TIMESTAMPADD(MILLISECOND, n, t0)", ".025"),
        ("COALESCE(TIMESTAMPADD(MILLISECOND, 500, CAST(t3 AS TIMESTAMP(0))), t0)", ".500"),
        ("later", ".500"),
        ("TIMESTAMPADD(HOUR, 0, DATE '2025-12-31') + INTERVAL '0.5' SECOND", ".500"),
        ("COALESCE(t0 + INTERVAL '0.5' SECOND, t3)", ".500"),
        // As in Flink, an interval does not change the precision.
        ("t0 + INTERVAL '0.5' SECOND", ""),
    ] {
        let query = format!("SELECT CAST(x AS STRING) AS c FROM (SELECT {time} AS x FROM s)");
        for query in [query, format!("SELECT CAST({time} AS STRING) AS c FROM s")] {
            let found = rows(work.path(), &format!("{table}{query}"));
            assert_eq!(found[0]["c"], format!("2025-12-31 00:00:00{fraction}"), "{query}");
        }
    }
    for [first, second] in [["t0", "t3"], ["t3", "t0"]] {
        let union = format!("SELECT {first} AS x FROM s UNION ALL SELECT {second} FROM s");
        let found = rows(work.path(), &format!("{table} SELECT CAST(x AS STRING) AS c FROM ({union})"));
        let mut found: Vec<&str> = found.iter().filter_map(|row| row["c"].as_str()).collect();
        found.sort_unstable();
        assert_eq!(found, ["2025-12-31 00:00:00.000", "2025-12-31 00:00:00.456"], "{union}");
    }
}

#[test]
fn a_constant_is_cast_as_a_column_is() {
    let work = work();
    for (expr, expected) in [
        ("CAST(TIMESTAMP '2024-01-01 00:00:00.000' AS STRING)", json!("2024-01-01 00:00:00.000")),
        ("CAST(TRUE AS STRING)", json!("TRUE")),
        ("CAST(1e10 AS STRING)", json!("1.0E10")),
        ("'a%b' LIKE 'a\\%b'", json!(false)),
        ("CAST(CAST(' 2024-1-5 3:4:5' AS TIMESTAMP(3)) AS STRING)", json!("2024-01-05 03:04:05.000")),
        ("CASE WHEN k = 'zz' THEN CAST('x' AS INT) ELSE 0 END", json!(0)),
        ("CAST('abc' AS VARCHAR(2))", json!("ab")),
        ("CAST('a' AS CHAR(3))", json!("a  ")),
        ("CAST('abcd' AS CHAR(3))", json!("abc")),
        ("CAST(CAST(ts AS TIMESTAMP(0)) AS STRING)", json!("2024-01-01 00:00:01")),
    ] {
        let found = rows(work.path(), &format!("SELECT {expr} AS c FROM t WHERE i = 1"));
        assert_eq!(found[0]["c"], expected, "{expr}");
    }
}

#[test]
fn integer_average_is_truncated_towards_zero() {
    let work = work();
    let average = |arg: &str| {
        let sql = format!(
            "SELECT AVG({arg}) AS a FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' HOUR)) GROUP BY window_start, window_end"
        );
        let done = EfctlRun::sql(work.path(), &format!("{TABLE}{sql};")).args(&["-p", "2"]).done().success();
        objects(&done.stdout)[0]["a"].clone()
    };
    for ty in ["TINYINT", "SMALLINT", "INT", "BIGINT"] {
        assert_eq!(average(&format!("CAST(0 - i * i AS {ty})")), json!(-13), "{ty}");
    }
    assert_eq!(average("f"), json!(1.75));
}

#[test]
fn null_in_not_null_column_fails_or_is_dropped_as_configured() {
    let work = work();
    let work = work.path();
    let sql = |enforcer: &str| {
        format!(
            "{enforcer}{TABLE}CREATE TABLE o (i INT, k STRING NOT NULL) WITH ('connector' = 'filesystem', 'path' = 'o', 'format' = 'json');
             INSERT INTO o SELECT i, k FROM t;"
        )
    };
    let done = EfctlRun::sql(work, &sql("")).done();
    assert_eq!(done.code, Some(1), "{}", done.stderr);
    assert!(done.stderr.contains("column `k` of table `o` is NOT NULL"), "{}", done.stderr);
    let drop = sql("SET 'table.exec.sink.not-null-enforcer' = 'DROP';\n");
    EfctlRun::sql(work, &drop).args(&["--summary-json", "summary.json"]).done().success();
    assert_eq!(objects(&directory(&work.join("o"))).len(), 2);
    assert_eq!(json(&work.join("summary.json"))["dropped_rows"], 1);
}

#[test]
fn a_chain_of_queries_may_be_deeper_than_one_expression() {
    let work = work();
    let chain = |levels: usize, last: &str| {
        let steps: String =
            (0..levels).map(|at| format!(", v{} AS (SELECT b + i AS b, i FROM v{at})", at + 1)).collect();
        format!("WITH v0 AS (SELECT b, i FROM t){steps} {last} FROM v{levels}")
    };
    let sums: Vec<Value> = rows(work.path(), &chain(400, "SELECT b")).iter().map(|row| row["b"].clone()).collect();
    assert_eq!(sums, [json!(5_000_000_400i64), json!(807), json!(-2395)]);

    let total = rows(work.path(), &chain(200, &format!("SELECT SUM(b{}) AS total", " + i".repeat(100))));
    assert_eq!(total.last().expect("a row")["total"], 5_000_000_012i64 + 300 * (1 + 2 - 6));
}

#[test]
fn a_timestamp_keeps_its_precision_through_views_and_aggregates() {
    let work = work();
    let literal = "TIMESTAMP '2025-12-31 00:00:00'";
    for (source, expected) in [
        (format!("(SELECT {literal} AS x FROM t)"), "2025-12-31 00:00:00"),
        (format!("(VALUES ({literal}), ({literal})) AS v (x)"), "2025-12-31 00:00:00"),
        (
            format!("(SELECT {literal} AS x FROM t UNION ALL SELECT TIMESTAMP '2025-12-31 00:00:00.0' FROM t)"),
            "2025-12-31 00:00:00.0",
        ),
        ("(SELECT CAST(ts AS TIMESTAMP(2)) AS x FROM t)".into(), "2024-01-01 00:00:01.50"),
        ("(SELECT MIN(CAST(ts AS TIMESTAMP(0))) AS x FROM t WHERE i = 1 GROUP BY k)".into(), "2024-01-01 00:00:01"),
        ("(SELECT ts AS x FROM tenths)".into(), "2024-01-01 00:00:01.5"),
        ("(SELECT whole AS x FROM tenths)".into(), "2024-01-01 00:00:01"),
        ("(SELECT ts AS x FROM t)".into(), "2024-01-01 00:00:01.500"),
    ] {
        let sql = format!(
            "CREATE TABLE tenths (ts TIMESTAMP(1), whole AS CAST(ts AS TIMESTAMP(0)))
             WITH ('connector' = 'filesystem', 'path' = 't.ndjson', 'format' = 'json');
             SELECT CAST(x AS STRING) AS shown FROM {source}"
        );
        assert_eq!(rows(work.path(), &sql)[0]["shown"], expected, "{source}");
    }
}
