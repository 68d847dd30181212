//! `efctl tail` shows a job's current results, never calls a partial table complete, and respects roles and residency.

use ef_tests::EfctlRun;
use ef_tests::cluster::{ClusterProcessId, TestCluster, TestClusterOptions};
use ef_tests::ctl::newest_savepoint;
use ef_tests::process::TestHost;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::web::page;
use serde_json::{Value, json};
use std::path::Path;

/// `totals` is read from the state of its GROUP BY, while the sink `largest` follows its changes.
const JOB: &str = "
    SET 'execution.checkpointing.interval' = '500 ms';
    CREATE TABLE parts (line STRING, n INT) WITH (
      'connector' = 'filesystem', 'path' = '${dir}', 'format' = 'json', 'source.monitor-interval' = '50 ms' OPTIONS);
    CREATE TABLE totals (line STRING, n INT) WITH ('connector' = 'blackhole');
    CREATE TABLE largest (line STRING, n INT) WITH ('connector' = 'blackhole');
    INSERT INTO totals SELECT line, 10 * SUM(n) FROM parts GROUP BY line HAVING SUM(n) > 0;
    INSERT INTO largest SELECT line, n
      FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY line ORDER BY n DESC) AS place FROM parts) WHERE place = 1;";

fn to_json_rows(rows: &[(&str, i64)]) -> Vec<Value> {
    rows.iter().map(|(line, n)| json!({ "line": line, "n": n })).collect()
}

fn add_input(cluster: &TestCluster, file: &str, rows: &[(&str, i64)]) {
    let staged = cluster.directory().join(file);
    let lines: Vec<String> = to_json_rows(rows).iter().map(|row| format!("{row}\n")).collect();
    std::fs::write(&staged, lines.concat()).expect("the directory is writable");
    std::fs::rename(staged, cluster.directory().join("in").join(file)).expect("the directory is writable");
}

fn submit_job(cluster: &TestCluster, settings: &str, source_options: &str) -> String {
    let input = cluster.directory().join("in");
    std::fs::create_dir(&input).expect("the directory is writable");
    add_input(cluster, "1.json", &[("a", 1), ("b", 2), ("a", 3), ("c", 0)]);

    let sql = JOB.replace("${dir}", &input.to_string_lossy()).replace("OPTIONS", source_options);
    let job = cluster.submit("lines", &format!("{settings}{sql}"), &[]);
    // Results can appear before this state is recorded, without which a stop or a rescale is refused.
    cluster.wait_state(&job, "RUNNING", PATIENCE);
    job
}

#[track_caller]
fn await_table(cluster: &TestCluster, table: &str, rows: Vec<Value>, notice: &str) {
    let mut output = String::new();
    let has_appeared = wait::until(PATIENCE, || {
        let tail = cluster.efctl(&["tail", "lines", table, "--once", "-o", "json"]);
        output = format!("{}{}", tail.stdout, tail.stderr);
        let shown: Value = serde_json::from_str(&tail.stdout).unwrap_or_default();
        shown["rows"] == json!(rows)
            && shown["complete"] == notice.is_empty()
            && shown["notice"].as_str().is_some_and(|shown| shown.contains(notice))
    });
    assert!(has_appeared, "{output}");
}

#[test]
fn totals_stay_complete_across_rescale_coordinator_crash_and_stop() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = TestCluster::start(work.path(), TestClusterOptions::patient(1));
    let job = submit_job(&cluster, "SET 'state.backend' = 'rocksdb';", "");
    cluster.wait_checkpoint(&job, 1);
    await_table(&cluster, "totals", to_json_rows(&[("a", 40), ("b", 20)]), "");
    await_table(&cluster, "largest", to_json_rows(&[("a", 3), ("b", 2), ("c", 0)]), "");

    cluster.efctl(&["rescale", "lines", "-p", "2"]).success();
    await_table(&cluster, "largest", Vec::new(), "since the job was restored");
    await_table(&cluster, "totals", to_json_rows(&[("a", 40), ("b", 20)]), "");

    cluster.kill(ClusterProcessId::Coordinator);
    cluster.restart(ClusterProcessId::Coordinator);
    add_input(&cluster, "2.json", &[("a", -4), ("c", 5)]);
    await_table(&cluster, "totals", to_json_rows(&[("b", 20), ("c", 50)]), "");

    cluster.wait_state(&job, "RUNNING", PATIENCE);
    cluster.stop_with_savepoint(&job);
    cluster.wait_state(&job, "FINISHED", PATIENCE);
    await_table(&cluster, "totals", to_json_rows(&[("b", 20), ("c", 50)]), "");
    let ended = cluster.efctl(&["tail", "lines", "totals"]).success();
    assert_eq!(ended.stdout, "==> totals: 2 rows <==\nline   n\nb      20\nc      50\n");

    let unknown = cluster.efctl(&["tail", "lines", "total"]);
    assert_eq!(unknown.code, Some(3), "{unknown:?}");
    assert!(unknown.stderr.contains("largest, parts, totals"), "{}", unknown.stderr);
}

#[test]
fn totals_after_a_drain_stay_a_sample_across_restores() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = TestCluster::start(work.path(), TestClusterOptions::patient(1));
    let drained = submit_job(&cluster, "", "");
    await_table(&cluster, "totals", to_json_rows(&[("a", 40), ("b", 20)]), "");
    cluster.efctl(&["stop", "lines", "--savepoint", "--drain", "--force", "--wait"]).success();
    cluster.wait_state(&drained, "FINISHED", PATIENCE);

    let savepoint = newest_savepoint(&cluster.savepoints(&drained).expect("a response")).expect("a savepoint");
    cluster.efctl(&["submit", "lines.sql", "--from-savepoint", &savepoint, "--until", "running"]).success();
    add_input(&cluster, "2.json", &[("d", 1)]);
    await_table(&cluster, "totals", to_json_rows(&[("d", 10)]), "since the job was restored");

    cluster.efctl(&["rescale", "lines", "-p", "2", "--wait"]).success();
    add_input(&cluster, "3.json", &[("e", 2)]);
    await_table(&cluster, "totals", to_json_rows(&[("d", 10), ("e", 20)]), "since the job was restored");
}

#[test]
fn only_an_operator_of_the_job_sees_its_rows() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = TestCluster::start(work.path(), TestClusterOptions { tls: true, ..TestClusterOptions::patient(1) });
    submit_job(&cluster, "", "");
    await_table(&cluster, "totals", to_json_rows(&[("a", 40), ("b", 20)]), "");

    for (role, jobs, exit_code) in [("operator", "lines", 0), ("viewer", "lines", 1), ("operator", "other", 3)] {
        let name = format!("{role}-{jobs}");
        let token = cluster.efctl(&["token", "create", "--role", role, "--name", &name, "--jobs", jobs]).success();
        let tail = EfctlRun::on(&TestHost::loopback(), work.path(), &["tail", "lines", "totals", "--once"])
            .env("EFCTL_COORDINATOR", cluster.url().replace("http://", "https://"))
            .env("EFCTL_TOKEN", token.stdout.trim())
            .done();
        assert_eq!(tail.code, Some(exit_code), "{name}: {}", tail.stderr);
        assert_eq!(tail.stdout.contains("40"), exit_code == 0, "{name}: {}", tail.stdout);
    }
}

fn start_with_gateway_worker(directory: &Path) -> TestCluster {
    let mut options = TestClusterOptions::patient(1);
    options.workers[0].tier = "gateway".into();
    TestCluster::start(directory, options)
}

#[test]
fn gateway_worker_sends_no_result_unasked() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = start_with_gateway_worker(work.path());
    let job = submit_job(&cluster, "", ", 'tier' = 'gateway'");
    cluster.wait_checkpoint(&job, 1);

    cluster.efctl(&["stop", "lines", "--wait"]).success();
    await_table(&cluster, "totals", Vec::new(), "was not retained");
}

#[test]
fn restricted_columns_of_a_gateway_worker_are_withheld() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = start_with_gateway_worker(work.path());
    let [parts, moves] = ["in", "moves"].map(|name| cluster.directory().join(name));
    [&parts, &moves].into_iter().for_each(|input| std::fs::create_dir(input).expect("the directory is writable"));
    add_input(&cluster, "1.json", &[("a", 1), ("b", 2), ("a", 2)]);
    let changes = [
        json!({ "op": "c", "after": { "line": "a", "n": 1 } }),
        json!({ "op": "c", "after": { "line": "b", "n": 2 } }),
        json!({ "op": "u", "before": { "line": "a", "n": 1 }, "after": { "line": "a", "n": 3 } }),
    ];
    let lines = changes.map(|change| format!("{change}\n")).concat();
    std::fs::write(moves.join("1.json"), lines).expect("the directory is writable");

    // Such a worker may keep no restricted value in its state. So `totals`, which is read from the state of its GROUP BY,
    // only counts them, and `places` gets its updates from the source.
    let source = |name: &str, path: &Path, format: &str| {
        format!(
            "CREATE TABLE {name} (line STRING, n INT) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = '{format}',
               'source.monitor-interval' = '50 ms', 'tier' = 'gateway', 'residency.columns' = 'line');",
            path.display()
        )
    };
    let sql = format!(
        "SET 'execution.checkpointing.interval' = '500 ms'; {} {}
         CREATE TABLE totals (n INT, lines BIGINT) WITH ('connector' = 'blackhole');
         CREATE TABLE places (line STRING, n INT) WITH ('connector' = 'blackhole');
         INSERT INTO totals SELECT n, COUNT(line) FROM parts GROUP BY n;
         INSERT INTO places SELECT line, 10 * n FROM moves;",
        source("parts", &parts, "json"),
        source("moves", &moves, "debezium-json")
    );
    cluster.wait_state(&cluster.submit("lines", &sql, &[]), "RUNNING", PATIENCE);

    await_table(&cluster, "places", [20, 30].map(|n| json!({ "line": null, "n": n })).into(), "");
    await_table(&cluster, "totals", [1, 2].map(|n| json!({ "n": n, "lines": n })).into(), "");

    // A source's rows are sampled only from the first request on.
    let mut file_number = 1;
    let row = wait::found(PATIENCE, || {
        file_number += 1;
        add_input(&cluster, &format!("{file_number}.json"), &[("secret", 7)]);
        let results = page(&cluster.http().to_string(), "/api/v1/jobs/lines/results/parts").expect("it answers").json();
        results["tables"][0]["recent"]["rows"][0].as_str().map(String::from)
    });
    assert_eq!(row.as_deref(), Some(r#"{"line":null,"n":7}"#));
}
