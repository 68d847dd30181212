//! A value keeps its meaning in the declared type, or the job fails.
//!
//! pyarrow wrote `int96.parquet` with `write_table(…, use_deprecated_int96_timestamps=True, store_schema=False)`. Its one row
//! has the values that these tests expect in UTC.

use super::{assert_fails, prepare_select, write_parquet};
use ef_tests::FinishedRun;
use ef_tests::table::objects;
use serde_json::{Value, json};

fn read_int96_in_berlin(columns: &str, options: &str) -> Value {
    let work = tempfile::tempdir().expect("a temporary directory");
    let path = ef_tests::data("parquet/int96.parquet").display().to_string();
    let run = prepare_select(work.path(), columns, &path, options).env("TZ", "CET-1CEST,M3.5.0,M10.5.0/3");
    json!(objects(&run.done().success().stdout))
}

fn read_query_as(query: &str, columns: &str) -> FinishedRun {
    let work = tempfile::tempdir().expect("a temporary directory");
    write_parquet(&work.path().join("a.parquet"), query);
    prepare_select(work.path(), columns, "a.parquet", "").done()
}

#[test]
fn nested_int96_keeps_the_years_1_and_9999() {
    let columns = "part ROW<n INT, ts TIMESTAMP(3)>, times ARRAY<TIMESTAMP(3)>, tags MAP<STRING, TIMESTAMP(3)>";
    let end = "9999-12-31 00:00:00.000";
    let expected =
        json!([{"part": {"n": 1, "ts": end}, "times": ["0001-01-01 00:00:00.000", end], "tags": {"k": end}}]);
    assert_eq!(read_int96_in_berlin(columns, ""), expected);
}

#[test]
fn int96_is_local_time_only_without_utc_timezone() {
    let columns = "summer TIMESTAMP(3), winter TIMESTAMP(3)";
    let in_utc = json!([{"summer": "2026-06-30 22:30:00.000", "winter": "2025-12-31 23:30:00.000"}]);
    assert_eq!(read_int96_in_berlin(columns, ""), in_utc);

    let in_berlin = json!([{"summer": "2026-07-01 00:30:00.000", "winter": "2026-01-01 00:30:00.000"}]);
    assert_eq!(read_int96_in_berlin(columns, ", 'parquet.utc-timezone' = 'false'"), in_berlin);
}

#[test]
fn double_that_does_not_fit_fails_the_job() {
    for (value, ty) in
        [("1e300", "FLOAT"), ("1000", "DECIMAL(5, 2)"), ("1e300", "DECIMAL(5, 2)"), ("NaN", "DECIMAL(5, 2)")]
    {
        let run = read_query_as(&format!("SELECT '{value}'::DOUBLE AS v"), &format!("v {ty}"));
        assert_fails(&run, "the file has DOUBLE with a value that does not fit");
    }

    read_query_as("SELECT 'Infinity'::DOUBLE AS v", "v FLOAT").success();
}

#[test]
fn double_is_rounded_to_a_decimal() {
    let run = read_query_as("SELECT unnest([19.99, -1.005, 1e-9, NULL]::DOUBLE[]) AS v", "v DECIMAL(5, 2)").success();
    let found: Vec<Option<f64>> = objects(&run.stdout).iter().map(|row| row["v"].as_f64()).collect();
    assert_eq!(found, [Some(19.99), Some(-1.01), Some(0.0), None]);
}

#[test]
fn uuid_is_read_as_a_string() {
    let id = "00112233-4455-6677-8899-aabbccddeeff";
    let run = read_query_as(&format!("SELECT unnest(['{id}'::UUID, NULL]) AS id"), "id STRING").success();
    assert_eq!(json!(objects(&run.stdout)), json!([{"id": id}, {"id": null}]));
}
