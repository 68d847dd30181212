//! Subqueries beside ROLLUP, CUBE and GROUPING SETS: in a subtotal, only the outer query's grouping columns are NULL.
//! Subqueries over an aggregate of no rows, which such a NULL causes.

use ef_tests::table::{add_up, changes};
use ef_tests::{EfctlRun, FinishedRun};
use serde_json::{Value, json};

const TABLES: &str = "
CREATE TABLE t (k STRING, g STRING, v INT) WITH ('connector' = 'filesystem', 'path' = 't.csv', 'format' = 'csv');
CREATE TABLE u (k STRING, w INT) WITH ('connector' = 'filesystem', 'path' = 'u.csv', 'format' = 'csv');
CREATE VIEW seen AS SELECT k, w FROM u;";

fn run(query: &str) -> FinishedRun {
    let work = tempfile::tempdir().expect("a temporary directory");
    std::fs::write(work.path().join("t.csv"), "a,x,1\na,y,2\nb,x,4\n").expect("writable");
    std::fs::write(work.path().join("u.csv"), "a,10\nc,20\nc,30\n").expect("writable");
    EfctlRun::sql(work.path(), &format!("{TABLES}{query};")).done()
}

/// The final rows of a query as `[k, m]`, sorted by their JSON.
fn result(query: &str) -> Value {
    let done = run(query).success();
    let rows = add_up(changes(&done.stdout)).expect("a valid changelog");
    let mut rows: Vec<Value> = rows.iter().map(|row| json!([row["k"], row["m"]])).collect();
    rows.sort_by_key(Value::to_string);
    Value::Array(rows)
}

#[test]
fn a_subquery_has_its_value_in_the_total_too() {
    for (subquery, [a, b, total]) in [
        ("SELECT COUNT(*) FROM u", [3, 3, 3]),
        ("SELECT SUM(w) FROM u WHERE k = 'c'", [50, 50, 50]),
        ("SELECT SUM(w) FROM seen WHERE k = 'c'", [50, 50, 50]),
        ("SELECT SUM(w) FROM (SELECT * FROM u) WHERE k = 'c'", [50, 50, 50]),
        ("WITH c AS (SELECT k, w FROM u) SELECT SUM(w) FROM c WHERE k = 'c'", [50, 50, 50]),
        ("SELECT SUM(v) FROM t WHERE t.k = 'a'", [3, 3, 3]),
        ("SELECT COUNT(*) FROM (SELECT k FROM u GROUP BY k)", [2, 2, 2]),
        ("SELECT SUM(z) FROM (SELECT GROUPING(k) AS z FROM u GROUP BY ROLLUP(k))", [1, 1, 1]),
        // These read the outer query's key, which is NULL in the total.
        ("SELECT COUNT(*) FROM u WHERE u.k = t.k", [1, 0, 0]),
        ("SELECT COUNT(*) FROM (SELECT k AS name FROM u) WHERE name = k", [1, 0, 0]),
        ("SELECT COUNT(*) + 1 FROM u WHERE u.k = t.k", [2, 1, 1]),
        ("SELECT COALESCE(SUM(w), -1) FROM u WHERE u.k = t.k", [10, -1, -1]),
    ] {
        for (key, sum) in [("k", ", SUM(v) AS s"), ("t.k", "")] {
            let query = format!("SELECT {key}, ({subquery}) AS m{sum} FROM t GROUP BY ROLLUP({key})");
            assert_eq!(result(&query), json!([["a", a], ["b", b], [null, total]]), "{query}");
        }
    }
}

#[test]
fn subqueries_in_having_and_in_unions() {
    let having =
        "SELECT k, SUM(v) AS m FROM t GROUP BY CUBE(k) HAVING SUM(v) > (SELECT COUNT(*) + 1 FROM u WHERE k = 'c')";
    assert_eq!(result(having), json!([["b", 4], [null, 7]]));
    let counted = "SELECT k, (SELECT COUNT(*) FROM u) AS m FROM t WHERE v = 4";
    assert_eq!(result(&format!("{counted} UNION ALL {counted}")), json!([["b", 3], ["b", 3]]));
}

#[test]
fn an_aggregate_of_no_rows_has_a_row_in_a_subquery() {
    for (value, expected) in [
        ("(SELECT COUNT(*) FROM none)", json!(0)),
        ("(SELECT COUNT(*) FROM none LIMIT 1)", json!(0)),
        ("(SELECT COUNT(*) FROM u WHERE u.k = t.k AND 1 = 0)", json!(0)),
        ("(SELECT n * 2 + t.v FROM (SELECT COUNT(w) + 1 AS n FROM none))", json!(6)),
        ("(SELECT COALESCE(MAX(w), 7) + (SELECT COUNT(*) FROM none) FROM none)", json!(7)),
        ("(SELECT COUNT(*) FROM none HAVING COUNT(*) > 0)", json!(null)),
        ("(SELECT COUNT(*) FROM u HAVING COUNT(*) < 2)", json!(null)),
        ("(SELECT NULLIF(COUNT(*), 3) FROM u)", json!(null)),
        ("SUM(v + (SELECT COUNT(*) FROM none))", json!(4)),
        ("EXISTS (SELECT MAX(w) FROM none)", json!(true)),
        ("0 IN (SELECT COUNT(*) FROM none HAVING COUNT(*) = 0)", json!(true)),
        ("v NOT IN (SELECT MAX(w) FROM none)", json!(null)),
        ("v < ALL (SELECT COUNT(*) FROM none)", json!(false)),
    ] {
        let query = format!(
            "CREATE VIEW none AS SELECT * FROM u WHERE w < 0;
            SELECT k, {value} AS m FROM t WHERE v = 4 GROUP BY k, v"
        );
        assert_eq!(result(&query), json!([["b", expected]]), "{value}");
    }
    let filtered = "SELECT k, v AS m FROM t WHERE v - 4 = (SELECT COUNT(*) FROM u WHERE w < 0)";
    assert_eq!(result(filtered), json!([["b", 4]]));
}

#[test]
fn a_division_by_a_count_that_is_still_0_does_not_fail_the_job() {
    for (rows, quotient) in [("w < 0", json!(null)), ("w > 10", json!(2))] {
        let count = format!("(SELECT COUNT(*) FROM u WHERE {rows})");
        for query in [
            format!("SELECT k, v / {count} AS m FROM t WHERE v = 4"),
            format!(
                "SELECT a.k, a.v / b.n AS m FROM t a JOIN (SELECT v, {count} AS n FROM t) b ON a.v = b.v AND a.v = 4"
            ),
            format!(
                "SELECT k, CAST(4.0 / MAX(n) AS INT) AS m FROM (SELECT k, {count} AS n FROM t WHERE v = 4) GROUP BY k"
            ),
        ] {
            assert_eq!(result(&query), json!([["b", quotient]]), "{query}");
        }
    }
}

#[test]
fn a_division_by_zero_fails_even_if_a_count_has_the_name_of_the_divisor() {
    let (zeros, counts) = ("(SELECT k, v - v AS n FROM t)", "(SELECT k, (SELECT COUNT(*) FROM u) AS n FROM t)");
    for query in [
        format!("SELECT 10 / a.n AS m, b.n FROM {zeros} a JOIN {counts} b ON a.k = b.k"),
        format!("SELECT k, n FROM {counts} UNION ALL SELECT k, 10 / n FROM {zeros}"),
    ] {
        let done = run(&query);
        assert!(done.code == Some(1) && done.stderr.contains("division by zero"), "{query}: {done:?}");
    }
}
