//! Jobs share declarations with INCLUDE, and a mistake in one is reported with its place, cause and remedy.

use super::sample::{assert_contains, write_files};
use ef_tests::{EfctlRun, FinishedRun};

const MQTT_TABLE: &str =
    "CREATE TABLE t (v INT) WITH ('connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1', 'format' = 'json'";

fn explain_job(job: &str, tables: &[u8]) -> FinishedRun {
    let work = write_files(&[("job.sql", job.as_bytes()), ("lib/t.sql", tables)]);
    EfctlRun::new(work.path(), &["explain", "job.sql"]).env("EDGEFLOW_SECRET_PW", "hunter2").done()
}

#[test]
fn includes_are_relative_to_their_file_and_inserted_once() {
    let job =
        b"-- INCLUDE 'no.sql';\ninclude '../lib/b.sql'; INCLUDE '../lib/a.sql';\nSELECT n, '; INCLUDE x' AS s FROM b";
    let work = write_files(&[
        ("jobs/job.sql", job),
        ("lib/a.sql", b"-- old line ends\rCREATE VIEW a AS SELECT ${n} AS n -- no semicolon"),
        ("lib/b.sql", b"\xef\xbb\xbfINCLUDE\t'a.sql';\r\nCREATE VIEW b AS SELECT n + 1 AS n FROM a;\r\n"),
    ]);

    let run = EfctlRun::new(work.path(), &["run", "jobs/job.sql", "-D", "n=6"]).done().success();
    assert_eq!(run.stdout, "{\"n\":7,\"s\":\"; INCLUDE x\"}\n");
}

#[test]
fn messages_name_the_file_and_its_line() {
    let job = "\nINCLUDE 'lib/t.sql'; SELECT 1";
    let cases: [(&str, &[u8], &str); 11] = [
        (job, b"\n\nCREATE TABEL t", "error: lib/t.sql, line 3, column 8: "),
        (job, b"\nSET 'no.such' = '1'", "lib/t.sql, line 2: SET 'no.such'"),
        ("INCLUDE 'lib/t.sql'; SELEC 1", b"\n\n\n", "error: line 1, column 22: "),
        ("INCLUDE 'lib/t.sql';\n\nSELEC 1", b"\n\n\n", "error: line 3, column 1: "),
        ("-- #line 50 copied.sql\nSELEC 1", b"", "error: line 2, column 1: "),
        (job, b"INCLUDE '../job.sql';", "cycle: job.sql -> t.sql -> job.sql"),
        (job, b"\nINCLUDE 'no.sql';", "lib/t.sql, line 2, column 1: cannot include lib/no.sql"),
        (job, b"/* open", "lib/t.sql, line 1, column 1: this quote or comment is not closed"),
        (job, b"CREATE TABLE t WITH ('connector' = 'print') AS SELECT 1", "may only have declarations"),
        (job, b"\xff\xfeS\0", "line 2, column 1: cannot read lib/t.sql: it is not UTF-8"),
        ("INCLUDE 'lib/t.sql'\nSELECT 1", b"", "and a semicolon"),
    ];

    for (job, tables, expected) in cases {
        assert_contains(&explain_job(job, tables).stderr, &[expected]);
    }
}

#[test]
fn depth_of_includes_is_limited() {
    let work = write_files(&[]);
    for number in 0..20 {
        let sql = format!("INCLUDE '{}.sql';", number + 1);
        std::fs::write(work.path().join(format!("{number}.sql")), sql).expect("writable");
    }

    assert_contains(&EfctlRun::new(work.path(), &["build", "0.sql"]).done().stderr, &["more than 16 deep"]);
}

#[test]
fn password_from_the_environment_has_a_remedy_that_works() {
    let explain_with = |password: &str| {
        explain_job(
            &format!("{MQTT_TABLE}, 'topic' = 'a', 'username' = 'u',\n'password' = '{password}'); SELECT v FROM t"),
            b"",
        )
    };

    for mistake in ["${env:PW}", "${PW}"] {
        assert_contains(
            &explain_with(mistake).stderr,
            &["line 2, column 15", "'${secret:PW}' and set EDGEFLOW_SECRET_PW"],
        );
    }
    let plan = explain_with("${secret:PW}").success().stdout;
    assert!(!plan.contains("hunter2"), "{plan}");
}

#[test]
fn star_in_a_topic_gets_a_warning() {
    let explain_with = |topic: &str| explain_job(&format!("{MQTT_TABLE}, 'topic' = '{topic}'); SELECT v FROM t"), b"");

    let warning = explain_with("plant/*").success().stderr;
    assert_contains(&warning, &["line 1: table `t`: `*` is not a wildcard", "'plant/+'", "'plant/#'"]);
    let corrected = explain_with("plant/+").success();
    assert!(!corrected.stderr.contains("wildcard"), "{corrected:?}");
}

#[test]
fn misnamed_column_is_reported_with_the_name_in_the_file() {
    let work = write_files(&[
        ("a.csv", b"ts;machine;Temperature;hum;state\n2026-03-14 07:00:00;m1;21,5;40;on\n"),
        ("a.json", b"{\"machine\": \"m1\", \"Temperature\": 21.5}\n"),
    ]);
    let read_with = |column: &str, format: &str| {
        let options = format!("'connector' = 'filesystem', 'path' = 'a.{format}', 'format' = '{format}'");
        let sql = format!("CREATE TABLE t (machine STRING, {column} DOUBLE) WITH ({options}); SELECT * FROM t");
        EfctlRun::sql(work.path(), &sql).done()
    };

    let cause = "line 1: the header has no column \"temp\"; rename it to one of \"Temperature\"";
    assert_contains(&read_with("temp", "csv").stderr, &["a.csv", cause]);
    assert_contains(
        &read_with("temperature", "json").stderr,
        &["`temperature`", "rename the column to \"Temperature\""],
    );
    for format in ["csv", "json"] {
        assert_contains(&read_with("Temperature", format).success().stdout, &["21.5"]);
    }
}

fn select_from_json(record: &str, columns: &str, selected: &str) -> FinishedRun {
    let work = write_files(&[("t.json", record.as_bytes())]);
    let options = "'connector' = 'filesystem', 'path' = 't.json', 'format' = 'json'";
    let sql = format!("CREATE TABLE t ({columns}) WITH ({options}); SELECT {selected} FROM t");
    EfctlRun::new(work.path(), &["run", "-e", &sql]).env("RUST_LOG", "warn").done()
}

#[test]
fn epoch_in_the_other_unit_gets_one_warning() {
    for (epoch, digits, result, warnings) in [
        ("1798880000", 3, "1970-01-21", 1),
        ("1798880000000", 0, "null", 1),
        ("1798880000", 0, "2027-01-02", 0),
        ("1798880000000", 3, "2027-01-02", 0),
    ] {
        let call = format!("TO_TIMESTAMP_LTZ(n, {digits}) AS ts");
        let run = select_from_json(&format!("{{\"n\":{epoch}}}\n"), "n BIGINT", &call).success();

        assert_contains(&run.stdout, &[result]);
        assert_eq!(run.stderr.matches("looks like epoch").count(), warnings, "{}", run.stderr);
    }
}

#[test]
fn epoch_in_the_other_unit_gets_a_warning_after_a_null() {
    for column in ["n BIGINT", "n DOUBLE", "n FLOAT", "n DECIMAL(12, 1)"] {
        let run = select_from_json("{}\n{\"n\":1798880000}\n", column, "TO_TIMESTAMP_LTZ(n, 3) AS ts").success();

        assert_eq!(run.stderr.matches("looks like epoch").count(), 1, "{column}: {}", run.stderr);
    }
}

#[test]
fn wrong_column_type_gets_a_remedy() {
    assert_contains(&select_from_json("{\"n\":85.5}\n", "n INT", "n").stderr, &["DOUBLE or DECIMAL"]);
    assert_contains(&select_from_json("{\"m\":{\"n\":1}}\n", "n INT", "n").stderr, &["needs a ROW column"]);
}

#[test]
fn abbreviated_setting_is_completed() {
    let run = explain_job("SET 'checkpoint.interval' = '10 s'; SELECT 1", b"").success();
    assert_contains(&run.stderr, &["did you mean 'execution.checkpointing.interval'?"]);
}
