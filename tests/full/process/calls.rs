//! What a call means, which calls are refused, and how a function fails.

use ef_tests::modules::compile_probes;
use ef_tests::{EfctlRun, FinishedRun, data, program};
use std::path::Path;
use tempfile::TempDir;

const TABLE: &str = "CREATE TABLE t (k STRING, s BIGINT, v INT, ts AS TO_TIMESTAMP_LTZ(s, 0), WATERMARK FOR ts AS ts)
    WITH ('connector' = 'filesystem', 'path' = 't.csv', 'format' = 'csv');";
const CALL: &str = "f(TABLE t PARTITION BY k ORDER BY ts, INTERVAL '10' SECOND, DESCRIPTOR(ts))";

fn prepare_directory(rows: &str) -> TempDir {
    let work = tempfile::tempdir().unwrap();
    compile_probes(work.path());
    std::fs::write(work.path().join("t.csv"), rows).unwrap();
    work
}

fn write_job(function: &str, query: &str) -> String {
    format!("CREATE FUNCTION f AS 'probes.wasm#{function}'; {TABLE} {query};")
}

fn run_query(work: &Path, function: &str, query: &str) -> FinishedRun {
    EfctlRun::sql(work, &write_job(function, query)).done()
}

#[test]
fn job_tests_of_time_and_state_pass() {
    let work = prepare_directory("");
    for name in ["live.test.yaml", "live.sql", "upgraded.sql", "rekeyed.sql"] {
        std::fs::copy(data("process").join(name), work.path().join(name)).unwrap();
    }
    let done = EfctlRun::new(work.path(), &["test", "live.test.yaml"]).done();
    assert_eq!(done.code, Some(0), "{}{}", done.stdout, done.stderr);
}

#[test]
fn calls_combine_with_other_sql() {
    let work = prepare_directory("a,5,1\na,0,2\nb,1,3\na,40,4\n");
    let of_subquery = CALL.replace("TABLE t", "(SELECT * FROM t WHERE v = 1)");

    for (function, query, expected) in [
        ("fold", format!("SELECT hash AS x FROM TABLE({CALL}) AS e WHERE e.n = 2"), 63),
        ("fold", format!("SELECT hash AS x FROM {of_subquery}"), 1),
        ("tally", "SELECT n AS x FROM f(TABLE t) WHERE n > 3".into(), 4),
        (
            "tally",
            "SELECT v AS x FROM t, f(input => TABLE t PARTITION BY (k)) e WHERE e.k = t.k AND t.k = 'b'".into(),
            3,
        ),
        (
            "fold",
            format!(
                "CREATE VIEW e AS SELECT * FROM {CALL};
                 CREATE VIEW twice AS SELECT * FROM e WHERE k = 'a' UNION ALL SELECT * FROM e;
                 SELECT SUM(n) AS x FROM TUMBLE(TABLE twice, DESCRIPTOR(rowtime), INTERVAL '1' MINUTE)
                 GROUP BY window_start, window_end"
            ),
            7,
        ),
    ] {
        assert_eq!(
            run_query(work.path(), function, &query).success().stdout,
            format!("{{\"x\":{expected}}}\n"),
            "{query}"
        );
    }
}

#[test]
fn periodic_timer_skips_a_jump_from_1970() {
    let work = prepare_directory("a,0,0\na,1700000000,0\na,1700000015,0\n");
    let printed = run_query(work.path(), "beat", &format!("SELECT n FROM {CALL}")).success().stdout;
    assert_eq!(printed, "{\"n\":1}\n{\"n\":2}\n{\"n\":2}\n{\"n\":3}\n");
}

#[test]
fn standalone_binary_contains_the_function() {
    let work = prepare_directory("a,0,2\na,5,1\n");
    program::build(work.path(), &write_job("fold", &format!("SELECT hash FROM {CALL}")), &["--runtime", "full"]);
    std::fs::remove_file(work.path().join("probes.wasm")).unwrap();
    assert_eq!(program::run(work.path(), &["-q"]).done().success().stdout, "{\"hash\":63}\n");
}

#[test]
fn wrong_calls_are_refused() {
    let work = prepare_directory("");
    let with_other_call = format!("f(TABLE t, INTERVAL '1' DAY) AS a, {CALL} AS b");

    for (old, new, expected) in [
        ("BY ts", "BY ts DESC", "ORDER BY must start with the time `ts`, ascending"),
        ("(ts)", "(s)", "`s` is not a time attribute"),
        ("INTERVAL '10' SECOND", "v", "the argument quiet of f: a constant INTERVAL"),
        ("INTERVAL '10' SECOND,", "on_time =>", "without its argument quiet"),
        ("INTERVAL '10' SECOND", "TABLE t", "UNION ALL"),
        ("(ts)", "(ts), uid => ''", "uid must be"),
        ("BY k", "BY k, v", "unexpected `ORDER`"),
        ("BY k ORDER BY ts", "BY k, v", "several columns after PARTITION BY or ORDER BY need parentheses"),
        ("BY k", "BY r.k", "`r.k` is not a column of the table"),
        ("BY ts", "BY ts LIMIT 1", "`LIMIT 1` is not allowed in a table argument"),
        ("TABLE t", "(SELECT k, ts FROM t)", "f reads the column `v` as INT"),
        ("TABLE t", "(SELECT k, ts, k AS v FROM t)", "but it is STRING"),
        (CALL, "f((SELECT MAX(v) AS v FROM t), INTERVAL '1' DAY)", "TO_CHANGELOG"),
        (CALL, "t WHERE f(v)", "is a process table function"),
        (CALL, with_other_call.as_str(), "two calls of process table functions have the uid 'f'"),
        (CALL, "TUMBLE(TABLE t ORDER BY ts, DESCRIPTOR(ts), INTERVAL '1' DAY)", "ORDER BY in TUMBLE"),
    ] {
        let done = run_query(work.path(), "fold", &format!("SELECT 1 FROM {}", CALL.replace(old, new)));
        assert!(done.code == Some(2) && done.stderr.contains(expected), "{new}: {}", done.stderr);
    }
}

#[test]
fn results_have_the_residency_of_the_input_columns() {
    let work = prepare_directory("");
    let options = "'csv', 'tier' = 'gateway', 'site.key' = 'k', 'residency.columns' = 'v'";

    for (column, is_refused) in [("k", false), ("hash", true), ("rowtime", true)] {
        let query =
            format!("CREATE TABLE o WITH ('connector' = 'print', 'tier' = 'cloud') AS SELECT {column} FROM {CALL}");
        let sql = write_job("fold", &query).replace("'csv'", options);
        std::fs::write(work.path().join("job.sql"), sql).unwrap();

        let done = EfctlRun::new(work.path(), &["explain", "job.sql"]).done();
        assert_eq!(done.code != Some(0), is_refused, "{column}: {}", done.stderr);
    }
}

#[test]
fn failure_names_function_and_event_time() {
    let work = prepare_directory("");
    for (function, value, expected) in [
        ("faulty", -1, "has trapped"),
        ("faulty", -2, "does not terminate"),
        ("faulty", -3, "more than 1000 timers"),
        ("faulty", -4, "the 8 bytes emitted as `hash` are not a value of type INT"),
        ("faulty", -5, "must be later than the current one"),
        ("faulty", -6, "out of memory"),
        ("faulty", -7, "exceed 64 MiB"),
        ("faulty", -8, "outside of its memory"),
        ("large", 0, "state has 1048577 bytes"),
    ] {
        std::fs::write(work.path().join("t.csv"), format!("a,7,{value}\nb,99,0\n")).unwrap();
        let done = run_query(work.path(), function, &format!("SELECT * FROM {CALL}"));

        let origin = format!("function `{function}` failed at event time 1970-01-01 00:00:07");
        assert!(
            done.code == Some(1) && done.stderr.contains(&origin) && done.stderr.contains(expected),
            "{}",
            done.stderr
        );
    }
}
