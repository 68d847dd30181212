//! Event time over files does not depend on how they are sorted, or on which subtask reads them.

use ef_tests::{EfctlRun, rows};
use std::fs;

const TABLE: &str =
    "CREATE TABLE t (device INT, seconds BIGINT, ts AS TO_TIMESTAMP_LTZ(seconds, 0), WATERMARK FOR ts AS ts)
  WITH ('connector' = 'filesystem', 'path' = 'in.csv', 'format' = 'csv'";

#[test]
fn subtask_without_a_file_does_not_hold_back_windows() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let out = work.path().join("out");
    fs::create_dir(&out).expect("writable");
    fs::write(work.path().join("in.csv"), "1,1\n1,2\n1,61\n").expect("writable");

    let sql = format!(
        "SET 'execution.checkpointing.interval' = '50 ms'; {TABLE}, 'source.monitor-interval' = '20 ms');
         CREATE TABLE counts WITH ('connector' = 'filesystem', 'path' = 'out', 'format' = 'csv') AS
         SELECT COUNT(*) AS n FROM TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' MINUTE) GROUP BY window_start, window_end;"
    );
    let mut running = EfctlRun::sql(work.path(), &sql).args(&["-p", "3"]).start().expect("efctl starts");
    running.until(|| !rows::directory(&out).is_empty()).expect("a window");
    assert_eq!(rows::directory(&out).trim(), "2");
}

#[test]
fn over_is_complete_for_a_file_that_is_ordered_by_device() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let lines = (0..30_000).map(|row| format!("{},{}\n", row / 10_000, row % 10_000));
    fs::write(work.path().join("in.csv"), lines.collect::<String>()).expect("writable");

    // The lines of this file end with CR alone.
    let query = "SELECT device FROM (SELECT device, COUNT(*) OVER (PARTITION BY device ORDER BY ts) AS n FROM t) WHERE n = 10000";
    let sql = format!("-- each device's last row\n{TABLE});\n{query};").replace('\n', "\r");
    let done = EfctlRun::sql(work.path(), &sql).done();
    assert_eq!(done.stdout.lines().count(), 3, "{}", done.stderr);
}
