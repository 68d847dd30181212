//! `efctl` sends a coordinator the expanded SQL, and the coordinator never reads a file for INCLUDE.

use crate::quick::cli::sample::{assert_contains, write_files};
use ef_tests::cluster::{TestCluster, TestClusterOptions};
use ef_tests::web::ask;
use serde_json::json;

const TABLES: &str = "CREATE TABLE numbers (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '1');
CREATE TABLE discarded (n INT) WITH ('connector' = 'blackhole');";

#[test]
fn includes_are_expanded_only_by_efctl() {
    let work = write_files(&[
        ("jobs/a-tables.sql", TABLES.as_bytes()),
        ("jobs/copy.sql", b"INCLUDE 'a-tables.sql';\nINSERT INTO discarded SELECT n FROM numbers;"),
    ]);
    let cluster = TestCluster::start(work.path(), TestClusterOptions::one_process());
    let jobs = work.path().join("jobs");

    cluster.efctl(&["submit", "jobs/copy.sql", "--dry-run"]).success();
    cluster.efctl(&["apply", "-f", "jobs"]).success();
    assert_eq!(cluster.efctl(&["apply", "-f", &jobs.to_string_lossy()]).success().stdout, "job copy: unchanged\n");

    std::fs::write(jobs.join("a-tables.sql"), TABLES.replace("'1'", "'2'")).expect("writable");
    assert_contains(&cluster.efctl(&["apply", "-f", "jobs", "--dry-run"]).success().stdout, &["would replace"]);

    let headers = [("x-edgeflow", "1"), ("content-type", "application/json")];
    let body = json!({"name": "web", "sql": "INCLUDE 'jobs/a-tables.sql'; SELECT n FROM numbers"}).to_string();
    let refused = ask(&cluster.http().to_string(), "POST", "/api/v1/jobs", &headers, &body).expect("a response");
    assert_contains(&refused.body, &["a coordinator never reads a file", "efctl submit"]);
}
