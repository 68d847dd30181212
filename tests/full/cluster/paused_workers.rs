//! A worker that is paused for less than the heartbeat timeout makes no rows of a monitored directory late.

use ef_tests::cluster::{ClusterProcessId, TestCluster, TestClusterOptions};
use ef_tests::rows;
use ef_tests::wait::{self, PATIENCE};
use std::fs;
use std::path::Path;
use std::time::Duration;

const PAUSES: usize = 8;
const FILES_PER_PAUSE: usize = 9;

/// Many times the table's `source.monitor-interval`.
const PAUSE: Duration = Duration::from_millis(500);

/// Adds a file with one row, whose event time is `second`.
fn publish_file(input: &Path, second: usize) {
    let hidden = input.join(".next");
    fs::write(&hidden, format!("{second}\n")).expect("writable");
    fs::rename(hidden, input.join(format!("{second:03}.csv"))).expect("writable");
}

fn assert_windows_are_complete(settings: &str) {
    let work = tempfile::tempdir().expect("a temporary directory");
    let input = work.path().join("in");
    let output = work.path().join("out");
    fs::create_dir(&input).expect("writable");
    publish_file(&input, 0);

    let mut options = TestClusterOptions::patient(2);
    options.workers.iter_mut().for_each(|worker| worker.slots = 1);
    let cluster = TestCluster::start(work.path(), options);

    // A checkpoint would make the window wait for the paused worker, and so hide a watermark that runs ahead.
    let sql = format!(
        "{settings} SET 'execution.checkpointing.interval' = '1 h';
         CREATE TABLE t (seconds BIGINT, ts AS TO_TIMESTAMP_LTZ(seconds, 0), WATERMARK FOR ts AS ts)
         WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv', 'source.monitor-interval' = '20 ms');
         CREATE TABLE counts WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv') AS
         SELECT COUNT(*) AS n FROM TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' SECOND) GROUP BY window_start, window_end;",
        input.display(),
        output.display()
    );
    let id = cluster.submit("counts", &sql, &["-p", "2"]);
    let await_rows = |count: usize| cluster.wait_job(&id, "all rows", PATIENCE, |job| job["rows_in"] == count);
    await_rows(1);

    let mut files = 1;
    for pause in 0..PAUSES {
        let worker = ClusterProcessId::Worker(pause % 2);
        cluster.freeze(worker);
        (files..files + FILES_PER_PAUSE).for_each(|second| publish_file(&input, second));
        files += FILES_PER_PAUSE;
        wait::lasting(PAUSE);

        cluster.thaw(worker);
        await_rows(files);
    }

    cluster.drain(&id);
    assert_eq!(rows::directory(&output), "1\n".repeat(files));
}

#[test]
fn windows_are_complete_with_the_default_reader() {
    assert_windows_are_complete("");
}

#[test]
fn windows_are_complete_with_parallel_readers() {
    assert_windows_are_complete("SET 'table.exec.source.parallel-monitoring' = 'true';");
}
