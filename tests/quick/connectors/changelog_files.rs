//! Files of Canal's change events, and `raw` files in other encodings, through `efctl run`.

use ef_tests::{EfctlRun, FinishedRun, rows};
use std::fs;

const COPY_CHANGES: &str = "
CREATE TABLE results (id INT, name STRING, price DECIMAL(5, 2))
  WITH ('connector' = 'filesystem', 'path' = 'out', 'format' = 'canal-json');
CREATE TABLE t (PRIMARY KEY (id) NOT ENFORCED) WITH ('path' = 'input', 'canal-json.table.include' = 'parts|tools') LIKE results;
INSERT INTO results SELECT * FROM t;";

fn run_job(sql: &str, input: &[u8]) -> (FinishedRun, String) {
    let work = tempfile::tempdir().expect("a temporary directory");
    fs::create_dir(work.path().join("out")).expect("writable");
    fs::write(work.path().join("input"), input).expect("writable");

    let done =
        EfctlRun::sql(work.path(), sql).args(&["-p", "1"]).start().expect("efctl starts").wait().expect("it ends");
    (done, rows::directory(&work.path().join("out")))
}

#[test]
fn canal_updates_retract_the_previous_values() {
    let events = r#"{"data":null,"isDdl":true,"table":"parts","type":"ALTER"}
{"data":[{"id":"1","name":null,"price":"1.25"},{"id":"2","name":"nut","price":"0.15"}],"old":null,"table":"parts","type":"INSERT"}
{"data":[{"id":"x"}],"table":"parts_log","type":"INSERT"}
{"data":[{"id":"1","name":"bolt","price":"1.25"},{"id":"3","name":"nut","price":"0.15"}],"old":[{"name":null},{"id":"2"}],"table":"parts","type":"UPDATE"}
{"data":[{"id":"1","name":"bolt","price":"1.25"}],"table":"parts","type":"DELETE"}
"#;
    let expected = r#"{"data":[{"id":1,"name":null,"price":1.25}],"type":"INSERT"}
{"data":[{"id":2,"name":"nut","price":0.15}],"type":"INSERT"}
{"data":[{"id":1,"name":null,"price":1.25}],"type":"DELETE"}
{"data":[{"id":1,"name":"bolt","price":1.25}],"type":"INSERT"}
{"data":[{"id":2,"name":"nut","price":0.15}],"type":"DELETE"}
{"data":[{"id":3,"name":"nut","price":0.15}],"type":"INSERT"}
{"data":[{"id":1,"name":"bolt","price":1.25}],"type":"DELETE"}
"#;
    for sql in [COPY_CHANGES, &COPY_CHANGES.replace("(PRIMARY KEY (id) NOT ENFORCED)", "")] {
        let (done, output) = run_job(sql, events.as_bytes());
        assert_eq!(output, expected, "{}", done.stderr);
    }
}

#[test]
fn incomplete_canal_events_are_errors() {
    for (fields, message) in [
        (r#""type":"UPDATE","data":[{"id":1}]"#, "found 0 rows, expected 1"),
        (r#""type":"INSERT","data":{"id":1}"#, "expected an array of rows"),
        (r#""type":"INSERT","data":[1]"#, "an object"),
        (r#""type":"TRUNCATE","isDdl":true"#, "the table was truncated"),
        (r#""op":"c""#, "expected 'INSERT', 'UPDATE' or 'DELETE'"),
    ] {
        let (done, output) = run_job(COPY_CHANGES, format!("{{\"table\":\"tools\",{fields}}}\n").as_bytes());
        assert!(done.stderr.contains(message) && output.is_empty(), "{fields}: {}", done.stderr);
    }
}

#[test]
fn raw_text_is_read_in_the_given_charset() {
    let sql = "
        CREATE TABLE results (line STRING) WITH ('connector' = 'filesystem', 'path' = 'out', 'format' = 'raw');
        CREATE TABLE t WITH ('path' = 'input', 'raw.charset' = 'ISO-8859-1') LIKE results;
        INSERT INTO results SELECT * FROM t;";

    // These bytes are also valid UTF-8.
    let (done, output) = run_job(sql, b"\xC3\xB0\n");
    assert_eq!(output, "Ã°\n", "{}", done.stderr);
}

const NOTES: &str = "CREATE TABLE notes (id INT, body STRING, letters AS CHAR_LENGTH(body), ts TIMESTAMP(3),
    PRIMARY KEY (id) NOT ENFORCED, WATERMARK FOR ts AS ts)
  WITH ('connector' = 'filesystem', 'path' = 'input', 'format' = 'debezium-json');
CREATE TABLE visits (id INT, ts AS CAST('2026-01-01 00:00:09' AS TIMESTAMP(3)), arrived AS PROCTIME(), WATERMARK FOR ts AS ts)
  WITH ('connector' = 'datagen', 'number-of-rows' = '1', 'fields.id.min' = '1', 'fields.id.max' = '1');";
const NOTE_EVENTS: &str = r#"{"op":"c","after":{"id":1,"body":"abc","ts":"2026-01-01 00:00:01"}}
{"op":"c","after":{"id":2,"body":"longest","ts":"2026-01-01 00:00:02"}}
{"op":"u","after":{"id":1,"body":"__debezium_unavailable_value","ts":"2026-01-01 00:00:03"}}
{"op":"d","before":{"id":2}}
"#;

#[test]
fn window_over_a_changelog_aggregates_the_remaining_rows() {
    let query = "SELECT COUNT(*) AS n, MAX(letters) AS most FROM notes GROUP BY TUMBLE(ts, INTERVAL '1' MINUTE);";
    let (done, _) = run_job(&format!("{NOTES}{query}"), NOTE_EVENTS.as_bytes());
    assert_eq!(done.stdout, "{\"n\":1,\"most\":3}\n", "{}", done.stderr);
}

#[test]
fn temporal_joins_keep_values_that_debezium_leaves_out() {
    for time in ["ts", "arrived"] {
        let query =
            format!("SELECT body FROM visits AS v JOIN notes FOR SYSTEM_TIME AS OF v.{time} AS n ON v.id = n.id;");
        let (done, _) = run_job(&format!("{NOTES}{query}"), NOTE_EVENTS.as_bytes());
        assert_eq!(done.stdout, "{\"body\":\"abc\"}\n", "{}", done.stderr);
    }
}

#[test]
fn expressions_before_temporal_joins_see_the_values_that_debezium_leaves_out() {
    let view = "CREATE VIEW loud AS SELECT id, UPPER(body) AS body, ts FROM notes;";
    for time in ["ts", "arrived"] {
        for (column, table, expected) in [("letters", "notes", "3"), ("body", "loud", "\"ABC\"")] {
            let query = format!(
                "SELECT {column} AS it FROM visits AS v JOIN {table} FOR SYSTEM_TIME AS OF v.{time} AS n ON v.id = n.id;"
            );
            let (done, _) = run_job(&format!("{NOTES}{view}{query}"), NOTE_EVENTS.as_bytes());
            assert_eq!(done.stdout, format!("{{\"it\":{expected}}}\n"), "{query}: {}", done.stderr);
        }
    }
}
