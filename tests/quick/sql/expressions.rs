//! An expression's value does not depend on where it appears: a cast behaves the same in WHERE and in SELECT.
//! NOT NULL constraints of tables are enforced.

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
