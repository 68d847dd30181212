//! JSON as applications, devices and users save it: arrays, multi-line objects, many objects on one line, readings
//! nested in an envelope, words in place of numbers, and timestamps in any format. Either the rows are read, or the
//! error suggests a fix.

use ef_tests::EfctlRun;
use ef_tests::table::objects;
use serde_json::{Value, json};
use std::fmt::Write;
use std::path::Path;

/// Reads `input.json` with a table of these columns and options. Returns the rows, or the error that `efctl` printed.
fn read(work: &Path, text: &str, columns: &str, options: &str) -> Result<Vec<Value>, String> {
    std::fs::write(work.join("input.json"), text).expect("writable");
    let sql = format!(
        "CREATE TABLE t ({columns})
           WITH ('connector' = 'filesystem', 'path' = 'input.json', 'format' = 'json' {options});
         SELECT * FROM t;"
    );
    let done = EfctlRun::sql(work, &sql).args(&["-p", "3"]).done();
    match done.code {
        Some(0) => Ok(objects(&done.stdout).into_iter().map(Value::Object).collect()),
        _ => Err(done.stderr),
    }
}

fn sorted(mut rows: Vec<Value>) -> Vec<Value> {
    rows.sort_by_key(|row| row["n"].as_i64());
    rows
}

#[test]
fn every_json_layout_gives_the_same_rows_also_in_splits() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let rows: Vec<Value> = (0..3000).map(|n| json!({"n": n, "s": format!("line\n{{{n}}}]")})).collect();
    let printed = |row: &Value| format!("{row:#}\n");
    let in_pairs = |rows: &[Value]| rows.iter().map(Value::to_string).collect::<String>() + "\n";
    for (form, text) in [
        ("lines", rows.iter().map(|row| format!("{row}\n")).collect::<String>()),
        ("array", Value::from(rows.clone()).to_string()),
        ("printed array", format!("\u{feff}{:#}\n", Value::from(rows.clone()))),
        ("printed objects", rows.iter().map(printed).collect()),
        ("several a line", rows.chunks(7).map(in_pairs).collect()),
        ("arrays a line", rows.chunks(7).map(|rows| format!("{}\n", Value::from(rows))).collect()),
    ] {
        let found = read(work.path(), &text, "n INT, s STRING", ", 'source.split-size' = '10kb'");
        assert!(found.clone().map(sorted) == Ok(rows.clone()), "{form}: {:?}", found.map(|rows| rows.len()));
    }
}

#[test]
fn an_array_that_is_cut_off_is_an_error_with_its_line() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let error = read(work.path(), "[\n{\"n\":1},\n{\"n\":2}\n", "n INT", "").expect_err("cut off");
    assert!(error.contains("input.json line 4: the file's top-level JSON array is not closed"), "{error}");
}

#[test]
fn readings_within_a_message_are_rows_with_the_fields_around_them() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut text = String::new();
    for minute in 0..3 {
        let readings = json!([{"id": "oil", "v": minute}, {"id": "air", "v": 7.5, "site": "roof"}]);
        writeln!(text, "{}", json!({"site": "north", "at": 1_773_471_540 + minute * 60, "readings": readings}))
            .expect("memory");
    }
    let columns = "site STRING, `at` TIMESTAMP(3), id STRING, v DOUBLE";
    let found = read(work.path(), &text, columns, ", 'json.records' = '$.readings[*]'").expect("rows");
    assert_eq!(found.len(), 6);
    assert_eq!(found[2], json!({"site": "north", "at": "2026-03-14 07:00:00.000", "id": "oil", "v": 1.0}));
    assert_eq!(found[3], json!({"site": "roof", "at": "2026-03-14 07:00:00.000", "id": "air", "v": 7.5}));
    let error = read(work.path(), &text, columns, ", 'json.records' = '$.reading[*]'").expect_err("no such key");
    assert!(error.contains("\"reading\": the field is missing, and 'json.records' expects the"), "{error}");
    let error = read(work.path(), &text, columns, ", 'json.records' = 'readings'").expect_err("no path");
    assert!(error.contains("expected a path like '$.readings[*]'"), "{error}");
}

#[test]
fn times_are_read_in_every_spelling_or_refused_with_the_option_that_helps() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let columns = "n INT, ts TIMESTAMP(3)";
    let spelled = [
        json!("2026-03-14T07:00:00Z"),
        json!("2026-03-14 08:00:00 +0100"),
        json!("14.03.2026 07:00"),
        json!("3/14/2026 7:00 AM"),
        json!("14-Mar-2026 07:00:00,000"),
        json!(1_773_471_600),
        json!(1_773_471_600_000i64),
        json!(1_773_471_600_000_000i64),
        json!("1773471600"),
    ];
    let text: String = spelled.iter().enumerate().map(|(n, ts)| format!("{}\n", json!({"n": n, "ts": ts}))).collect();
    let found = sorted(read(work.path(), &text, columns, "").expect("rows"));
    let expected: Vec<Value> = (0..9).map(|n| json!({"n": n, "ts": "2026-03-14 07:00:00.000"})).collect();
    assert_eq!(found, expected);

    for (ts, option, help, shown) in [
        (json!("01/02/2026"), "json.date-order", "month-first", "2026-01-02 00:00:00.000"),
        (json!("01/02/2026"), "json.date-order", "day-first", "2026-02-01 00:00:00.000"),
        (json!(700_000_000), "json.epoch-unit", "s", "1992-03-07 20:26:40.000"),
    ] {
        let text = json!({"n": 1, "ts": ts}).to_string();
        let error = read(work.path(), &text, columns, "").expect_err("two readings are possible");
        assert!(error.contains("line 1: column \"ts\"") && error.contains(&format!("'{option}'")), "{error}");
        let found = read(work.path(), &text, columns, &format!(", '{option}' = '{help}'"));
        assert_eq!(found, Ok(vec![json!({"n": 1, "ts": shown})]));
    }
}

#[test]
fn nan_from_a_sensor_loses_only_that_value() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let text = "{\"n\":1,\"t\":21.5,\"h\":40}\n{\"n\":2,\"t\":nan,\"h\":41}\n{\"n\":3,\"t\":-Infinity,\"h\":42}\n";
    let columns = "n INT, t DOUBLE, h DOUBLE";
    let expected = [(1, json!(21.5), 40.0), (2, Value::Null, 41.0), (3, Value::Null, 42.0)];
    let expected: Vec<Value> = expected.into_iter().map(|(n, t, h)| json!({"n": n, "t": t, "h": h})).collect();
    for option in [", 'json.nan' = 'null'", ", 'json.ignore-parse-errors' = 'true'"] {
        assert_eq!(read(work.path(), text, columns, option), Ok(expected.clone()), "{option}");
    }
    let error = read(work.path(), text, columns, "").expect_err("no JSON");
    assert!(error.contains("line 2: column \"t\": expected a number, found nan, which 'json.nan'"), "{error}");
}
