//! Invalid tables are refused before a job starts, and a valid one can be tested without a server.

use super::job::{COLUMNS, format_job};
use ef_tests::EfctlRun;

const OPTIONS: &str = "'connector' = 'opcua', 'url' = 'opc.tcp://${site:plc}', 'browse' = 'A/*', 'security' = 'none'";

#[test]
fn mistakes_are_explained() {
    let work = tempfile::tempdir().expect("a temporary directory");
    for (valid, invalid, expected) in [
        ("opc.tcp:", "tcp:", "opc.tcp://host:4840"),
        ("opc.tcp://", "opc.tcp://user@", "must not contain a login"),
        (", 'security' = 'none'", "", "'server.cert.pem' is missing"),
        ("'none'", "'none', 'server.cert.pem' = 'x'", "checks no certificates"),
        ("'browse' = 'A/*',", "", "'nodes' or 'browse' is missing"),
        ("'browse' = 'A/*'", "'nodes' = 'i=1, ns=2;Speed'", "found 'ns=2;Speed'"),
        ("'none'", "'none', 'username' = 'reader'", "'password' is missing"),
        ("'none'", "'none', 'deadband' = 'NaN'", "not negative"),
        ("`value` DOUBLE", "speed DOUBLE", "has no column `speed`"),
        ("`value` DOUBLE", "`value` DOUBLE NOT NULL", "can be NULL"),
        ("status STRING", "status INT", "expected STRING"),
    ] {
        let sql = format_job(COLUMNS, OPTIONS).replace(valid, invalid);
        std::fs::write(work.path().join("job.sql"), sql).expect("the directory is writable");
        let done = EfctlRun::new(work.path(), &["explain", "job.sql"]).done();
        assert!(done.code == Some(2) && done.stderr.contains(expected), "{invalid}: {done:?}");
    }
}

#[test]
fn job_test_needs_no_server() {
    let test = "
job: job.sql
labels: {plc: '127.0.0.1'}
tests:
  - name: a change is copied
    steps:
      - send: {table: tags, rows: [{path: A/B, value: 1.5}]}
      - expect: {copied: [{path: A/B, value: 1.5}]}";
    let work = tempfile::tempdir().expect("a temporary directory");
    std::fs::write(work.path().join("job.sql"), format_job(COLUMNS, OPTIONS)).expect("the directory is writable");
    std::fs::write(work.path().join("job.test.yaml"), test).expect("the directory is writable");

    EfctlRun::new(work.path(), &["test", "job.test.yaml"]).done().success();
}
