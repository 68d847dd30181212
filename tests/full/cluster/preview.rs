//! A preview shows the first rows of a query and has no side effects: it writes no table, and consumes no messages of a
//! job that reads the same table.

use crate::full::connectors::mqtt::{start_broker, subscribed, url};
use ef_tests::cluster::{TestCluster, TestClusterOptions};
use ef_tests::servers::mosquitto;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::web::{TestHttpResponse, ask, page};
use serde_json::{Value, json};

fn post(cluster: &TestCluster, path: &str, body: Value) -> TestHttpResponse {
    let headers = [("x-edgeflow", "1"), ("content-type", "application/json")];
    ask(&cluster.http().to_string(), "POST", &format!("/api/v1/{path}"), &headers, &body.to_string())
        .expect("it answers")
}

fn get(cluster: &TestCluster, path: &str) -> Value {
    page(&cluster.http().to_string(), &format!("/api/v1/{path}")).expect("it answers").json()
}

#[track_caller]
fn preview(cluster: &TestCluster, sql: &str) -> String {
    let started = post(cluster, "previews", json!({ "sql": sql, "name": "copy" }));
    assert_eq!(started.status, 200, "{}", started.body);
    started.json()["job"].as_str().expect("an id").to_string()
}

/// Column `n` of the first `count` rows that the job's last operator receives.
#[track_caller]
fn first_rows(cluster: &TestCluster, job: &str, count: usize) -> Vec<u64> {
    let graph = get(cluster, &format!("jobs/{job}/graph"));
    let sink = graph["operators"].as_array().and_then(|all| all.last()).expect("it has operators")["id"].clone();
    let path = format!("jobs/{job}/operators/{}/rows", sink.as_str().expect("an id"));
    let rows =
        wait::found(PATIENCE, || get(cluster, &path)["rows"].as_array().filter(|rows| rows.len() >= count).cloned());
    let rows = rows.unwrap_or_else(|| panic!("no {count} rows: {:#}", get(cluster, &format!("jobs/{job}"))));
    let n = |row: &Value| serde_json::from_str::<Value>(row.as_str()?).ok()?["n"].as_u64();
    rows.iter().take(count).map(|row| n(row).expect("a number")).collect()
}

#[test]
fn preview_has_the_first_rows_writes_nothing_and_ends_by_itself() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = TestCluster::start(work.path(), TestClusterOptions::patient(1));
    for end in [20, 1_000_000_000_000u64] {
        let sql = format!(
            "CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '20000',
               'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '{end}');
             CREATE TABLE copy (n BIGINT) WITH ('connector' = 'filesystem', 'path' = 'copy', 'format' = 'json');
             INSERT INTO copy SELECT n FROM numbers;"
        );
        let (job, count) = (preview(&cluster, &sql), end.min(100));
        assert_eq!(first_rows(&cluster, &job, count as usize), (1..=count).collect::<Vec<_>>());
        assert!(
            wait::until(PATIENCE, || get(&cluster, &format!("jobs/{job}"))["job"]["ended_at_ms"] != 0),
            "it runs on"
        );
        assert!(wait::until(PATIENCE, || files(&cluster.job_files(&job)) == 0), "its checkpoint stays");
    }
    assert!(!work.path().join("copy").exists());
    assert_eq!(cluster.jobs(), Some(Vec::new()), "previews that have ended are not listed");
    let wrong = post(&cluster, "previews", json!({ "sql": "-- a comment\n  SELECT nothing FROM nowhere;" })).json();
    assert_eq!((&wrong["code"], &wrong["place"]["line"]), (&json!("invalid"), &json!(2)), "{wrong:#}");
}

fn files(directory: &std::path::Path) -> usize {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| if entry.path().is_dir() { files(&entry.path()) } else { 1 }).sum()
}

#[test]
fn preview_leaves_the_session_and_the_group_of_a_running_job_alone() {
    let broker = start_broker(mosquitto::MosquittoOptions::default());
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = TestCluster::start(work.path(), TestClusterOptions::patient(2));
    let table = |more: &str| {
        format!(
            "CREATE TABLE message (n BIGINT) WITH ('connector' = 'mqtt', 'url' = '{}', 'topic' = 'a', 'format' = 'json'{more});",
            url(&broker)
        )
    };
    let reads = table(", 'client.id' = 'line', 'shared.group' = 'plant'") + "SELECT n FROM message;";
    let job = cluster.submit("reads", &reads, &[]);
    assert!(subscribed(&broker, 1));
    let preview = preview(&cluster, &reads);
    assert!(subscribed(&broker, 2));
    let numbers = "CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'fields.n.kind' = 'sequence', 'fields.n.start' = '1',
        'fields.n.end' = '50'); INSERT INTO message SELECT n FROM numbers;";
    cluster.submit("writes", &(table("") + numbers), &[]);
    for reader in [&job, &preview] {
        assert_eq!(first_rows(&cluster, reader, 50), (1..=50).collect::<Vec<_>>(), "{reader}");
    }
    let replaced = post(&cluster, "jobs", json!({ "sql": table("") + numbers, "replace": preview }));
    assert!(replaced.status == 409 && replaced.body.contains("is a preview"), "{replaced:?}");
}
