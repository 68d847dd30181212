//! A row that a sink's server rejects reaches the sink's `'error.table'`, with the reason: at the end of a bounded job, at a
//! stop, under kill -9, and when the row is already in a checkpoint. All other rows are written.

use ef_tests::EfctlRun;
use ef_tests::cluster::{TestCluster, TestClusterOptions};
use ef_tests::servers::http::{MockHttpResponse, MockHttpServer};
use ef_tests::servers::redis::{TestRedisOptions, TestRedisServer};
use ef_tests::table::json;
use ef_tests::wait::{self, PATIENCE};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;

const BAD: &str = "CREATE TABLE bad (table_name STRING, raw STRING, error STRING)
    WITH ('connector' = 'filesystem', 'path' = 'bad', 'format' = 'json');";

fn is_bad(n: u64) -> bool {
    n.is_multiple_of(50)
}

fn numbers(body: &str) -> Vec<u64> {
    let rows: Vec<Value> = serde_json::from_str(body).expect("an array of rows");
    rows.iter().map(|row| row["n"].as_u64().expect("a number")).collect()
}

/// Starts a service that refuses each request with a bad row.
fn service() -> MockHttpServer {
    MockHttpServer::start(|_, request| match numbers(&request.body).into_iter().any(is_bad) {
        true => Some(MockHttpResponse::new(422, "a round number")),
        false => Some(MockHttpResponse::new(200, "")),
    })
}

fn accepted(service: &MockHttpServer) -> BTreeSet<u64> {
    let requests = service.requests();
    requests.iter().filter(|request| request.status == Some(200)).flat_map(|request| numbers(&request.body)).collect()
}

/// DDL of the numbers from 1 to `rows`.
fn source(rows: u64, options: &str) -> String {
    format!(
        "SET 'restart-strategy.type' = 'none';
         CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'fields.n.kind' = 'sequence', 'fields.n.start' = '1',
             'fields.n.end' = '{rows}'{options});"
    )
}

fn hook(name: &str, columns: &str, service: &MockHttpServer, options: &str) -> String {
    let url = service.url();
    format!("CREATE TABLE {name} ({columns}) WITH ('connector' = 'http', 'url' = '{url}', 'format' = 'json'{options});")
}

fn into_hook(service: &MockHttpServer, options: &str) -> String {
    let hook = hook("hook", "n BIGINT", service, &format!(", 'error.table' = 'bad'{options}"));
    format!("{BAD} {hook} INSERT INTO hook SELECT n FROM numbers;")
}

/// The committed rows of the error table.
fn errors(work: &Path) -> Vec<Value> {
    let text = ef_tests::rows::directory(&work.join("bad"));
    text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

fn raw(error: &Value) -> Value {
    serde_json::from_str(error["raw"].as_str().expect("text")).expect("the row is JSON")
}

/// Asserts that each of the numbers up to `rows` was accepted, or is in the error table once.
#[track_caller]
fn assert_accounted_for(rows: u64, service: &MockHttpServer, work: &Path) {
    let mut rejected: Vec<u64> = errors(work).iter().map(|error| raw(error)["n"].as_u64().expect("a number")).collect();
    rejected.sort_unstable();
    assert_eq!(rejected, (1..=rows).filter(|n| is_bad(*n)).collect::<Vec<_>>());
    assert_eq!(accepted(service), (1..=rows).filter(|n| !is_bad(*n)).collect());
}

#[test]
fn last_row_of_a_bounded_job_reaches_the_error_table() {
    for (settings, options) in [
        ("", ""),
        ("SET 'execution.checkpointing.interval' = '0 s';", ""),
        ("SET 'parallelism.default' = '2';", ", 'sink.parallelism' = '3'"),
    ] {
        let (work, service) = (tempfile::tempdir().expect("a temporary directory"), service());
        let sql = format!("{settings} {} {}", source(200, ""), into_hook(&service, options));
        EfctlRun::sql(work.path(), &sql).args(&["--summary-json", "summary.json"]).done().success();
        assert_accounted_for(200, &service, work.path());
        assert_eq!(json(&work.path().join("summary.json"))["dropped_rows"], 4);
        for error in errors(work.path()) {
            let why = error["error"].as_str().expect("text");
            assert!(
                error["table_name"] == "hook" && why.ends_with("422 Unprocessable Entity: a round number"),
                "{error}"
            );
        }
    }
}

#[test]
fn no_rejected_row_is_lost_to_kills_and_ctrl_c() {
    let (work, service) = (tempfile::tempdir().expect("a temporary directory"), service());
    let sql = format!(
        "SET 'execution.checkpointing.interval' = '50 ms'; {} {}",
        source(2_000, ", 'rows-per-second' = '1000'"),
        into_hook(&service, ", 'sink.batch.interval' = '20 ms'")
    );
    let start = || EfctlRun::sql(work.path(), &sql).args(&["--state-dir", "state"]);
    for signal in [libc::SIGKILL, libc::SIGINT, libc::SIGKILL, libc::SIGKILL] {
        let before = accepted(&service).len();
        let mut running = start().start().expect("efctl starts");
        running.until(|| accepted(&service).len() >= before + 200).expect("it runs");
        running.signal(signal);
        running.wait().expect("it ends");
    }
    start().done().success();
    assert_accounted_for(2_000, &service, work.path());
}

#[test]
fn stop_on_a_cluster_commits_the_rejected_rows() {
    let (work, service) = (tempfile::tempdir().expect("a temporary directory"), service());
    let cluster = TestCluster::start(work.path(), TestClusterOptions::workers(2));
    let sinks = into_hook(&service, ", 'sink.parallelism' = '2'");
    let sinks = sinks.replace("'path' = 'bad'", &format!("'path' = '{}'", work.path().join("bad").display()));
    let numbers = source(1_000_000, ", 'rows-per-second' = '500', 'scan.parallelism' = '1'");
    let job =
        cluster.submit("rejects", &format!("SET 'execution.checkpointing.interval' = '1 h'; {numbers} {sinks}"), &[]);
    assert!(wait::until(PATIENCE, || accepted(&service).len() >= 100), "{}", cluster.tails());
    cluster.stop_with_savepoint(&job);
    assert_accounted_for((accepted(&service).len() + errors(work.path()).len()) as u64, &service, work.path());
}

#[test]
fn source_and_sinks_share_an_error_table_that_may_have_its_own() {
    let (work, service) = (tempfile::tempdir().expect("a temporary directory"), service());
    let refuses_all = MockHttpServer::start(|_, _| Some(MockHttpResponse::new(413, "")));
    std::fs::write(work.path().join("in.ndjson"), "{\"n\":1}\n{\"n\":50}\noops\n{\"n\":null}\n").expect("writable");
    let sql = format!(
        "{BAD} {} {}
         CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'filesystem', 'path' = 'in.ndjson', 'format' = 'json',
             'error.table' = 'bad');
         INSERT INTO hook SELECT n FROM numbers;",
        hook("hook", "n BIGINT NOT NULL", &service, ", 'error.table' = 'second'"),
        hook("second", "raw STRING", &refuses_all, ", 'error.table' = 'bad'"),
    );
    EfctlRun::sql(work.path(), &sql).done().success();
    let found: BTreeSet<String> = errors(work.path())
        .iter()
        .map(|error| format!("{} {}", error["table_name"], error["raw"]).replace(['"', '\\'], ""))
        .collect();
    assert_eq!(found, ["numbers oops", "second {raw:{n:50}}", "second {raw:{n:null}}"].map(String::from).into());
    assert_eq!(accepted(&service), [1].into());
}

#[test]
fn row_that_is_rejected_after_its_checkpoint_reaches_the_error_table() {
    let redis = TestRedisServer::start(TestRedisOptions::default());
    redis.ask(&["SET", "7", "a string"]).expect("it answers");
    let sql = |options: &str| {
        format!(
            "{} {BAD}
             CREATE TABLE hashes (n BIGINT, v BIGINT, PRIMARY KEY (n) NOT ENFORCED) WITH ('connector' = 'redis', 'mode' = 'hash',
                 'url' = 'redis://127.0.0.1:{}', 'sink.delivery-guarantee' = 'exactly-once'{options});
             INSERT INTO hashes SELECT n, n FROM numbers;",
            source(10, ""),
            redis.port()
        )
    };
    for is_restored in [false, true] {
        let work = tempfile::tempdir().expect("a temporary directory");
        let run = |options| EfctlRun::sql(work.path(), &sql(options)).args(&["--state-dir", "state"]).done();
        if is_restored {
            // Without an error table the job fails after the checkpoint that holds the row.
            let failed = run("");
            assert!(failed.code != Some(0) && failed.stderr.contains("WRONGTYPE"), "{}", failed.stderr);
        }
        run(", 'error.table' = 'bad'").success();
        let rows: Vec<Value> = errors(work.path()).iter().map(raw).collect();
        assert_eq!(rows, [serde_json::json!(["HSET", "7", "v", "7"])], "restored: {is_restored}");
        assert_eq!(redis.ask(&["KEYS", "*"]).expect("it answers").list().len(), 10);
    }
}
