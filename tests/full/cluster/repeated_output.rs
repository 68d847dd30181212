//! No submission writes rows a second time without consent.

use ef_tests::EfctlRun;
use ef_tests::ctl::newest_savepoint;
use ef_tests::fleet::ServeProcess;
use ef_tests::wait::{self, PATIENCE};
use std::fs;
use std::path::Path;

fn build_sql(format: &str, options: &str) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '100 ms';
         CREATE TABLE numbers (n INT)
           WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'csv', 'source.monitor-interval' = '50 ms');
         CREATE TABLE copies (n INT) WITH ('connector' = 'filesystem', 'path' = 'out', 'format' = '{format}' {options});
         INSERT INTO copies SELECT n FROM numbers;"
    )
}

fn add_ten_rows(work: &Path, first: u32) {
    fs::create_dir_all(work.join("in")).expect("writable");
    fs::write(work.join("next"), (first..first + 10).map(|n| format!("{n}\n")).collect::<String>()).expect("writable");
    fs::rename(work.join("next"), work.join(format!("in/{first}.csv"))).expect("writable");
}

fn count_rows(work: &Path, format: &str) -> usize {
    let reader = tempfile::tempdir().expect("a temporary directory");
    let sql = format!(
        "CREATE TABLE copies (n INT) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = '{format}');
         SELECT n FROM copies;",
        work.join("out").display()
    );
    EfctlRun::sql(reader.path(), &sql).done().stdout.lines().count()
}

#[track_caller]
fn await_row_count(work: &Path, format: &str, expected: usize) {
    let has_all = wait::until(PATIENCE, || count_rows(work, format) == expected);
    assert!(has_all, "{format}: {} rows, not {expected}", count_rows(work, format));
}

#[test]
fn second_submission_of_a_file_is_refused_while_the_first_runs_and_after_it() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let serve = ServeProcess::start(work.path(), &[]);
    let ctl = &serve.ctl;
    let assert_refused = |args: &[&str], reason: &str| {
        let refused = ctl.efctl(&[&["submit", "copy.sql"], args].concat());
        assert!(refused.code == Some(2) && refused.stderr.contains(reason), "{args:?}: {refused:?}");
    };
    add_ten_rows(work.path(), 0);
    let job = ctl.submit("copy", &build_sql("csv", ""), &[]);
    await_row_count(work.path(), "csv", 10);

    assert_refused(&[], &format!("--replace {job}"));
    assert_refused(&["--dry-run"], &format!("--replace {job}"));
    assert_refused(&["--name", "other", "--fresh"], "each row would be written twice");

    ctl.efctl(&["stop", &job, "--wait"]).success();
    assert_refused(&[], &format!("`efctl resume {job}`"));
    assert_eq!((ctl.jobs().expect("it responds").len(), count_rows(work.path(), "csv")), (1, 10));

    ctl.efctl(&["submit", "copy.sql", "--fresh"]).success();
    await_row_count(work.path(), "csv", 20);
}

fn check_older_savepoint(format: &str) {
    let work = tempfile::tempdir().expect("a temporary directory");
    let serve = ServeProcess::start(work.path(), &[]);
    let ctl = &serve.ctl;
    add_ten_rows(work.path(), 0);
    let first = ctl.submit("copy", &build_sql(format, ""), &[]);
    await_row_count(work.path(), format, 10);
    ctl.efctl(&["stop", &first, "--savepoint", "--wait"]).success();
    let savepoint = newest_savepoint(&ctl.savepoints(&first).expect("it responds")).expect("it is complete");

    // Another job, with another parallelism, writes the rows after the savepoint.
    add_ten_rows(work.path(), 10);
    let second = ctl.submit("copy", &build_sql(format, ""), &["--from-savepoint", &savepoint, "-p", "2"]);
    await_row_count(work.path(), format, 20);
    ctl.efctl(&["stop", &second, "--wait"]).success();

    let third = ctl.submit("copy", &build_sql(format, ""), &["--from-savepoint", &savepoint]);
    ctl.wait_job(&third, "the refusal", PATIENCE, |job| job["reason"].to_string().contains("sink.allow-output-rewind"));
    assert_eq!(count_rows(work.path(), format), 20);
    ctl.efctl(&["cancel", &third, "--wait"]);

    ctl.submit("copy", &build_sql(format, ", 'sink.allow-output-rewind' = 'true'"), &["--from-savepoint", &savepoint]);
    await_row_count(work.path(), format, 30);
}

#[test]
fn file_sink_refuses_an_older_savepoint() {
    check_older_savepoint("csv");
}

#[test]
fn parquet_sink_refuses_an_older_savepoint() {
    check_older_savepoint("parquet");
}
