//! Scalar subqueries over UNNEST, through `efctl run`.

use ef_tests::{EfctlRun, FinishedRun};

const TABLE: &str =
    "CREATE TABLE t (id INT, items ARRAY<ROW<v INT, name STRING>>, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
  WITH ('connector' = 'filesystem', 'path' = 'input', 'format' = 'json');";
const ROWS: &str = r#"{"id":2,"items":[{"v":5,"name":"a"},null,{"v":1,"name":"b"},{"v":5,"name":"c"}],"ts":"2026-01-01 00:00:01"}
{"id":3,"items":[],"ts":"2026-01-01 00:00:02"}
{"id":4,"ts":"2026-01-01 00:00:03"}
"#;

fn run_query(query: &str) -> FinishedRun {
    let work = tempfile::tempdir().expect("a temporary directory");
    std::fs::write(work.path().join("input"), ROWS).expect("writable");
    EfctlRun::sql(work.path(), &format!("{TABLE}\n{query};"))
        .args(&["-p", "1"])
        .start()
        .expect("efctl starts")
        .wait()
        .expect("it ends")
}

fn assert_values(query: &str, expected: &[&str]) {
    let done = run_query(query);
    let expected: String = expected.iter().map(|value| format!("{{\"r\":{value}}}\n")).collect();
    assert_eq!(done.stdout, expected, "{query}\n{}", done.stderr);
}

#[test]
fn each_row_gets_one_value() {
    for (subquery, expected) in [
        ("MAX(i.v) FROM UNNEST(t.items) AS i", ["5", "null", "null"]),
        ("COUNT(*) FROM UNNEST(items)", ["4", "0", "0"]),
        ("COUNT(DISTINCT v) + t.id FROM UNNEST(t.items) AS i", ["4", "3", "4"]),
        ("SUM(v * t.id) - MIN(v) FROM UNNEST(t.items) AS i WHERE v > t.id", ["15", "null", "null"]),
        ("LISTAGG(b) FROM UNNEST(t.items) WITH ORDINALITY AS i (a, b, n) WHERE n > 1", ["\"b,c\"", "null", "null"]),
    ] {
        assert_values(&format!("SELECT (SELECT {subquery}) AS r FROM t"), &expected);
    }
}

#[test]
fn result_can_be_filtered_and_keeps_event_time() {
    let query =
        "CREATE VIEW totals AS SELECT ts, (SELECT SUM(v) FROM UNNEST(items)) + (SELECT MIN(v) FROM UNNEST(items)) AS s
        FROM t WHERE (SELECT COUNT(*) FROM UNNEST(items)) > 0;
        SELECT SUM(s) + COUNT(*) AS r FROM totals GROUP BY TUMBLE(ts, INTERVAL '1' MINUTE)";
    assert_values(query, &["13"]);
}

#[test]
fn subquery_without_an_aggregate_is_refused() {
    let done = run_query("SELECT (SELECT v FROM UNNEST(t.items)) FROM t");
    assert!(done.stderr.contains("or an aggregate in SELECT or WHERE"), "{}", done.stderr);
}

#[test]
fn items_have_the_common_type_of_a_union() {
    let ids = "(SELECT id FROM t UNION ALL SELECT id * 3000000000 FROM t) AS u";
    assert_values(&format!("SELECT r FROM {ids}, UNNEST(ARRAY[u.id]) AS i (r) WHERE r > 9000000000"), &["12000000000"]);
}
