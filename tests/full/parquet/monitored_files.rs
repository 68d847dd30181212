//! A monitored file is read once, and windows fire at any parallelism.

use super::{await_rows, declare_table, prepare_select, write_parquet};
use ef_tests::wait::{self, PATIENCE};
use ef_tests::{EfctlRun, RunningEfctl};
use std::fs::{self, File};
use std::path::Path;

const MONITORED: &str = ", 'source.monitor-interval' = '50 ms'";

fn publish_file(work: &Path, name: &str, query: &str) {
    let hidden = work.join("in/.next");
    write_parquet(&hidden, query);
    fs::rename(hidden, work.join("in").join(name)).expect("writable");
}

/// Starts a job, and waits until it has read the row 1 from `in/a.parquet`.
fn start_reading(work: &Path) -> RunningEfctl {
    publish_file(work, "a.parquet", "SELECT 1 AS n");
    let job = prepare_select(work, "n INT", "in", MONITORED).args(&["-p", "1"]).start().expect("efctl starts");
    await_rows(&job, 1);
    job
}

#[test]
fn file_is_read_again_only_with_new_content() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    let job = start_reading(work);

    File::open(work.join("in/a.parquet")).and_then(|file| file.set_modified(std::time::UNIX_EPOCH)).expect("writable");
    publish_file(work, "b.parquet", "SELECT 2 AS n");
    assert_eq!(await_rows(&job, 2), [1, 2]);

    fs::rename(work.join("in/a.parquet"), work.join("in/a-renamed.parquet")).expect("writable");
    publish_file(work, "b.parquet", "SELECT 3 AS n");
    assert_eq!(await_rows(&job, 3), [1, 2, 3]);

    // A second file with equal rows is new data.
    publish_file(work, "c.parquet", "SELECT 3 AS n");
    assert_eq!(await_rows(&job, 4), [1, 2, 3, 3]);
}

#[test]
fn missing_folder_is_reported_and_not_read_again() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    let job = start_reading(work);

    fs::rename(work.join("in"), work.join("away")).expect("writable");
    assert!(wait::until(PATIENCE, || job.logged().contains("does not exist")), "{}", job.logged());

    fs::rename(work.join("away"), work.join("in")).expect("writable");
    publish_file(work, "b.parquet", "SELECT 2 AS n");
    assert_eq!(await_rows(&job, 2), [1, 2]);
}

fn publish_hour(work: &Path, hour: usize) {
    let rows = format!("SELECT TIMESTAMP '2026-03-14' + to_minutes({hour} * 60 + i) AS ts FROM range(60) AS t (i)");
    publish_file(work, &format!("{hour:02}.parquet"), &rows);
}

#[test]
fn hourly_files_fire_all_windows_but_the_last_in_parallel() {
    let work = tempfile::tempdir().expect("a temporary directory");
    for hour in 0..12 {
        publish_hour(work.path(), hour);
    }

    let table = declare_table("ts TIMESTAMP(3), WATERMARK FOR ts AS ts", "in", MONITORED);
    let sql = format!(
        "{table} SELECT COUNT(*) AS n FROM TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' HOUR) GROUP BY window_start, window_end;"
    );
    let job = EfctlRun::sql(work.path(), &sql).args(&["-p", "4"]).start().expect("efctl starts");
    assert_eq!(await_rows(&job, 11), [60; 11]);

    for hour in 12..18 {
        publish_hour(work.path(), hour);
        assert_eq!(await_rows(&job, hour), vec![60; hour]);
    }
}
