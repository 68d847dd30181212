//! OVER by a value, and percentiles, match a naive recomputation.

use ef_tests::EfctlRun;
use ef_tests::rows::directory;
use ef_tests::table::objects;
use std::collections::BTreeMap;
use std::path::Path;

/// Materializes the output: the final rows, each with its count.
pub fn table(path: &Path) -> BTreeMap<String, i64> {
    let mut rows = BTreeMap::new();
    for mut row in objects(&directory(path)) {
        let kind = row.get("op").and_then(|op| op.as_str()).map(String::from);
        let by = if kind.is_some_and(|kind| ["-U", "-D"].contains(&kind.as_str())) { -1 } else { 1 };
        let row = row.remove("data").unwrap_or_else(|| row.into());
        *rows.entry(row.to_string()).or_default() += by;
    }
    rows.retain(|_, count| *count != 0);
    rows
}

/// The expected rows are those that Flink 2.3 returns for this query.
#[test]
fn over_by_a_value_is_updated_by_later_rows() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let row = |(k, v): &(&str, &str)| format!("{{\"k\":\"{k}\",\"v\":{v}}}\n");
    let rows =
        [("a", "3"), ("b", "1"), ("a", "1"), ("a", "3"), ("a", "null"), ("b", "2"), ("a", "2"), ("b", "1"), ("c", "5")];
    std::fs::write(work.path().join("in.ndjson"), rows.iter().map(row).collect::<String>()).expect("writable");
    let sql = "CREATE TABLE t (k STRING, v INT) WITH ('connector' = 'filesystem', 'path' = 'in.ndjson', 'format' = 'json');
        CREATE TABLE sums (k STRING, v INT, s BIGINT, n BIGINT)
        WITH ('connector' = 'filesystem', 'path' = 'sums', 'format' = 'changelog-json');
        CREATE TABLE places (k STRING, n BIGINT, s BIGINT)
        WITH ('connector' = 'filesystem', 'path' = 'places', 'format' = 'changelog-json');
        INSERT INTO sums SELECT k, v, SUM(v) OVER (PARTITION BY k ORDER BY v), COUNT(*) OVER (PARTITION BY k ORDER BY v) FROM t;
        INSERT INTO places SELECT k, n, SUM(n) OVER (ORDER BY n) FROM (SELECT k, COUNT(*) AS n FROM t GROUP BY k);";
    EfctlRun::sql(work.path(), sql).done().success();
    let expected = |rows: &[(&str, i64)]| {
        let row = |row: &str| serde_json::from_str::<serde_json::Value>(row).expect("a row").to_string();
        rows.iter().map(|(text, count)| (row(text), *count)).collect::<BTreeMap<_, _>>()
    };
    let sums = [
        (r#"{"k":"a","v":null,"s":null,"n":1}"#, 1),
        (r#"{"k":"a","v":1,"s":1,"n":2}"#, 1),
        (r#"{"k":"a","v":2,"s":3,"n":3}"#, 1),
        (r#"{"k":"a","v":3,"s":9,"n":5}"#, 2),
        (r#"{"k":"b","v":1,"s":2,"n":2}"#, 2),
        (r#"{"k":"b","v":2,"s":4,"n":3}"#, 1),
        (r#"{"k":"c","v":5,"s":5,"n":1}"#, 1),
    ];
    assert_eq!(table(&work.path().join("sums")), expected(&sums));
    let places = [(r#"{"k":"c","n":1,"s":1}"#, 1), (r#"{"k":"b","n":3,"s":4}"#, 1), (r#"{"k":"a","n":5,"s":9}"#, 1)];
    assert_eq!(table(&work.path().join("places")), expected(&places));
}

#[test]
fn percentiles_of_groups_frames_and_windows_equal_those_of_the_sorted_rows() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let values: Vec<f64> = (0..3_000).map(|i| f64::from(i * 7919 % 1_009 % (i + 1)) / 4.0 - 50.0).collect();
    let lines: String = values.iter().enumerate().map(|(i, value)| format!("{i},{value}\n")).collect();
    std::fs::write(work.path().join("in.csv"), lines).expect("writable");
    let calls = |over: &str, last: &str| {
        format!(
            "{last} AS i, PERCENTILE(v, 0.5) {over} AS a, PERCENTILE(v, ARRAY[0.999, 0, 1, 0.31]) {over} AS b,
             PERCENTILE(CAST(v AS DECIMAL(9, 2)), 0.9) {over} AS c"
        )
    };
    let hop =
        "HOP(TABLE t, DESCRIPTOR(ts), INTERVAL '10' SECOND, INTERVAL '200' SECOND) GROUP BY window_start, window_end";
    let queries = [
        ("changelog-json", 3_000, format!("{} FROM t", calls("", "MAX(i)"))),
        ("json", 200, format!("{} FROM t WINDOW w AS (ORDER BY ts ROWS 199 PRECEDING)", calls("OVER w", "i"))),
        ("json", 200, format!("{} FROM {hop} HAVING COUNT(*) = 200", calls("", "MAX(i)"))),
    ];
    for (number, (format, length, query)) in queries.into_iter().enumerate() {
        let sql = format!(
            "CREATE TABLE t (i INT, v DOUBLE, ts AS TO_TIMESTAMP_LTZ(i, 0), WATERMARK FOR ts AS ts)
             WITH ('connector' = 'filesystem', 'path' = 'in.csv', 'format' = 'csv');
             CREATE TABLE o WITH ('connector' = 'filesystem', 'path' = '{number}', 'format' = '{format}') AS SELECT {query};"
        );
        EfctlRun::sql(work.path(), &sql).done().success();
        let rows = table(&work.path().join(number.to_string()));
        assert_eq!(rows.len(), [1, 3_000, 281][number], "{query}");
        for row in rows.keys() {
            let row: serde_json::Value = serde_json::from_str(row).expect("a row");
            let end = row["i"].as_u64().expect("a row number") as usize + 1;
            let mut sorted = values[end.saturating_sub(length)..end].to_vec();
            sorted.sort_by(f64::total_cmp);
            let found = [&row["a"], &row["b"][0], &row["b"][1], &row["b"][2], &row["b"][3], &row["c"]];
            for (found, fraction) in found.into_iter().zip([0.5, 0.999, 0.0, 1.0, 0.31, 0.9]) {
                let place: f64 = fraction * (sorted.len() - 1) as f64;
                let below = sorted[place.floor() as usize];
                let above = sorted[place.ceil() as usize];
                let expected = below + (above - below) * place.fract();
                assert!(
                    found.as_f64().is_some_and(|found| (found - expected).abs() < 1e-9),
                    "{fraction} of {row}: {query}"
                );
            }
        }
    }
}
