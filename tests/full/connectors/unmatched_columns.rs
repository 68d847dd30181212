//! A column that never matches a key of its records is reported, together with the keys that they have.

use ef_tests::EfctlRun;
use ef_tests::fleet::ServeProcess;
use ef_tests::wait::{self, PATIENCE};
use std::path::Path;

/// Writes readings, and returns a job that misspells `deviceId`. The key `note` is always null, and `rare` occurs once.
fn prepare_job(work: &Path, options: &str) -> String {
    let readings = "{\"deviceId\":\"p1\",\"note\":null}\n{\"deviceId\":\"p2\",\"rare\":1}\n";
    std::fs::create_dir_all(work.join("in")).expect("writable");
    std::fs::write(work.join("in/readings.ndjson"), readings).expect("writable");

    format!(
        "CREATE TABLE readings (device_id STRING, note STRING, rare INT)
         WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'json'{options});
         SELECT * FROM readings;"
    )
}

#[track_caller]
fn assert_reported(output: &str, column: &str) {
    let output = output.split_whitespace().collect::<Vec<_>>().join(" ");
    let report = format!("column `{column}` has matched no key, so it is NULL; the keys seen are ");
    let (_, keys) = output.split_once(&report).unwrap_or_else(|| panic!("no report in: {output}"));

    assert!(["\"deviceId\"", "\"note\"", "\"rare\""].iter().all(|key| keys.contains(key)), "{output}");
    assert!(!output.contains("column `note`") && !output.contains("column `rare`"), "{output}");
}

#[test]
fn run_reports_a_column_that_matches_no_key() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let sql = prepare_job(work.path(), "");
    let run_with = |column| EfctlRun::sql(work.path(), &sql.replace("device_id", column)).done().success().stderr;

    for column in ["device_id", "machine"] {
        assert_reported(&run_with(column), column);
    }
    assert!(!run_with("deviceId").contains("matched no key"));
}

#[test]
fn why_reports_a_column_that_matches_no_key() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let sql = prepare_job(work.path(), ", 'source.monitor-interval' = '100 ms'");
    let server = ServeProcess::start(work.path(), &[]);
    let job = server.ctl.submit("misspelled", &sql, &[]);

    let ask_why = || server.ctl.efctl(&["why", &job]).stdout;
    assert!(wait::until(PATIENCE, || ask_why().contains("rename the column to \"deviceId\"")), "{}", ask_why());
    assert_reported(&ask_why(), "device_id");
}
