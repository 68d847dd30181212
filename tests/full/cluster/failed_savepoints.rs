//! A savepoint that fails leaves no files.

use ef_tests::disk::TmpfsDisk;
use ef_tests::fleet::ServeProcess;
use ef_tests::prerequisite::Prerequisite;
use ef_tests::wait::{self, PATIENCE};

#[test]
fn savepoint_on_a_full_disk_is_deleted_and_the_job_runs_on() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let target = work.path().join("small");
    let _disk = TmpfsDisk::new(&target, 1).required();
    let server = ServeProcess::start(&work.path().join("server"), &[]);

    let names: String = (0..2_000).map(|n| format!("{n}\n")).collect();
    std::fs::write(server.ctl.directory().join("in/names.csv"), names).expect("writable");
    let digests: Vec<String> = (0..40).map(|salt| format!("SHA256(name || '-{salt}')")).collect();
    let sql = format!(
        "CREATE TABLE names (name STRING)
         WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'csv', 'source.monitor-interval' = '1 h');
         CREATE TABLE nowhere (name STRING, n BIGINT) WITH ('connector' = 'blackhole');
         INSERT INTO nowhere SELECT long, COUNT(*) FROM (SELECT CONCAT({}) AS long FROM names) GROUP BY long;",
        digests.join(", ")
    );
    let job = server.ctl.submit("large", &sql, &[]);
    server.ctl.wait_job(&job, "all rows", PATIENCE, |row| row["rows_in"].as_u64() >= Some(2_000));

    let failed = server.ctl.efctl(&["savepoint", &job, &target.display().to_string(), "--wait"]);
    assert!(failed.code == Some(1) && failed.stderr.contains("No space left"), "{failed:?}");
    assert!(wait::until(PATIENCE, || std::fs::read_dir(&target).expect("readable").count() == 0), "{}", server.tail());
    assert_eq!(server.ctl.job_state(&job).as_deref(), Some("RUNNING"));
}
